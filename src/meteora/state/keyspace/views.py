"""The two views that the reader gives a query: of the caches, and of the disk. A query runs the same on both."""

from collections.abc import Callable, Container, Iterator
from typing import Any, Final

from meteora.state.keyspace.cache.ranges import RangeCache, Run
from meteora.state.keyspace.cache.recent import RecentChanges
from meteora.state.keyspace.cache.versions import LatestVersions
from meteora.state.keyspace.counts import Counts
from meteora.state.keyspace.leases import Leases
from meteora.state.keyspace.reads import View, undo
from meteora.state.keyspace.records import LATEST, inline_value, is_inline

SMALL_KEYS: Final = 256
"""Keys of a small range. It is cached as a whole, whatever a request wants of it."""

SORTED_KEYS: Final = 1_000
"""The same for a request that sorts or filters, and so reads all keys anyway. The event loop may sort so many."""

BRIEF_PAIRS: Final = 32
"""Keys of a range in a brief query of the caches."""

MAX_CACHED_RANGES: Final = 4
"""Ranges, or pages of them, that one query reads from the cache. With more, a thread answers."""

COUNT_STEPS: Final = 100
"""Steps that each step of `View.count` counts for."""

READ_IN_STEP: Final = 2
"""Records of a page that count for one step, because they are read in one go."""

BYTES_IN_STEP: Final = 768
"""Bytes that are read and encoded in the same time."""


class NotCached(Exception):
    """A read needs a record that is not in memory."""


class CachedView:
    """The caches as a `View`. A read of any other record raises `NotCached`."""

    def __init__(
        self, versions: LatestVersions, ranges: RangeCache, recent: RecentChanges, counts: Counts, leases: Leases
    ) -> None:
        self.counts = counts
        self.runs: list[Run] | None = None
        self._versions = versions
        self._ranges = ranges
        self._recent = recent
        self._leases = leases
        self.begin(is_brief=False)

    def begin(self, *, is_brief: bool) -> None:
        """Begin a query. For a brief one, a range of more than `BRIEF_PAIRS` keys counts as not cached."""
        self._is_brief = is_brief
        self._ranges_left = MAX_CACHED_RANGES

    def at(self, revision: int, changed_later: Container[bytes]) -> "RecentView":
        """Return the keys as they were at a recent revision. `changed_later`: see `Reading`."""
        changes = self._recent.since(revision)
        if changes is None:
            raise NotCached
        undone: dict[bytes, bytes] = {}
        undo(changes, revision, changed_later, undone)
        return RecentView(self, {LATEST + key: old for key, old in undone.items()})

    def take_steps(self, count: int) -> None:
        """Count nothing: the work on the caches has bounds of its own."""

    def lease_prefix(self, lease: int) -> bytes | None:
        """Return a prefix of all keys of a lease; None if it is known to have no keys."""
        return self._leases.prefix(lease)

    def get(self, key: bytes) -> bytes | None:
        """As `View`."""
        if not key.startswith(LATEST):
            raise NotCached
        return self._record(key[len(LATEST) :])

    def value(self, key: bytes) -> bytes | None:
        """Return the value of a key; None if the key does not exist."""
        record = self._record(key)
        if record is None:
            return None
        if not is_inline(record):
            raise NotCached
        return inline_value(record)

    def pairs(self, lower: bytes, upper: bytes) -> list[bytes]:
        """Return the keys with lower <= record key < upper, as `encode_pair` does."""
        pairs = self._ranges.read(lower, upper)
        self._ranges_left -= 1
        if pairs is None or self._ranges_left < 0 or (self._is_brief and len(pairs) > BRIEF_PAIRS):
            raise NotCached
        return pairs

    def _record(self, key: bytes) -> bytes | None:
        try:
            return self._versions.cached(key)
        except KeyError:
            raise NotCached from None

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:  # noqa: ARG002
        """As `View`."""
        raise NotCached

    def scan(self, *_: Any, **__: Any) -> Iterator[tuple[bytes, bytes]]:
        """As `View`."""
        raise NotCached

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """As `View`, for small ranges."""
        records = self._ranges.records(lower, upper, count, BRIEF_PAIRS if self._is_brief else SORTED_KEYS)
        self._ranges_left -= 1
        if records is None or self._ranges_left < 0:
            raise NotCached
        return records

    def count(self, *_: Any, **__: Any) -> int:
        """As `View`."""
        raise NotCached


class RecentView:
    """The caches as they were some changes ago, for single keys and small ranges. Other reads raise `NotCached`."""

    def __init__(self, present: CachedView, undone: dict[bytes, bytes]) -> None:
        """`undone` has the earlier records of all keys that have changed since; empty ones for new keys."""
        self._present = present
        self._undone = undone

    def get(self, key: bytes) -> bytes | None:
        """As `View`."""
        return (self._undone[key] or None) if key in self._undone else self._present.get(key)

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:  # noqa: ARG002
        """As `View`."""
        raise NotCached

    def scan(self, *_: Any, **__: Any) -> Iterator[tuple[bytes, bytes]]:
        """As `View`."""
        raise NotCached

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """As `View`."""
        undone = self._undone
        records = [each for each in self._present.page(lower, upper, count + len(undone)) if each[0] not in undone]
        records += [(key, old) for key, old in undone.items() if old and lower <= key < upper]
        records.sort()
        return records[:count]

    def count(self, lower: bytes, upper: bytes, _: Callable[[], None] = lambda: None) -> int:
        """As `View`."""
        return len(self.page(lower, upper, SORTED_KEYS + len(self._undone)))


class DiskView:
    """A view of the database that reports its work in steps: one for each record, and more for long ones.

    So long reads can pause, and brief ones have an end.
    """

    def __init__(
        self, view: View, counts: Counts, take_steps: Callable[[int], None], runs: list[Run] | None = None
    ) -> None:
        self._view = view
        self.counts = counts
        self.take_steps = take_steps
        self.runs = runs
        """Takes the ranges that are read, if they are to be cached."""

    def lease_prefix(self, lease: int) -> bytes | None:  # noqa: ARG002
        """As `CachedView`. The database has no prefixes, and every key begins with the empty one."""
        return b""

    def pairs(self, lower: bytes, upper: bytes) -> None:
        """Return None: the database has no encoded keys."""

    def get(self, key: bytes) -> bytes | None:
        """As `View`."""
        value = self._view.get(key)
        self.take_steps(1 if value is None else 1 + len(value) // BYTES_IN_STEP)
        return value

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:
        """As `View`. The caller knows the lengths of the values, and has counted them before."""
        self.take_steps(len(keys))
        return self._view.get_fixed(keys)

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """As `View`."""
        for pair in self._view.scan(lower, upper, backwards=backwards):
            self.take_steps(1 + len(pair[1]) // BYTES_IN_STEP)
            yield pair

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """As `View`."""
        found = self._view.page(lower, upper, count)
        size_bytes = sum([len(record) for _, record in found])
        self.take_steps(max(1, len(found) // READ_IN_STEP, size_bytes // BYTES_IN_STEP))
        return found

    def count(self, lower: bytes, upper: bytes, _: Callable[[], None] = lambda: None) -> int:
        """As `View`."""
        return self._view.count(lower, upper, lambda: self.take_steps(COUNT_STEPS))


QueryView = CachedView | DiskView
"""The first argument of a query."""
