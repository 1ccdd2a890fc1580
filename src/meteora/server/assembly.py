"""Startup and shutdown of a node's components, which stop in reverse order.

1. Lock the data directory and plan the startup. A node that fails this step must touch nothing else.
2. Load the certificates and bind the ports, to detect a port conflict before joining a cluster.
3. Join or bootstrap a cluster if necessary, and open the storage (`meteora.server.local_member`).
4. Start Raft, and then serve on the ports. During an in-place migration, probes are served from step 3 on.

On shutdown, the node drains its client connections while it prepares to stop, which may transfer leadership or leave
the cluster. It then stops its servers, and closes the storage after all writers have stopped.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import AsyncExitStack, closing, nullcontext
from dataclasses import replace
from functools import partial
from typing import Any

from meteora.config import NodeConfig
from meteora.errors import DirectoryMoved, MeteoraError
from meteora.node import Node, Removal
from meteora.observability.logs import get_logger
from meteora.server.access.administration import Administration
from meteora.server.access.passwords import Passwords
from meteora.server.activity.audit import AuditLog
from meteora.server.background import BackgroundTasks, cancel
from meteora.server.directory_watch import check_directory, watch_directory
from meteora.server.exposure import warn_of_open_ports
from meteora.server.greeting import greet
from meteora.server.leader_connection import LeaderConnection
from meteora.server.local_member import LocalMember
from meteora.server.membership.joining import report_ready, statement
from meteora.server.membership.records import member_of
from meteora.server.membership.shutdown import transfer
from meteora.server.ports import RAFT_BOUNDS, STREAM_GRACE_SECONDS, Ports
from meteora.server.services.registration import Backend, Port, Services
from meteora.server.start.disk import NodeDisk, lock_directory
from meteora.server.start.host import Host
from meteora.server.start.plan import removed_error
from meteora.server.start.steps import Start
from meteora.server.tls import NodeTls, open_tls
from meteora.server.web.etcd_metrics import EtcdMetrics
from meteora.server.web.metrics import NodeMetrics
from meteora.server.web.site import migration_site, serve_web
from meteora.storage.identity import Identity as StoredIdentity
from meteora.transport.dialler import Dialler
from meteora.transport.interface import Identity, Inbox
from meteora.transport.outgoing import GrpcTransport

ADMISSION_SECONDS = 1.0
"""Seconds after which `on_started` is called even if the node is still waiting for its peers. A rejected join usually
fails sooner.
"""

GRACE_SECONDS = 1.0
"""Seconds that in-flight requests on the client port have to finish at shutdown."""

ABORT_RESPONSE_SECONDS = 0.5
"""Additional seconds for sending error responses to the aborted requests."""

STANDARD_ERROR = 2
"""File descriptor of stderr. A node replaces `sys.stderr` with a stream that is never a terminal."""

_log = get_logger("server")


class Server:
    """A complete node: storage, peer transport and services. `start` sets its attributes."""

    tls: NodeTls
    """TLS configuration and counters of the ports."""
    ports: Ports
    member: LocalMember
    _tasks: BackgroundTasks
    _disk: NodeDisk
    _dialler: Dialler
    _transport: GrpcTransport
    _services: Services

    def __init__(
        self,
        config: NodeConfig,
        on_started: Callable[[], None] = lambda: None,
        on_ready: Callable[[], None] = lambda: None,
        damage: MeteoraError | None = None,
    ) -> None:
        """Create the server without starting it.

        `on_started` is called when the node starts serving, and also earlier if its peers are slow to admit it.
        `on_ready` is called when the node starts serving; under `meteora etcd`, once it has also caught up with a
        leader. `damage` is the corruption error that ended the previous run. If it is given, the node sets its state
        aside and replaces its previous instance.
        """
        self._config = config
        self._damage = damage
        self._on_started = on_started
        self._on_ready = on_ready
        self._parts = AsyncExitStack()
        self._audit_log: AuditLog | None = None
        self._stopping_term: int | None = None
        """The term in which the shutdown began."""
        self._moved: DirectoryMoved | None = None
        """The error to raise if the data directory had been moved by the time it was closed."""

    @property
    def node(self) -> Node:
        """The local member's node."""
        return self.member.node

    # Starting

    async def start(self) -> None:
        """Start all components, or raise a `MeteoraError`. A failure or cancellation leaves none running."""
        self._tasks = BackgroundTasks(self._parts)
        starting = asyncio.create_task(self._start())
        try:
            await asyncio.wait((starting, self._tasks.failure), return_when=asyncio.FIRST_COMPLETED)
            if not starting.done():
                raise self._tasks.failure.result()
            starting.result()
        except BaseException as error:
            await cancel(starting)
            await self._close()
            if isinstance(error, MeteoraError):
                self._ensure_unmoved()
            raise

    async def _start(self) -> None:
        parts, start = self._parts, self._lock_and_plan()
        if self._config.audit_log is not None:
            self._audit_log = AuditLog(self._config.audit_log, self._config.node_id, lambda: self.node.users)
            parts.push_async_callback(self._audit_log.close)
        await self._open_tls()
        ports = self.ports = Ports(self._config, self.tls, parts)
        if start.waits_for_peers:
            parts.callback(asyncio.get_running_loop().call_later(ADMISSION_SECONDS, self._on_started).cancel)
        config = replace(self._config, bound_client_port=ports.client_port)
        member = self.member = LocalMember(config, start, self._host(), parts, self._tasks)
        is_swapping = start.swap.is_due or start.swap.is_in_progress
        async with ports.only_probes(migration_site()) if is_swapping else nullcontext():
            await self._start_member(member)
        await ports.kv.start()
        parts.push_async_callback(self._stop_kv_server)
        if ports.metrics is not None:
            await ports.metrics.start()
            parts.push_async_callback(ports.metrics.stop, 0.0)
        self._announce()

    async def _start_member(self, member: LocalMember) -> None:
        await member.open()
        if self._audit_log is not None:
            self._audit_log.node_id = member.config.node_id
        member.begin()
        self._register()
        await self.ports.raft.start()
        self._parts.push_async_callback(self.ports.raft.stop, STREAM_GRACE_SECONDS)
        await member.wait_until_it_may_serve()

    def _lock_and_plan(self) -> Start:
        directory = lock_directory(self._config, is_damaged=self._damage is not None)
        self._disk = NodeDisk(self._parts.enter_context(closing(directory)))
        self._parts.callback(self._check_directory)
        start = Start(self._config, self._disk, self._damage)
        self._parts.callback(start.swap.close)
        self._tasks.run_vital("watch the data directory", partial(watch_directory, self._disk))
        return start

    def _check_directory(self) -> None:
        self._moved = check_directory(self._disk)

    async def _open_tls(self) -> None:
        self.tls = await self._disk.run(open_tls, self._config, self._disk.directory.path)
        for certificates in self.tls.certificates:
            self._tasks.run("keep the certificates current", certificates.keep_current)
        self._dialler = Dialler(self.tls.outgoing, self._config.peer_routes, self._config.peer_source_host)

    def _host(self) -> Host:
        config = self._config
        checks_peers = config.peer_trusted_ca_file is not None and all(url.is_tls for url in config.peer_listeners)
        return Host(
            dialler=self._dialler,
            reception=self.ports.reception,
            new_transport=self._new_transport,
            has_authenticated_peers=checks_peers,
        )

    def _new_transport(self, identity: Identity, inbox: Inbox, own_address: Callable[[], str]) -> GrpcTransport:
        self._transport = GrpcTransport(identity, inbox, self._dialler, own_address)
        return self._transport

    def _register(self) -> None:
        member, ports, parts = self.member, self.ports, self._parts
        config, node, gate = member.config, member.node, member.gate
        node.limit_sharing(lambda: config.max_buffered_bytes // 4 - ports.kv.pressure.held_bytes)
        passwords = Passwords(config.bcrypt_cost)
        parts.push_async_callback(passwords.close)
        lease_line, turn_line = (LeaderConnection(self._dialler, lambda: gate.member_authorization) for _ in range(2))
        parts.push_async_callback(lease_line.close)
        parts.push_async_callback(turn_line.close)
        administration = Administration(
            node,
            passwords,
            token_ttl_seconds=config.auth_token_ttl_seconds,
            has_cert_users=config.cert_users,
            line=turn_line,
        )
        parts.push_async_callback(administration.close)
        backend = Backend(
            config=config,
            identity=member.identity,
            node=node,
            cluster=member.cluster,
            gate=gate,
            administration=administration,
            ask_leader=lease_line.leases,
            disconnected=self._transport.disconnected,
            directory=self._disk.directory.path,
            auditor=None if self._audit_log is None else self._audit_log.take,
        )
        services = Services(backend, kv=Port(ports.kv, ports.kv_bounds), raft=Port(ports.raft, RAFT_BOUNDS))
        self._services = services
        parts.push_async_callback(services.close)
        metrics, probes = self._metrics(administration), services.probes
        serve_web(
            member, ports, parts, metrics=metrics, probes=probes, transport=self._transport, dialler=self._dialler
        )
        self._tasks.run_vital("report health", services.health.run)

    def _metrics(self, administration: Administration) -> NodeMetrics:
        ports, peers, of_etcd = self.ports, self._services.peers, None
        if self._config.etcd_metrics:
            of_etcd = EtcdMetrics(self.node, self._transport, peers, ports.kv)
            self._tasks.run("ping the peers", of_etcd.ping_peers)
        servers = {"kv": ports.kv, "raft": ports.raft, "metrics": ports.metrics}
        return NodeMetrics(
            node=self.node,
            transport=self._transport,
            receiver=peers,
            servers={name: server for name, server in servers.items() if server is not None},
            tls=self.tls,
            gate=self.member.gate,
            logins=administration.logins,
            audit_log=self._audit_log,
            of_etcd=of_etcd,
        )

    def _announce(self) -> None:
        config, node = self.member.config, self.node
        addresses = ",".join(str(url.address) for url in config.metrics_listeners)
        metrics = {"metrics": addresses} if addresses else {}
        cluster = f"{self.member.cluster.cluster_id:016x}"
        _log.info("serving", kv=config.kv_address, raft=config.raft_address, **metrics, cluster=cluster)
        self._tasks.run("warn of open ports", partial(warn_of_open_ports, config, node))
        self._tasks.run_vital("report readiness", self._report_ready)
        if config.log_format == "text" and os.isatty(STANDARD_ERROR):
            self._tasks.run("greet", partial(greet, config, node, lambda: self._stored.level, self.ports.kv.ports))
        self._on_started()

    async def _report_ready(self) -> None:
        config, request = self.member.config, self.member.join_request
        if not config.has_etcd_flags:
            self._on_ready()
        if config.name or config.has_etcd_flags:
            await report_ready(self.node, lambda: member_of(statement(config, self.node, request)))
        if config.has_etcd_flags:
            self._on_ready()

    @property
    def _stored(self) -> StoredIdentity:
        identity = self._disk.directory.identity
        assert identity is not None
        return identity

    # Stopping

    async def run_until(self, stopped: asyncio.Future[Any]) -> None:
        """Serve until `stopped` is done, or until the node is removed or fails."""
        await self.member.run_until(stopped)

    async def stop(self) -> bool:
        """Stop all components. Return True if the node was removed while down and should restart to rejoin.

        Raises the node's fatal error, if any, or `DataDirectoryError` if it was removed while down and has no
        configured peers to rejoin through.
        """
        self._stopping_term = self.node.term
        await self._services.health.stop()
        # Drain first, so that clients switch to other nodes during the leadership transfer.
        self.ports.kv.drain()
        try:
            removal = await self.member.prepare_shutdown()
        finally:
            await self._close()
        failure, starts_again = self.member.failure, removal is Removal.WHILE_DOWN
        if failure or starts_again:
            self._ensure_unmoved()
        if failure is not None:
            raise failure
        if starts_again and not self._config.peers_to_ask:
            raise removed_error(self._config, self._stored)
        _log.info("stopped")
        return starts_again

    async def _close(self) -> None:
        try:
            await self._parts.aclose()
        except MeteoraError:
            self._ensure_unmoved()
            raise

    def _ensure_unmoved(self) -> None:
        """Raise `DirectoryMoved` if `_check_directory` found that the data directory was moved.

        This error takes precedence, because a restart after another error could set aside the data that is now at the
        path.
        """
        if self._moved is not None:
            raise self._moved from None

    async def _stop_kv_server(self) -> None:
        """Stop accepting requests, and fail the in-flight ones that outlast the grace period.

        The KV server stops before the Raft server and the storage, because in-flight requests need both.
        """
        # Watch and keepalive streams stay open unless they are closed explicitly.
        self.node.watches.end()
        self._services.leases.end_streams()
        stopping = asyncio.create_task(self.ports.kv.stop(GRACE_SECONDS + ABORT_RESPONSE_SECONDS))
        await asyncio.wait([stopping], timeout=GRACE_SECONDS)
        if self._stopping_term not in (None, self.node.term) and self.member.failure is None:
            # A leader that is also shutting down may have transferred leadership to this node.
            await transfer(self.node)
        # This also fails the requests that are waiting on the Raft port.
        await self.node.stop()
        await stopping
        self._check_directory()  # The disk closes next.
