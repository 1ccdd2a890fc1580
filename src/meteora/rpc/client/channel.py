"""A channel to one server that adapts grpcio's generated stubs to `ClientCall`.

It implements the subset of grpcio's channel interface that nodes use. Failed calls raise `grpc.aio.AioRpcError`.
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
    """A channel to one server. Its single connection is opened on first use.

    `dial` opens the connection or raises `ConnectionError`. `max_message_bytes` is the maximum response size.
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
        """Close the connection and abort all of its calls."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.abort()
            await connection.closed

    async def connected(self) -> ClientConnection:
        """Return the connection, opening it if necessary. Raise `ConnectionError` on failure."""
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
        """Return a callable for a unary method, like `grpc.aio.Channel.unary_unary`."""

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
        """Return a callable for a bidirectional streaming method, like `grpc.aio.Channel.stream_stream`."""

        def call(*, metadata: _Metadata = ()) -> StreamCall:
            return StreamCall(partial(self._begin, method, metadata), request_serializer, response_deserializer)

        return call

    async def _begin(
        self, path: str, metadata: _Metadata, message: bytes | None = None, timeout_seconds: float | None = None
    ) -> ClientCall:
        """Start a unary call, or a streaming call if `message` is None. Raise `AioRpcError` on failure."""
        fields = encode_metadata(metadata)
        if timeout_seconds is not None:
            # Don't round up as clients do: a response sent just before the peer's deadline must arrive in time.
            fields.append((b"grpc-timeout", format_timeout(timeout_seconds)))
        try:
            connection = await self.connected()
            headers = request_headers(connection.scheme, self._authority, path) + encode_headers(fields)
            return ClientCall(connection, headers, message, max_message_bytes=self._max_message_bytes)
        except (ConnectionError, StreamEnded) as error:
            raise _error(CallFailed(StatusCode.UNAVAILABLE, str(error))) from error


async def _only_response(call: ClientCall) -> bytes:
    """Return the response of a unary call and close the call. Raise `AioRpcError` on failure."""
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
    """A bidirectional streaming call: the subset of `grpc.aio.StreamStreamCall` that Meteora uses."""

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
        """Send a message, waiting for flow control. Raise `AioRpcError` if the call has ended."""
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
        """Return the status code that `read` or `write` has raised, or None if neither has raised."""
        return None if self._error is None else self._error.code()

    async def details(self) -> str:
        """Return the message of the status that `read` or `write` has raised, or an empty string."""
        return "" if self._error is None else self._error.details() or ""

    def cancel(self) -> None:
        """Cancel the call if it is in progress."""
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
