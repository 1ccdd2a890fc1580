"""The parts of a node, started in order and stopped in the reverse.

1. The data directory is locked, and its identity looked at: a node that may not start must touch nothing else.
2. Certificates are read, and both ports are bound: if one is taken, nothing has been promised to anybody yet.
3. The disk is opened and made consistent; a new node creates its cluster, or joins one.
4. The node takes part; last, the ports begin to answer.

On the way down a node first leaves the cluster, if it was told to, or hands over leadership; then nothing new is taken
in; and the disk is closed when nobody can write to it any more.
"""

import asyncio
import os
import random
import secrets
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

from meteora.addresses import Url
from meteora.clocks import seconds_awake_or_not
from meteora.config import ANY_NODE_ID, MAX_KEY_BYTES, NodeConfig
from meteora.errors import MeteoraError
from meteora.features import OWN_RELEASE
from meteora.node import Node, NodeSettings, Removal
from meteora.node.disk.belonging import ensure_own_state
from meteora.node.disk.recovery import replay
from meteora.node.disk.snapshots import Snapshots
from meteora.observability.logs import get_logger
from meteora.pb.peer_pb2_grpc import add_PeerServiceServicer_to_server
from meteora.retention import parse_retention
from meteora.rpc.host import Bounds, RpcServer, longest_body_bytes
from meteora.server.access.administration import Administration
from meteora.server.access.passwords import Passwords
from meteora.server.activity.audit import AuditLog
from meteora.server.background_errors import monitor_background_errors
from meteora.server.directory_notes import PromiseNotes, keep_level_noted, note_failure, note_removal
from meteora.server.exposure import warn_of_open_ports
from meteora.server.greeting import greet
from meteora.server.leases import LeaderLine
from meteora.server.membership.cluster import Cluster, member_of
from meteora.server.membership.finding import PeerSearch, asking_by
from meteora.server.membership.founding import Newcomer
from meteora.server.membership.joining import (
    join_request,
    own_address,
    report_ready,
    statement,
    wait_for_own_record,
    warn_of_vote,
)
from meteora.server.membership.shutdown import leave_or_transfer, transfer
from meteora.server.process import file_handles
from meteora.server.requests.errors import NOT_APPLIED_METADATA
from meteora.server.requests.gate import Gate
from meteora.server.requests.methods import Trait, services_with
from meteora.server.services.etcd.routes import ROUTES
from meteora.server.services.meteora.peer_service import PeerService
from meteora.server.services.registration import Backend, Port, Services
from meteora.server.startup import (
    confirm_membership,
    ensure_member,
    ensure_no_copy,
    ensure_only_cluster,
    ensure_usable,
    needs_peers,
    prepare_directory,
    removed_error,
    set_damaged_aside,
)
from meteora.server.swap.start import Swap
from meteora.server.tls import NodeTls, open_tls
from meteora.server.web.etcd_metrics import EtcdMetrics
from meteora.server.web.metrics import NodeMetrics
from meteora.server.web.peer_statuses import PeerStatuses
from meteora.server.web.probes import Probes
from meteora.server.web.recent import RecentWork
from meteora.server.web.status_page import StatusPage
from meteora.state.installation import current_state_path, remove_leftovers
from meteora.state.machine import StateMachine
from meteora.storage.data_directory import DataDirectory
from meteora.storage.data_directory import Identity as StoredIdentity
from meteora.storage.disk_space import disk_space
from meteora.storage.disk_thread import DiskThread
from meteora.storage.raft_log import RaftLog
from meteora.tls import IncomingTls
from meteora.transport.dialler import Dialler
from meteora.transport.interface import Identity
from meteora.transport.outgoing import GrpcTransport
from meteora.web import WebApplication

MESSAGE_OVERHEAD_BYTES = 448 * 1024
"""Beside key and value in a request: generous, so that what is a little too long gets our error and not the host's."""

MAX_PEER_MESSAGE_BYTES = 64 << 20
"""A batch between peers: several appends, of which one may hold a single entry of the largest size."""

READ_BYTES = 128 << 20
"""Of values that are read from the disk together, if all of them are as long as they may be."""

