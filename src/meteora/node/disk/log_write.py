"""Timing of Raft log writes. At most one is in progress at a time."""

from collections.abc import Callable, Sequence
from time import perf_counter
from typing import Final

from meteora.observability.histogram import Histogram
from meteora.observability.logs import get_logger
from meteora.raft import Entry

SLOW_DISK_SECONDS: Final = 1.0
"""Seconds after which a log write counts as slow, not counting an allowance for its size."""

SLOW_DISK_BYTES_PER_SECOND: Final = 8 << 20
"""Assumed throughput of a slow disk, which gives large writes extra time."""

_log = get_logger("node")


class LogWrite:
    """The timer for one node's log writes."""

    def __init__(self, durations: Histogram, clock: Callable[[], float]) -> None:
        """Detect slow writes with the event loop's `clock`, and record high-resolution times in `durations`."""
        self._durations = durations
        self._clock = clock
        self._began_at = 0.0
        self._began_exactly = 0.0
        self._entries: Sequence[Entry] = ()
        self.is_in_progress = False
        self._is_slowness_logged = False

    def begin(self, entries: Sequence[Entry] = ()) -> None:
        """Note that a write of these entries begins."""
        self._entries = entries
        self.is_in_progress = True
        self._began_at = self._clock()
        self._began_exactly = perf_counter()
        self._is_slowness_logged = False

    def end(self) -> None:
        """Note that the write is durable, and log it if it was slow."""
        self.is_in_progress = False
        self._durations.observe(perf_counter() - self._began_exactly)
        took_seconds = self._clock() - self._began_at
        if took_seconds > SLOW_DISK_SECONDS and took_seconds > SLOW_DISK_SECONDS + self._size_allowance_seconds():
            log = _log.info if self._is_slowness_logged else _log.warning
            log("slow disk: log write took too long", seconds=round(took_seconds, 3))

    @property
    def seconds(self) -> float:
        """Seconds since the current write started; 0 if there is none."""
        return self._clock() - self._began_at if self.is_in_progress else 0.0

    def slow_seconds(self) -> float:
        """Return `seconds` minus a size allowance if the current write is slow, otherwise 0. Warn once."""
        if self.seconds <= SLOW_DISK_SECONDS:
            return 0.0
        took_seconds = self.seconds - self._size_allowance_seconds()
        if took_seconds <= SLOW_DISK_SECONDS:
            return 0.0
        if not self._is_slowness_logged:
            self._is_slowness_logged = True
            _log.warning("slow disk: log write has not finished", seconds=round(took_seconds, 3))
        return took_seconds

    def _size_allowance_seconds(self) -> float:
        return sum(entry.size_bytes() for entry in self._entries) / SLOW_DISK_BYTES_PER_SECOND
