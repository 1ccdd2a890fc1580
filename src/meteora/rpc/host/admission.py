"""The memory of long messages whose calls are running: a request that would exceed the limit is rejected.

A message stays in memory until its call is answered, that is, as long as the node waits for others.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from meteora.fairness import Client, is_admitted
from meteora.rpc.wire.status import CallFailed, StatusCode

LONG_BYTES: Final = 4 << 10
"""Shorter messages are not counted: the limit of requests bounds their memory."""

MAX_BYTES: Final = 128 << 20
"""Bytes of all running calls of a server. The messages are in memory twice: encoded and decoded."""


class Admission:
    """The counter of one server. Rejected calls get `refusal_metadata` after the status."""

    def __init__(self, refusal_metadata: Sequence[tuple[str, str]]) -> None:
        self._refusal_metadata = refusal_metadata
        self.bytes = 0
        self._held: Counter[Client] = Counter()

    def enter(self, count: int, client: Client = None) -> int:
        """Count a message. Return the number for `leave`. Raise `CallFailed` if it would exceed the limit."""
        if count <= LONG_BYTES:
            return 0
        if not is_admitted(MAX_BYTES, self.bytes + count, self._held[client]):
            reason = "too many large requests: try again later"
            raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, reason, self._refusal_metadata)
        self.bytes += count
        self._held[client] += count
        return count

    def leave(self, count: int, client: Client = None) -> None:
        """Subtract the message of an answered call."""
        self.bytes -= count
        self._held[client] -= count
        if not self._held[client]:
            del self._held[client]
