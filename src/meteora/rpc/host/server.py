"""gRPC on Meteora's own HTTP/2, within the event loop. No call wakes a thread."""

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
"""Seconds that a stopping server waits for cancelled handlers, and for clients to read their responses."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pressure:
    """The load of a server relative to its limits, and the rejections since its start."""

    requests: int = 0
    """Requests in progress."""
    held_bytes: int = 0
    """Bytes of incomplete requests and unread responses."""
    refused_connections: int = 0
    refused_requests: int = 0
    given_up: int = 0
    """Connections and requests that were dropped to free memory or connections."""


class RpcServer:
    """Serves registered methods on its addresses, from `start` to `stop`, once."""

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
        """Clients can also connect to the URLs in `more`. Those without TLS are exempt from `tls`.

        If there are addresses in `http_only`, those serve the web application alone, and all others gRPC alone.
        With `is_dual_stack`, the host 0.0.0.0 takes IPv6 too, unless another URL has IPv6 on its port.

        Beyond `bounds`, the server rejects all requests with `refusal_metadata`, except a few for `reserved_services`.
        """
        self.port = port
        """If it was 0, the real one after `bind`."""
        self._host = host
        self._more = more
        self._http_only = http_only
        self._is_dual_stack = is_dual_stack
        self.ports: dict[Address, int] = {}
        """The real port of each address of TCP, after `bind`."""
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
        """Do nothing: generated code registers the same handlers by `add_registered_method_handlers`."""

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Handler]) -> None:
        """Register the methods of a service before `start`."""
        self._application.add_registered_method_handlers(service_name, method_handlers)

    def add_fast_methods(self, service_name: str, methods: Mapping[str, FastHandler]) -> None:
        """Give registered methods a fast path, before `start`."""
        self._application.add_fast_methods(service_name, methods)

    def add_duplex_methods(self, service_name: str, methods: Mapping[str, DuplexHandler]) -> None:
        """Serve registered methods with two streams without a task. Call it before `start`."""
        self._application.add_duplex_methods(service_name, methods)

    def refuse_by(self, code: RefusalCode) -> None:
        """Let a function choose the status of a call beyond a limit."""
        self._application.refusal_code = code

    def screen_long_requests(self, screen: Screen) -> None:
        """Ask `screen` before a long request by plain HTTP is converted, because all such requests share one thread."""
        self._application.running.screen = screen

    def serve_web(
        self, application: WebApplication, routes: Mapping[str, str] | None = None, *, serves_calls: bool = True
    ) -> None:
        """Serve a web application beside gRPC, by HTTP/1.1 and HTTP/2. Call it before `start`.

        `routes`: paths at which methods are served as by grpc-gateway, with the paths of these methods.
        Without `serves_calls`, HTTP reaches no method at any path.
        """
        self._web = application
        self._routes = (routes or {}) if serves_calls else None
        self._http1, route = Http1Gateway(application), Http2Gateway(application).route
        if self._http_only:
            self._web_protocols = Protocols(route, self._http1.open)
        else:
            self._application.route_other, self._endpoint.open_other = route, self._http1.open

    def serve_only_http1(self, application: WebApplication) -> None:
        """Serve a web application by HTTP/1.1, and nothing else. For gRPC clients, the port is as good as closed."""
        self.serve_web(application, serves_calls=False)
        self._endpoint.speaks_http2 = False

    @property
    def call_counts(self) -> Mapping[str, CallCounts]:
        """Return the counters of each method, by its path."""
        return {path: method.counts for path, method in self._application.methods.items()}

    @property
    def connection_counts(self) -> Mapping[str, int]:
        """Return the number of open connections, by the version of HTTP."""
        of_http1 = 0 if self._http1 is None else len(self._http1.connections)
        return {"1.1": of_http1, "2": len(self._endpoint.connections) - of_http1}

    @property
    def pressure(self) -> Pressure:
        """Return the load, relative to the limits, and the number of rejections."""
        endpoint = self._endpoint
        return Pressure(
            requests=sum(endpoint.requests),
            held_bytes=endpoint.held.total,
            refused_connections=endpoint.refused_connections,
            refused_requests=endpoint.refused_requests,
            given_up=endpoint.held.let_go,
        )

    def bind(self) -> None:
        """Reserve the port, without letting clients connect. `start` does this if it was not done.

        For a caller that must own the address before it tells others about it. Raise `AddressInUse`.
        """
        if not self._bound:
            # The first address has TLS if the server has.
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
        """Return when clients can connect. Raise `AddressInUse`."""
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
        # The endpoint closes them when it stops.
        self._bound = {}
        self._is_started = True

    def drain(self) -> None:
        """Take no more connections, and send clients to other nodes by GOAWAY. Serve calls that still arrive."""
        if self._is_started:
            self._endpoint.drain()

    async def stop(self, grace_seconds: float | None) -> None:
        """Take no more calls. Wait `grace_seconds` for running ones (None: 0), and then cancel them.

        All tasks and sockets have ended when it returns. Can be called at any time, and repeatedly.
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
