"""Delivery of streamed gRPC requests from the socket's read callback, without waking a task for each."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

from meteora.http2.server_stream import ServerStream
from meteora.rpc.host.call import ServerCall
from meteora.rpc.host.request_stream import Requests
from meteora.rpc.wire.framing import MessageReader, whole_message


class _Handover:
    """The delivery of one call's remaining requests to a callback."""

    def __init__(self, call: ServerCall, take: Callable[[bytes], object]) -> None:
        self._stream: ServerStream = call.stream
        self._reader: MessageReader = call.reader
        self._counts = call.method.counts
        self._max_message_bytes: int = call.max_message_bytes
        self._take = take
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._errors: list[Exception] = []

    async def run(self) -> None:
        """Deliver requests until the stream ends. Raise the first error."""
        stream = self._stream
        stream.on_received = self._catch_up
        self._catch_up()
        stream.sink = self._arrived
        try:
            await self._ended
        finally:
            stream.on_received = stream.sink = None
        if self._errors:
            # Pop the error: its traceback refers to this object, and a cycle would keep both in memory.
            raise self._errors.pop()

    def _catch_up(self) -> None:
        """Deliver the requests that arrived before `run`, and detect the end of the stream."""
        self._arrived(b"")
        while self._stream.has_received and not self._ended.done():
            self._arrived(self._stream.take())
        if self._stream.is_remote_done and not self._ended.done():
            try:
                self._reader.ensure_whole()
            except Exception as error:  # noqa: BLE001  raised by `run`
                self._errors.append(error)
            self._ended.set_result(None)

    def _arrived(self, data: bytes) -> None:
        if self._ended.done():
            return
        try:
            self._deliver_all(data)
        except Exception as error:  # noqa: BLE001  raised by `run`
            self._errors.append(error)
            self._ended.set_result(None)

    def _deliver_all(self, data: bytes) -> None:
        reader = self._reader
        message = whole_message(data, self._max_message_bytes) if reader.is_empty else None
        if message is not None:
            self._deliver(message)
            return
        reader.feed(data)
        while (message := reader.next_whole()) is not None:
            self._deliver(message)

    def _deliver(self, message: bytes) -> None:
        self._counts.received_bytes += len(message)
        self._take(message)


async def each_request(requests: AsyncIterator[Any], take: Callable[[bytes], object]) -> None:
    """Call `take` with each encoded request until the stream ends. Exceptions from `take` propagate."""
    if isinstance(requests, Requests):
        await _Handover(requests.call, take).run()
    else:
        # Plain HTTP calls yield messages already parsed from JSON.
        async for request in requests:
            take(request.SerializeToString())
