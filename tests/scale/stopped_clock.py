"""The command `meteora` with a slow clock, which a signal stops.

Under callgrind a node is many times slower, and more so on a busy machine. With a real clock it would run ticks
for each put, send commit notices that the next put usually replaces, give up direct writes, and drop its peers.
"""

import asyncio
import signal
import time
from collections.abc import Callable
from contextvars import Context

import uvloop

from meteora import clocks
from meteora.__main__ import main

STOP_CLOCK = signal.SIGUSR2

SLOWDOWN = 10
"""Real seconds for a second of the node, until its clock stops."""

NEVER_SECONDS = 1e6

_real_seconds = time.monotonic
_stopped_at = 0.0


def _seconds() -> float:
    return _stopped_at or _real_seconds() / SLOWDOWN


def _stop_clock(*_: object) -> None:
    global _stopped_at  # noqa: PLW0603 - the cheapest place to read, and each read is counted
    _stopped_at = _seconds()


class _Loop(uvloop.Loop):
    time = staticmethod(_seconds)

    def call_later(
        self, delay: float, callback: Callable[..., object], *arguments: object, context: Context | None = None
    ) -> asyncio.TimerHandle:
        """Set a timer, also for `call_at`. Only those from before the clock's stop still run out."""
        delay = NEVER_SECONDS if _stopped_at and delay > 0 else delay * SLOWDOWN
        return super().call_later(delay, callback, *arguments, context=context)


if __name__ == "__main__":
    # `main` loads the modules that use these.
    time.monotonic = time.perf_counter = clocks.monotonic = clocks.seconds_awake_or_not = _seconds
    uvloop.Loop = _Loop
    signal.signal(STOP_CLOCK, _stop_clock)
    main()
