"""The requests of a stream, as its handler reads them."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

from meteora.rpc.host.call import ServerCall

REQUESTS_IN_TURN: Final = 64
"""Requests of a stream after which other calls get a turn: its window holds hundreds of thousands."""


class Requests:
    """The requests of a stream, for `async for`."""

    __slots__ = ("_call", "_count")

    def __init__(self, call: ServerCall) -> None:
        self._call = call
        self._count = 0

    def __aiter__(self) -> "Requests":
        return self

    async def __anext__(self) -> Any:
        self._count += 1
        if not self._count % REQUESTS_IN_TURN:
            await asyncio.sleep(0)
        message = await self._call.reader.read()
        if message is None:
            raise StopAsyncIteration
        return self._call.method.parse(message)

    async def hand_each(self, take: Callable[[Any], object]) -> None:
        """Call `take` with each request; see `each_request`."""
        stream, reader = self._call.stream, self._call.reader
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        errors: list[Exception] = []

        def received() -> None:
            if ended.done():
                return
            try:
                self._hand_all(take)
                if not stream.is_remote_done:
                    return
                reader.ensure_whole()
            except Exception as error:  # noqa: BLE001  raised below
                errors.append(error)
            ended.set_result(None)

        stream.on_received = received
        received()
        try:
            await ended
        finally:
            stream.on_received = None
        if errors:
            # Removed from the list, because the traceback refers to this frame, and a cycle would keep both in memory.
            raise errors.pop()

    def _hand_all(self, take: Callable[[Any], object]) -> None:
        """Call `take` with all requests that have arrived."""
        call = self._call
        stream, reader, parse = call.stream, call.reader, call.method.parse
        while True:
            # Some may have arrived together with the last one.
            while (message := reader.next_whole()) is not None:
                take(parse(message))
            if not stream.has_received:
                return
            reader.feed(stream.take())


async def each_request(requests: AsyncIterator[Any], take: Callable[[Any], object]) -> None:
    """Call `take` with each request of a stream, until the end of the stream or an error of `take`, which this raises.

    For a stream by gRPC, `take` runs within the callback that reads the request from the socket: no task is woken.
    """
    if isinstance(requests, Requests):
        await requests.hand_each(take)
    else:
        async for request in requests:
            take(request)
