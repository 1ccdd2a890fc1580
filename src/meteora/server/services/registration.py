"""Creates a node's services and registers them with its ports, in production and in the simulation.

The table in `meteora.server.requests.methods` defines which port serves which service.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from grpc_health.v1.health_pb2_grpc import add_HealthServicer_to_server
from grpc_reflection.v1alpha.reflection_pb2_grpc import add_ServerReflectionServicer_to_server

from meteora.config import NodeConfig
from meteora.node import Node
from meteora.pb.auth_pb2_grpc import add_AuthServiceServicer_to_server
from meteora.pb.etcd.copy_pb2_grpc import add_CopyServiceServicer_to_server
from meteora.pb.etcd.election_pb2_grpc import add_ElectionServicer_to_server
from meteora.pb.etcd.lock_pb2_grpc import add_LockServicer_to_server
from meteora.pb.etcd.round_pb2_grpc import add_RoundServiceServicer_to_server
from meteora.pb.etcd.rpc_pb2_grpc import (
    add_AuthServicer_to_server,
    add_ClusterServicer_to_server,
    add_KVServicer_to_server,
    add_LeaseServicer_to_server,
    add_MaintenanceServicer_to_server,
    add_WatchServicer_to_server,
)
from meteora.pb.history_pb2_grpc import add_HistoryServiceServicer_to_server
from meteora.pb.inspection_pb2_grpc import add_InspectionServiceServicer_to_server
from meteora.pb.kv_pb2_grpc import add_KvServiceServicer_to_server
from meteora.pb.maintenance_pb2_grpc import add_MaintenanceServiceServicer_to_server
from meteora.pb.peer_pb2_grpc import add_PeerServiceServicer_to_server
from meteora.pb.raft_pb2_grpc import add_RaftServiceServicer_to_server
from meteora.rpc.host import Bounds, RpcServer
from meteora.server.access.administration import Administration
from meteora.server.activity.record import Record
from meteora.server.leases import Ask, LeaseRequests
from meteora.server.membership.cluster import Cluster
from meteora.server.requests.gate import Gate
from meteora.server.requests.limits import Limits
from meteora.server.requests.long_calls import LongCalls
from meteora.server.requests.methods import Trait, services_with
from meteora.server.requests.policy import Policy
from meteora.server.requests.server import PolicyServer, Ports
from meteora.server.services.etcd.auth import AuthService as EtcdAuthService
from meteora.server.services.etcd.claims import Claims
from meteora.server.services.etcd.cluster import ClusterService
from meteora.server.services.etcd.election import ElectionService
from meteora.server.services.etcd.kv import KvService as EtcdKvService
from meteora.server.services.etcd.lease import LeaseService
from meteora.server.services.etcd.lock import LockService
from meteora.server.services.etcd.maintenance import MaintenanceService as EtcdMaintenanceService
from meteora.server.services.etcd.members import Schemes
from meteora.server.services.etcd.snapshots import EtcdSnapshots
from meteora.server.services.etcd.watch import WatchService
from meteora.server.services.meteora.auth_service import AuthService
from meteora.server.services.meteora.copy_service import CopyService
from meteora.server.services.meteora.health import HealthReporter
from meteora.server.services.meteora.history_service import HistoryService
from meteora.server.services.meteora.inspection_service import InspectionService
from meteora.server.services.meteora.kv_service import KvService
from meteora.server.services.meteora.maintenance_service import MaintenanceService
from meteora.server.services.meteora.peer_service import PeerService
from meteora.server.services.meteora.raft_service import RaftService
from meteora.server.services.meteora.reflection import reflection_of
from meteora.server.services.meteora.replies import Replies
from meteora.server.services.meteora.round_service import RoundService
from meteora.server.web.probes import Probes
from meteora.transport.interface import Identity


@dataclass(frozen=True, slots=True, kw_only=True)
class Backend:
    """The parts of a running node that its services use."""

    config: NodeConfig
    identity: Identity
    node: Node
    cluster: Cluster
    gate: Gate
    administration: Administration
    ask_leader: Ask
    """Sends lease requests to the leader."""
    disconnected: Callable[[], Collection[int]]
    """Returns the ids of the peers that this node is not connected to."""
    directory: Path
    """Directory for the scratch file of a snapshot in etcd's format."""
    auditor: Callable[[Record], None] | None = None


class Port(NamedTuple):
    """A port's server and limits. Without limits, long-lived calls may take all request slots."""

    server: RpcServer
    bounds: Bounds | None = None


