"""The write to the log that is under way, and how long it takes. There is one at most."""

from collections.abc import Callable, Sequence
from time import perf_counter
from typing import Final

from meteora.observability.histogram import Histogram
from meteora.observability.logs import get_logger
from meteora.raft import Entry

SLOW_DISK_SECONDS: Final = 1.0
"""Seconds after which a write to the log is logged as slow. A leader also hands over, after an election timeout."""

PATIENT_BYTES_PER_SECOND: Final = 8 << 20
"""The rate of a long write on a slow disk."""

_log = get_logger("node")


class LogWrite:
    """Measures the writes to the log of one node."""

    def __init__(self, durations: Histogram, clock: Callable[[], float]) -> None:
        """`clock`: the event loop's, in seconds, by which a write is slow. `durations` are measured more finely."""
        self._durations = durations
        self._clock = clock
        self._began_at = 0.0
        self._began_exactly = 0.0
        self._entries: Sequence[Entry] = ()
        self.is_under_way = False
        self._is_slowness_logged = False

    def begin(self, entries: Sequence[Entry] = ()) -> None:
        """Note that a write of these entries begins."""
        self._entries = entries
        self.is_under_way = True
        self._began_at = self._clock()
        self._began_exactly = perf_counter()
        self._is_slowness_logged = False

    def end(self) -> None:
        """Note that the write is durable, and log it if it was slow."""
        self.is_under_way = False
        self._durations.observe(perf_counter() - self._began_exactly)
        took_seconds = self._clock() - self._began_at
        if took_seconds > SLOW_DISK_SECONDS and took_seconds > SLOW_DISK_SECONDS + self._patience_seconds():
            log = _log.info if self._is_slowness_logged else _log.warning
            log("slow disk: log write took too long", seconds=round(took_seconds, 3))

    @property
    def seconds(self) -> float:
        """Seconds since the write under way began; 0 if there is none."""
        return self._clock() - self._began_at if self.is_under_way else 0.0

    def slow_seconds(self) -> float:
        """Return `seconds`, less what its length explains, if the write under way is slow; else 0. Log it once."""
        if self.seconds <= SLOW_DISK_SECONDS:
            return 0.0
        took_seconds = self.seconds - self._patience_seconds()
        if took_seconds <= SLOW_DISK_SECONDS:
            return 0.0
        if not self._is_slowness_logged:
            self._is_slowness_logged = True
            _log.warning("slow disk: log write has not finished", seconds=round(took_seconds, 3))
        return took_seconds

    def _patience_seconds(self) -> float:
        return sum(entry.size_bytes() for entry in self._entries) / PATIENT_BYTES_PER_SECOND
