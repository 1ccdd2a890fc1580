"""The union of key ranges, so that overlapping operations of a transaction visit each key once."""

from bisect import bisect_left, bisect_right

from meteora.state.keyspace.records import latest_key, latest_range


class Covered:
    """A union of ranges, expressed in `LATEST` record keys."""

    def __init__(self) -> None:
        self._bounds: list[bytes] = []
        """Alternating lower and upper bounds, in ascending order."""

    def add(self, key: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        """Add a range, and return the bounds of its previously uncovered subranges in ascending order."""
        lower, upper = latest_range(key, end) if end else (latest_key(key), latest_key(key) + b"\x00")
        if lower >= upper:
            return []
        first, last = bisect_left(self._bounds, lower), bisect_right(self._bounds, upper)
        # An odd position is within a covered part.
        before, after = [] if first % 2 else [lower], [] if last % 2 else [upper]
        gaps = before + self._bounds[first:last] + after
        self._bounds[first:last] = before + after
        return [gap for gap in zip(gaps[::2], gaps[1::2], strict=True) if gap[0] < gap[1]]
