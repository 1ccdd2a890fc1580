"""Pause detection: a process that was stopped, suspended or starved of CPU has missed ticks.

Ticks come from an event loop timer, and a late timer fires only once. That is correct for elections: a paused node must
not depose a leader whose heartbeats are still unread in its socket. It is unsafe for the leader lease: the leader would
assume that no time has passed, and could serve reads after being replaced. So with lease reads, a leader replays missed
ticks, up to half an election timeout, before its core serves a read.

The node must read the clock after receiving the requests that it serves under the lease.
"""

from collections.abc import Callable


class PauseDetector:
    """A counter of the ticks missed during a pause."""

    def __init__(self, tick_seconds: float, clock: Callable[[], float]) -> None:
        self._tick_seconds = tick_seconds
        self._clock = clock
        self._ticked_until = clock()

    def note_tick(self) -> None:
        """Note that the timer has fired."""
        self._ticked_until += self._tick_seconds

    def take_missed_ticks(self) -> int:
        """Return the number of missed ticks and reset it."""
        owed = max(0, int((self._clock() - self._ticked_until) / self._tick_seconds))
        self._ticked_until += owed * self._tick_seconds
        return owed
