"""How many keys are left after the pages of lists that clients read.

Clients read a long list page by page, all at the revision of the first one, and each page says how many keys are left.
A node counts them for the first page that it serves, and caches the number for the next.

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
        self._counts: dict[tuple[bytes, int], tuple[bytes, int]] = {}
        """By the end and the revision of a list: the latest place, and its count."""
        self._lock = Lock()
        """Held by who adds: a dictionary that another thread changes has no first key."""

    def before(self, place: Place) -> tuple[bytes, int] | None:
        """Return a key up to that of a place, and the number of keys from there on; None if none is known."""
        known = self._counts.get((place.end, place.revision))
        return known if known is not None and known[0] <= place.key else None

    def add(self, place: Place, count: int) -> None:
        """Cache the number of keys from a place on."""
        if len(place.key) + len(place.end) <= MAX_PLACE_BYTES:
            with self._lock:
                self._counts[place.end, place.revision] = place.key, count
                if len(self._counts) > MAX_COUNTS:
                    del self._counts[next(iter(self._counts))]
