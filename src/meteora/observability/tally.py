"""Named counters in bounded memory, and the grouping of keys by prefix."""

from collections.abc import Callable, Hashable
from heapq import nlargest
from typing import Final, Generic, NamedTuple, TypeVar

MAX_PREFIX_BYTES: Final = 256
"""Maximum bytes by which a row's prefix may exceed the requested prefix."""

_Name = TypeVar("_Name", bound=Hashable)


class Grouping(NamedTuple):
    """The rule for grouping keys into rows."""

    separator: bytes = b"/"
    depth: int = 1

    def prefix_of(self, key: bytes, start: int = 0) -> bytes:
        """Return the key up to and including its `depth`-th separator after `start`.

        The key is first truncated to `MAX_PREFIX_BYTES` bytes after `start`. A separator at the start of a segment does
        not count. With fewer separators, stop at the last one. With none, return the truncated key.
        """
        key, end = key[: start + MAX_PREFIX_BYTES], start
        for _ in range(self.depth):
            # A segment has at least one byte, so a leading separator does not count.
            found = key.find(self.separator, end + 1)
            if found < 0:
                break
            end = found + len(self.separator)
        return key if end == start else key[:end]


class Tally(Generic[_Name]):
    """Rows of three counters. At twice `kept_rows`, the lower-weight half is evicted, so counts are lower bounds."""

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
        """Return the top `count` rows by weight, in descending order."""
        return nlargest(count, self._rows.items(), key=lambda row: self._weight(row[1]))