class Services:
    """The registered services of one node. The attributes are the components that the node runs and stops."""

    def __init__(self, backend: Backend, *, kv: Port, raft: Port | None = None) -> None:
        """Register all services. Raises `InvariantViolation` for a method that has no row in the table."""
        config, node, cluster_id = backend.config, backend.node, backend.cluster.cluster_id
        self._backend = backend
        self._claims = Claims(node)
        self.lease_requests = LeaseRequests(node, backend.ask_leader)
        self.leases = LeaseService(node, cluster_id, self.lease_requests, config.max_buffered_bytes)
        self.peers = PeerService(backend.identity, node, backend.cluster)
        self.probes = Probes(node, cluster_id, has_etcd_names=config.etcd_metrics)
        of_cluster = services_with(Trait.MAJORITY)
        of_node = [name for name in _of_node(Trait.NONE) if name not in of_cluster]
        self.health = HealthReporter(node, self.probes, of_cluster=of_cluster, of_node=of_node)
        servers = _behind_policy(backend, {Trait.KV_PORT: kv, Trait.RAFT_PORT: raft})
        ports = Ports(servers)
        self._register_own(ports)
        self._register_etcd(ports)
        for port, server in servers.items():
            server.serve(add_ServerReflectionServicer_to_server, reflection_of(_of_node(port)))

    async def close(self) -> None:
        """Stop the background work of the probes, locks, elections and lease requests."""
        await self.probes.stop()
        await self._claims.close()
        await self.lease_requests.close()

    def _register_own(self, ports: Ports) -> None:
        node, cluster, replies = self._backend.node, self._backend.cluster, Replies(self._backend.node)
        ports.serve(add_PeerServiceServicer_to_server, self.peers)
        ports.serve(add_KvServiceServicer_to_server, KvService(node, replies))
        ports.serve(add_AuthServiceServicer_to_server, AuthService(node, self._backend.administration, replies))
        ports.serve(add_MaintenanceServiceServicer_to_server, MaintenanceService(node, cluster.cluster_id))
        ports.serve(add_HistoryServiceServicer_to_server, HistoryService(node))
        ports.serve(add_CopyServiceServicer_to_server, CopyService(node, cluster.cluster_id))
        ports.serve(add_RaftServiceServicer_to_server, RaftService(node, cluster, replies, self._backend.disconnected))
        ports.serve(add_HealthServicer_to_server, self.health.servicer)

    def _register_etcd(self, ports: Ports) -> None:
        """Register etcd's services, and the two Meteora services that build on them."""
        backend = self._backend
        config, node, cluster, cluster_id = backend.config, backend.node, backend.cluster, backend.cluster.cluster_id
        kv = EtcdKvService(node, cluster_id, config.max_request_bytes, config.max_buffered_bytes, config.max_txn_ops)
        ports.serve(add_KVServicer_to_server, kv)
        ports.serve(add_RoundServiceServicer_to_server, RoundService(kv))
        watches = WatchService(node, cluster_id)
        ports.serve(add_WatchServicer_to_server, watches)
        ports.serve(add_InspectionServiceServicer_to_server, InspectionService(node, watches.watchers))
        ports.serve(add_LeaseServicer_to_server, self.leases)
        schemes = Schemes(
            *("https://" if url.is_tls else "http://" for url in (config.client_urls[0], config.peer_url))
        )
        ports.serve(add_ClusterServicer_to_server, ClusterService(node, cluster, schemes, backend.disconnected))
        ports.serve(add_AuthServicer_to_server, EtcdAuthService(node, cluster_id, backend.administration))
        ports.serve(add_LockServicer_to_server, LockService(node, cluster_id, self._claims))
        ports.serve(add_ElectionServicer_to_server, ElectionService(node, cluster_id, self._claims))
        snapshots = EtcdSnapshots(node, cluster_id, backend.directory) if config.etcd_snapshots else None
        ports.serve(add_MaintenanceServicer_to_server, EtcdMaintenanceService(node, cluster, snapshots))


def _of_node(traits: Trait) -> list[str]:
    """Return the services with these traits, without gRPC's own."""
    return [name for name in services_with(traits) if not name.startswith("grpc.")]


def _behind_policy(backend: Backend, ports: Mapping[Trait, Port | None]) -> dict[Trait, PolicyServer]:
    config = backend.config
    policy = Policy(
        backend.node,
        backend.gate,
        Limits(config.max_request_bytes),
        timeout_seconds=config.request_timeout_seconds,
        forwards=not config.no_forward,
        has_cert_users=config.cert_users,
        cluster_id=backend.cluster.cluster_id,
    )
    policy.journal.auditor = backend.auditor
    return {
        trait: PolicyServer(
            port.server,
            policy,
            accepts_members=trait is Trait.RAFT_PORT,
            long_calls=None if port.bounds is None else LongCalls(port.bounds),
        )
        for trait, port in ports.items()
        if port is not None
    }
