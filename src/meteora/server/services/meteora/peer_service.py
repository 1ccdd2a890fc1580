"""`meteora.peer.PeerService`: Raft streams, lease requests from peers, joining and bootstrap."""

from meteora.node.node import Node
from meteora.observability.logs import OnceLog, get_logger
from meteora.pb import peer_pb2
from meteora.server.access.own_turn import answer_turn
from meteora.server.leases import answer_as_leader
from meteora.server.membership.cluster import Cluster
from meteora.server.requests.request import Request
from meteora.transport.incoming import PeerReceiver
from meteora.transport.interface import Identity


class PeerService(PeerReceiver):
    """Adds Join, Meet, Leases and UsersTurn to the transport's methods."""

    def __init__(self, identity: Identity, node: Node, cluster: Cluster) -> None:
        super().__init__(identity, node.inbox)
        self._node = node
        self._cluster = cluster
        self._own_address = identity.raft_address
        self._instance_id = identity.instance_id
        self._warnings = OnceLog(get_logger("cluster"))

    async def Join(  # type: ignore[override]  # noqa: N802  it takes a `Request`
        self, message: peer_pb2.JoinReq, request: Request
    ) -> peer_pb2.JoinReply:
        """Handle a node's join request."""
        self._warn_of_wildcards(message.address.raft_address, request.call.peer())
        return await self._cluster.join(message, request)

    async def Meet(  # type: ignore[override]  # noqa: N802  it takes a `Request`
        self,
        message: peer_pb2.MeetReq,
        request: Request,  # noqa: ARG002  nothing is refused
    ) -> peer_pb2.MeetReply:
        """Return this node's identity and, to a caller with the same cluster id, the peer addresses."""
        return self._cluster.introduction(message, self._instance_id)

    async def Leases(  # type: ignore[override]  # noqa: N802  it takes a `Request`
        self, message: peer_pb2.LeasesReq, request: Request
    ) -> peer_pb2.LeasesReply:
        """Serve a peer's lease renewals and TTL queries, if this node is the leader."""
        return await answer_as_leader(self._node, message, request.deadline)

    async def UsersTurn(  # type: ignore[override]  # noqa: N802  it takes a `Request`
        self,
        message: peer_pb2.UsersTurnReq,
        request: Request,  # noqa: ARG002  the policy has admitted the member
    ) -> peer_pb2.UsersTurnReply:
        """Acquire or release, for a member, the leader's advisory lock on changes to users and roles."""
        return await answer_turn(self._node, message)

    def _warn_of_wildcards(self, newcomer_address: str, caller: str) -> None:
        """Warn if the joining node connects from a non-loopback address and either node advertises a wildcard."""
        if caller.startswith(("ipv4:127.", "ipv6:[::1]", "ipv6:%5B::1%5D", "unix:")):
            return
        for address in (self._own_address, newcomer_address):
            if address.startswith(("0.0.0.0:", "[::]:")):
                self._warnings.warning(
                    "other hosts can't reach this address: start that node with --advertise-address",
                    address,
                    address=address,
                    joining_from=caller,
                )
