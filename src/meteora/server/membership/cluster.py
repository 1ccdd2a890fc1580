"""The entry point for membership requests. Any node accepts them, and forwards changes to the leader."""

from collections.abc import Callable

from meteora.node.node import Node
from meteora.pb import peer_pb2, swap_pb2
from meteora.server.membership.admission import Admission
from meteora.server.membership.changes import Changes
from meteora.server.membership.forwarding import Forwarder
from meteora.server.membership.transfer import LeadershipTransfer
from meteora.transport.codec import encode_promises
from meteora.transport.dialler import Dialler


class Cluster:
    """The membership operations of one node."""

    def __init__(
        self,
        node: Node,
        cluster_id: int,
        dialler: Dialler,
        authorization: Callable[[], str] = lambda: "",
        *,
        has_authenticated_peers: bool = False,
        origin: swap_pb2.Report | None = None,
        bootstrap: peer_pb2.Bootstrap | None = None,
    ) -> None:
        """Create the handlers.

        `authorization` returns this node's member credentials. `has_authenticated_peers` means that mutual TLS
        authenticates joining nodes. `origin` describes the etcd data that the cluster was migrated from, and
        `bootstrap` the new nodes that it expects.
        """
        self._origin = origin
        self._bootstrap = bootstrap
        self._node = node
        self.cluster_id = cluster_id
        forwarder = Forwarder(node, dialler, authorization)
        changes = Changes(node, forwarder)
        self.join = Admission(node, cluster_id, forwarder, has_authenticated_peers=has_authenticated_peers).join
        self.change = changes.change
        self.leave = changes.leave
        self.transfer = LeadershipTransfer(node, forwarder).transfer

    def introduction(self, request: peer_pb2.MeetReq, instance_id: int) -> peer_pb2.MeetReply:
        """Return this node's identity.

        A caller in this cluster also gets the peer addresses, and this node's record of the term and indexes that the
        caller has acknowledged.
        """
        reply = peer_pb2.MeetReply(cluster_id=self.cluster_id, instance_id=instance_id, node_id=self._node.node_id)
        reply.run_id = self._node.settings.run_id
        if request.is_swapping and self._origin is not None:
            reply.origin.CopyFrom(self._origin)
        if not request.cluster_id and self._bootstrap is not None:
            reply.bootstrap.CopyFrom(self._bootstrap)
        if request.cluster_id == self.cluster_id:
            reply.raft_addresses.extend(self._node.peer_addresses.values())
            reply.promises.CopyFrom(encode_promises(self._node.promises.of(request.instance_id)))
            known = self._node.members.instance_ids
            knows_all = known.issuperset(request.witnesses)
            # If the caller's state is from this cluster, the members in `witnesses` joined before the caller. A node
            # that still rejects client requests may itself have another cluster's state, so it never reports a
            # mismatch.
            if request.witnesses and (knows_all or (request.instance_id in known and self._node.opening.is_open)):
                reply.knows_witnesses = knows_all
        return reply
