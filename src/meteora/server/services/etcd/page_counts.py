"""How many keys are left after the pages of lists that clients read.

Clients read a long list page by page, all at the revision of the first one, and each page says how many keys are left.
A node counts them for the first page that it serves, and caches the number for the next.

Called by all threads that read.
"""

from bisect import bisect_left, bisect_right, insort
from threading import Lock
from typing import Final, NamedTuple

MAX_COUNTS: Final = 1_000
"""Pages whose counts are kept."""

MAX_PLACE_BYTES: Final = 1_024
"""Longer keys are not worth their memory."""


class Place(NamedTuple):
    """Where a page begins."""

    key: bytes
    end: bytes
    revision: int


_Position = tuple[bytes, int, bytes]
"""The end, revision and key of a place: so the places of one list are neighbours."""


class PageCounts:
    """The number of keys from some places on. It never changes, since each place is at one revision."""

    def __init__(self) -> None:
        self._counts: dict[_Position, int] = {}
        """The oldest first."""
        self._positions: list[_Position] = []
        """Ascending. Several clients may read one list at one revision, each at its own page."""
        self._lock = Lock()

    def before(self, place: Place) -> tuple[bytes, int] | None:
        """Return the nearest key up to that of a place, and the number of keys from there on; None if none is known."""
        position = place.end, place.revision, place.key
        with self._lock:
            at = bisect_right(self._positions, position)
            if not at or (nearest := self._positions[at - 1])[:2] != position[:2]:
                return None
            return nearest[2], self._counts[nearest]

    def add(self, place: Place, count: int) -> None:
        """Cache the number of keys from a place on."""
        if len(place.key) + len(place.end) > MAX_PLACE_BYTES:
            return
        position = place.end, place.revision, place.key
        with self._lock:
            if self._counts.pop(position, None) is None:
                insort(self._positions, position)
            self._counts[position] = count
            if len(self._counts) > MAX_COUNTS:
                oldest = next(iter(self._counts))
                del self._counts[oldest], self._positions[bisect_left(self._positions, oldest)]
