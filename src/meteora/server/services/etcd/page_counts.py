"""How many keys are left after the pages of lists that clients read.

Clients read a long list page by page, all at the revision of the first one, and each page says how many keys are left.
A node counts them for the first page, and caches the number for the next.

Called by all threads that read.
"""

from threading import Lock
from typing import Final, NamedTuple

MAX_COUNTS: Final = 1_000
"""Lists whose next page is expected."""

MAX_PLACE_BYTES: Final = 1_024
"""Longer keys are not worth their memory."""


class Place(NamedTuple):
    """Where a page begins."""

    key: bytes
    end: bytes
    revision: int


class PageCounts:
    """The number of keys from some places on. It never changes, since each place is at one revision."""

    def __init__(self) -> None:
        self._counts: dict[Place, int] = {}
        self._lock = Lock()
        """Held by who adds: a dictionary that another thread changes has no first key."""

    def get(self, place: Place) -> int | None:
        """Return the number of keys from a place on; None if it is not known."""
        return self._counts.get(place)

    def add(self, place: Place, count: int) -> None:
        """Cache the number of keys from a place on."""
        if len(place.key) + len(place.end) <= MAX_PLACE_BYTES:
            with self._lock:
                self._counts[place] = count
                if len(self._counts) > MAX_COUNTS:
                    del self._counts[next(iter(self._counts))]
