"""A clock that both nodes and clients read."""

import time

# On systems without CLOCK_BOOTTIME, CLOCK_MONOTONIC goes on.
_CLOCK: int = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", 0))


def seconds_awake_or_not() -> float:
    """Return seconds of a clock that goes on even while the machine is suspended. Its zero has no meaning."""
    return time.clock_gettime(_CLOCK)
