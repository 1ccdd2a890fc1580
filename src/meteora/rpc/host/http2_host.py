"""gRPC on Meteora's own HTTP/2, within the event loop. No call wakes a thread, and only handlers have tasks."""

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import grpc

from meteora.addresses import Url
from meteora.http1 import Http1Gateway
from meteora.http2 import Bounds, Endpoint
from meteora.observability.histogram import CallCounts
from meteora.rpc.host import listener
from meteora.rpc.host.application import Application
from meteora.rpc.host.fast_path import FastMethod
from meteora.rpc.host.json.connect import add_connect_methods
from meteora.rpc.host.json.gateway import add_gateway_methods
from meteora.rpc.host.method import Handler
from meteora.rpc.host.server import Pressure, RpcServer
from meteora.tls import IncomingTls
from meteora.web import Http2Gateway, WebApplication

FLUSH_SECONDS: Final = 1.0
"""Seconds that a stopping server waits for cancelled handlers, and for clients to read their responses."""


class Http2Server(RpcServer):
    """An `RpcServer` on Meteora's own HTTP/2."""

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
    ) -> None:
        super().__init__(host, port, more)
        self._application = Application(
            max_message_bytes, reserved_services=reserved_services, refusal_metadata=refusal_metadata
        )
        self._endpoint = Endpoint(self._application.route, tls, bounds)
        self._web: WebApplication | None = None
        self._routes: Mapping[str, str] = {}
        self._http1: Http1Gateway | None = None
        self._thread = ThreadPoolExecutor(1, "json")
        self._is_started = False

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[grpc.GenericRpcHandler]) -> None:
        """Register handlers before `start`."""
        self._application.add_generic_rpc_handlers(generic_rpc_handlers)

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Handler]) -> None:
        """Register the methods of a service before `start`."""
        self._application.add_registered_method_handlers(service_name, method_handlers)

    def add_fast_methods(self, service_name: str, methods: Mapping[str, FastMethod]) -> None:
        """Give registered methods a fast path, before `start`."""
        self._application.add_fast_methods(service_name, methods)

    def serve_web(self, application: WebApplication, routes: Mapping[str, str] | None = None) -> bool:
        """Serve a web application beside gRPC, by HTTP/1.1 and HTTP/2. Call it before `start`."""
        self._web = application
        self._routes = routes or {}
        self._application.route_other = Http2Gateway(application).route
        self._http1 = Http1Gateway(application)
        self._endpoint.open_other = self._http1.open
        return True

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

    async def start(self) -> None:
        """Return when clients can connect. Raise `AddressInUse`."""
        self.bind()
        self._application.running.loop = asyncio.get_running_loop()
        if self._web is not None:
            methods, running = self._application.methods, self._application.running
            add_connect_methods(self._web, methods, running, self._thread)
            add_gateway_methods(self._web, self._routes, methods, running, self._thread)
        for bound, url in self._bound.items():
            listener.listen([bound], *url.address)
        plain = [bound for bound, url in self._bound.items() if not url.is_tls]
        await self._endpoint.start(*self._bound, backlog=listener.BACKLOG, plain=plain)
        # The endpoint closes them when it stops.
        self._bound = {}
        self._is_started = True

    def drain(self) -> None:
        """Take no more connections, and send clients to other nodes by GOAWAY. Serve calls that still arrive."""
        if self._is_started:
            self._endpoint.drain()

    async def stop(self, grace_seconds: float | None) -> None:
        """Take no more calls. Wait `grace_seconds` for running ones (None: 0), and then cancel them."""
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
