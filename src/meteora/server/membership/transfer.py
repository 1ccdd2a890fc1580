"""Leadership transfer at a user's request.

The target must be a recently active voter, because writes wait until it has taken over.
"""

import asyncio

from meteora.errors import (
    ChangeRefused,
    InvalidRequest,
)
from meteora.node.node import Node
from meteora.observability.logs import get_logger
from meteora.server.membership.forwarding import POLL_SECONDS, Forwarder
from meteora.server.membership.proposals import PEER_RESPONSE_SECONDS
from meteora.server.requests.call import CallContext

_log = get_logger("cluster")


class LeadershipTransfer:
    """The handler of leadership transfer requests."""

    def __init__(self, node: Node, forwarder: Forwarder) -> None:
        self._node = node
        self._forwarder = forwarder

    async def transfer(self, node_id: int, call: CallContext) -> None:
        """Transfer leadership to `node_id`, and return once it is the leader.

        Raises `InvalidRequest`, `ChangeRefused` if the target is not an active voter, `Unauthenticated`,
        `PermissionDenied`, `NotApplied`, or `OutcomeUnknown`.
        """
        if node_id == 0:
            raise InvalidRequest("node_id is missing: 0 is not a valid node id")
        deadline = call.deadline
        remaining = await self._forwarder.wait_for_leader(deadline)
        if not self._node.leads:
            before = self._node.leader_id
            await self._forwarder.transfer(node_id, remaining, call)
            await self._wait_for_new_leader(before, node_id, deadline)
        elif node_id != self._node.node_id:
            await self._node.rights.confirm(deadline, None)
            await self._ensure_active_voter(node_id, deadline)
            call.ensure_allowed()
            await self._node.leadership.transfer_to(node_id, deadline)
            _log.info("transferred leadership on request", leader=node_id)

    async def _ensure_active_voter(self, successor: int, deadline: float) -> None:
        """Raise `ChangeRefused` if `successor` is not a voter, or does not respond to this leader.

        Wait briefly for a response, because this node may have just been elected.
        """
        loop = asyncio.get_running_loop()
        wait_deadline = min(loop.time() + PEER_RESPONSE_SECONDS, deadline)
        while True:
            self._check_voter(successor)
            if self._node.leadership.hears(successor) or not self._node.leads:
                return
            if loop.time() >= wait_deadline:
                at = self._node.members.by_id[successor].raft_address
                raise ChangeRefused(f"node {successor} at {at} is not responding, so it can't become the leader")
            await asyncio.sleep(POLL_SECONDS)

    def _check_voter(self, node_id: int) -> None:
        members = self._node.members
        voters = ", ".join(map(str, sorted(members.configuration.voters)))
        if node_id not in members.by_id:
            raise ChangeRefused(f"node {node_id} is not a member of the cluster; choose one of the voters: {voters}")
        if node_id not in members.configuration.voters:
            what = "being removed" if node_id in members.configuration.outgoing else "a learner, which can't be elected"
            raise ChangeRefused(f"node {node_id} is {what}; choose one of the voters: {voters}")

    async def _wait_for_new_leader(self, before: int, successor: int, deadline: float) -> None:
        """Wait until this node knows the new leader, so that the response can name it. Stop at the deadline."""
        while before != successor and self._node.leader_id in (0, before):
            if asyncio.get_running_loop().time() >= deadline:
                return
            await asyncio.sleep(POLL_SECONDS)
