"""Per-port scheduling of incoming TLS handshakes: a limited number run, and the rest are queued.

Rules:

- A handshake is queued for a slot when the client's first bytes arrive, so a silent connection uses no slot.
- Each event loop iteration starts only a few handshakes, so open connections are served in between.
- Hosts are served round-robin. If no slot is free, a stalled handshake loses its slot to a queued handshake.
- Each host's queue is LIFO. In a long FIFO queue, handshakes could be about to time out when they start.
"""

import asyncio
from typing import Final

from meteora.tls.counters import Refusal
from meteora.tls.layer import TlsLayer

MAX_HANDSHAKES: Final = 512
"""Maximum running incoming handshakes per port, chosen so that a busy client host can finish them within
`STALLED_SECONDS`.

A client can make each handshake use about 200 KiB.
"""

STALLED_SECONDS: Final = 3.0
"""Seconds after which a running handshake counts as stalled. This allows a few round trips or a lost packet on a slow
link.
"""

IN_TURN: Final = 8
"""Maximum queued handshakes that a port starts per event loop iteration. Each takes about a millisecond."""


class Handshakes:
    """A port's running and queued handshakes."""

    def __init__(self) -> None:
        self._waiting: dict[str, dict[TlsLayer, None]] = {}
        """Queued handshakes per host, in arrival order. The hosts are in round-robin order."""
        self._begun: dict[TlsLayer, float] = {}
        """Loop time at which each running handshake counts as stalled, earliest first."""
        self._is_turn_due = False
        self._timer: asyncio.TimerHandle | None = None
        """Timer that runs while handshakes are queued and no slot is free."""

    def add(self, layer: TlsLayer) -> None:
        """Queue a handshake."""
        self._waiting.setdefault(layer.host, {})[layer] = None
        self._plan_turn()

    def remove(self, layer: TlsLayer) -> None:
        """Remove a running or queued handshake."""
        self._begun.pop(layer, None)
        if layer in (of_host := self._waiting.get(layer.host, {})):
            del of_host[layer]
            if not of_host:
                del self._waiting[layer.host]
        self._plan_turn()

    def _seconds_until_slot(self) -> float:
        if len(self._begun) < MAX_HANDSHAKES:
            return 0.0
        return max(next(iter(self._begun.values())) - asyncio.get_running_loop().time(), 0.0)

    def _plan_turn(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if not self._waiting or self._is_turn_due:
            return
        if seconds := self._seconds_until_slot():
            self._timer = asyncio.get_running_loop().call_later(seconds, self._plan_turn)
        else:
            self._is_turn_due = True
            asyncio.get_running_loop().call_soon(self._take_turn)

    def _take_turn(self) -> None:
        self._is_turn_due = False
        for _ in range(IN_TURN):
            if not self._waiting or self._seconds_until_slot():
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
