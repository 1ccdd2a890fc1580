"""`meteora.raft.RaftService`: cluster status, membership changes and leadership transfer."""

from collections.abc import Callable, Collection
from contextlib import suppress

from google.protobuf.message import DecodeError

import meteora
from meteora.errors import NotApplied
from meteora.node.disk.disk_space import Shortage
from meteora.node.node import Node
from meteora.pb import common_pb2, raft_pb2
from meteora.raft import RoleName
from meteora.server.membership.cluster import Cluster
from meteora.server.requests.request import Request
from meteora.server.services.meteora.replies import Replies

OPENING_SECONDS = 0.5
"""Maximum seconds that `NodeStatus` waits for a new member to catch up. Short, so that clients don't time out."""

_ROLES = {
    RoleName.FOLLOWER: raft_pb2.FOLLOWER,
    RoleName.PRE_CANDIDATE: raft_pb2.PRE_CANDIDATE,
    RoleName.CANDIDATE: raft_pb2.CANDIDATE,
    RoleName.LEADER: raft_pb2.LEADER,
}

_ALARMS = {
    Shortage.QUOTA: raft_pb2.QUOTA,
    Shortage.DISK_SPACE: raft_pb2.DISK_SPACE,
    Shortage.RAISED: raft_pb2.RAISED,
}


class RaftService:
    """The handlers for status requests, membership changes and leadership transfers."""

    def __init__(
        self, node: Node, cluster: Cluster, replies: Replies, disconnected: Callable[[], Collection[int]]
    ) -> None:
        """`disconnected` returns the ids of the peers that this node is not connected to."""
        self._disconnected = disconnected
        self._node = node
        self._cluster = cluster
        self._replies = replies

    async def Status(  # noqa: N802  the method's name in the proto
        self,
        message: common_pb2.Null,  # noqa: ARG002  the servicer's signature
        request: Request,  # noqa: ARG002  likewise
    ) -> raft_pb2.StatusReply:
        """Return this node's view of the members and the leader."""
        return self._replies.status()

    async def NodeStatus(  # noqa: N802  the method's name in the proto
        self,
        message: common_pb2.Null,  # noqa: ARG002  the servicer's signature
        request: Request,
    ) -> raft_pb2.NodeStatusReply:
        """Return this node's status. A new member lists no members until it has caught up."""
        if not self._node.opening.is_open:
            with suppress(NotApplied):
                await self._node.opening.wait(min(request.deadline, request.began_at + OPENING_SECONDS))
            request.ensure_allowed()
        status, usage = self._node.status(), self._node.disk_space.usage
        addresses = self._replies.status().address_map
        members = self._node.members.by_id if self._node.opening.is_open else {}
        disconnected = self._disconnected() if b"meteora-connections" in request.metadata else None
        return raft_pb2.NodeStatusReply(
            cluster_id=self._cluster.cluster_id,
            node_id=status.node_id,
            role=_ROLES[status.role],
            leader_id=status.leader_id,
            term=status.term,
            commit_index=status.commit_index,
            applied_index=status.applied_index,
            last_index=status.last_index,
            members=[
                raft_pb2.Member(
                    id=each,
                    address=addresses[each],
                    learner=each in status.configuration.learners,
                    instance_id=member.instance_id,
                    name=member.name,
                    is_connected=None if disconnected is None else each not in disconnected,
                )
                for each, member in sorted(members.items())
            ],
            version=meteora.__version__,
            differing=sorted(self._node.divergence.differing),
            level=self._node.feature_level.current,
            supported_level=self._node.feature_level.supported,
            older_members=self._node.feature_level.older_members,
            min_lease_seconds=self._node.min_lease_seconds,
            alarms=[
                raft_pb2.Alarm(node_id=alarm.node_id, kind=_ALARMS[alarm.shortage], message=alarm.message)
                for alarm in self._node.disk_space.alarms
            ],
            stored_bytes=usage.stored_bytes,
            quota_bytes=usage.quota_bytes,
            free_bytes=usage.free_bytes,
            min_free_bytes=usage.min_free_bytes,
            is_lone_founder=self._node.inbox.is_lone_founder,
            is_closed=not self._node.opening.is_open,
        )

    async def ChangeConfig(  # noqa: N802  the method's name in the proto
        self, message: raft_pb2.ConfChange, request: Request
    ) -> raft_pb2.ChangeReply:
        """Add, promote, update or remove a member."""
        with suppress(DecodeError):
            request.message = message, common_pb2.NodeAddress.FromString(message.context)
        return self._replies.change(await self._cluster.change(message, request))

    async def TransferLeadership(  # noqa: N802  the method's name in the proto
        self, message: raft_pb2.TransferReq, request: Request
    ) -> raft_pb2.ChangeReply:
        """Transfer leadership to another member."""
        await self._cluster.transfer(message.node_id, request)
        return self._replies.change(common_pb2.OK)
