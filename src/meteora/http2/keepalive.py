"""Dead peer detection with keepalive pings."""

import asyncio
from collections.abc import Callable


class Keepalive:
    """A timer that checks every `seconds` whether the peer has sent data.

    It pings the peer after one silent interval, and disconnects it after a second one plus any extra delay.
    """

    __slots__ = (
        "_delay",
        "_disconnect",
        "_limit_seconds",
        "_loop",
        "_ping",
        "_seconds",
        "_silent_checks",
        "has_heard",
        "timer",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        seconds: float,
        ping: Callable[[], None],
        disconnect: Callable[[str], None],
        delay: Callable[[], float] | None = None,
    ) -> None:
        """Start the timer. `delay` returns extra seconds to allow for a ping queued behind other data."""
        self._delay = delay
        self._loop = loop
        self._disconnect = disconnect
        self._seconds = seconds
        self._ping = ping
        self._silent_checks = 0
        self._limit_seconds = 0.0
        self.has_heard = True
        """Whether data arrived since the last check."""
        self.timer: asyncio.TimerHandle = loop.call_later(seconds, self._check)

    def _check(self) -> None:
        self._silent_checks = 0 if self.has_heard else self._silent_checks + 1
        silent_seconds = self._silent_checks * self._seconds
        if self._silent_checks == 1:
            self._limit_seconds = 2 * self._seconds + (0.0 if self._delay is None else self._delay())
            self._ping()
        elif self._silent_checks and silent_seconds >= self._limit_seconds:
            self._disconnect(f"no data received for {silent_seconds:g} s")
            return
        self.has_heard = False
        self.timer = self._loop.call_later(self._seconds, self._check)
