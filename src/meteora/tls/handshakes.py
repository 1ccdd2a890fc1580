"""The turns of the handshakes at one port: those that have begun are finished, and the others wait.

Rules:

- A handshake waits from the client's first bytes until it has a place. So a silent connection takes no place.
- Each iteration of the event loop begins a few handshakes. So open connections are served in between.
- Hosts take turns, and a stalled handshake yields its place to one that waits.
- Of one host, the newest handshake goes first. In a long queue the oldest is about to time out, and so would each next.
"""

import asyncio
from typing import Final

from meteora.tls.counters import Refusal
from meteora.tls.layer import TlsLayer

MAX_HANDSHAKES: Final = 512
"""Handshakes that have begun: so few that a busy host finishes its side of all before they count as stalled.

A client can make each take 200 KiB.
"""

STALLED_SECONDS: Final = 3.0
"""Seconds after which a handshake yields its place: some round trips, or a lost packet, on a slow link."""

IN_TURN: Final = 8
"""Handshakes that begin in one iteration of the event loop. Each takes about a millisecond."""


class Handshakes:
    """The handshakes of one port that have a place, or wait for one."""

    def __init__(self) -> None:
        self._waiting: dict[str, dict[TlsLayer, None]] = {}
        """Handshakes in the order of their arrival, by hosts in the order of their turns."""
        self._begun: dict[TlsLayer, float] = {}
        """The time at which each counts as stalled, the earliest first."""
        self._is_turn_due = False
        self._timer: asyncio.TimerHandle | None = None
        """Runs while handshakes wait, and no place is free."""

    def add(self, layer: TlsLayer) -> None:
        """Queue a handshake."""
        self._waiting.setdefault(layer.host, {})[layer] = None
        self._plan_turn()

    def remove(self, layer: TlsLayer) -> None:
        """Forget a handshake that has ended."""
        self._begun.pop(layer, None)
        if layer in (of_host := self._waiting.get(layer.host, {})):
            del of_host[layer]
            if not of_host:
                del self._waiting[layer.host]
        self._plan_turn()

    def _seconds_until_place(self) -> float:
        if len(self._begun) < MAX_HANDSHAKES:
            return 0.0
        return max(next(iter(self._begun.values())) - asyncio.get_running_loop().time(), 0.0)

    def _plan_turn(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if not self._waiting or self._is_turn_due:
            return
        if seconds := self._seconds_until_place():
            self._timer = asyncio.get_running_loop().call_later(seconds, self._plan_turn)
        else:
            self._is_turn_due = True
            asyncio.get_running_loop().call_soon(self._take_turn)

    def _take_turn(self) -> None:
        self._is_turn_due = False
        for _ in range(IN_TURN):
            if not self._waiting or self._seconds_until_place():
                break
            if len(self._begun) >= MAX_HANDSHAKES:
                stalled = next(iter(self._begun))
                del self._begun[stalled]
                stalled.drop(Refusal.CROWDED_OUT, "the handshake stalled while other clients were waiting")
            layer = self._next()
            self._begun[layer] = asyncio.get_running_loop().time() + STALLED_SECONDS
            layer.take_turn()
        self._plan_turn()

    def _next(self) -> TlsLayer:
        host = next(iter(self._waiting))
        of_host = self._waiting.pop(host)
        layer, _ = of_host.popitem()
        if of_host:
            self._waiting[host] = of_host
        return layer
