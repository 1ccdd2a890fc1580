"""Limits on the share of request slots that long-lived calls may hold.

As such calls accumulate, watches are rejected first, then locks, then keepalives, to leave slots for short calls. A
client with few long-lived calls may exceed a shared limit by up to `RESERVE` of the slots.
"""

from math import ceil
from typing import Final

import grpc

from meteora.fairness import is_admitted
from meteora.rpc.host import Bounds, Remote, aborted, peer_text, slots_of
from meteora.server.requests.errors import NOT_APPLIED_METADATA

WATCHING: Final = 28 / 32
LOCKING: Final = 29 / 32
RENEWING: Final = 30 / 32
"""Fraction of the slots held by long-lived calls at which the node starts to reject new calls of each kind."""

RESERVE: Final = 1 / 64


class LongCalls:
    """The long-lived calls of one port."""

    def __init__(self, bounds: Bounds) -> None:
        self.bounds = bounds
        self.counts: dict[object, int] = {}
        """Number of open calls in each scope that has a limit, such as the node or one connection."""


class Slots:
    """The slots that one long-lived call holds."""

    def __init__(self, port: LongCalls, share: float, remote: Remote) -> None:
        self._counts = port.counts
        self._share = share
        self._limits = slots_of(remote, port.bounds)
        self._is_taken = False

    def take(self) -> None:
        """Acquire the slots, or fail the call with `RESOURCE_EXHAUSTED`."""
        counts, own = self._counts, self._limits[-1][0]
        for scope, count in self._limits:
            limit, reserve = ceil(self._share * count), 0 if scope is own else int(RESERVE * count)
            if not is_admitted(limit, counts.get(scope, 0) + 1, counts.get(own, 0), reserve):
                where = scope if isinstance(scope, str) else f"on the connection from {peer_text(scope)}"
                reason = f"reached the limit of {counts.get(scope, 0)} watches and other long calls {where}: close some"
                raise aborted(grpc.StatusCode.RESOURCE_EXHAUSTED, reason, NOT_APPLIED_METADATA)
        for scope, _ in self._limits:
            counts[scope] = counts.get(scope, 0) + 1
        self._is_taken = True

    def close(self) -> None:
        """Free the slots, if they were taken."""
        if self._is_taken:
            for scope, _ in self._limits:
                self._counts[scope] -= 1
                if not self._counts[scope]:
                    del self._counts[scope]
