"""The gRPC server, which runs on the event loop. A thread converts large messages for plain HTTP calls."""

import asyncio
import socket
from collections.abc import Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

import grpc

from meteora.addresses import Address, Url, is_ipv6
from meteora.http1 import Http1Gateway
from meteora.http2 import Bounds, Endpoint, Protocols
from meteora.observability.histogram import CallCounts
from meteora.rpc.host import listener
from meteora.rpc.host.application import Application, RefusalCode
from meteora.rpc.host.duplex import DuplexHandler
from meteora.rpc.host.fast_path import FastHandler
from meteora.rpc.host.json.connect import add_connect_methods
from meteora.rpc.host.json.gateway import add_gateway_methods
from meteora.rpc.host.method import Handler
from meteora.rpc.host.running import Screen
from meteora.tls import IncomingTls
from meteora.web import Http2Gateway, WebApplication

FLUSH_SECONDS: Final = 1.0
"""Seconds that a stopping server waits for its connections to close before it aborts them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pressure:
    """A server's current load, and its rejection counts since startup."""

    requests: int = 0
    """HTTP/2 requests in progress."""
    held_bytes: int = 0
    """Bytes of incomplete requests and unread responses."""
    refused_connections: int = 0
    refused_requests: int = 0
    given_up: int = 0
    """Number of connections and requests evicted under overload."""


