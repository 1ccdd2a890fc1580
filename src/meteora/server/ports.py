"""The client, peer and metrics servers of a node, and their limits."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from meteora.addresses import Url
from meteora.config import MAX_KEY_BYTES, NodeConfig
from meteora.observability.logs import get_logger
from meteora.pb.peer_pb2_grpc import add_PeerServiceServicer_to_server
from meteora.rpc.host import Bounds, RpcServer
from meteora.server.background import cancel
from meteora.server.membership.founding import Newcomer
from meteora.server.process import file_handles
from meteora.server.requests.errors import NOT_APPLIED_METADATA
from meteora.server.requests.methods import Trait, services_with
from meteora.server.tls import NodeTls, for_http1
from meteora.tls import IncomingTls
from meteora.web import WebApplication

MESSAGE_OVERHEAD_BYTES = 448 * 1024
"""Bytes allowed in a request besides key and value. Generous, so that a slightly oversized request gets the service's
error rather than the gRPC server's.
"""

MAX_PEER_MESSAGE_BYTES = 64 << 20
"""Message size limit of the Raft port in bytes. It must fit a batch with an entry of the maximum size."""

RAFT_BOUNDS = Bounds(max_connections=256, max_requests=4_096, max_held_bytes=4 * MAX_PEER_MESSAGE_BYTES)
"""Limits of the Raft port, independent of the KV port's. Each peer needs only a few connections."""

METRICS_BOUNDS = Bounds(max_connections=128, max_requests=128, max_held_bytes=16 << 20)
"""Limits of the `--metrics-address` port: a few scrapers and probes, each with one or two connections."""

STREAM_GRACE_SECONDS = 0.1
"""Shutdown grace period on the Raft port, in seconds. Short, because peer streams never finish on their own."""

_log = get_logger("server")


class Ports:
    """The bound ports of one node. Each server must be started separately."""

    def __init__(self, config: NodeConfig, tls: NodeTls, parts: AsyncExitStack) -> None:
        """Bind all ports. Closing `parts` releases them. Raises `AddressInUse`."""
        self._config = config
        self._tls = tls
        if config.rpc_server == "grpcio":
            _log.warning("--rpc-server grpcio has no effect: the node uses its own gRPC server")
        self.kv_bounds = _kv_bounds(config)
        self.kv_message_bytes = config.max_request_bytes + MAX_KEY_BYTES + MESSAGE_OVERHEAD_BYTES
        self.raft = self._raft_server()
        self.kv = self._server_at(
            (*config.client_listeners, *config.http_listeners),
            tls.kv,
            http_only=[url.address for url in config.http_listeners],
            max_message_bytes=self.kv_message_bytes,
            bounds=self.kv_bounds,
            reserved_services=services_with(Trait.RESERVED),
            refusal_metadata=NOT_APPLIED_METADATA,
        )
        self.metrics = self._metrics_server()
        """The separate server for metrics and probes, or None if none is configured."""
        for server in (self.raft, self.kv, self.metrics):
            if server is not None:
                parts.push_async_callback(server.stop, 0.0)
                server.bind()

    @property
    def client_port(self) -> int:
        """A bound TCP client port, preferring one that the OS assigned, or 0 if there is none."""
        addresses = [url.address for url in self._config.client_listeners if not url.address.is_unix]
        return self.kv.ports[min(addresses, key=lambda address: address.port)] if addresses else 0

    @asynccontextmanager
    async def reception(self, newcomer: Newcomer) -> AsyncIterator[None]:
        """Serve `newcomer` on the Raft port while the node is not yet a member."""
        await self.raft.stop(0.0)
        reception = self._raft_server()
        add_PeerServiceServicer_to_server(newcomer, reception)  # type: ignore[arg-type]  # only registers handlers
        if newcomer.pages is not None:
            reception.serve_web(newcomer.pages, serves_calls=False)
        try:
            await reception.start()
            yield
        finally:
            await reception.stop(STREAM_GRACE_SECONDS)
        self.raft.bind()

    @asynccontextmanager
    async def only_probes(self, probes: WebApplication) -> AsyncIterator[None]:
        """Serve only probes on the fixed client and metrics ports, before the real servers start.

        gRPC clients must fail to connect, or they would balance calls to this node while etcd is still serving.
        """
        config = self._config
        listeners = {
            self.kv: (*config.client_listeners, *config.http_listeners),
            self.metrics: config.metrics_listeners,
        }
        # Skip ports that the OS assigned: rebinding would lose them, and no probe knows them.
        lent = [
            server
            for server, urls in listeners.items()
            if server and all(url.address.port or url.address.is_unix for url in urls)
        ]
        async with AsyncExitStack() as parts:
            tls = self._tls.kv and await asyncio.to_thread(for_http1, config, self._tls.kv)
            if tls:
                parts.push_async_callback(cancel, asyncio.create_task(tls.certificates.keep_current()))
            for server in lent:
                await server.stop(0.0)
                stand_in = self._server_at(listeners[server], tls, max_message_bytes=0, bounds=METRICS_BOUNDS)
                stand_in.serve_only_http1(probes)
                parts.push_async_callback(stand_in.stop, 0.0)
                await stand_in.start()
            yield
        for server in lent:
            server.bind()

    def _raft_server(self) -> RpcServer:
        return self._server_at(
            self._config.peer_listeners,
            self._tls.raft,
            max_message_bytes=MAX_PEER_MESSAGE_BYTES,
            bounds=RAFT_BOUNDS,
            refusal_metadata=NOT_APPLIED_METADATA,
        )

    def _metrics_server(self) -> RpcServer | None:
        urls, of_clients = self._config.metrics_listeners, self._tls.kv
        if not urls:
            return None
        # A separate instance, so that each server has its own handshake limits.
        tls = of_clients and IncomingTls(
            of_clients.certificates, service="metrics", allowed_names=of_clients.allowed_names
        )
        return self._server_at(urls, tls, max_message_bytes=0, bounds=METRICS_BOUNDS)

    def _server_at(self, urls: Sequence[Url], tls: IncomingTls | None, **options: Any) -> RpcServer:
        """Return one server for all of `urls`. The options are those of `RpcServer`."""
        first, *more = sorted(urls, key=lambda url: not url.is_tls)
        tls = tls if first.is_tls else None
        return RpcServer(*first.address, tls=tls, more=more, is_dual_stack=self._config.has_etcd_flags, **options)


def _kv_bounds(config: NodeConfig) -> Bounds:
    handles = file_handles.limit()
    connections = file_handles.connections_within(handles, config.max_connections)
    if connections < config.max_connections:
        _log.warning(
            "the open file limit allows fewer connections than --max-connections: raise it (ulimit -n, LimitNOFILE=)",
            max_connections=config.max_connections,
            taken=connections,
            files=handles,
        )
    return Bounds(
        max_connections=connections,
        max_requests=config.max_concurrent_requests,
        max_held_bytes=config.max_buffered_bytes,
        has_turns=True,
    )
