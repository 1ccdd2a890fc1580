"""gRPC on grpcio's own asynchronous server: much slower, for cases in which Meteora's own causes problems."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import grpc

from meteora.addresses import Url
from meteora.http2 import Bounds
from meteora.rpc.host import listener
from meteora.rpc.host.grpcio_requests import with_readable_requests
from meteora.rpc.host.grpcio_tls import credentials_of, with_allowed_names
from meteora.rpc.host.method import Handler
from meteora.rpc.host.server import RpcServer
from meteora.tls import IncomingTls

OPTIONS: Final = (
    # Two servers on one port are an error.
    ("grpc.so_reuseport", 0),
    ("grpc.max_send_message_length", -1),
    # Clients that lose their power do not close connections. So these are pinged after a minute of silence, and closed
    # after half a minute without an answer.
    ("grpc.keepalive_time_ms", 60_000),
    ("grpc.keepalive_timeout_ms", 30_000),
    # Clients may ping as often as they like: peers do, to notice within seconds that a node is dead.
    ("grpc.http2.max_ping_strikes", 0),
)


class _Calls(grpc.aio.ServerInterceptor):
    """Wraps the handler of each call to check its requests, and keeps the tasks of running calls.

    grpcio cancels these tasks when it stops, but does not wait for their end.
    """

    def __init__(self, tls: IncomingTls | None) -> None:
        self.tasks: set[asyncio.Task[Any]] = set()
        self._tls = tls

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable["Handler | None"]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> "Handler | None":
        """Return the handler of a call. grpcio calls this in the task of the call."""
        task = asyncio.current_task()
        assert task is not None
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        handler = await continuation(handler_call_details)
        if handler is None:
            return None
        readable = with_readable_requests(handler)
        return readable if self._tls is None else with_allowed_names(readable, self._tls)


class GrpcioServer(RpcServer):
    """An `RpcServer` on `grpc.aio`."""

    def __init__(
        self,
        host: str,
        port: int,
        max_message_bytes: int,
        tls: IncomingTls | None = None,
        bounds: Bounds | None = None,
        *,
        more: Sequence[Url] = (),
    ) -> None:
        super().__init__(host, port, more)
        self._tls = tls
        self._max_requests = None if bounds is None else bounds.max_requests
        self._options = (*OPTIONS, ("grpc.max_receive_message_length", max_message_bytes))
        self._generic_handlers: list[grpc.GenericRpcHandler] = []
        self._calls = _Calls(tls)
        self._server: grpc.aio.Server | None = None

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[grpc.GenericRpcHandler]) -> None:
        """Register handlers before `start`."""
        self._generic_handlers.extend(generic_rpc_handlers)

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Handler]) -> None:
        """Register the methods of a service before `start`."""
        # Older releases of grpc.aio ignore registered methods. Those come before all generic handlers.
        self._generic_handlers.insert(0, grpc.method_handlers_generic_handler(service_name, dict(method_handlers)))

    async def start(self) -> None:
        """Return when clients can connect. Raise `AddressInUse`."""
        self.bind()
        # Created here, because grpcio never frees a server that was not started.
        server = grpc.aio.server(
            handlers=self._generic_handlers,
            interceptors=[self._calls],
            options=self._options,
            maximum_concurrent_rpcs=self._max_requests,
        )
        try:
            # grpcio binds its own sockets. It can, because no socket listens on the reserved ones.
            for reservation, url in self._bound.items():
                self._add_port(server, listener.numeric_address_of(reservation), is_tls=url.is_tls)
        except RuntimeError as error:
            raise listener.refusal(self._host, self.port, str(error)) from error
        finally:
            self._release()
        await server.start()
        self._server = server

    def _add_port(self, server: grpc.aio.Server, address: str, *, is_tls: bool) -> None:
        if self._tls is None or not is_tls:
            server.add_insecure_port(address)
        else:
            server.add_secure_port(address, credentials_of(self._tls))

    async def stop(self, grace_seconds: float | None) -> None:
        """Take no more calls. Wait `grace_seconds` for running ones (None: 0), and then cancel them."""
        self._release()
        server, self._server = self._server, None
        if server is not None:
            await server.stop(grace_seconds)
            if self._calls.tasks:
                await asyncio.wait(self._calls.tasks)