class RpcServer:
    """A gRPC server that runs from `start` to `stop` and can't be restarted."""

    def __init__(
        self,
        host: str,
        port: int,
        max_message_bytes: int,
        tls: IncomingTls | None = None,
        bounds: Bounds | None = None,
        *,
        reserved_services: Collection[str] = (),
        refusal_metadata: Sequence[tuple[str, str]] = (),
        more: Sequence[Url] = (),
        http_only: Collection[Address] = (),
        is_dual_stack: bool = False,
    ) -> None:
        """Create a server for `host` and `port`, and for the URLs in `more`. Plaintext URLs ignore `tls`.

        If `http_only` is not empty and `serve_web` is called, those addresses serve only the web application, and all
        others serve only gRPC. With `is_dual_stack`, host 0.0.0.0 also accepts IPv6, unless another URL uses IPv6 on
        the same port.

        For `reserved_services` and `refusal_metadata`, see `Application`.
        """
        self.port = port
        """The port. `bind` replaces 0 with the actual port."""
        self._host = host
        self._more = more
        self._http_only = http_only
        self._is_dual_stack = is_dual_stack
        self.ports: dict[Address, int] = {}
        """The actual port of each TCP address, set by `bind`."""
        self._bound: dict[socket.socket, Url] = {}
        self._application = Application(
            max_message_bytes, reserved_services=reserved_services, refusal_metadata=refusal_metadata
        )
        self._endpoint = Endpoint(self._application.route, tls, bounds)
        self._web: WebApplication | None = None
        self._routes: Mapping[str, str] | None = None
        self._web_protocols: Protocols | None = None
        self._http1: Http1Gateway | None = None
        self._thread = ThreadPoolExecutor(1, "json")
        self._is_started = False

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[grpc.GenericRpcHandler]) -> None:
        """Do nothing: generated code also passes these handlers to `add_registered_method_handlers`."""

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Handler]) -> None:
        """Register the methods of a service before `start`."""
        self._application.add_registered_method_handlers(service_name, method_handlers)

    def add_fast_methods(self, service_name: str, methods: Mapping[str, FastHandler]) -> None:
        """Add fast-path handlers for registered methods. Call this before `start`."""
        self._application.add_fast_methods(service_name, methods)

    def add_duplex_methods(self, service_name: str, methods: Mapping[str, DuplexHandler]) -> None:
        """Serve registered bidirectional streaming methods without a task. Call this before `start`."""
        self._application.add_duplex_methods(service_name, methods)

    def refuse_by(self, code: RefusalCode) -> None:
        """Set the function that chooses the status code for calls that the HTTP/2 layer rejects."""
        self._application.refusal_code = code

    def screen_long_requests(self, screen: Screen) -> None:
        """Run `screen` before converting a large plain HTTP request, because such requests share one thread."""
        self._application.running.screen = screen

    def serve_web(
        self, application: WebApplication, routes: Mapping[str, str] | None = None, *, serves_calls: bool = True
    ) -> None:
        """Serve a web application alongside gRPC, over HTTP/1.1 and HTTP/2. Call this before `start`.

        `routes` maps grpc-gateway paths to gRPC method paths. If `serves_calls` is false, no method is reachable over
        plain HTTP.
        """
        self._web = application
        self._routes = (routes or {}) if serves_calls else None
        self._http1, route = Http1Gateway(application), Http2Gateway(application).route
        if self._http_only:
            self._web_protocols = Protocols(route, self._http1.open)
        else:
            self._application.route_other, self._endpoint.open_other = route, self._http1.open

    def serve_only_http1(self, application: WebApplication) -> None:
        """Serve only a web application, over HTTP/1.1. gRPC clients are disconnected immediately."""
        self.serve_web(application, serves_calls=False)
        self._endpoint.speaks_http2 = False

    @property
    def call_counts(self) -> Mapping[str, CallCounts]:
        """The call counters, by method path."""
        return {path: method.counts for path, method in self._application.methods.items()}

    @property
    def connection_counts(self) -> Mapping[str, int]:
        """The number of open connections, by HTTP version."""
        of_http1 = 0 if self._http1 is None else len(self._http1.connections)
        return {"1.1": of_http1, "2": len(self._endpoint.connections) - of_http1}

    @property
    def pressure(self) -> Pressure:
        """The current load and the rejection counts."""
        endpoint = self._endpoint
        return Pressure(
            requests=sum(endpoint.requests),
            held_bytes=endpoint.held.total,
            refused_connections=endpoint.refused_connections,
            refused_requests=endpoint.refused_requests,
            given_up=endpoint.held.evictions,
        )

    def bind(self) -> None:
        """Bind the addresses without accepting connections. Raise `AddressInUse` on failure.

        `start` binds them if necessary. An earlier call detects a port conflict before the address is advertised.
        """
        if not self._bound:
            # The first address uses TLS if the server has TLS configured.
            urls = (Url(Address(self._host, self.port), is_tls=True), *self._more)
            of_ipv6 = {url.address.port for url in urls if is_ipv6(url.address.host)}
            for url in urls:
                sockets = listener.bind(
                    *url.address, is_dual_stack=self._is_dual_stack and url.address.port not in of_ipv6
                )
                self._bound |= dict.fromkeys(sockets, url)
                if not url.address.is_unix:
                    self.ports[url.address] = sockets[0].getsockname()[1]
            self.port = self.ports.get(urls[0].address, self.port)

    def _release(self) -> None:
        while self._bound:
            self._bound.popitem()[0].close()

    async def start(self) -> None:
        """Start accepting connections. Raise `AddressInUse` on failure."""
        self.bind()
        self._application.running.loop = asyncio.get_running_loop()
        if self._web is not None and self._routes is not None:
            methods, running = self._application.methods, self._application.running
            add_connect_methods(self._web, methods, running, self._thread)
            add_gateway_methods(self._web, self._routes, methods, running, self._thread)
        for bound, url in self._bound.items():
            listener.listen([bound], *url.address)
        plain = [bound for bound, url in self._bound.items() if not url.is_tls]
        web = self._web_protocols
        apart = {bound: web for bound, url in self._bound.items() if web and url.address in self._http_only}
        await self._endpoint.start(*self._bound, backlog=listener.BACKLOG, plain=plain, protocols=apart)
        # The endpoint now owns the sockets and closes them when it stops.
        self._bound = {}
        self._is_started = True

    def drain(self) -> None:
        """Stop accepting connections, and send GOAWAY so that clients switch nodes. Serve in-flight calls."""
        if self._is_started:
            self._endpoint.drain()

    async def stop(self, grace_seconds: float | None) -> None:
        """Stop accepting calls. Wait up to `grace_seconds` (None means 0), then cancel the remaining calls.

        Close the sockets and wait for the handlers to finish. This may be called before `start`, and repeatedly.
        """
        self._release()
        if self._is_started:
            await self._endpoint.drained()
            self._endpoint.leave()
            await self._application.running.stop(grace_seconds or 0.0)
            if self._web is not None:
                self._web.stop()
            await self._endpoint.stop(FLUSH_SECONDS)
            await self._application.running.wait_for_end()
            if self._web is not None:
                await self._web.wait_for_end()
                await asyncio.to_thread(self._thread.shutdown, cancel_futures=True)
