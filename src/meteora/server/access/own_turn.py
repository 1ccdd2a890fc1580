"""This node's side of the leader's advisory lock on user and role changes (`meteora.node.requests.turns`)."""

from typing import Final

from meteora.errors import ChangeRefused, RequestError
from meteora.node.node import Node
from meteora.node.requests.turns import TURN_SECONDS
from meteora.pb import peer_pb2
from meteora.server.leader_connection import LeaderConnection, cancel_on_leader_change

WAIT_SECONDS: Final = 1.5 * TURN_SECONDS
"""Seconds that a follower waits for the auth change lock before it proceeds. A failed holder's lock expires sooner."""


class OwnTurn:
    """A client of the leader's advisory lock on auth changes, which reduces conflicts between members."""

    def __init__(self, node: Node, line: LeaderConnection | None) -> None:
        self._node = node
        self._line = line
        self._is_granted = False
        """Whether this node acquired the lock from a remote leader and must release it there."""
        self._term_without_turns = 0
        """The last term whose leader did not support `UsersTurn`."""

    async def take(self) -> None:
        """Wait for the lock. A follower proceeds without it if the request fails."""
        if self._node.leads:
            await self._node.users_turns.take(self._node.node_id)
        else:
            self._is_granted = await self._ask(ends=False)

    async def end(self) -> None:
        """Release the lock, if this node holds it."""
        self._node.users_turns.end(self._node.node_id)
        if self._is_granted:
            self._is_granted = False
            await self._ask(ends=True)

    async def _ask(self, *, ends: bool) -> bool:
        node = self._node
        term, leader = node.term, node.peer_addresses.get(node.leader_id)
        if self._line is None or leader is None or term == self._term_without_turns:
            return False
        request = peer_pb2.UsersTurnReq(node_id=node.node_id, ends=ends)
        try:
            await cancel_on_leader_change(node, self._line.users_turn(leader, request, WAIT_SECONDS))
        except RequestError as error:
            if isinstance(error, ChangeRefused):
                self._term_without_turns = term
            return False
        return True


async def answer_turn(node: Node, request: peer_pb2.UsersTurnReq) -> peer_pb2.UsersTurnReply:
    """Serve another member's request to acquire or release the advisory lock on auth changes."""
    if request.ends:
        node.users_turns.end(request.node_id)
    else:
        await node.users_turns.take(request.node_id)
    return peer_pb2.UsersTurnReply()
