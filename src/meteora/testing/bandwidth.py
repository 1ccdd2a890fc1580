"""The bandwidth of a simulated connection."""

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from meteora.testing.loop import SimulatedLoop

SLICE_SECONDS: Final = 0.1
"""Maximum seconds before a bandwidth change applies to a packet in transit."""


class Medium(Protocol):
    """The network that carries a connection."""

    loop: SimulatedLoop
    bytes_per_second: int | None
    """Bandwidth of each connection; None: unlimited."""
    sent_bytes: int


class Pipe:
    """One direction of a connection, which transmits packets in order at the network's bandwidth."""

    def __init__(self, medium: Medium) -> None:
        self._medium = medium
        self._packets: deque[tuple[float, Callable[[], object]]] = deque()
        self._is_busy = False

    def send(self, size_bytes: int, passed: Callable[[], object]) -> None:
        """Queue a packet, and call `passed` once it is transmitted. The callback may run in any process."""
        self._medium.sent_bytes += size_bytes
        self._packets.append((size_bytes, passed))
        if not self._is_busy:
            self._pump()

    def clear(self) -> None:
        """Drop the packets that are not yet fully transmitted."""
        self._packets.clear()

    def _pump(self) -> None:
        loop, rate = self._medium.loop, self._medium.bytes_per_second
        self._is_busy = False
        while self._packets:
            left_bytes, passed = self._packets[0]
            if left_bytes and rate is not None:
                slice_bytes = min(left_bytes, rate * SLICE_SECONDS)
                self._packets[0], self._is_busy = (left_bytes - slice_bytes, passed), True
                loop.call_in(loop.outside, slice_bytes / rate, self._pump)
                return
            self._packets.popleft()
            passed()
