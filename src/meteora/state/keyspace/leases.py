"""The leases in the state, and the number of keys attached to each."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from meteora.state.keyspace.database import Batch, Records
from meteora.state.keyspace.records import ATTACHED, Lease, attached_key, decode_attached, decode_owner, lease_key

MAX_PREFIX_BYTES: Final = 128
"""Maximum bytes kept of the common prefix of a lease's keys."""


def attached_keys(records: Records) -> Iterator[tuple[bytes, int]]:
    """Yield each leased key with its lease id."""
    for record_key, _ in records.scan(ATTACHED, bytes([ATTACHED[0] + 1])):
        yield decode_attached(record_key), decode_owner(record_key)


class Leases:
    """The in-memory lease table. Changes are also added to the current batch."""

    def __init__(self, times: Mapping[int, Lease], attached: Iterable[tuple[bytes, int]]) -> None:
        """Load the leases. `attached` is the output of `attached_keys`."""
        self.times = dict(times)
        """Leases by id. Only this class may modify the mapping."""
        self.attached: dict[int, int] = {}
        """Number of keys per lease. It lets a revocation stop at the last key instead of scanning later tombstones."""
        self.on_change: Callable[[int, Lease | None], None] = ignore_lease
        """Callback for each changed lease. It receives None if the lease was revoked or expired."""
        self._ended: dict[int, None] = {}
        """Revoked or expired leases that are still in `times`."""
        self._batch: Batch
        self._prefixes: dict[int, bytes] = {}
        self._shortened: set[int] = set()
        """Leases whose entry in `_prefixes` may be just a prefix, rather than the lease's only key."""
        for key, lease in attached:
            self._count(key, lease)

    def begin(self, batch: Batch) -> None:
        """Direct subsequent changes to `batch`."""
        self._batch = batch

    def grant(self, lease: int, ttl_seconds: int, index: int = 0) -> bool:
        """Grant a lease in the entry at `index`. Return False if the id is in use."""
        if lease in self.times:
            return False
        self._set(lease, Lease(ttl_seconds, granted_at=index))
        return True

    def record_remaining(self, lease: int, remaining_seconds: int) -> bool:
        """Record a lease's remaining TTL (0: the full TTL). Return False if the lease does not exist."""
        if lease not in self.times:
            return False
        self._set(lease, self.times[lease]._replace(remaining_seconds=remaining_seconds))
        return True

    def _set(self, lease: int, times: Lease) -> None:
        self.times[lease] = times
        self._batch.put(lease_key(lease), times.encode())
        self.on_change(lease, times)

    def end(self, lease: int) -> bool:
        """Remove a lease. Return False if it does not exist. The caller deletes its keys.

        The lease stays in `times` until `drop_ended`.
        """
        if lease not in self.times or lease in self._ended:
            return False
        self._ended[lease] = None
        self._batch.delete(lease_key(lease))
        return True

    def drop_ended(self) -> None:
        """Drop removed leases from memory, once their removal has been written."""
        ended, self._ended = self._ended, {}
        for lease in ended:
            del self.times[lease]
            self._prefixes.pop(lease, None)
            self._shortened.discard(lease)
            self.on_change(lease, None)

    def attach(self, key: bytes, lease: int) -> None:
        """Attach a key to a lease."""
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
        """Return a lease's keys if they are known from memory (at most one key), else None."""
        if lease not in self.attached:
            return []
        return None if lease in self._shortened else [self._prefixes[lease]]

    def prefix(self, lease: int) -> bytes | None:
        """Return a prefix of all keys of a lease, perhaps not the longest; None if it has no keys."""
        return self._prefixes[lease] if lease in self.attached else None

    def detach(self, key: bytes, lease: int) -> None:
        """Detach a key from a lease."""
        self._batch.delete(attached_key(lease, key))
        self.attached[lease] -= 1
        if not self.attached[lease]:
            del self.attached[lease]

    def count_keys(self, leases: Iterable[int]) -> int:
        """Return the number of keys attached to these leases."""
        return sum(self.attached.get(lease, 0) for lease in leases)


def ignore_lease(lease: int, times: Lease | None) -> None:
    """Ignore a lease change. This is the default callback."""
