"""An adapter from grpcio's generated stubs to `ClientCall`: a channel to one server.

Rule: callers can use it as grpcio's own, as far as its methods go. Failures raise `grpc.aio.AioRpcError`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, NoReturn, Self

import grpc

from meteora.http2 import ClientConnection, StreamEnded, encode_headers
from meteora.rpc.client.call import ClientCall, request_headers
from meteora.rpc.wire.deadline import expiry, format_timeout
from meteora.rpc.wire.metadata import MetadataValue, encode_metadata
from meteora.rpc.wire.status import CallFailed, StatusCode

_Metadata = Iterable[tuple[str, MetadataValue]]


class Http2Channel:
    """Calls to one server, over one connection that is made at the first call.

    `dial` makes the connection, or raises `ConnectionError` with the reason. `max_message_bytes` is the longest
    response that the channel accepts.
    """

    def __init__(
        self, dial: Callable[[], Awaitable[ClientConnection]], authority: str, *, max_message_bytes: int
    ) -> None:
        self._authority = authority
        self._max_message_bytes = max_message_bytes
        self._dial = dial
        self._dialling = asyncio.Lock()
        self._connection: ClientConnection | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """End the connection, and all calls on it."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.abort()
            await connection.closed

    async def connected(self) -> ClientConnection:
        """Return the connection. Raise `ConnectionError`."""
        async with self._dialling:
            if self._connection is None:
                self._connection = await self._dial()
            return self._connection

    def unary_unary(
        self,
        method: str,
        request_serializer: Callable[[Any], bytes],
        response_deserializer: Callable[[bytes], Any],
        _registered_method: bool | None = None,
    ) -> Callable[..., Coroutine[Any, Any, Any]]:
        """Return a callable for a method, as `grpc.aio.Channel`."""

        async def call(request: Any, *, timeout: float | None = None, metadata: _Metadata = ()) -> Any:  # noqa: ASYNC109  grpcio's
            try:
                async with asyncio.timeout(timeout):
                    begun = await self._begin(method, metadata, request_serializer(request), timeout)
                    return response_deserializer(await _only_response(begun))
            except TimeoutError:
                raise _error(expiry()) from None

        return call

    def stream_stream(
        self,
        method: str,
        request_serializer: Callable[[Any], bytes],
        response_deserializer: Callable[[bytes], Any],
        _registered_method: bool | None = None,
    ) -> Callable[..., "StreamCall"]:
        """Return a function that begins a call with streams in both directions, as `grpc.aio.Channel`."""

        def call(*, metadata: _Metadata = ()) -> StreamCall:
            return StreamCall(partial(self._begin, method, metadata), request_serializer, response_deserializer)

        return call

    async def _begin(
        self, path: str, metadata: _Metadata, message: bytes | None = None, timeout_seconds: float | None = None
    ) -> ClientCall:
        """Begin a call with its only request, or without one for a stream. Raise `AioRpcError`."""
        fields = encode_metadata(metadata)
        if timeout_seconds is not None:
            # Not rounded up as a client's: a peer that answers just before its deadline must still be heard.
            fields.append((b"grpc-timeout", format_timeout(timeout_seconds)))
        try:
            connection = await self.connected()
            headers = request_headers(connection.scheme, self._authority, path) + encode_headers(fields)
            return ClientCall(connection, headers, message, max_message_bytes=self._max_message_bytes)
        except (ConnectionError, StreamEnded) as error:
            raise _error(CallFailed(StatusCode.UNAVAILABLE, str(error))) from error


async def _only_response(call: ClientCall) -> bytes:
    """Return the response of a unary call, and end the call. Raise `AioRpcError`."""
    try:
        response = await call.read()
        has_more = await call.read() is not None
    finally:
        call.cancel()
    if not has_more and (failure := call.failure()) is not None:
        raise _error(failure)
    if has_more or response is None:
        raise _error(CallFailed(StatusCode.UNIMPLEMENTED, "the server did not send exactly one response"))
    return response


class StreamCall:
    """A call with streams in both directions: the used part of `grpc.aio.StreamStreamCall`."""

    def __init__(
        self,
        begin: Callable[[], Awaitable[ClientCall]],
        serialize: Callable[[Any], bytes],
        deserialize: Callable[[bytes], Any],
    ) -> None:
        self._begin = begin
        self._serialize = serialize
        self._deserialize = deserialize
        self._call: ClientCall | None = None
        self._error: grpc.aio.AioRpcError | None = None

    async def write(self, message: Any) -> None:
        """Send a message; wait while the other end has too many to read. Raise `AioRpcError` if the call has ended."""
        call = await self._begun()
        call.send(self._serialize(message), has_more=True)
        with suppress(StreamEnded):
            await call.stream.drained()
        if call.is_over:
            self._fail(call.failure() or CallFailed(StatusCode.OK, ""))

    async def read(self) -> Any:
        """Return the next message; `grpc.aio.EOF` at the end. Raise `AioRpcError` if the call has failed."""
        call = await self._begun()
        if (message := await call.read()) is not None:
            return self._deserialize(message)
        if (failure := call.failure()) is not None:
            self._fail(failure)
        return grpc.aio.EOF

    async def code(self) -> grpc.StatusCode | None:
        """Return the status; None before the end."""
        return None if self._error is None else self._error.code()

    async def details(self) -> str:
        """Return the message of the status; empty if there is none."""
        return "" if self._error is None else self._error.details() or ""

    def cancel(self) -> None:
        """Cancel the call, unless it has ended."""
        if self._call is not None:
            self._call.cancel()

    async def _begun(self) -> ClientCall:
        if self._call is None:
            try:
                self._call = await self._begin()
            except grpc.aio.AioRpcError as error:
                self._error = error
                raise
        return self._call

    def _fail(self, failure: CallFailed) -> NoReturn:
        self._error = _error(failure)
        raise self._error


def _error(failure: CallFailed) -> grpc.aio.AioRpcError:
    metadata = grpc.aio.Metadata(*((key, value) for key, value in failure.metadata))
    return grpc.aio.AioRpcError(grpc.StatusCode[failure.code.name], grpc.aio.Metadata(), metadata, failure.details)
