"""Reports to systemd about the state of the process, by datagrams, for a unit with `Type=notify`.

Nothing is sent where nobody asked for it. A manager that is busy, as systemd is while it reloads, is told when it
listens again, and holds up no node until then.
"""

import asyncio
import os
import socket
import threading
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

READY: Final = "READY=1"
STOPPING: Final = "STOPPING=1"
ALIVE: Final = "WATCHDOG=1"

_PINGS_A_PERIOD: Final = 3
"""So that one that comes late is not taken for a death."""

LAST_SECONDS: Final = 1.0
"""For a busy manager to take what a node that ends has told it."""


class ServiceManager:
    """Where to tell it, and how often it wants to hear that the event loop is alive."""

    def __init__(self, environment: Mapping[str, str] = os.environ) -> None:
        address = environment.get("NOTIFY_SOCKET", "")
        # A name in the abstract name space begins with a zero, for which @ stands.
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        self._watchdog_seconds = _watchdog_seconds(environment)
        self._lock = threading.Lock()
        self._untold: dict[str, None] = {}
        """The first of them is being sent. A state that waits already is not told twice."""
        self._sender: threading.Thread | None = None

    def tell(self, state: str) -> None:
        """Send one state, after those before it. Never waits for a manager that is busy, never raises."""
        if not self._address:
            return
        with self._lock:
            is_sending = bool(self._untold)
            self._untold.setdefault(state)
        if not is_sending:
            # A daemon: a manager that takes nothing must not keep the process from ending.
            self._sender = threading.Thread(target=self._send_all, name="service manager", daemon=True)
            self._sender.start()

    def finish(self) -> None:
        """Wait until all is sent, `LAST_SECONDS` at most; blocks."""
        if self._sender is not None:
            self._sender.join(LAST_SECONDS)

    def _send_all(self) -> None:
        is_done = False
        while not is_done:
            state = next(iter(self._untold))
            with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
                sender.sendto(state.encode(), self._address)
            with self._lock:
                del self._untold[state]
                is_done = not self._untold

    async def stay_alive(self) -> None:
        """Say again and again that the event loop runs, until cancelled; returns at once if nobody wants to know."""
        while self._watchdog_seconds is not None:
            self.tell(ALIVE)
            await asyncio.sleep(self._watchdog_seconds / _PINGS_A_PERIOD)


def _watchdog_seconds(environment: Mapping[str, str]) -> float | None:
    """Within which a sign of life is expected from this process."""
    # The variables may have been meant for a parent, as a shell.
    if environment.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
        return None
    microseconds = environment.get("WATCHDOG_USEC", "")
    return int(microseconds) / 1e6 if microseconds.isdigit() and int(microseconds) else None
