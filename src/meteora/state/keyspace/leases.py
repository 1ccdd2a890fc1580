"""The leases of the state, and how many keys hang on each."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from meteora.state.keyspace.database import Batch, Records
from meteora.state.keyspace.records import ATTACHED, Lease, attached_key, decode_attached, decode_owner, lease_key

MAX_PREFIX_BYTES: Final = 128
"""Bytes that are kept of the common prefix of a lease's keys."""


def attached_keys(records: Records) -> Iterator[tuple[bytes, int]]:
    """Yield each key that hangs on a lease, with that lease."""
    for record_key, _ in records.scan(ATTACHED, bytes([ATTACHED[0] + 1])):
        yield decode_attached(record_key), decode_owner(record_key)


class Leases:
    """All leases, in memory and in the batch that is being made."""

    def __init__(self, times: Mapping[int, Lease], attached: Iterable[tuple[bytes, int]]) -> None:
        """`attached` is what `attached_keys` yields."""
        self.times = dict(times)
        """By id. To be changed by this class only."""
        self.attached: dict[int, int] = {}
        """Without it, the end of a lease would have to pass the marks of all that were deleted behind its keys."""
        self.on_change: Callable[[int, Lease | None], None] = ignore_lease
        """Called with each lease that changes, and with None if the lease has ended."""
        self._ended: dict[int, None] = {}
        """Leases that have ended and are still among `times`."""
        self._batch: Batch
        self._prefixes: dict[int, bytes] = {}
        self._shortened: set[int] = set()
        """Leases whose prefix may be less than a whole key."""
        for key, lease in attached:
            self._count(key, lease)

    def begin(self, batch: Batch) -> None:
        """Put what follows into `batch`."""
        self._batch = batch

    def grant(self, lease: int, ttl_seconds: int, index: int = 0) -> bool:
        """Begin a lease, by the entry at `index`. False if there is one of that id."""
        if lease in self.times:
            return False
        self._set(lease, Lease(ttl_seconds, granted_at=index))
        return True

    def record_remaining(self, lease: int, remaining_seconds: int) -> bool:
        """Record how long a lease has left; 0: its whole time. False if there is no such lease."""
        if lease not in self.times:
            return False
        self._set(lease, self.times[lease]._replace(remaining_seconds=remaining_seconds))
        return True

    def _set(self, lease: int, times: Lease) -> None:
        self.times[lease] = times
        self._batch.put(lease_key(lease), times.encode())
        self.on_change(lease, times)

    def end(self, lease: int) -> bool:
        """End a lease, whose keys the caller deletes. False if there is no such lease.

        It is among `times` until `drop_ended`.
        """
        if lease not in self.times or lease in self._ended:
            return False
        self._ended[lease] = None
        self._batch.delete(lease_key(lease))
        return True

    def drop_ended(self) -> None:
        """Forget the leases that have ended: their end is written."""
        ended, self._ended = self._ended, {}
        for lease in ended:
            del self.times[lease]
            self._prefixes.pop(lease, None)
            self._shortened.discard(lease)
            self.on_change(lease, None)

    def attach(self, key: bytes, lease: int) -> None:
        """Note that a key hangs on a lease from now on."""
        self._batch.put(attached_key(lease, key), b"")
        self._count(key, lease)

    def _count(self, key: bytes, lease: int) -> None:
        count = self.attached.get(lease, 0)
        self.attached[lease] = count + 1
        prefix = self._prefixes[lease] if count else key[:MAX_PREFIX_BYTES]
        while not key.startswith(prefix):
            prefix = prefix[:-1]
        self._prefixes[lease] = prefix
        if count or prefix != key:
            self._shortened.add(lease)
        else:
            self._shortened.discard(lease)

    def known_keys(self, lease: int) -> list[bytes] | None:
        """Return the keys of a lease that has none, or whose prefix is its only key; else None."""
        if lease not in self.attached:
            return []
        return None if lease in self._shortened else [self._prefixes[lease]]

    def prefix(self, lease: int) -> bytes | None:
        """Return a prefix of all keys of a lease, perhaps not the longest; None if it has no keys."""
        return self._prefixes[lease] if lease in self.attached else None

    def detach(self, key: bytes, lease: int) -> None:
        """Note that a key hangs on a lease no more."""
        self._batch.delete(attached_key(lease, key))
        self.attached[lease] -= 1
        if not self.attached[lease]:
            del self.attached[lease]

    def count_keys(self, leases: Iterable[int]) -> int:
        """Return how many keys hang on these leases."""
        return sum(self.attached.get(lease, 0) for lease in leases)


def ignore_lease(lease: int, times: Lease | None) -> None:
    """Do nothing about a lease that has changed."""
