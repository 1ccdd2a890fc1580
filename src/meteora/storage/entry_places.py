"""An index of the on-disk locations of log entries. It uses 16 bytes of memory per frame that holds entries."""

from array import array
from bisect import bisect_right
from collections.abc import Iterator
from typing import Final, NamedTuple

from meteora.raft.errors import ensure

_OFFSET_BITS: Final = 32


class Place(NamedTuple):
    """The location of a frame."""

    segment: int
    offset: int


class EntryPlaces:
    """The locations of the frames that hold a log's entries, keyed by each frame's first entry index.

    Invariant: these indexes strictly increase. A frame's live entries end where the next frame's start.
    """

    __slots__ = ("_first_indexes", "_places", "last_index")

    def __init__(self) -> None:
        self._first_indexes = array("Q")
        self._places = array("Q")
        self.last_index = 0
        """Index of the last entry of the log."""

    def put(self, first_index: int, last_index: int, place: Place) -> None:
        """Record a frame holding `first_index` to `last_index`, replacing all entries from `first_index` onward.

        Raises `InvariantViolation` if this would leave a gap.
        """
        self.truncate(first_index - 1)
        is_next = not self._places or first_index == self.last_index + 1
        ensure(is_next, "entry {} is written after entry {}", first_index, self.last_index)
        self._first_indexes.append(first_index)
        self._places.append(place.segment << _OFFSET_BITS | place.offset)
        self.last_index = last_index

    def truncate(self, last_index: int) -> None:
        """Forget the entries after `last_index`."""
        while self._first_indexes and self._first_indexes[-1] > last_index:
            self._first_indexes.pop()
            self._places.pop()
        self.last_index = min(self.last_index, last_index)

    def compact(self, base_index: int) -> None:
        """Forget the frames that hold no entry after `base_index`."""
        position = len(self._places) if self.last_index <= base_index else self._position(base_index + 1)
        del self._first_indexes[:position], self._places[:position]
        self.last_index = max(self.last_index, base_index)

    @property
    def first(self) -> Place | None:
        """The location of the oldest frame still needed, or None."""
        return _decoded(self._places[0]) if self._places else None

    @property
    def first_index(self) -> int:
        """Index of the oldest entry that can be read; `last_index` + 1 if there is none."""
        return self._first_indexes[0] if self._places else self.last_index + 1

    def between(self, low: int, high: int) -> Iterator[tuple[range, Place]]:
        """Yield the range of live indexes and the location of each frame that holds entries in [low, high)."""
        firsts = self._first_indexes
        for position in range(self._position(low), len(firsts)):
            if firsts[position] >= high:
                return
            end = firsts[position + 1] if position + 1 < len(firsts) else self.last_index + 1
            yield range(firsts[position], end), _decoded(self._places[position])

    def _position(self, index: int) -> int:
        return max(bisect_right(self._first_indexes, index) - 1, 0)


def _decoded(place: int) -> Place:
    return Place(place >> _OFFSET_BITS, place & (1 << _OFFSET_BITS) - 1)
