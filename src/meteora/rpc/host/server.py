"""The interface of both gRPC servers."""

import abc
import socket
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NoReturn

import grpc

from meteora.addresses import Address, Url
from meteora.observability.histogram import CallCounts
from meteora.rpc.host import listener
from meteora.rpc.host.fast_path import FastMethod
from meteora.rpc.host.method import Handler
from meteora.web import WebApplication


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


class RpcServer(grpc.aio.Server):
    """Serves standard servicers on its addresses, from `start` to `stop`, once.

    Code that registers services can use it as a `grpc.aio.Server`. But its address is an argument of its constructor,
    and its owner stops it, so no caller waits for its termination.
    """

    def __init__(self, host: str, port: int, more: Sequence[Url]) -> None:
        self.port = port
        """If it was 0, the real one after `bind`."""
        self._host = host
        self._more = more
        self._bound: dict[socket.socket, Url] = {}

    @abc.abstractmethod
    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[grpc.GenericRpcHandler]) -> None:
        """Register handlers before `start`."""

    @abc.abstractmethod
    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Handler]) -> None:
        """Register the methods of a service before `start`."""

    def add_fast_methods(self, service_name: str, methods: Mapping[str, FastMethod]) -> None:
        """Give registered methods a fast path, before `start`. Without one, their handlers serve them."""

    def serve_web(self, application: WebApplication, routes: Mapping[str, str] | None = None) -> bool:  # noqa: ARG002
        """Serve a web application beside gRPC, and return whether this server can. Call it before `start`.

        `routes`: paths at which methods are served as by grpc-gateway, with the paths of these methods.
        """
        return False

    @property
    def call_counts(self) -> Mapping[str, CallCounts]:
        """Return the counters of each method, by its path; empty if the server has none."""
        return {}

    @property
    def connection_counts(self) -> Mapping[str, int]:
        """Return the number of open connections, by the version of HTTP; empty if the server does not count them."""
        return {}

    @property
    def pressure(self) -> Pressure:
        """Return the load, relative to the limits; all 0 if the server does not count."""
        return Pressure()

    def bind(self) -> None:
        """Reserve the port, without letting clients connect. `start` does this if it was not done.

        For a caller that must own the address before it tells others about it. Raise `AddressInUse`.
        """
        if not self._bound:
            # The first address has TLS if the server has.
            for url in (Url(Address(self._host, self.port), is_tls=True), *self._more):
                self._bound |= dict.fromkeys(listener.bind(*url.address), url)
            self.port = next(iter(self._bound)).getsockname()[1]

    def _release(self) -> None:
        while self._bound:
            self._bound.popitem()[0].close()

    @abc.abstractmethod
    async def start(self) -> None:
        """Return when clients can connect. Raise `AddressInUse`, which contains the remedy."""

    def drain(self) -> None:
        """Take no more connections, and ask clients to call other servers. Serve calls that still arrive.

        Call it as soon as the server is about to stop; `stop` does the rest.
        """

    @abc.abstractmethod
    async def stop(self, grace_seconds: float | None) -> None:
        """Take no more calls. Wait `grace_seconds` for running ones (None: 0), and then cancel them.

        All tasks and sockets have ended when it returns. Can be called at any time, and repeatedly.
        """

    def add_insecure_port(self, address: str) -> NoReturn:
        """Raise: the address is an argument of the constructor."""
        raise NotImplementedError

    def add_secure_port(self, address: str, server_credentials: grpc.ServerCredentials) -> NoReturn:
        """Raise: the address is an argument of the constructor."""
        raise NotImplementedError

    async def wait_for_termination(self, timeout: float | None = None) -> NoReturn:  # noqa: ASYNC109  grpcio's
        """Raise: the owner of the server stops it."""
        raise NotImplementedError
