"""The request policy for unary calls whose handlers need no asyncio task."""

import asyncio
from collections.abc import Awaitable, Callable

from meteora.raft.errors import ensure
from meteora.rpc.host import Parts, Remote
from meteora.rpc.host.fast_path import size_of
from meteora.server.requests.methods import Rpc
from meteora.server.requests.policy import Policy
from meteora.server.requests.request import Request


class FastEntry:
    """The fast-path entry point of one method."""

    def __init__(self, policy: Policy, rpc: Rpc, handler: Callable[[bytes, Request], Awaitable[bytes | Parts]]) -> None:
        self._policy = policy
        self._rpc = rpc
        self._handler = handler

    async def serve(
        self, encoded: bytes, metadata: dict[bytes, bytes], timeout_seconds: float | None, remote: Remote
    ) -> bytes | Parts:
        """Run the handler, record the request for logs and auditing, and return the response. Raises `CallFailed`."""
        request = Request(self._policy, self._rpc, metadata, timeout_seconds, remote)
        request.size_bytes = len(encoded)
        try:
            response = await self._handler(encoded, request)
            ensure(request.is_identified, "a handler responded without identifying its caller")
        except (Exception, asyncio.CancelledError) as error:
            request.end(error, 0)
            self._rpc.raise_status(error, metadata)
            raise
        request.end(None, size_of(response))
        return response
