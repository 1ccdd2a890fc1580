"""Clocks for nodes and clients.

They bypass `time.monotonic` where possible, because tools such as freezegun freeze it in application tests.
"""

import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Final


def _clock(name: str, otherwise: Callable[[], float]) -> Callable[[], float]:
    """Return a function that reads the named system clock, or `otherwise` if that clock is unavailable."""
    if sys.platform != "win32" and hasattr(time, name):
        return partial(time.clock_gettime, getattr(time, name))
    return otherwise


monotonic: Final = _clock("CLOCK_MONOTONIC", time.monotonic)
"""Return the monotonic time in seconds."""

# macOS lacks CLOCK_BOOTTIME, but its CLOCK_MONOTONIC keeps running during suspend. So does `time.monotonic` on Windows,
# which has neither clock.
_since_boot: Final = _clock("CLOCK_BOOTTIME", monotonic)


def boottime_seconds() -> float:
    """Return the time in seconds on a clock that keeps running during suspend. Its epoch is arbitrary."""
    return _since_boot()
