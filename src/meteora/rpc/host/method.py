"""A registered method: how to read its requests, call its handler, and write its responses."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

import grpc

from meteora.observability.histogram import CallCounts
from meteora.rpc.wire.parts import Parts
from meteora.rpc.wire.status import CallFailed, StatusCode

Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any]"
"""A grpcio method handler. The alias is quoted because the class is generic only in the type stubs."""


@dataclass(frozen=True, slots=True)
class Method:
    """One method of a service."""

    path: str
    behaviour: Callable[[Any, Any], Any]
    """The handler, called with the request (or a request iterator) and the call. It returns an awaitable response. A
    handler that streams responses returns an async iterator, or an awaitable of None if it writes to the call directly.
    """
    request_streaming: bool
    response_streaming: bool
    deserialize: Callable[[bytes], Any]
    serialize: Callable[[Any], "bytes | Parts"]
    counts: CallCounts = field(default_factory=CallCounts, compare=False)
    """The method's call counters."""

    def parse(self, message: bytes) -> Any:
        """Deserialize a request. Raise `CallFailed` if it is malformed."""
        self.counts.received_bytes += len(message)
        try:
            return self.deserialize(message)
        except Exception as error:  # a deserializer can raise any error
            raise CallFailed(StatusCode.INTERNAL, f"Exception deserializing request! {error}") from error


def method_of(path: str, handler: Handler) -> Method:
    """Build a `Method` from a grpcio method handler."""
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
