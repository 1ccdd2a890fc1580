"""Unreadable requests on grpcio's host. grpcio would answer UNKNOWN, as if the handler had failed, and log an error.

Rule: an unreadable request ends its call as on Meteora's own host, and never reaches a handler.
"""

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from typing import Any, Final

import grpc

from meteora.rpc.host.method import Handler, method_of
from meteora.rpc.wire.parts import Parts, each_message
from meteora.rpc.wire.status import CallFailed

_Readable = Callable[[Any, Any], Awaitable[tuple[Any, Any]]]
"""Converts the arguments from grpcio to those of the handler."""

FACTORIES: Final[dict[tuple[bool, bool], Callable[..., Handler]]] = {
    (False, False): grpc.unary_unary_rpc_method_handler,
    (False, True): grpc.unary_stream_rpc_method_handler,
    (True, False): grpc.stream_unary_rpc_method_handler,
    (True, True): grpc.stream_stream_rpc_method_handler,
}
"""Functions by whether requests are a stream, and whether responses are."""


def with_readable_requests(handler: Handler) -> Handler:
    """Return the handler, changed so that an unreadable request ends its call with INTERNAL.

    A synchronous handler stays as it is: only unimplemented methods have one.
    """
    behaviour: Any = handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream
    if not (inspect.iscoroutinefunction(behaviour) or inspect.isasyncgenfunction(behaviour)):
        return handler
    parse = method_of("", handler).parse

    def deserialize(message: bytes) -> Any:
        try:
            return parse(message)
        except CallFailed as failure:
            return failure

    return FACTORIES[handler.request_streaming, handler.response_streaming](
        _called_with(behaviour, _readable_stream if handler.request_streaming else _readable_request),
        request_deserializer=deserialize,
        response_serializer=_whole(handler.response_serializer or bytes),
    )


def _whole(serialize: Callable[[Any], bytes | Parts]) -> Callable[[Any], bytes]:
    """Return a serializer that joins messages in parts, which grpcio can't send."""

    def serialize_whole(response: Any) -> bytes:
        message = serialize(response)
        return message.whole() if isinstance(message, Parts) else message

    return serialize_whole


def _called_with(behaviour: Callable[[Any, Any], Any], readable: _Readable) -> Callable[[Any, Any], Any]:
    """Return the behaviour with arguments that `readable` has converted."""

    async def call(request: Any, context: Any) -> Any:
        return await behaviour(*await readable(request, context))

    async def stream(request: Any, context: Any) -> AsyncIterator[Any]:
        async with aclosing(behaviour(*await readable(request, context))) as responses:
            async for response in responses:
                for each in each_message(response):
                    yield each
                    del each
                del response  # An idle stream must not keep it.

    return stream if inspect.isasyncgenfunction(behaviour) else call


async def _readable_request(request: Any, context: Any) -> tuple[Any, Any]:
    return await _ensured(request, context), context


async def _readable_stream(requests: Any, context: Any) -> tuple[Any, Any]:
    return _each_ensured(requests, context), _StreamContext(context)


async def _each_ensured(requests: Any, context: Any) -> AsyncIterator[Any]:
    async for request in requests:
        yield await _ensured(request, context)


async def _ensured(request: Any, context: Any) -> Any:
    """Return the request, or end the call if it is unreadable."""
    if isinstance(request, CallFailed):
        await context.abort(grpc.StatusCode[request.code.name], request.details)
    return request


class _StreamContext:
    """grpcio's context of a call with a stream of requests, for handlers that read from it."""

    def __init__(self, context: Any) -> None:
        self._context = context

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    async def read(self) -> Any:
        """Return the next request; `grpc.aio.EOF` after the last."""
        return await _ensured(await self._context.read(), self._context)


# For handlers that check the type of their context.
grpc.aio.ServicerContext.register(_StreamContext)
