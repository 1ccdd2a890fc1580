"""Time slicing and cancellation for long-running threads that share the GIL with the event loop.

A CPU-bound thread holds the GIL until another thread has waited for `sys.getswitchinterval()`. That delays the loop
every time it returns from its selector or from disk I/O. The worker must therefore yield voluntarily. It sleeps,
because a thread that merely releases the GIL usually reacquires it immediately.
"""

import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import ClassVar, Final

SLICE_SECONDS: Final = 0.0005
"""Seconds that background work runs before it pauses."""

PAUSE_SECONDS: Final = 0.0005
"""Seconds to sleep between slices, which leaves the loop about half of the time. A busy loop gets more, because it
releases the GIL only when it waits or after the switch interval.
"""

URGENT_SLICE_SECONDS: Final = 0.001
URGENT_PAUSE_SECONDS: Final = 0.00005
"""Time slice and sleep in seconds while requests wait. The pause is just enough for the loop to get the GIL."""

MAX_URGENT_SLICE_SECONDS: Final = 0.004
"""Upper limit in seconds for an extended slice, divided among the urgent jobs. A busy loop prolongs a pause, so the
next slice is extended to twice that pause, up to this limit, to keep the work from starving.
"""

URGENT_SWITCH_SECONDS: Final = 0.006
"""Minimum GIL switch interval in seconds during urgent work, so that its slices are rarely preempted. With a node's
usual interval, a busy loop takes the GIL immediately, and the work spends most of its time waiting for a core.
"""


class Abandoned(Exception):
    """The work was cancelled."""


class Throttle:
    """The throttle for one job. The worker thread calls `step`, and any thread may call `abandon`."""

    _urgent_count: ClassVar[int] = 0
    _usual_switch_seconds: ClassVar[float] = 0

    def __init__(self) -> None:
        self._abandoned = threading.Event()
        self._pause_at: float | None = None
        self._slice_seconds, self._pause_seconds = SLICE_SECONDS, PAUSE_SECONDS
        self._max_slice_seconds = 0.0

    @contextmanager
    def hurried(self) -> Iterator[None]:
        """Give the work more CPU time, for example because requests wait for it. Enter this on the event loop."""
        self._slice_seconds, self._pause_seconds = URGENT_SLICE_SECONDS, URGENT_PAUSE_SECONDS
        self._max_slice_seconds = MAX_URGENT_SLICE_SECONDS
        if not Throttle._urgent_count:
            Throttle._usual_switch_seconds = sys.getswitchinterval()
            sys.setswitchinterval(max(Throttle._usual_switch_seconds, URGENT_SWITCH_SECONDS))
        Throttle._urgent_count += 1
        try:
            yield
        finally:
            Throttle._urgent_count -= 1
            if not Throttle._urgent_count:
                # Python truncates the interval to whole microseconds, and would otherwise lose one each time.
                sys.setswitchinterval(Throttle._usual_switch_seconds + 1e-7)

    def step(self) -> None:
        """Pause if the time slice is used up. Call this after each small unit of work. Raises `Abandoned`."""
        now = time.perf_counter()
        if self._pause_at is None and not self._abandoned.is_set():
            self._pause_at = now + self._slice_seconds
        elif now >= (self._pause_at or 0):
            self.pause()

    def pause(self) -> None:
        """Yield to other threads now, for example after a slow step. Raises `Abandoned`."""
        if self._abandoned.is_set():
            raise Abandoned
        began_at = time.perf_counter()
        time.sleep(self._pause_seconds)
        now = time.perf_counter()
        longer_seconds = min(2 * (now - began_at), self._max_slice_seconds / max(Throttle._urgent_count, 1))
        self._pause_at = now + max(self._slice_seconds, longer_seconds)

    def pause_while(self, holds: Callable[[], bool]) -> None:
        """Yield to other threads while `holds()` is true. Raises `Abandoned`."""
        while holds():
            self.pause()

    def abandon(self) -> None:
        """Cancel the work: its next pause raises `Abandoned`."""
        self._abandoned.set()


class Unthrottled(Throttle):
    """A throttle without time slicing or cancellation, for work that need not yield to an event loop."""

    def step(self) -> None:
        """Do nothing."""

    def pause(self) -> None:
        """Do nothing."""

    def pause_while(self, holds: Callable[[], bool]) -> None:
        """Sleep until `holds()` is false."""
        while holds():
            time.sleep(PAUSE_SECONDS)
