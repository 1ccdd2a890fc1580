"""Requests to add, move or remove a member, including this node's own removal.

- A leader transfers leadership before its removal, and its successor removes it. The node that proposes a removal thus
  remains a member, and can replicate the commit to the others.
- A node that requests its own removal includes its instance id, because its node id may be reused before a retry.
"""

import asyncio

from google.protobuf.message import DecodeError

from meteora.errors import (
    ChangeRefused,
    InvalidRequest,
    NotApplied,
    OutcomeUnknown,
)
from meteora.node.cluster.members import Member
from meteora.node.node import Node
from meteora.pb import common_pb2, raft_pb2
from meteora.raft import Change, ChangeKind, ConfChange
from meteora.server.membership.forwarding import POLL_SECONDS, Forwarder
from meteora.server.membership.proposals import decide_change, make_change
from meteora.server.membership.records import change_of, ensure_address, ensure_vacant, kind_of
from meteora.server.requests.call import CallContext, OwnCall

LEADER_TRANSFER_SECONDS = 2.0
"""Timeout in seconds for the leadership transfer before a leader stops or is removed."""

_NEEDS_ADDRESS = "to add a node, context must be its serialized meteora.common.NodeAddress"


class Changes:
    """The handler of membership change requests."""

    def __init__(self, node: Node, forwarder: Forwarder) -> None:
        self._node = node
        self._forwarder = forwarder

    async def change(self, request: raft_pb2.ConfChange, call: CallContext) -> common_pb2.State:
        """Apply a requested membership change. Return OK, or NOT_FOUND when removing or moving a non-member.

        Raises `InvalidRequest`, `ChangeRefused` if the cluster's state forbids the change, `Unauthenticated`,
        `PermissionDenied`, `NotApplied`, or `OutcomeUnknown`.
        """
        if request.node_id == 0:
            raise InvalidRequest("node_id is missing: 0 is not a valid node id")
        if request.change_type not in raft_pb2.ConfChangeType.values():
            raise InvalidRequest(f"change_type {request.change_type} is unknown to this release")
        if request.change_type != raft_pb2.RemoveNode:
            ensure_address(_address_in(request.context))
        return await self._make(request, call)

    async def _make(self, request: raft_pb2.ConfChange, call: CallContext) -> common_pb2.State:
        remaining = await self._forwarder.wait_for_leader(call.deadline)
        if not self._node.leads:
            return await self._forwarder.change(request, remaining, call)
        is_removal = request.change_type == raft_pb2.RemoveNode
        if is_removal and request.node_id == self._node.node_id:
            return await self._remove_by_successor(request, call)
        decide = self._removal if is_removal else self._move if request.is_move else self._addition
        is_made = await make_change(self._node, lambda: decide(request), call, is_forced=request.force)
        return common_pb2.OK if is_made else common_pb2.NOT_FOUND

    async def _remove_by_successor(self, request: raft_pb2.ConfChange, call: CallContext) -> common_pb2.State:
        """Remove this leader: validate the removal, transfer leadership, and forward it to the new leader.

        Forwarding a second time cannot loop, because the first hop did reach the leader at that time.
        """
        removal = await decide_change(self._node, lambda: self._removal(request), call, is_forced=request.force)
        if removal is None:
            return common_pb2.NOT_FOUND
        request = self._own_removal(force=request.force)
        await self._hand_over(call.deadline)
        if self._node.leads:
            raise NotApplied(
                f"node {self._node.node_id} is the leader, and no other member could take over; nothing was changed"
            )
        remaining = await self._forwarder.wait_for_leader(call.deadline)
        return await self._forwarder.change(request, remaining, call, was_leader=True)

    def _addition(self, request: raft_pb2.ConfChange) -> ConfChange:
        known = self._node.members.by_id.get(request.node_id)
        if known is not None and request.is_new:
            raise ChangeRefused(f"node id {request.node_id} belongs to the member at {known.raft_address}")
        address = _address_in(request.context)
        if known is None and not address.raft_address:
            raise InvalidRequest(_NEEDS_ADDRESS)
        if known is None:
            ensure_vacant(self._node, address.raft_address)
        member = known or Member("", "")
        if address.raft_address:
            member = member._replace(kv_address=address.kv_address, raft_address=address.raft_address)
        is_voter = request.change_type == raft_pb2.AddNode
        member = member._replace(promote=is_voter and request.node_id not in self._node.members.configuration.voters)
        kind = kind_of(self._node, request.node_id) if is_voter else ChangeKind.ADD_LEARNER
        return change_of(kind, request.node_id, member)

    def _move(self, request: raft_pb2.ConfChange) -> ConfChange | None:
        """Return the change that updates a member's Raft address and keeps its role, or None for a non-member."""
        known, address = self._node.members.by_id.get(request.node_id), _address_in(request.context).raft_address
        if not address:
            raise InvalidRequest(_NEEDS_ADDRESS)
        if known is None:
            return None
        if address != known.raft_address:
            ensure_vacant(self._node, address)
        stated = (known.moved_from or known.raft_address) if known.instance_id else ""
        member = known._replace(raft_address=address, moved_from="" if stated == address else stated)
        member = member.at_level(self._node.feature_level.current)
        return change_of(kind_of(self._node, request.node_id), request.node_id, member)

    def _own_removal(self, *, force: bool = False) -> raft_pb2.ConfChange:
        me = self._node.node_id
        known = self._node.members.by_id.get(me)
        instance_id = 0 if known is None else known.instance_id
        return raft_pb2.ConfChange(change_type=raft_pb2.RemoveNode, node_id=me, instance_id=instance_id, force=force)

    def _removal(self, request: raft_pb2.ConfChange) -> ConfChange | None:
        """Return the removal, or None if the node is not a member or its instance id does not match."""
        members, node_id = self._node.members, request.node_id
        known = members.by_id.get(node_id)
        if known is None or request.instance_id not in (0, known.instance_id):
            return None
        if members.configuration.voters == {node_id}:
            raise ChangeRefused(f"node {node_id} is the last voter and can't be removed: stop it instead")
        return ConfChange((Change(ChangeKind.REMOVE, node_id),))

    async def leave(self, timeout_seconds: float) -> bool:
        """Remove this node. Return False if it is the last voter or not a member. See `change` for errors."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_seconds
        request = self._own_removal()
        if self._may_leave:
            # Outside the retry loop, so that nodes that leave together do not keep passing leadership around.
            await self._hand_over(deadline)
        while self._may_leave:
            try:
                await self._make(request, OwnCall(deadline))
            except (NotApplied, OutcomeUnknown):
                # The leader may be leaving too.
                if loop.time() >= deadline:
                    raise
                await asyncio.sleep(POLL_SECONDS)
            else:
                return True
        return False

    @property
    def _may_leave(self) -> bool:
        configuration, me = self._node.members.configuration, self._node.node_id
        return me in configuration.members and configuration.voters != {me}

    async def _hand_over(self, deadline: float) -> None:
        if self._node.leads and len(self._node.members.configuration.voters) > 1:
            await self._node.leadership.hand_over(
                min(LEADER_TRANSFER_SECONDS, deadline - asyncio.get_running_loop().time())
            )


def _address_in(context: bytes) -> common_pb2.NodeAddress:
    try:
        return common_pb2.NodeAddress.FromString(context)
    except DecodeError as error:
        raise InvalidRequest(_NEEDS_ADDRESS) from error
