"""Counts by name in bounded memory, and the prefixes that keys are counted under."""

from collections.abc import Callable, Hashable
from heapq import nlargest
from typing import Final, Generic, NamedTuple, TypeVar

MAX_PREFIX_BYTES: Final = 256
"""Bytes by which a row's prefix may exceed the one that was asked for."""

_Name = TypeVar("_Name", bound=Hashable)


class Grouping(NamedTuple):
    """The rule by which keys form rows."""

    separator: bytes = b"/"
    depth: int = 1

    def prefix_of(self, key: bytes, start: int = 0) -> bytes:
        """Return a key up to its separator of number `depth` after `start`, or its last one; all of it without any."""
        key, end = key[: start + MAX_PREFIX_BYTES], start
        for _ in range(self.depth):
            # A part has one byte at least, so a leading separator does not count.
            found = key.find(self.separator, end + 1)
            if found < 0:
                break
            end = found + len(self.separator)
        return key if end == start else key[:end]


class Tally(Generic[_Name]):
    """Rows of three counts. At twice `kept_rows` it drops the lighter half, so counts are never too high."""

    def __init__(self, kept_rows: int, weight: Callable[[list[int]], int]) -> None:
        self._kept_rows = kept_rows
        self._weight = weight
        self._rows: dict[_Name, list[int]] = {}
        self.has_dropped = False

    def add(self, name: _Name, first: int, second: int, third: int) -> None:
        """Add to the counts of a row."""
        row = self._rows.get(name)
        if row is None:
            if len(self._rows) >= 2 * self._kept_rows:
                self._rows, self.has_dropped = dict(self.heaviest(self._kept_rows)), True
            self._rows[name] = [first, second, third]
        else:
            row[0] += first
            row[1] += second
            row[2] += third

    def heaviest(self, count: int) -> list[tuple[_Name, list[int]]]:
        """Return so many rows, the heaviest first."""
        return nlargest(count, self._rows.items(), key=lambda row: self._weight(row[1]))
