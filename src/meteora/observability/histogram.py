"""Latency histograms and call counters that are cheap to update."""

from bisect import bisect_left
from collections.abc import Sequence
from time import perf_counter
from typing import Final

_COMMON_SECONDS: Final[Sequence[float]] = (0.00025, 0.0005, *(2**power / 1000 for power in range(10)), 1.0)

DISK_SECONDS: Final[Sequence[float]] = (0.0001, *_COMMON_SECONDS, 2.0, 4.0, 8.0)
"""Bucket bounds in seconds for disk operations, covering fast NVMe drives as well as failing disks."""

REQUEST_SECONDS: Final[Sequence[float]] = (*_COMMON_SECONDS, 2.0, 5.0, 10.0)
"""Bucket bounds for requests. The last ones bracket the default timeout."""

SAMPLE_INTERVAL: Final = 16
"""Sampling interval, in calls, for timing concurrent unary calls."""


class Histogram:
    """Counts of values by bucket."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = bounds
        """The inclusive upper bound of each bucket except the last, which is unbounded."""
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0
        """Sum of all values."""

    def observe(self, value: float) -> None:
        """Count a value."""
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value


class CallCounts:
    """One method's call counts by status, with sampled latencies of unary calls.

    A unary call is timed if no other call of the method is being timed. Otherwise one in `SAMPLE_INTERVAL` is timed,
    which keeps the overhead low. Timing only one call at a time would record a period in which all calls are slow as a
    single slow call.
    """

    __slots__ = ("failed", "measured", "ok", "received_bytes", "seconds", "seen", "sent_bytes")

    def __init__(self) -> None:
        self.seen = 0
        """The number of calls started."""
        self.ok = 0
        self.failed: dict[int, int] = {}
        """Failed call counts by status code."""
        self.received_bytes = 0
        self.sent_bytes = 0
        """gRPC message bytes, excluding framing."""
        self.seconds = Histogram(REQUEST_SECONDS)
        self.measured: dict[object, float] = {}
        """The start time of each call being timed."""

    def begin(self, call: object) -> None:
        """Start timing a call."""
        # The event loop's time is the same for a whole iteration.
        self.measured[call] = perf_counter()

    def end(self, call: object) -> None:
        """Record the duration of a timed call that has finished."""
        self.seconds.observe(perf_counter() - self.measured.pop(call))

    def count(self, status: int) -> None:
        """Count a call that ended with this status."""
        if status == 0:
            self.ok += 1
        else:
            self.failed[status] = self.failed.get(status, 0) + 1
