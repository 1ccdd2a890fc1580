"""Detection of silent peers that are gone."""

import asyncio
from collections.abc import Callable


class Keepalive:
    """Pings a peer after `seconds` of silence, and disconnects it if it does not answer within the same time."""

    __slots__ = ("_disconnect", "_is_pinged", "_loop", "_ping", "_seconds", "has_heard", "timer")

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        seconds: float,
        ping: Callable[[], None],
        disconnect: Callable[[str], None],
    ) -> None:
        self._loop = loop
        self._disconnect = disconnect
        self._seconds = seconds
        self._ping = ping
        self._is_pinged = False
        self.has_heard = True
        """Whether data arrived since the last check."""
        self.timer: asyncio.TimerHandle = loop.call_later(seconds, self._check)

    def _check(self) -> None:
        if not self.has_heard:
            if self._is_pinged:
                self._disconnect(f"nothing was heard for {2 * self._seconds:g} s")
                return
            self._ping()
        self._is_pinged = not self.has_heard
        self.has_heard = False
        self.timer = self._loop.call_later(self._seconds, self._check)
