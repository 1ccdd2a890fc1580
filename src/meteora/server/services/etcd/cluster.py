"""`etcdserverpb.Cluster`: the list of the members, and its changes.

This is translation alone: `meteora.server.membership.cluster` makes the changes.

Rule: nothing is read from the cluster after a change. If that failed, the error would be taken for that of the change.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, TypeVar

from meteora.errors import ChangeRefused
from meteora.features import LEVEL_OF_NAMES
from meteora.node.cluster.members import Member
from meteora.node.node import Node
from meteora.observability.logs import get_logger
from meteora.pb import common_pb2, raft_pb2
from meteora.pb.etcd import rpc_pb2
from meteora.server.membership.cluster import Cluster
from meteora.server.requests.call import Call
from meteora.server.requests.etcd_errors import EtcdError, Reason
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.members import Schemes, address_in, listed

NO_REVISION: Final = 0
"""The revision in the headers of this service."""

_Response = TypeVar("_Response", bound=Any)

_log = get_logger("cluster")


class ClusterService:
    """Serves the membership, on any node."""

    def __init__(
        self, node: Node, cluster: Cluster, schemes: Schemes, disconnected: Callable[[], Collection[int]]
    ) -> None:
        """`disconnected` returns the peers without a stream."""
        self._disconnected = disconnected
        self._node = node
        self._cluster = cluster
        self._schemes = schemes
        self._headed = Headers(node, cluster.cluster_id).headed

    async def MemberList(  # noqa: N802  this and the others are the names in the proto
        self, request: rpc_pb2.MemberListRequest, call: Call
    ) -> rpc_pb2.MemberListResponse:
        """List the members."""
        if request.linearizable:
            await self._node.catch_up(call.deadline)
        await self._node.membership_changes.spread_promotions(call.deadline)
        return self._response(rpc_pb2.MemberListResponse(), self._members, call)

    async def MemberAdd(  # noqa: N802
        self, request: rpc_pb2.MemberAddRequest, call: Call
    ) -> rpc_pb2.MemberAddResponse:
        """Announce a member. It gets the id in the response, and votes once it has caught up."""
        address = address_in(request.peerURLs)
        await self._node.catch_up(call.deadline)
        while True:
            self._ensure_free(address)
            node_id = self._node.members.free_id()
            kind = raft_pb2.AddLearnerNode if request.isLearner else raft_pb2.AddNode
            change = _addition(kind, node_id, common_pb2.NodeAddress(raft_address=address))
            change.is_new = True
            try:
                await self._cluster.change(change, call)
                break
            except ChangeRefused as refusal:
                await self._node.catch_up(call.deadline)
                if node_id not in self._members:
                    self._ensure_free(address)
                    raise _unhealthy(refusal) from None
        member = Member("", address, promote=not request.isLearner)
        response = self._response(rpc_pb2.MemberAddResponse(), {**self._members, node_id: member}, call)
        response.member.CopyFrom(next(each for each in response.members if node_id == each.ID))
        return response

    async def MemberRemove(  # noqa: N802
        self, request: rpc_pb2.MemberRemoveRequest, call: Call
    ) -> rpc_pb2.MemberRemoveResponse:
        """Remove a member."""
        await self._member(request.ID, call)
        if self._node.members.configuration.voters == {request.ID}:
            raise EtcdError(Reason.TOO_FEW_STARTED)
        await self._change(raft_pb2.ConfChange(change_type=raft_pb2.RemoveNode, node_id=request.ID), call)
        others = {node_id: member for node_id, member in self._members.items() if node_id != request.ID}
        return self._response(rpc_pb2.MemberRemoveResponse(), others, call)

    async def MemberUpdate(  # noqa: N802
        self, request: rpc_pb2.MemberUpdateRequest, call: Call
    ) -> rpc_pb2.MemberUpdateResponse:
        """Record the address at which a member is to be restarted."""
        address = address_in(request.peerURLs)
        member = await self._member(request.ID, call)
        if address in (member.raft_address, call.reachable(member.raft_address)):
            return self._response(rpc_pb2.MemberUpdateResponse(), self._members, call)
        self._ensure_free(address)
        is_running = member.instance_id and request.ID not in self._disconnected()
        if is_running and self._node.feature_level.current < LEVEL_OF_NAMES:
            # It would record its own address again.
            raise EtcdError(Reason.MEMBER_RUNS)
        is_learner = request.ID in self._node.members.configuration.learners and not member.promote
        kind = raft_pb2.AddLearnerNode if is_learner else raft_pb2.AddNode
        place = common_pb2.NodeAddress(kv_address=member.kv_address, raft_address=address)
        change = _addition(kind, request.ID, place)
        change.is_move = True
        await self._change(change, call)
        members = {**self._members, request.ID: member._replace(raft_address=address)}
        return self._response(rpc_pb2.MemberUpdateResponse(), members, call)

    async def MemberPromote(  # noqa: N802
        self, request: rpc_pb2.MemberPromoteRequest, call: Call
    ) -> rpc_pb2.MemberPromoteResponse:
        """Make a learner a voter, and answer once it is one."""
        member = await self._member(request.ID, call)
        if request.ID not in self._node.members.configuration.learners:
            raise EtcdError(Reason.NO_LEARNER)
        if not member.instance_id:
            raise EtcdError(Reason.LEARNER_NOT_READY)
        await self._change(_addition(raft_pb2.AddNode, request.ID, common_pb2.NodeAddress()), call)
        await self._node.membership_changes.wait_for_promotion(request.ID, call.deadline)
        return self._response(rpc_pb2.MemberPromoteResponse(), self._members, call)

    @property
    def _members(self) -> Mapping[int, Member]:
        return self._node.members.by_id

    async def _member(self, node_id: int, call: Call) -> Member:
        # Another node may have added it, or this one for the leader, which has applied it first.
        await self._node.catch_up(call.deadline)
        if node_id not in self._members:
            raise EtcdError(Reason.NO_MEMBER)
        return self._members[node_id]

    def _ensure_free(self, raft_address: str) -> None:
        if any(member.raft_address == raft_address for member in self._members.values()):
            raise EtcdError(Reason.MEMBER_URLS_EXIST)

    async def _change(self, change: raft_pb2.ConfChange, call: Call) -> None:
        try:
            state = await self._cluster.change(change, call)
        except ChangeRefused as refusal:
            raise _unhealthy(refusal) from None
        if state == common_pb2.NOT_FOUND:
            raise EtcdError(Reason.NO_MEMBER)

    def _response(self, response: _Response, members: Mapping[int, Member], call: Call) -> _Response:
        response.members.extend(listed(self._node.members, members, self._schemes, call))
        return self._headed(response, NO_REVISION)


def _addition(kind: "raft_pb2.ConfChangeType", node_id: int, address: common_pb2.NodeAddress) -> raft_pb2.ConfChange:
    return raft_pb2.ConfChange(change_type=kind, node_id=node_id, context=address.SerializeToString())


def _unhealthy(refusal: ChangeRefused) -> EtcdError:
    """Return etcd's error for a change that would leave too few voters. The reason in full is for the log."""
    _log.warning("refused a change of the members", cause=str(refusal))
    return EtcdError(Reason.UNHEALTHY)
