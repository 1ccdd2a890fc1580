"""Counts the keys of ranges, from an earlier count where that is less work than to pass all keys.

Each page of a list says how many keys are left, and programs list or count the same ranges again and again. So a count
follows from that of an earlier key at the same revision, by the keys between the two. Or it follows from that of the
same range at another revision, by the changes between the two.

Called by all threads that read.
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
"""Counts that are kept."""

MAX_BOUNDS_BYTES: Final = 1_024
"""Longer keys are not worth their memory."""

KEYS_IN_CHANGE: Final = 4
"""Keys that a count passes in the time that it takes to read one change."""

FIRST_PASSED_KEYS: Final = 2_048
"""Keys that a count passes on its way from an earlier key, before it looks whether fewer are left in its own range."""


class RangeAt(NamedTuple):
    """A range at a revision. In this order the pages of one list are neighbours."""

    end: bytes
    revision: int
    key: bytes


class Counts:
    """The numbers of keys of some ranges. They never change, since each is at one revision."""

    def __init__(self) -> None:
        self._counts: dict[RangeAt, int] = {}
        """The oldest first."""
        self._sorted: list[RangeAt] = []
        """Ascending. Several clients may read one list at one revision, each at its own page."""
        self._last: dict[tuple[bytes, bytes], RangeAt] = {}
        """For each range the entry that was added last."""
        self._lock = Lock()

    def count(self, view: View, revisions: Revisions, wanted: RangeAt) -> int:
        """Return the number of keys of a range, whose revision the view keeps."""
        end, revision, key = wanted
        past = 0 if revision == revisions.latest else revision
        with self._lock:
            at = bisect_right(self._sorted, wanted)
            page = self._sorted[at - 1] if at and self._sorted[at - 1][:2] == (end, revision) else None
            known = page or self._last.get((key, end))
            count = None if known is None else self._counts[known]
        if known is not None and count is not None:
            if page is None:
                count = _moved(view, revisions, wanted, known.revision, count)
            elif page.key != key:
                count = _rest(view, page.key, wanted, past, count)
        if count is None and past:
            count = _moved(view, revisions, wanted, revisions.latest, count_keys(view, key, end, 0))
        if count is None:
            count = count_keys(view, key, end, past)
        self.add(revisions, wanted, count)
        return count

    def estimate(self, revisions: Revisions, key: bytes, end: bytes) -> int:
        """Return the last count of a range, at any revision that is kept; 0 if there is none."""
        with self._lock:
            known = self._last.get((key, end))
            return 0 if known is None or known.revision < revisions.compacted else self._counts[known]

    def add(self, revisions: Revisions, wanted: RangeAt, count: int) -> None:
        """Keep the number of keys of a range."""
        # While another store is copied, keys come without a new revision.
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
    """Return the count of a range from that of an earlier key. The work grows with the smaller of the two parts."""

    def keys_in(key: bytes, end: bytes, limit: int) -> int:
        return sum([len(page) for page in pages_of(view, key, end, past, frozenset(), limit=limit)])

    limit = FIRST_PASSED_KEYS
    while (passed := keys_in(first_key, wanted.key, limit)) == limit:
        if (left := keys_in(wanted.key, wanted.end, limit)) < limit:
            return left
        limit *= 4
    return max(count - passed, 0)


def _moved(view: View, revisions: Revisions, wanted: RangeAt, revision: int, count: int) -> int | None:
    """Return the count of a range from its count at another revision; None if too much has changed between."""
    first, last = min(revision, wanted.revision), max(revision, wanted.revision)
    left = count // KEYS_IN_CHANGE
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
