"""systemd notifications (sd_notify) for a unit with `Type=notify`.

Nothing is sent without `NOTIFY_SOCKET`. A thread sends the notifications, so a busy service manager, such as systemd
during a reload, does not block the node.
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

_PINGS_PER_PERIOD: Final = 3
"""Pings per watchdog period, so that one late ping does not trigger the watchdog."""

LAST_SECONDS: Final = 1.0
"""Seconds to wait at exit for a busy service manager to accept pending notifications."""


class ServiceManager:
    """A client for the service manager's notification socket and watchdog."""

    def __init__(self, environment: Mapping[str, str] = os.environ) -> None:
        address = environment.get("NOTIFY_SOCKET", "")
        # A leading @ stands for the NUL byte of an abstract socket name.
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        self._watchdog_seconds = _watchdog_seconds(environment)
        self._lock = threading.Lock()
        self._pending: dict[str, None] = {}
        """Pending states in order, without duplicates. The first is being sent."""
        self._sender: threading.Thread | None = None

    def notify(self, state: str) -> None:
        """Queue a state notification. Never blocks on the service manager, and ignores send errors."""
        if not self._address:
            return
        with self._lock:
            is_sending = bool(self._pending)
            self._pending.setdefault(state)
        if not is_sending:
            # A daemon thread, so that a stalled service manager cannot prevent the process from exiting.
            self._sender = threading.Thread(target=self._send_all, name="service manager", daemon=True)
            self._sender.start()

    def finish(self) -> None:
        """Block until all notifications are sent, for at most `LAST_SECONDS`."""
        if self._sender is not None:
            self._sender.join(LAST_SECONDS)

    def _send_all(self) -> None:
        is_done = False
        while not is_done:
            state = next(iter(self._pending))
            with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
                sender.sendto(state.encode(), self._address)
            with self._lock:
                del self._pending[state]
                is_done = not self._pending

    async def ping_watchdog(self) -> None:
        """Ping the watchdog until cancelled. Return immediately if the watchdog is disabled."""
        while self._watchdog_seconds is not None:
            self.notify(ALIVE)
            await asyncio.sleep(self._watchdog_seconds / _PINGS_PER_PERIOD)


def _watchdog_seconds(environment: Mapping[str, str]) -> float | None:
    """Return this process's watchdog timeout in seconds, or None if it has none."""
    # The variables may be meant for a parent process, such as a shell.
    if environment.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
        return None
    microseconds = environment.get("WATCHDOG_USEC", "")
    return int(microseconds) / 1e6 if microseconds.isdigit() and int(microseconds) else None
