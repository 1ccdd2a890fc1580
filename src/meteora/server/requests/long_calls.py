"""Calls that last as long as their clients like: they may take only a share of the slots for requests.

Rule: watches leave slots for locks, both leave slots for keepalives, and all leave slots for short calls. Half of
the slots that one kind leaves to the next are a reserve for clients with few long calls.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from math import ceil
from typing import Final

import grpc

from meteora.fairness import is_admitted
from meteora.rpc.host import Bounds, ServerCall, aborted, slots_of
from meteora.server.requests.errors import NOT_APPLIED_METADATA

WATCHING: Final = 28 / 32
LOCKING: Final = 29 / 32
RENEWING: Final = 30 / 32
"""Shares of the slots that long calls have taken when the node refuses another call of that kind."""

RESERVE: Final = 1 / 64


class LongCalls:
    """The long calls of one port."""

    def __init__(self, bounds: Bounds) -> None:
        self._bounds = bounds
        self._counts: Counter[str] = Counter()

    @contextmanager
    def counting(self, share: float, call: ServerCall) -> Iterator[None]:
        """Count a call while a block runs, or end it with `RESOURCE_EXHAUSTED`."""
        slots = slots_of(call, self._bounds)
        *_, own = slots
        for where, count in slots.items():
            limit, reserve = ceil(share * count), 0 if where == own else int(RESERVE * count)
            if not is_admitted(limit, self._counts[where] + 1, self._counts[own], reserve):
                reason = f"{self._counts[where]} watches and other long calls {where} are the limit: end some"
                raise aborted(grpc.StatusCode.RESOURCE_EXHAUSTED, reason, NOT_APPLIED_METADATA)
        self._counts.update(slots.keys())
        try:
            yield
        finally:
            for where in slots:
                self._counts[where] -= 1
                if not self._counts[where]:
                    del self._counts[where]
