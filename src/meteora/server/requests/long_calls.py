"""Calls that last as long as their clients like: they may take only a share of the places for requests.

Rule: watches leave places for locks, both leave places for keepalives, and all leave places for short calls.
"""

from collections import Counter
from functools import partial
from typing import Any, Final

import grpc

from meteora.rpc.host import Bounds, places_of
from meteora.server.requests.errors import NOT_APPLIED_METADATA

WATCHING: Final = 28 / 32
LOCKING: Final = 29 / 32
RENEWING: Final = 30 / 32

SHARES: Final = {
    "Watch": WATCHING,
    "Observe": WATCHING,
    "RangeStream": WATCHING,
    "ServerReflectionInfo": WATCHING,
    "Lock": LOCKING,
    "Campaign": LOCKING,
    "LeaseKeepAlive": RENEWING,
}
"""By method: the share of the places that long calls have taken when the node refuses another call."""


class LongCalls:
    """The long calls of one port."""

    def __init__(self, bounds: Bounds) -> None:
        self._bounds = bounds
        self._counts: Counter[str] = Counter()

    async def enter(self, share: float, context: Any) -> None:
        """Count a call until it ends, or end it with `RESOURCE_EXHAUSTED`."""
        places = places_of(context, self._bounds)
        for where, count in places.items():
            if self._counts[where] >= share * count:
                reason = f"{self._counts[where]} watches and other long calls {where} are the limit: end some"
                await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, reason, NOT_APPLIED_METADATA)
        self._counts.update(places.keys())
        context.add_done_callback(partial(self._leave, tuple(places)))

    def _leave(self, places: tuple[str, ...], _: object) -> None:
        for where in places:
            self._counts[where] -= 1
            if not self._counts[where]:
                del self._counts[where]
