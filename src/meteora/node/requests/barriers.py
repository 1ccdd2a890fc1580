"""Barriers: small proposals that distinguish a lost write from a slow one.

A timeout can't distinguish them, and resending every late write would overload a slow link. Leaders also drop proposals
silently. But the stream to the leader and the log preserve the order of a node's proposals. So the node sends a barrier
after its late writes. Once it applies the barrier, each write that it proposed earlier is either applied or lost.

A barrier deletes a nonexistent key, so leaders of every release accept it, and it creates no revision. A false positive
only costs a duplicate, which the state machine ignores.
"""

import math
from collections import deque
from collections.abc import Iterable
from typing import Final

from meteora.state.command import Command, CommandKind
from meteora.state.result import Applied

MAX_BARRIERS: Final = 256
"""Maximum in-flight barriers that the node tracks."""


class Barriers:
    """The no-op proposals with which a node detects lost writes. Times are event loop times in seconds."""

    def __init__(self, run_id: int) -> None:
        """Derive the key and numbers from the random `run_id`, to avoid collisions with users and other nodes."""
        self._key = b"\x00barrier %016x" % run_id
        self._number = run_id >> 1
        self.in_flight: deque[tuple[int, float]] = deque(maxlen=MAX_BARRIERS)
        """The sequence number and send time of each in-flight barrier, oldest first."""
        self.sent_at = -math.inf
        self.is_due = False

    def take(self, now: float) -> Command:
        """Return the next barrier. The caller proposes it before any further write."""
        self._number += 1
        self.is_due, self.sent_at = False, now
        self.in_flight.append((self._number, now))
        return Command(CommandKind.DELETE, 0, self._number, 0, False, self._key)

    def applied(self, results: Iterable[Applied]) -> float | None:
        """Return the send time up to which unapplied writes are lost; None if `results` has no in-flight barrier."""
        numbers = {result.sequence for result in results if not result.client_id}
        times = [sent_at for number, sent_at in self.in_flight if number in numbers]
        if not times:
            return None
        while self.in_flight and self.in_flight[0][1] <= times[-1]:
            self.in_flight.popleft()
        # A write with the same time may have followed the barrier.
        return math.nextafter(times[-1], -math.inf)
