"""Admission control for the memory of large requests. gRPC request streams are not counted.

A request is counted until its call finishes, including while the node waits for its peers.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from meteora.fairness import Client, is_admitted
from meteora.rpc.wire.status import CallFailed, StatusCode

LONG_BYTES: Final = 4 << 10
"""Messages up to this size are not counted, because the concurrent request limit bounds their memory."""

MAX_BYTES: Final = 128 << 20
"""Soft limit on the total bytes that one `Admission` counts: see `meteora.fairness.is_admitted`. A request is typically
in memory twice, encoded and decoded.
"""


class Admission:
    """One server's accounting of large requests. Its rejection errors carry `refusal_metadata`."""

    def __init__(self, refusal_metadata: Sequence[tuple[str, str]]) -> None:
        self._refusal_metadata = refusal_metadata
        self.bytes = 0
        self._held: Counter[Client] = Counter()

    def enter(self, count: int, client: Client = None) -> int:
        """Admit a message and return the byte count to pass to `leave`. Raise `CallFailed` if it is rejected."""
        if count <= LONG_BYTES:
            return 0
        if not is_admitted(MAX_BYTES, self.bytes + count, self._held[client]):
            reason = "too many large requests: try again later"
            raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, reason, self._refusal_metadata)
        self.bytes += count
        self._held[client] += count
        return count

    def leave(self, count: int, client: Client = None) -> None:
        """Release the bytes that `enter` charged."""
        self.bytes -= count
        self._held[client] -= count
        if not self._held[client]:
            del self._held[client]
