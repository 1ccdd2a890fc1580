"""Routing of requests to gRPC methods.

Non-gRPC requests go to `route_other`, if it is set. Otherwise they are rejected with a plain HTTP response, as are gRPC
requests without `te: trailers`. Other rejections use a gRPC status. A rejection leaves the connection open.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final

import grpc

from meteora.http2 import Header, Headers, Route, ServerStream, encode_headers
from meteora.rpc.host.call import send_status
from meteora.rpc.host.duplex import DuplexHandler
from meteora.rpc.host.duplex_call import DuplexCall
from meteora.rpc.host.fast_path import FastHandler, FastRoute
from meteora.rpc.host.method import Handler, Method, methods_of
from meteora.rpc.host.running import Running, stopping
from meteora.rpc.host.serving import serve
from meteora.rpc.wire.metadata import encode_metadata
from meteora.rpc.wire.status import CallFailed, StatusCode, number_of, status_headers

RefusalCode = Callable[[str, Mapping[bytes, bytes]], grpc.StatusCode]
"""Function that returns the status code for a call that the HTTP/2 layer rejects, given its path and metadata."""

_TEXT: Final = (b"content-type", b"text/plain; charset=utf-8")


class Application:
    """The registered methods and their routes. `max_message_bytes` limits requests, compressed or not."""

    def __init__(
        self,
        max_message_bytes: int,
        *,
        reserved_services: Collection[str] = (),
        refusal_metadata: Sequence[tuple[str, str]] = (),
    ) -> None:
        """Create an application with no methods.

        `reserved_services` have a separate concurrency limit. Overload rejections carry `refusal_metadata`.
        """
        self._reserved = frozenset(reserved_services)
        self._refusal_headers = encode_metadata(refusal_metadata)
        self.running = Running(max_message_bytes, refusal_metadata)
        self._methods: dict[str, Method] = {}
        self._fast: dict[str, FastRoute] = {}
        self._duplex: dict[str, DuplexHandler] = {}
        self.refusal_code: RefusalCode = lambda *_: grpc.StatusCode.RESOURCE_EXHAUSTED
        self.route_other: Callable[[Headers], Route] | None = None
        """Router for non-gRPC requests. If None, such requests are rejected."""

    @property
    def methods(self) -> Mapping[str, Method]:
        """The registered methods, by path."""
        return self._methods

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Handler]) -> None:
        """Register a service's methods, like the `grpc.aio.Server` method of the same name."""
        self._methods.update(methods_of(service_name, method_handlers))

    def add_fast_methods(self, service_name: str, methods: Mapping[str, FastHandler]) -> None:
        """Add fast-path handlers for registered methods."""
        for name, fast in methods.items():
            path = f"/{service_name}/{name}"
            self._fast[path] = FastRoute(self._methods[path], fast, self.running)

    def add_duplex_methods(self, service_name: str, methods: Mapping[str, DuplexHandler]) -> None:
        """Add handlers that serve registered bidirectional streaming methods without a task."""
        self._duplex.update({f"/{service_name}/{name}": handler for name, handler in methods.items()})

    def route(self, request: Headers) -> Route:
        """Return the route for a request's headers. This is the `Endpoint` callback."""
        fields = dict(request)
        is_call = fields[b":method"] == b"POST" and _is_grpc(fields.get(b"content-type", b""))
        if not is_call and self.route_other is not None:
            return self.route_other(request)
        if fields[b":method"] != b"POST":
            return _refusal(405, "gRPC calls must use POST", (b"allow", b"POST"))
        if not _is_grpc(fields.get(b"content-type", b"")):
            return _refusal(415, "gRPC calls must use the content type application/grpc")
        if fields.get(b"te") != b"trailers":
            return _refusal(400, "gRPC calls must have the header te: trailers")
        path = fields[b":path"].decode("latin-1")
        fast = self._fast.get(path)
        is_reserved = path[1:].partition("/")[0] in self._reserved
        whole = None if fast is None else fast.take
        return Route(partial(self._serve, path), whole, partial(self._refuse, path), is_reserved)

    def _refuse(self, path: str, stream: ServerStream, reason: str) -> None:
        """Reject a call whose processing has not started."""
        code = number_of(self.refusal_code(path, stream.known.fields))
        if path in self._methods and not stream.is_opened:
            counts = self._methods[path].counts
            counts.seen += 1
            counts.count(code)
        send_status(stream, status_headers(code, reason, self._refusal_headers))

    def _serve(self, path: str, stream: ServerStream) -> None:
        try:
            method = self._find(path)
        except CallFailed as failure:
            send_status(stream, status_headers(number_of(failure.code), failure.details))
            return
        if path in self._duplex:
            driven = DuplexCall(method, self.running, stream)
            driven.start(driven.serve(self._duplex[path]))
            return
        call = self.running.new_call(method, stream, stream.known.headers)
        self.running.serve(stream, serve(call))

    def _find(self, path: str) -> Method:
        """Return the method at a path. If there is none, raise `CallFailed` with grpc-go's error text."""
        if self.running.is_stopping:
            raise stopping()
        if path in self._methods:
            return self._methods[path]
        service, _, name = path.removeprefix("/").rpartition("/")
        is_known = any(each.startswith(f"/{service}/") for each in self._methods)
        details = f"unknown method {name} for service {service}" if is_known else f"unknown service {service}"
        raise CallFailed(StatusCode.UNIMPLEMENTED, details)


def _is_grpc(content_type: bytes) -> bool:
    """Return whether a content type is application/grpc, ignoring case, parameters and any `+` suffix."""
    essence = content_type.partition(b";")[0].strip().lower()
    return essence == b"application/grpc" or essence.startswith(b"application/grpc+")


def _refusal(status: int, reason: str, *headers: Header) -> Route:
    """Return a route that rejects a request with a plain HTTP response."""
    block = encode_headers([(b":status", b"%d" % status), _TEXT, *headers])
    text = f"{reason}\n".encode()

    def refuse(stream: ServerStream) -> None:
        stream.send_headers(block)
        stream.send(text, is_end=True)

    return Route(refuse)
