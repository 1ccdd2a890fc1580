# Generated from aio/writer.py by `make fix`: never edit it.
"""Writes on conditions."""

from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from meteora.client._generated.calls import Calls
from meteora.client._generated.reader import read_entry
from meteora.client.core.arguments import (
    as_bytes,
    checked_int,
    checked_number,
    key_text,
)
from meteora.client.core.etcd_methods import TRANSACTION
from meteora.client.core.retry import TURN_SECONDS
from meteora.client.entries import (
    Condition,
    Delete,
    HasLeaseId,
    Put,
    Write,
    absent,
    revision_of,
    transaction_of,
)
from meteora.client.errors import Conflict

HASTY_ATTEMPTS: Final = 3
"""Attempts to update a key, one right after the other. A client that loses so often gives way for a moment."""
PAUSE_SECONDS: Final = 0.0005
MAX_PAUSE_SECONDS: Final = 2.0
"""The longest pause grows with the square of the conflicts, from the first to the second of these."""
MAX_CONFLICTS: Final = 500
"""Conflicts after which an update gives up, if its timeout is over. A hundred busy clients stay far below it."""
MAX_SLOW_CONFLICTS: Final = 30
"""The same for an update whose function alone has used up the timeout: it can't win against a faster writer."""


class Writer:
    """A store that can be written to."""

    _calls: Calls

    def transaction(self, *writes: Write, when: Sequence[Condition] = ()) -> int:
        """Do all of `writes`, or none. Return the revision that has them, once it is on the disks of a majority.

            client.transaction(Delete("jobs/7"), Put("done/7", "ok"), when=[job.unchanged])

        Raises `Conflict` with what is there if one of the conditions `when` does not hold.
        """
        return revision_of(self._calls.write(TRANSACTION, transaction_of(writes, when)), when)

    def put(
        self,
        key: bytes | str,
        value: bytes | str,
        *,
        if_revision: int | None = None,
        if_absent: bool = False,
        lease: HasLeaseId | None = None,
    ) -> int:
        """Set `key`. Return the revision that has it, once it is on the disks of a majority.

        - `if_revision`: only if the key is at that revision. Raises `Conflict` otherwise.
        - `if_absent`: only if there is no such key. Raises `Conflict` otherwise.
        - `lease`: the key ends with it. Without one the key stays, even if it had a lease before.
        """
        if if_absent and if_revision is not None:
            raise ValueError("a key that is absent has no revision: give if_absent or if_revision")
        revision = 0 if if_absent else if_revision
        return self.transaction(Put(key, value, lease), when=_at(key, revision))

    def delete(self, key: bytes | str, *, if_revision: int | None = None) -> int:
        """Remove `key`, which need not exist. Return the revision, once that is on the disks of a majority.

        With `if_revision` only if the key is at that revision. Raises `Conflict` otherwise.
        """
        return self.transaction(Delete(key), when=_at(key, if_revision))

    def update(
        self, key: bytes | str, change: Callable[[bytes | None], bytes | str], *, wait_seconds: float | None = None
    ) -> bytes:
        """Replace a value by what `change` makes of it, and return that.

            client.update("hits", lambda old: str(int(old or 0) + 1))

        No change gets lost: if another client writes the key meanwhile, `change` is called again with the new value. It
        gets None if there is no such key. If it raises, nothing is done. The key keeps its lease.

        Raises `Conflict` if other writers keep winning for `wait_seconds`. Without that limit, it does so after 500
        conflicts, or 30 with a slow `change`; but never before the client's `timeout_seconds`.
        """
        left_seconds = inf if wait_seconds is None else max(checked_number("wait_seconds", wait_seconds), 0.0)
        end = self._calls.clock() + left_seconds
        with self._calls.pool.turn(as_bytes(key), min(left_seconds, TURN_SECONDS)):
            return self._update(key, change, end)

    def _update(self, key: bytes | str, change: Callable[[bytes | None], bytes | str], end: float) -> bytes:
        name, entry = key_text(as_bytes(key)), read_entry(self._calls, key)
        clock, timeout_seconds = self._calls.clock, self._calls.timeout_seconds
        conflicts, change_seconds, deadline = 0, 0.0, clock() + timeout_seconds
        while True:
            called_at = clock()
            value = as_bytes(change(None if entry is None else entry.value))
            change_seconds += clock() - called_at
            condition = absent(key) if entry is None else entry.unchanged
            try:
                self.transaction(Put(key, value, keep_lease=entry is not None), when=[condition])
            except Conflict as conflict:
                conflicts += 1
                max_conflicts = MAX_CONFLICTS if change_seconds < timeout_seconds else MAX_SLOW_CONFLICTS
                if clock() >= end or (end == inf and conflicts >= max_conflicts and clock() >= deadline):
                    conflict.add_note(f"Other writers were faster {conflicts} times: let all of them take a lock.")
                    raise
                entry = conflict.found[name]
            else:
                return value
            if conflicts >= HASTY_ATTEMPTS:
                pause_seconds = min(conflicts**2 * PAUSE_SECONDS, MAX_PAUSE_SECONDS) * self._calls.chance()
                self._calls.pool.pause(min(pause_seconds, end - clock()))
                entry = read_entry(self._calls, key)


def _at(key: bytes | str, revision: int | None) -> Sequence[Condition]:
    return [] if revision is None else [Condition(key, revision=checked_int("if_revision", revision))]
