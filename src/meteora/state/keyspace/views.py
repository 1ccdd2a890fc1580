"""The cache view and the disk view that the reader passes to queries. The same query code runs on both."""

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
"""Maximum keys of a range that is cached whole for a request that needs only part of it. For requests that sort or
filter, `SORTED_KEYS` applies instead.
"""

SORTED_KEYS: Final = 1_000
"""The `SMALL_KEYS` limit for a request that sorts or filters, and therefore reads all keys anyway. The event loop may
sort this many.
"""

BRIEF_PAIRS: Final = 32
"""Maximum keys per cached range for a query that must return immediately (`Reader.read_now`)."""

MAX_CACHED_RANGES: Final = 4
"""Maximum ranges or pages that one query reads from the cache. A query that needs more runs on a thread."""

COUNT_STEPS: Final = 100
"""Work units (`DiskView` steps) charged for each progress callback from `View.count`."""

RECORDS_PER_STEP: Final = 2
"""Records per work unit (`DiskView` step) when they are read in bulk as a page."""

BYTES_PER_STEP: Final = 768
"""Bytes read per work unit (`DiskView` step)."""


class NotCached(Exception):
    """A read can't be served from the caches: a record is missing, or the read is too large for the event loop."""


class CachedView:
    """A `View` of the caches. A cache miss raises `NotCached`."""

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
        """Begin a query. With `is_brief`, a range of more than `BRIEF_PAIRS` keys counts as not cached."""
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
        """Do nothing, because cache reads have their own limits."""

    def lease_prefix(self, lease: int) -> bytes | None:
        """Return a prefix of all keys of a lease; None if it is known to have no keys."""
        return self._leases.prefix(lease)

    def get(self, key: bytes) -> bytes | None:
        """Return a cached latest version. Any other record raises `NotCached`."""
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
        """Return the pairs with lower <= record key < upper, encoded by `encode_pair`."""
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
        """Raise `NotCached`, because large values require the database."""
        raise NotCached

    def scan(self, *_: Any, **__: Any) -> Iterator[tuple[bytes, bytes]]:
        """Raise `NotCached`, because scans require the database."""
        raise NotCached

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """Return the first `count` records of a small cached range."""
        records = self._ranges.records(lower, upper, count, BRIEF_PAIRS if self._is_brief else SORTED_KEYS)
        self._ranges_left -= 1
        if records is None or self._ranges_left < 0:
            raise NotCached
        return records

    def count(self, *_: Any, **__: Any) -> int:
        """Raise `NotCached`, because counting requires the database."""
        raise NotCached


class RecentView:
    """The caches at a recent revision, for single keys and small ranges. Other reads raise `NotCached`."""

    def __init__(self, present: CachedView, undone: dict[bytes, bytes]) -> None:
        """Overlay `undone`, the old records of all keys changed since that revision (empty for new keys)."""
        self._present = present
        self._undone = undone

    def get(self, key: bytes) -> bytes | None:
        """See `View.get`."""
        return (self._undone[key] or None) if key in self._undone else self._present.get(key)

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:  # noqa: ARG002
        """Raise `NotCached`, because large values require the database."""
        raise NotCached

    def scan(self, *_: Any, **__: Any) -> Iterator[tuple[bytes, bytes]]:
        """Raise `NotCached`, because scans require the database."""
        raise NotCached

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """See `View.page`."""
        undone = self._undone
        records = [each for each in self._present.page(lower, upper, count + len(undone)) if each[0] not in undone]
        records += [(key, old) for key, old in undone.items() if old and lower <= key < upper]
        records.sort()
        return records[:count]

    def count(self, lower: bytes, upper: bytes, _: Callable[[], None] = lambda: None) -> int:
        """See `View.count`."""
        return len(self.page(lower, upper, SORTED_KEYS + len(self._undone)))


class DiskView:
    """A database view that reports its work in steps: about one per record, and more for large records.

    The reader uses the steps to throttle long reads, and to limit the work on the shared read thread.
    """

    def __init__(
        self, view: View, counts: Counts, take_steps: Callable[[int], None], runs: list[Run] | None = None
    ) -> None:
        self._view = view
        self.counts = counts
        self.take_steps = take_steps
        self.runs = runs
        """Output list for the ranges to cache, or None if this view does not collect any."""

    def lease_prefix(self, lease: int) -> bytes | None:  # noqa: ARG002
        """Return the empty prefix, which matches every key. The database does not store lease prefixes."""
        return b""

    def pairs(self, lower: bytes, upper: bytes) -> None:
        """Return None, because the database has no pre-encoded pairs."""

    def get(self, key: bytes) -> bytes | None:
        """See `View.get`."""
        value = self._view.get(key)
        self.take_steps(1 if value is None else 1 + len(value) // BYTES_PER_STEP)
        return value

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:
        """See `View.get_fixed`. This charges one step per key, regardless of the value sizes."""
        self.take_steps(len(keys))
        return self._view.get_fixed(keys)

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """See `View.scan`."""
        for pair in self._view.scan(lower, upper, backwards=backwards):
            self.take_steps(1 + len(pair[1]) // BYTES_PER_STEP)
            yield pair

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """See `View.page`."""
        found = self._view.page(lower, upper, count)
        size_bytes = sum([len(record) for _, record in found])
        self.take_steps(max(1, len(found) // RECORDS_PER_STEP, size_bytes // BYTES_PER_STEP))
        return found

    def count(self, lower: bytes, upper: bytes, _: Callable[[], None] = lambda: None) -> int:
        """See `View.count`."""
        return self._view.count(lower, upper, lambda: self.take_steps(COUNT_STEPS))


QueryView = CachedView | DiskView
"""The first argument of a query."""