RAFT_BOUNDS = Bounds(max_connections=256, max_requests=4_096, max_held_bytes=4 * MAX_PEER_MESSAGE_BYTES)
"""Limits of the Raft port: each peer has a connection or two, and other programs have few. Clients of the KV port don't
count for them."""

METRICS_BOUNDS = Bounds(max_connections=128, max_requests=128, max_held_bytes=16 << 20)
"""Of the port of `--metrics-address`: a few scrapers and probes, each with a connection or two."""

ADMISSION_SECONDS = 1.0
"""Seconds after which a node counts as started while it waits for its peers. A refusal usually comes sooner."""

GRACE_SECONDS = 1.0
"""For requests that are being answered when the node stops. Those that are not by then are given up."""

LAST_ANSWERS_SECONDS = 0.5
"""For those that were given up to be told so."""

STREAM_GRACE_SECONDS = 0.1
"""The same on the Raft port, where the peers' streams don't end by themselves."""

STANDARD_ERROR = 2
"""Its descriptor: a node replaces `sys.stderr` by a stream that is never a terminal."""

IGNORED_BODY_BYTES = 64 << 10
"""Longest body of a request to `--metrics-address`. None has an effect, but some probes send one."""

_log = get_logger("server")


class Server:
    """A whole node: disk, peers, services."""

    def __init__(
        self,
        config: NodeConfig,
        on_started: Callable[[], None] = lambda: None,
        on_ready: Callable[[], None] = lambda: None,
        damage: MeteoraError | None = None,
    ) -> None:
        """`on_started` is called when the node serves, and earlier if its peers are slow to admit it.

        `on_ready` is called when the node serves; under `meteora etcd`, once it has also caught up with a leader.
        With the `damage` that has ended its last run, the node sets its state aside and replaces its former self.
        """
        self._config = config
        self._damage = damage
        self._is_id_given = config.node_id != ANY_NODE_ID
        self._run_id = secrets.randbits(63) + 1
        self._on_started = on_started
        self._on_ready = on_ready
        self._parts = AsyncExitStack()
        self._directory: DataDirectory
        self._swap: Swap
        self._promise_notes: PromiseNotes
        self.tls: NodeTls
        """Of its two ports, with what was counted there."""
        self.kv_server: RpcServer
        """The server for clients."""
        self._metrics_server: RpcServer | None = None
        """The server for scrapers and probes without a certificate; None if there is none."""
        self._dialler: Dialler
        self._stopping_term: int | None = None
        """The term in which the node was told to stop."""
        self._has_just_joined = False
        """In this run."""
        self.node: Node
        self._transport: GrpcTransport
        self._cluster: Cluster
        self._gate: Gate
        self._audit_log: AuditLog | None = None
        self._services: Services

    async def start(self) -> None:
        """Start all parts. Raises a `MeteoraError` if one can't be; then, as when cancelled, none is left running."""
        try:
            await self._start()
        except BaseException:
            await self._parts.aclose()
            raise

    async def _start(self) -> None:
        config = self._config
        prepare_directory(config)
        self._open_directory()
        if config.audit_log is not None:
            self._audit_log = AuditLog(config.audit_log, config.node_id, lambda: self.node.users)
            self._parts.push_async_callback(self._audit_log.close)
        self.tls = await self._open_tls()
        self._dialler = Dialler(self.tls.outgoing, config.peer_routes)
        raft_server, kv_server = self._bind()
        self._config = replace(config, bound_client_port=_client_port(config, kv_server))
        await self._become_member(raft_server)
        config = self._swap.amended(self._config)
        self._config = replace(config, node_id=self._stored_identity.node_id)
        if self._audit_log is not None:
            self._audit_log.node_id = self._config.node_id
        search = self._build_node(*await self._open_disk())
        if not self._has_just_joined:
            await ensure_no_copy(config, self._directory, self.node, search)
        self.node.set_withheld(is_withheld=self._swap.is_under_way)
        self._start_node(search)
        self._register(raft_server, kv_server)
        self._run_beside(self._services.health.run())
        await raft_server.start()
        self._parts.push_async_callback(raft_server.stop, STREAM_GRACE_SECONDS)
        await self._swap.wait_for_majority(self.node)
        await ensure_only_cluster(config, self._stored_identity, self.node, self._dialler)
        await wait_for_own_record(self.node, member_of(join_request(self._config, self._identity.instance_id)))
        await kv_server.start()
        self._parts.push_async_callback(self._stop_answering, kv_server)
        if self._metrics_server is not None:
            await self._metrics_server.start()
            self._parts.push_async_callback(self._metrics_server.stop, 0.0)
        self._tell_where()
        self._run_beside(self._tell_ready())
        if config.log_format == "text" and os.isatty(STANDARD_ERROR):
            self._run_beside(greet(self._config, self.node, lambda: self._stored_identity.level, kv_server.ports))
        self._on_started()

    def _open_directory(self) -> None:
        config, is_damaged = self._config, self._damage is not None
        self._directory = (
            DataDirectory.open_damaged(config.data_directory)
            if is_damaged
            else DataDirectory.open(config.data_directory, config.node_id, is_etcds=config.has_etcd_flags)
        )
        self._parts.callback(self._directory.close)
        if not is_damaged:
            ensure_usable(config, self._directory)
        self._swap = Swap(self._directory)
        self._parts.callback(self._swap.close)

    async def _become_member(self, raft_server: RpcServer) -> None:
        config, directory, swap = self._config, self._directory, self._swap
        if self._damage is not None or swap.is_due or swap.is_under_way or needs_peers(config, directory):
            self._parts.callback(asyncio.get_running_loop().call_later(ADMISSION_SECONDS, self._on_started).cancel)
        if self._damage is not None:
            await set_damaged_aside(config, directory, self._dialler, self._damage)
        reception = partial(self._reception, raft_server)
        if swap.is_due:
            await swap.run(config, self._dialler, reception)
            self._has_just_joined = True
        else:
            self._has_just_joined = await ensure_member(config, directory, self._dialler, reception)
        swap.keep_etcd_out(config)

    def _tell_where(self) -> None:
        config = self._config
        addresses = ",".join(str(url.address) for url in config.metrics_listeners)
        metrics = {"metrics": addresses} if addresses else {}
        cluster = f"{self._cluster.cluster_id:016x}"
        _log.info("serving", kv=config.kv_address, raft=config.raft_address, **metrics, cluster=cluster)
        self._run_beside(warn_of_open_ports(config, self.node))

    async def _tell_ready(self) -> None:
        config = self._config
        if not config.has_etcd_flags:
            self._on_ready()
        if config.name or config.has_etcd_flags:
            request = join_request(config, self._identity.instance_id)
            await report_ready(self.node, lambda: member_of(statement(config, self.node, request)))
        if config.has_etcd_flags:
            self._on_ready()

    async def _open_tls(self) -> NodeTls:
        tls = await asyncio.to_thread(open_tls, self._config, self._directory.path)
        for certificates in tls.certificates:
            self._run_beside(certificates.keep_current())
        return tls

    # Disk

    async def _open_disk(self) -> tuple[RaftLog, StateMachine, Snapshots]:
        root, disk, snapshot_disk = self._directory.path, DiskThread("raft log"), DiskThread("snapshots")
        self._parts.callback(disk.close)
        self._parts.callback(snapshot_disk.close)
        state_path = current_state_path(root)
        state_machine = StateMachine.open(state_path)
        self._parts.callback(state_machine.close)
        log = RaftLog.open(self._directory.raft_path, disk, applied_index=state_machine.applied_index)
        self._parts.callback(log.close)
        ensure_own_state(self._directory, log, state_machine)
        replayed = await asyncio.to_thread(replay, log, state_machine)
        log.release(state_machine.applied_index)
        _log.info("disk opened", applied=state_machine.applied_index, last=log.last_index(), replayed=replayed)
        await asyncio.to_thread(remove_leftovers, root, state_path)
        return log, state_machine, Snapshots(root, log, state_machine, snapshot_disk)

    # Node and services

    def _build_node(self, log: RaftLog, state_machine: StateMachine, snapshots: Snapshots) -> PeerSearch:
        """Make the node and its transport, which do nothing yet. Return the node's search for its peers."""
        config, identity = self._config, self._identity
        self._promise_notes = PromiseNotes(self._directory)
        end_catch_up = partial(asyncio.to_thread, self._directory.end_catch_up)
        settings = NodeSettings(
            node_id=config.node_id,
            instance_id=identity.instance_id,
            session_id=identity.run_id,
            tick_seconds=config.timing.tick_seconds,
            election_ticks=config.timing.election_ticks,
            heartbeat_ticks=config.timing.heartbeat_ticks,
            snapshot_catchup_entries=config.snapshot_catchup_entries,
            is_founder=self._stored_identity.founder,
            note_caught_up=end_catch_up if self._directory.is_catching_up else None,
            is_id_given=self._is_id_given,
            known_promises=self._promise_notes.noted,
            lease_reads=config.lease_reads,
            release=OWN_RELEASE,
            clock=seconds_awake_or_not,
            wall_clock=time.time,
            random_below=random.SystemRandom().randrange,
            reads_at_once=max(READ_BYTES // config.max_request_bytes, 1),
            history=parse_retention(config.history),
            quota_bytes=config.quota_bytes,
            min_free_bytes=config.min_free_bytes,
            watch_progress_seconds=config.watch_progress_seconds,
            disk_space=partial(disk_space, self._directory.path),
        )
        self.node = Node(settings, log, state_machine, snapshots)
        address = partial(own_address, config, self.node, identity.instance_id)
        transport = self._transport = GrpcTransport(identity, self.node.inbox, self._dialler, address)
        self._parts.push_async_callback(transport.close)
        self._parts.push_async_callback(self.node.stop)
        ask = asking_by(self._dialler)
        return PeerSearch(self.node, identity.cluster_id, config.peers_to_ask, transport.disconnected, ask)

    def _start_node(self, search: PeerSearch) -> None:
        config, identity, transport = self._config, self._identity, self._transport
        self._gate = Gate(self.node)
        self._cluster = Cluster(
            self.node,
            identity.cluster_id,
            self._dialler,
            lambda: self._gate.member_authorization,
            has_proven_peers=config.peer_trusted_ca_file is not None
            and all(url.is_tls for url in config.peer_listeners),
            origin=self._swap.origin,
        )
        self.node.failed.add_done_callback(partial(note_failure, self._directory))
        self.node.start(transport)
        self._run_beside(keep_level_noted(self.node, self._directory))
        self._parts.push_async_callback(self._promise_notes.note, self.node)
        self._run_beside(self._promise_notes.keep_current(self.node))
        self._run_beside(monitor_background_errors(self.node.database_property))
        self._run_beside(
            confirm_membership(
                config,
                self.node,
                self._cluster,
                self._dialler,
                identity.instance_id,
                has_just_joined=self._has_just_joined,
                disconnected=transport.disconnected,
            )
        )
        self._run_beside(search.run())
        if config.learner:
            self._run_beside(warn_of_vote(self.node, identity.instance_id))

    @property
    def _stored_identity(self) -> StoredIdentity:
        identity = self._directory.identity
        assert identity is not None
        return identity

    @property
    def _identity(self) -> Identity:
        identity = self._stored_identity
        return Identity(
            identity.cluster_id,
            identity.node_id,
            identity.instance_id,
            self._config.raft_address,
            OWN_RELEASE,
            self._run_id,
        )

    def _run_beside(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._parts.push_async_callback(_cancel, task)

    @property
    def _kv_message_bytes(self) -> int:
        return self._config.max_request_bytes + MAX_KEY_BYTES + MESSAGE_OVERHEAD_BYTES

    def _bind(self) -> tuple[RpcServer, RpcServer]:
        config = self._config
        if config.rpc_server == "grpcio":
            _log.warning("--rpc-server grpcio has no effect: the node uses its own gRPC server")
        raft_server = self._create_raft_server()
        kv_server = self.kv_server = self._server_at(
            (*config.client_listeners, *config.http_listeners),
            self.tls.kv,
            http_only=[url.address for url in config.http_listeners],
            max_message_bytes=self._kv_message_bytes,
            bounds=self._kv_bounds,
            reserved_services=services_with(Trait.RESERVED),
            refusal_metadata=NOT_APPLIED_METADATA,
        )
        self._metrics_server = self._create_metrics_server()
        for server in (raft_server, kv_server, self._metrics_server):
            if server is not None:
                self._parts.push_async_callback(server.stop, 0.0)
                server.bind()
        return raft_server, kv_server

    def _server_at(self, urls: Sequence[Url], tls: IncomingTls | None, **options: Any) -> RpcServer:
        """Return one server for all of `urls`. The options are those of `RpcServer`."""
        first, *more = sorted(urls, key=lambda url: not url.is_tls)
        tls = tls if first.is_tls else None
        return RpcServer(*first.address, tls=tls, more=more, is_dual_stack=self._config.has_etcd_flags, **options)

    def _create_raft_server(self) -> RpcServer:
        config = self._config
        return self._server_at(
            config.peer_listeners,
            self.tls.raft,
            max_message_bytes=MAX_PEER_MESSAGE_BYTES,
            bounds=RAFT_BOUNDS,
            refusal_metadata=NOT_APPLIED_METADATA,
        )

    @asynccontextmanager
    async def _reception(self, raft_server: RpcServer, newcomer: Newcomer) -> AsyncIterator[None]:
        """Let a node that is in no cluster yet answer others at the port that `raft_server` has bound."""
        await raft_server.stop(0.0)
        reception = self._create_raft_server()
        add_PeerServiceServicer_to_server(newcomer, reception)  # type: ignore[arg-type]  # it registers handlers alone
        try:
            await reception.start()
            yield
        finally:
            await reception.stop(STREAM_GRACE_SECONDS)
        raft_server.bind()

    def _create_metrics_server(self) -> RpcServer | None:
        urls, of_clients = self._config.metrics_listeners, self.tls.kv
        if not urls:
            return None
        # The handshakes of each server count for its own limits.
        tls = of_clients and IncomingTls(
            of_clients.certificates, service="metrics", allowed_names=of_clients.allowed_names
        )
        return self._server_at(urls, tls, max_message_bytes=0, bounds=METRICS_BOUNDS)

    @cached_property
    def _kv_bounds(self) -> Bounds:
        config, handles = self._config, file_handles.limit()
        connections = file_handles.connections_within(handles, config.max_connections)
        if connections < config.max_connections:
            _log.warning(
                "fewer connections are taken than --max-connections says: this process may not open more files "
                "(ulimit -n, LimitNOFILE=)",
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

    def _register(self, raft_server: RpcServer, kv_server: RpcServer) -> None:
        config, node, gate = self._config, self.node, self._gate
        passwords = Passwords(config.bcrypt_cost)
        self._parts.push_async_callback(passwords.close)
        administration = Administration(
            node, passwords, token_ttl_seconds=config.auth_token_ttl_seconds, has_cert_users=config.cert_users
        )
        line = LeaderLine(self._dialler, lambda: gate.member_authorization)
        self._parts.push_async_callback(line.close)
        backend = Backend(
            config=config,
            identity=self._identity,
            node=node,
            cluster=self._cluster,
            gate=gate,
            administration=administration,
            ask_leader=line.ask,
            disconnected=self._transport.disconnected,
            directory=self._directory.path,
            auditor=None if self._audit_log is None else self._audit_log.take,
        )
        services = Services(backend, kv=Port(kv_server, self._kv_bounds), raft=Port(raft_server, RAFT_BOUNDS))
        self._services = services
        self._parts.push_async_callback(services.close)
        servers: dict[str, RpcServer] = {"kv": kv_server, "raft": raft_server}
        if self._metrics_server is not None:
            servers["metrics"] = self._metrics_server
        node_metrics = NodeMetrics(
            node=node,
            transport=self._transport,
            receiver=services.peers,
            servers=servers,
            tls=self.tls,
            gate=gate,
            logins=administration.logins,
            audit_log=self._audit_log,
            of_etcd=self._etcd_metrics(services.peers),
        )
        self._serve_web(kv_server, node_metrics, services.probes)

    def _etcd_metrics(self, peer_service: PeerService) -> EtcdMetrics | None:
        if not self._config.etcd_metrics:
            return None
        metrics = EtcdMetrics(self.node, self._transport, peer_service, self.kv_server)
        self._run_beside(metrics.ping_peers())
        return metrics

    def _serve_web(self, kv_server: RpcServer, node_metrics: NodeMetrics, probes: Probes) -> None:
        """Plain HTTP, on the KV port and not on the Raft port, which is for nodes."""
        if self._metrics_server is not None:
            in_the_clear = WebApplication(IGNORED_BODY_BYTES)
            probes.add_to(in_the_clear)
            node_metrics.add_to(in_the_clear)
            self._metrics_server.serve_web(in_the_clear)
        application = WebApplication(longest_body_bytes(self._kv_message_bytes), self._config.cors)
        kv_server.serve_web(application, ROUTES, serves_calls=not self._config.no_http_api)
        probes.add_to(application)
        node_metrics.add_to(application)
        if self._config.no_http_api:
            return
        peers = PeerStatuses(self._dialler, lambda: self._gate.member_authorization)
        recent = RecentWork(self.node, kv_server)
        page = StatusPage(self.node, self._cluster.cluster_id, self._transport, recent, peers)
        self._parts.push_async_callback(page.stop)
        page.add_to(application)

    # Stopping

    async def run_until(self, stopped: asyncio.Future[Any]) -> None:
        """Serve until `stopped` is done, or the node was removed, or has failed."""
        waits = (stopped, self.node.failed, self.node.removed)
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)

    async def stop(self) -> bool:
        """Stop all parts. True if the node is to be started again at once, to join anew after it had been removed.

        Raises what the node could not go on after, whenever that was, or `DataDirectoryError` if it had been removed
        while it was down and was not told whom to join.
        """
        self._stopping_term = self.node.term
        await self._services.health.stop()
        # At once: clients go to the other nodes while this one hands leadership over.
        self.kv_server.drain()
        try:
            await leave_or_transfer(self.node, self._cluster, leaves=self._config.enable_auto_leaving)
            removal = note_removal(self.node, self._directory)
        finally:
            await self._parts.aclose()
        if self._failure is not None:
            raise self._failure
        if removal is Removal.WHILE_DOWN and not self._config.peers_to_ask:
            raise removed_error(self._config, self._stored_identity)
        _log.info("stopped")
        return removal is Removal.WHILE_DOWN

    @property
    def _failure(self) -> BaseException | None:
        """Return the error that has stopped the node."""
        failed = self.node.failed
        return failed.exception() if failed.done() and not failed.cancelled() else None

    async def _stop_answering(self, kv_server: RpcServer) -> None:
        """Take no more requests, and answer those that there are: at last, that they can't be finished.

        This server stops first, because what it still answers needs the peers, and then the disk.
        """
        # Watches and streams of keepalives end when they are told to, and never by themselves.
        self.node.watches.end()
        self._services.leases.end_streams()
        stopping = asyncio.create_task(kv_server.stop(GRACE_SECONDS + LAST_ANSWERS_SECONDS))
        await asyncio.wait([stopping], timeout=GRACE_SECONDS)
        if self._stopping_term not in (None, self.node.term) and self._failure is None:
            # A leader that stops at the same time may have chosen this node.
            await transfer(self.node)
        # On the Raft port, too, some may be waiting for the node.
        await self.node.stop()
        await stopping


def _client_port(config: NodeConfig, kv_server: RpcServer) -> int:
    """Return the port that the system has chosen for clients, or else one that they use; 0 without any."""
    addresses = [url.address for url in config.client_listeners if not url.address.is_unix]
    return kv_server.ports[min(addresses, key=lambda address: address.port)] if addresses else 0


async def _cancel(task: asyncio.Task[Any]) -> None:
    task.cancel()
    await asyncio.wait([task])
