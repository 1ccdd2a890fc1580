"""Histograms of durations in plain integers: cheap to count, and read only for the metrics."""

from bisect import bisect_left
from collections.abc import Sequence
from time import perf_counter
from typing import Final

_COMMON_SECONDS: Final[Sequence[float]] = (0.00025, 0.0005, *(2**power / 1000 for power in range(10)), 1.0)

DISK_SECONDS: Final[Sequence[float]] = (0.0001, *_COMMON_SECONDS, 2.0, 4.0, 8.0)
"""Upper bounds for disk operations: from NVMe that acknowledges too early to a disk that is about to fail."""

REQUEST_SECONDS: Final[Sequence[float]] = (*_COMMON_SECONDS, 2.0, 5.0, 10.0)
"""Upper bounds for requests; the last ones surround the default time-out."""

MEASURED_OF: Final = 16
"""If calls overlap, the time of one in so many is measured. A power of two."""


class Histogram:
    """Counts values in buckets."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = bounds
        """The highest value of each bucket but the last, which has no limit."""
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0
        """Sum of all values."""

    def observe(self, value: float) -> None:
        """Count a value."""
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value


class CallCounts:
    """Counts the calls of one method by their status, and measures the time of some.

    A call is measured if no other is being measured, so that all of a few are. Of the others, one in `MEASURED_OF` is,
    so that many cost next to nothing. One call at a time would not do: a period in which all calls are slow would then
    count as one slow call.
    """

    __slots__ = ("failed", "measured", "ok", "received_bytes", "seconds", "seen", "sent_bytes")

    def __init__(self) -> None:
        self.seen = 0
        """Calls that have begun."""
        self.ok = 0
        self.failed: dict[int, int] = {}
        """Failed calls by the number of their status."""
        self.received_bytes = 0
        self.sent_bytes = 0
        """Bytes of the messages by gRPC, without framing."""
        self.seconds = Histogram(REQUEST_SECONDS)
        self.measured: dict[object, float] = {}
        """The calls that are being measured, with their start."""

    def begin(self, call: object) -> None:
        """Measure this call."""
        # The event loop's time is the same for a whole iteration.
        self.measured[call] = perf_counter()

    def end(self, call: object) -> None:
        """Add the time of a measured call that has ended."""
        self.seconds.observe(perf_counter() - self.measured.pop(call))

    def count(self, status: int) -> None:
        """Count a call that ended with this status."""
        if status == 0:
            self.ok += 1
        else:
            self.failed[status] = self.failed.get(status, 0) + 1
