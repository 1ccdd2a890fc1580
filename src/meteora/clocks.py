"""Clocks that nodes and clients read.

They bypass `time.monotonic` where the system allows it, because freezegun and its like stop that in a program's tests.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import Final

# On systems without CLOCK_BOOTTIME, CLOCK_MONOTONIC goes on. So does the monotonic clock of Windows, which has neither.
_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))

monotonic: Final[Callable[[], float]] = (
    partial(time.clock_gettime, time.CLOCK_MONOTONIC) if hasattr(time, "CLOCK_MONOTONIC") else time.monotonic
)
"""Return seconds of a clock that only goes ahead."""


def seconds_awake_or_not() -> float:
    """Return seconds of a clock that goes on even while the machine is suspended. Its zero has no meaning."""
    return monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)
