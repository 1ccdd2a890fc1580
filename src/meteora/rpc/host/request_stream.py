"""The requests of a stream, as its handler reads them."""

import asyncio
from typing import Any, Final

from meteora.rpc.host.call import ServerCall

REQUESTS_IN_TURN: Final = 64
"""Requests of a stream after which other calls get a turn: its window holds hundreds of thousands."""


class Requests:
    """The requests of a stream, for `async for`."""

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
