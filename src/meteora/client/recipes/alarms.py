"""Deadlines on the lease clock, which, unlike event loop timers, keeps running while the machine is suspended.

One timer polls the clock for all of a client's leases on an event loop.
"""

import asyncio
from collections.abc import Callable
from typing import Final

CHECK_SECONDS: Final = 0.25
"""Seconds between checks of the lease clock."""


class Alarms:
    """The deadlines of one client on one event loop."""

    def __init__(self) -> None:
        self._deadlines: dict[Callable[[], object], float] = {}
        self._timer: asyncio.TimerHandle | None = None

    def set(self, callback: Callable[[], object], deadline: float, clock: Callable[[], float]) -> None:
        """Set or replace the deadline at which `callback` runs once. It may run up to `CHECK_SECONDS` early."""
        self._deadlines[callback] = deadline
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check, clock)

    def clear(self, callback: Callable[[], object]) -> None:
        """Drop the deadline of `callback`, if it has one."""
        self._deadlines.pop(callback, None)
        if self._timer is not None and not self._deadlines:
            self._timer.cancel()
            self._timer = None

    def _check(self, clock: Callable[[], float]) -> None:
        self._timer = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check, clock)
        next_check = clock() + CHECK_SECONDS
        for callback, deadline in self._deadlines.copy().items():
            if deadline <= next_check:
                self.clear(callback)
                callback()
