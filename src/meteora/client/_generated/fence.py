# Generated from aio/fence.py by `make fix`: never edit it.
"""Fenced writes, which are applied only while a lock is held."""

from collections.abc import Sequence

from meteora.client._generated.calls import Calls
from meteora.client._generated.writer import Writer
from meteora.client.core.arguments import as_bytes
from meteora.client.core.processes import FORKED, OwnerProcess
from meteora.client.entries import Condition, Write, checked_writes, queue_key
from meteora.client.errors import Conflict, LockLost
from meteora.errors import printable


class FencedWriter(Writer):
    """A writer that holds a lock. The cluster rejects its writes once the holder's key is deleted."""

    def __init__(self, calls: Calls, name: str, lease_id: int, fence: int, key: str = "") -> None:
        self._calls = calls
        self.name = name
        self.lease_id = lease_id
        """The id of the lock's lease. `put(key, value, lease=lock)` attaches a key to the same lease."""
        self.key = key or queue_key(name, lease_id)
        """The holder's key in the lock's queue."""
        self.fence = fence
        """The fencing token. For an exclusive lock, it is higher than that of every earlier holder, so an external
        resource can reject tokens lower than the highest it has seen.
        """
        self._home = OwnerProcess()

    @property
    def held(self) -> Condition:
        """A condition that is true while the lock is held, for use in other writers' transactions."""
        return Condition(self.key, created=self.fence)

    def _commit(self, writes: Sequence[Write], when: Sequence[Condition]) -> int:
        """Apply the writes only while the lock is held. Raise `LockLost` otherwise."""
        if not self._home.is_here:
            raise LockLost(f"lock {self.name} is lost: {FORKED}", self.lease_id)
        queue = as_bytes(f"{self.name}/")
        if any(as_bytes(write.key).startswith(queue) for write in checked_writes(writes)):
            raise ValueError(
                printable(f"keys under {self.name}/ are the queue of lock {self.name}: use a different prefix")
            )
        try:
            return super()._commit(writes, [self.held, *when])
        except Conflict as conflict:
            own = conflict.found[self.key]
            if own is None or own.created != self.fence:
                raise LockLost(f"lock {self.name} is lost: nothing was done", self.lease_id) from None
            raise Conflict({key: entry for key, entry in conflict.found.items() if key != self.key}) from None
