"""A clock that both nodes and clients read."""

import time

# On systems without CLOCK_BOOTTIME, CLOCK_MONOTONIC goes on. So does the monotonic clock of Windows, which has neither.
_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))


def seconds_awake_or_not() -> float:
    """Return seconds of a clock that goes on even while the machine is suspended. Its zero has no meaning."""
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)
