"""Long work on a thread beside the event loop, in slices between which the loop runs, and that can be abandoned.

A thread that computes holds the GIL until another one has waited for `sys.getswitchinterval()`, and so delays the loop
by as much each time that it comes back from its selector or from a disk. So it must let go by itself, and sleep,
because a GIL that is only let go is mostly taken back at once.
"""

import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import ClassVar, Final

SLICE_SECONDS: Final = 0.0005
"""How long the loop may be held up at a time."""

PAUSE_SECONDS: Final = 0.0005
"""At least half of the time is the loop's. If it has much to do, it gets more: the GIL comes back only when it waits,
or after the switch interval."""

URGENT_SLICE_SECONDS: Final = 0.001
URGENT_PAUSE_SECONDS: Final = 0.00005
"""The same for work that requests wait for: long enough for the loop to take the GIL."""

MAX_URGENT_SLICE_SECONDS: Final = 0.004
"""Beside a busy loop a pause takes longer than it should. The next slice is then twice that pause: else the work would
get little of the time. This is the limit for all urgent work together."""

URGENT_SWITCH_SECONDS: Final = 0.006
"""The least switch interval beside such work, so that it ends its slices by itself. With a node's usual interval a busy
loop takes the GIL away at once, and the work spends most of its time waiting for a core."""


class Abandoned(Exception):
    """The work was called off."""


class Throttle:
    """Of one piece of work; `step` is called by the thread that does it, `abandon` by any."""

    _urgent_count: ClassVar[int] = 0
    _usual_switch_seconds: ClassVar[float] = 0

    def __init__(self) -> None:
        self._abandoned = threading.Event()
        self._pause_at: float | None = None
        self._slice_seconds, self._pause_seconds = SLICE_SECONDS, PAUSE_SECONDS
        self._max_slice_seconds = 0.0

    @contextmanager
    def hurried(self) -> Iterator[None]:
        """Take more of the time, because requests wait for this work. Enter it on the loop, around the work."""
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
                # Python cuts it to whole microseconds, and would lose one each time.
                sys.setswitchinterval(Throttle._usual_switch_seconds + 1e-7)

    def step(self) -> None:
        """To be called after each small part of the work: pauses if it is time to. Raises `Abandoned`."""
        now = time.perf_counter()
        if self._pause_at is None and not self._abandoned.is_set():
            self._pause_at = now + self._slice_seconds
        elif now >= (self._pause_at or 0):
            self.pause()

    def pause(self) -> None:
        """Let others run now, as after a part that took long. Raises `Abandoned`."""
        if self._abandoned.is_set():
            raise Abandoned
        began_at = time.perf_counter()
        time.sleep(self._pause_seconds)
        now = time.perf_counter()
        longer_seconds = min(2 * (now - began_at), self._max_slice_seconds / max(Throttle._urgent_count, 1))
        self._pause_at = now + max(self._slice_seconds, longer_seconds)

    def pause_while(self, holds: Callable[[], bool]) -> None:
        """Let others run until a condition does not hold. Raises `Abandoned`."""
        while holds():
            self.pause()

    def abandon(self) -> None:
        """Let the work end at its next step."""
        self._abandoned.set()


class Unthrottled(Throttle):
    """For who does such work where no loop runs: it goes on without a pause."""

    def step(self) -> None:
        """Nothing to wait for."""

    def pause(self) -> None:
        """Likewise."""

    def pause_while(self, holds: Callable[[], bool]) -> None:
        """Wait, because what it waits for takes time."""
        while holds():
            time.sleep(PAUSE_SECONDS)
