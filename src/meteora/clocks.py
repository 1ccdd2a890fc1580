"""Clocks that nodes and clients read.

They bypass `time.monotonic` where the system allows it, because freezegun and its like stop that in a program's tests.
"""

import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Final


def _clock(name: str, otherwise: Callable[[], float]) -> Callable[[], float]:
    """Return the function that reads a clock, if the system has it."""
    if sys.platform != "win32" and hasattr(time, name):
        return partial(time.clock_gettime, getattr(time, name))
    return otherwise


monotonic: Final = _clock("CLOCK_MONOTONIC", time.monotonic)
"""Return seconds of a clock that only goes ahead."""

# On systems without CLOCK_BOOTTIME, CLOCK_MONOTONIC goes on. So does the monotonic clock of Windows, which has neither.
_since_boot: Final = _clock("CLOCK_BOOTTIME", monotonic)


def seconds_awake_or_not() -> float:
    """Return seconds of a clock that goes on even while the machine is suspended. Its zero has no meaning."""
    return _since_boot()
