"""The memory of long messages whose calls are running: a request that would exceed the limit is rejected.

A message stays in memory until its call is answered, that is, as long as the node waits for others.
"""

from typing import Final

from meteora.http2 import Headers
from meteora.rpc.wire.status import CallFailed, StatusCode

LONG_BYTES: Final = 4 << 10
"""Shorter messages are not counted: the limit of requests bounds their memory."""

MAX_BYTES: Final = 128 << 20
"""Bytes of all running calls of a server. The messages are in memory twice: encoded and decoded."""


class Admission:
    """The counter of one server. Rejected calls get `refusal_headers` after the status."""

    def __init__(self, refusal_headers: Headers) -> None:
        self.refusal_headers = refusal_headers
        self.bytes = 0

    def enter(self, count: int) -> int:
        """Count a message. Return the number for `leave`. Raise `CallFailed` if it would exceed the limit."""
        if count <= LONG_BYTES:
            return 0
        if self.bytes + count > MAX_BYTES:
            raise TurnedAway
        self.bytes += count
        return count

    def leave(self, count: int) -> None:
        """Subtract the message of an answered call."""
        self.bytes -= count


class TurnedAway(CallFailed):
    """There are too many long requests. Nothing was done."""

    def __init__(self) -> None:
        super().__init__(StatusCode.RESOURCE_EXHAUSTED, "too many long requests: try again later")
