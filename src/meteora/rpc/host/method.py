"""A registered method: how to read its requests, call its handler, and write its responses."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

import grpc

from meteora.observability.histogram import CallCounts
from meteora.rpc.wire.parts import Parts
from meteora.rpc.wire.status import CallFailed, StatusCode

Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any]"
"""In quotes, because only type checkers know that it is generic."""


@dataclass(frozen=True, slots=True)
class Method:
    """One method of a service."""

    path: str
    behaviour: Callable[[Any, Any], Any]
    """Takes the request, or an iterator of requests, and the call. Returns an awaitable of the response. For a
    stream of responses, it returns an asynchronous iterator, or an awaitable of None if it writes to the call."""
    request_streaming: bool
    response_streaming: bool
    deserialize: Callable[[bytes], Any]
    serialize: Callable[[Any], "bytes | Parts"]
    counts: CallCounts = field(default_factory=CallCounts, compare=False)
    """Counters of its calls."""

    def parse(self, message: bytes) -> Any:
        """Return the request in a message. Raise `CallFailed` if it can't be read."""
        self.counts.received_bytes += len(message)
        try:
            return self.deserialize(message)
        except Exception as error:  # a deserializer can raise any error
            raise CallFailed(StatusCode.INTERNAL, f"Exception deserializing request! {error}") from error


def method_of(path: str, handler: Handler) -> Method:
    """Return the method for a `handler` of grpcio's generated code."""
    behaviour: Any = handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream
    return Method(
        path=path,
        behaviour=behaviour,
        request_streaming=handler.request_streaming,
        response_streaming=handler.response_streaming,
        deserialize=handler.request_deserializer or bytes,
        serialize=handler.response_serializer or bytes,
    )


def methods_of(service_name: str, handlers: Mapping[str, Handler]) -> dict[str, Method]:
    """Return the methods of a service by their paths."""
    paths = {f"/{service_name}/{name}": handler for name, handler in handlers.items()}
    return {path: method_of(path, handler) for path, handler in paths.items()}
