"""The iterator over a gRPC request stream, for handlers that run in a task."""

import asyncio
from typing import Any, Final

from meteora.rpc.host.call import ServerCall

REQUESTS_IN_TURN: Final = 64
"""Requests to process on one stream before yielding to other calls. A stream's receive window can hold hundreds of
thousands of requests.
"""


class Requests:
    """An async iterator over a stream's requests."""

    __slots__ = ("_count", "call")

    def __init__(self, call: ServerCall) -> None:
        self.call = call
        self._count = 0

    def __aiter__(self) -> "Requests":
        return self

    async def __anext__(self) -> Any:
        self._count += 1
        if not self._count % REQUESTS_IN_TURN:
            await asyncio.sleep(0)
        message = await self.call.reader.read()
        if message is None:
            raise StopAsyncIteration
        return self.call.method.parse(message)
