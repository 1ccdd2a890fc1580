"""Key counts for ranges, derived from a cached count when that is likely to be cheaper than a full scan.

Each page of a list reports the number of remaining keys, and clients list or count the same ranges repeatedly. A count
can be derived in two ways: from an earlier start key at the same revision, by subtracting the keys in between, or from
the same range at another revision, by replaying the changes in between.

All reader threads share the cache.
"""

from bisect import bisect_left, bisect_right, insort
from threading import Lock
from typing import Final, NamedTuple

from meteora.state.keyspace.events import changes_since
from meteora.state.keyspace.reads import View, count_keys, pages_of
from meteora.state.keyspace.records import is_deletion
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import is_in_range

MAX_COUNTS: Final = 1_000
"""Maximum number of cached counts."""

MAX_BOUNDS_BYTES: Final = 1_024
"""Maximum combined bytes of a cached range's bounds. Longer bounds are not worth the memory."""

KEYS_PER_CHANGE: Final = 4
"""Number of keys that can be counted in the time needed to read one change."""

INITIAL_SCAN_KEYS: Final = 2_048
"""Keys to count from an earlier start key before checking whether the requested range is cheaper to count."""


class RangeAt(NamedTuple):
    """A range at a revision. The field order makes the pages of one list sort next to each other."""

    end: bytes
    revision: int
    key: bytes


class Counts:
    """A cache of key counts for ranges. A count never becomes stale, because it is for a fixed revision."""

    def __init__(self) -> None:
        self._counts: dict[RangeAt, int] = {}
        """The cached counts, oldest first."""
        self._sorted: list[RangeAt] = []
        """The cached ranges, sorted. Several clients may be on different pages of one list at one revision."""
        self._last: dict[tuple[bytes, bytes], RangeAt] = {}
        """The most recently added entry for each range."""
        self._lock = Lock()

    def count(self, view: View, revisions: Revisions, wanted: RangeAt) -> int:
        """Return the number of keys in a range. Its revision must be readable in the view."""
        end, revision, key = wanted
        past = 0 if revision == revisions.latest else revision
        with self._lock:
            at = bisect_right(self._sorted, wanted)
            page = self._sorted[at - 1] if at and self._sorted[at - 1][:2] == (end, revision) else None
            known = page or self._last.get((key, end))
            count = None if known is None else self._counts[known]
        if known is not None and count is not None:
            if page is None:
                count = _count_from_revision(view, revisions, wanted, known.revision, count)
            elif page.key != key:
                count = _rest(view, page.key, wanted, past, count)
        if count is None and past:
            count = _count_from_revision(view, revisions, wanted, revisions.latest, count_keys(view, key, end, 0))
        if count is None:
            count = count_keys(view, key, end, past)
        self.add(revisions, wanted, count)
        return count

    def estimate(self, revisions: Revisions, key: bytes, end: bytes) -> int:
        """Return the last cached count of a range, or 0 if there is none or its revision is compacted."""
        with self._lock:
            known = self._last.get((key, end))
            return 0 if known is None or known.revision < revisions.compacted else self._counts[known]

    def add(self, revisions: Revisions, wanted: RangeAt, count: int) -> None:
        """Cache a range's key count, unless its bounds are too long or the latest revision is the compacted one."""
        # While another store is being copied, keys are added without a new revision.
        if len(wanted.key) + len(wanted.end) > MAX_BOUNDS_BYTES or revisions.latest == revisions.compacted:
            return
        with self._lock:
            if self._counts.pop(wanted, None) is None:
                insort(self._sorted, wanted)
            self._counts[wanted] = count
            self._last[wanted.key, wanted.end] = wanted
            if len(self._counts) > MAX_COUNTS:
                oldest = next(iter(self._counts))
                del self._counts[oldest], self._sorted[bisect_left(self._sorted, oldest)]
                if self._last[oldest.key, oldest.end] == oldest:
                    del self._last[oldest.key, oldest.end]


def _rest(view: View, first_key: bytes, wanted: RangeAt, past: int, count: int) -> int:
    """Return a range's key count, given the `count` from the earlier start key `first_key`.

    The cost is proportional to the number of skipped keys or remaining keys, whichever is smaller.
    """

    def keys_in(key: bytes, end: bytes, limit: int) -> int:
        return sum([len(page) for page in pages_of(view, key, end, past, frozenset(), limit=limit)])

    limit = INITIAL_SCAN_KEYS
    while (passed := keys_in(first_key, wanted.key, limit)) == limit:
        if (left := keys_in(wanted.key, wanted.end, limit)) < limit:
            return left
        limit *= 4
    return max(count - passed, 0)


def _count_from_revision(view: View, revisions: Revisions, wanted: RangeAt, revision: int, count: int) -> int | None:
    """Derive a range's count from its count at another revision. Return None if that is too costly or impossible."""
    first, last = min(revision, wanted.revision), max(revision, wanted.revision)
    left = count // KEYS_PER_CHANGE
    if first < revisions.compacted or last > revisions.latest or last - first > left:
        return None
    added = 0
    for key, new, old in changes_since(view, first + 1, Revisions(last, revisions.compacted)):
        left -= 1
        if left < 0:
            return None
        if (not old or is_deletion(new)) and is_in_range(key, wanted.key, wanted.end):
            added += -1 if old else 1
    return count + added if revision == first else count - added
