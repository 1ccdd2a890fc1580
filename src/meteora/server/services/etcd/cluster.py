"""`etcdserverpb.Cluster`: the member list and membership changes.

This module validates and translates requests. `meteora.server.membership.cluster` makes the changes.

Rule: a handler makes no linearizable read after a successful change. The client would mistake a failure of that read
for a failure of the change.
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
from meteora.server.requests.etcd_errors import EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.members import Schemes, address_in, listed

NO_REVISION: Final = 0
"""The revision in the headers of this service."""

_Response = TypeVar("_Response", bound=Any)

_log = get_logger("cluster")


class ClusterService:
    """The Cluster service. Any node can serve it."""

    def __init__(
        self, node: Node, cluster: Cluster, schemes: Schemes, disconnected: Callable[[], Collection[int]]
    ) -> None:
        """`disconnected` returns the ids of the peers that this node is not connected to."""
        self._disconnected = disconnected
        self._node = node
        self._cluster = cluster
        self._schemes = schemes
        self._headed = Headers(node, cluster.cluster_id).headed

    async def MemberList(  # noqa: N802  method names come from the proto
        self, message: rpc_pb2.MemberListRequest, request: Request
    ) -> rpc_pb2.MemberListResponse:
        """List the members."""
        if message.linearizable:
            await self._node.catch_up(request.deadline)
            request.ensure_allowed()
        await self._node.membership_changes.spread_promotions(request.deadline)
        return self._response(rpc_pb2.MemberListResponse(), self._members, request)

    async def MemberAdd(  # noqa: N802
        self, message: rpc_pb2.MemberAddRequest, request: Request
    ) -> rpc_pb2.MemberAddResponse:
        """Add a member before it starts, and return its id. A non-learner votes once it has caught up."""
        address = address_in(message.peerURLs)
        await self._node.catch_up(request.deadline)
        while True:
            self._ensure_free(address)
            node_id = self._node.members.free_id()
            kind = raft_pb2.AddLearnerNode if message.isLearner else raft_pb2.AddNode
            change = _addition(kind, node_id, common_pb2.NodeAddress(raft_address=address))
            change.is_new = True
            try:
                await self._cluster.change(change, request)
                break
            except ChangeRefused as refusal:
                await self._node.catch_up(request.deadline)
                if node_id not in self._members:
                    self._ensure_free(address)
                    raise _unhealthy(refusal) from None
        member = Member("", address, promote=not message.isLearner)
        response = self._response(rpc_pb2.MemberAddResponse(), {**self._members, node_id: member}, request)
        response.member.CopyFrom(next(each for each in response.members if node_id == each.ID))
        return response

    async def MemberRemove(  # noqa: N802
        self, message: rpc_pb2.MemberRemoveRequest, request: Request
    ) -> rpc_pb2.MemberRemoveResponse:
        """Remove a member."""
        await self._member(message.ID, request)
        if self._node.members.configuration.voters == {message.ID}:
            raise EtcdError(Reason.TOO_FEW_STARTED)
        await self._change(raft_pb2.ConfChange(change_type=raft_pb2.RemoveNode, node_id=message.ID), request)
        others = {node_id: member for node_id, member in self._members.items() if node_id != message.ID}
        return self._response(rpc_pb2.MemberRemoveResponse(), others, request)

    async def MemberUpdate(  # noqa: N802
        self, message: rpc_pb2.MemberUpdateRequest, request: Request
    ) -> rpc_pb2.MemberUpdateResponse:
        """Record the peer address that a member will use after its restart."""
        address = address_in(message.peerURLs)
        member = await self._member(message.ID, request)
        if address in (member.raft_address, request.reachable(member.raft_address)):
            return self._response(rpc_pb2.MemberUpdateResponse(), self._members, request)
        self._ensure_free(address)
        is_running = member.instance_id and message.ID not in self._disconnected()
        if is_running and self._node.feature_level.current < LEVEL_OF_NAMES:
            # The running member would overwrite the new address with its current one.
            raise EtcdError(Reason.MEMBER_RUNS)
        is_learner = message.ID in self._node.members.configuration.learners and not member.promote
        kind = raft_pb2.AddLearnerNode if is_learner else raft_pb2.AddNode
        addresses = common_pb2.NodeAddress(kv_address=member.kv_address, raft_address=address)
        change = _addition(kind, message.ID, addresses)
        change.is_move = True
        await self._change(change, request)
        members = {**self._members, message.ID: member._replace(raft_address=address)}
        return self._response(rpc_pb2.MemberUpdateResponse(), members, request)

    async def MemberPromote(  # noqa: N802
        self, message: rpc_pb2.MemberPromoteRequest, request: Request
    ) -> rpc_pb2.MemberPromoteResponse:
        """Promote a learner, and respond once it is a voter."""
        member = await self._member(message.ID, request)
        if message.ID not in self._node.members.configuration.learners:
            raise EtcdError(Reason.NO_LEARNER)
        if not member.instance_id:
            raise EtcdError(Reason.LEARNER_NOT_READY)
        await self._change(_addition(raft_pb2.AddNode, message.ID, common_pb2.NodeAddress()), request)
        await self._node.membership_changes.wait_for_promotion(message.ID, request.deadline)
        return self._response(rpc_pb2.MemberPromoteResponse(), self._members, request)

    @property
    def _members(self) -> Mapping[int, Member]:
        return self._node.members.by_id

    async def _member(self, node_id: int, request: Request) -> Member:
        # The member may have been added by an entry that this node has not applied yet.
        await self._node.catch_up(request.deadline)
        if node_id not in self._members:
            raise EtcdError(Reason.NO_MEMBER)
        return self._members[node_id]

    def _ensure_free(self, raft_address: str) -> None:
        if any(member.raft_address == raft_address for member in self._members.values()):
            raise EtcdError(Reason.MEMBER_URLS_EXIST)

    async def _change(self, change: raft_pb2.ConfChange, request: Request) -> None:
        try:
            state = await self._cluster.change(change, request)
        except ChangeRefused as refusal:
            raise _unhealthy(refusal) from None
        if state == common_pb2.NOT_FOUND:
            raise EtcdError(Reason.NO_MEMBER)

    def _response(self, response: _Response, members: Mapping[int, Member], request: Request) -> _Response:
        response.members.extend(listed(self._node.members, members, self._schemes, request))
        return self._headed(response, NO_REVISION)


def _addition(kind: "raft_pb2.ConfChangeType", node_id: int, address: common_pb2.NodeAddress) -> raft_pb2.ConfChange:
    return raft_pb2.ConfChange(change_type=kind, node_id=node_id, context=address.SerializeToString())


def _unhealthy(refusal: ChangeRefused) -> EtcdError:
    """Log why a membership change was rejected, and return etcd's "unhealthy cluster" error."""
    _log.warning("membership change refused", cause=str(refusal))
    return EtcdError(Reason.UNHEALTHY)
