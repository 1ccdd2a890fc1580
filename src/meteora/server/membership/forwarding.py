"""Forwarding of membership requests to the leader.

A node forwards a request under its own identity. It therefore checks the caller's permission again first: it may have
learned only after admitting the request that auth is enabled.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import grpc

from meteora.errors import (
    NotApplied,
)
from meteora.node.node import Node
from meteora.pb import common_pb2, peer_pb2, raft_pb2
from meteora.pb.peer_pb2_grpc import PeerServiceStub
from meteora.pb.raft_pb2_grpc import RaftServiceStub
from meteora.server.requests.call import FORWARDED_KEY, CallContext
from meteora.server.requests.errors import error_of
from meteora.server.requests.gate import AUTHORIZATION_KEY
from meteora.transport.dialler import Dialler

POLL_SECONDS = 0.05
"""Seconds between checks while a membership request waits."""


class Forwarder:
    """A client for the leader's membership RPCs. A failed RPC raises a `RequestError`."""

    def __init__(self, node: Node, dialler: Dialler, authorization: Callable[[], str]) -> None:
        self._node = node
        self._dialler = dialler
        self._authorization = authorization

    async def wait_for_leader(self, deadline: float) -> float:
        """Wait for a leader, and return the timeout for a call to it. Raises `NotApplied` if none is found."""
        if not await self._node.leadership.wait_for_leader(deadline):
            raise NotApplied(f"{self._node.leadership.why_unanswered()}; nothing was changed")
        return max(deadline - asyncio.get_running_loop().time(), POLL_SECONDS)

    async def join(self, request: peer_pb2.JoinReq, timeout_seconds: float, call: CallContext) -> peer_pb2.JoinReply:
        """Forward a join request."""
        async with self._leader_channel(call) as channel:
            stub = PeerServiceStub(channel)
            reply: peer_pb2.JoinReply = await stub.Join(request, timeout=timeout_seconds, metadata=self._metadata)
        reply.node_id = reply.node_id or request.node_id
        return reply

    async def change(
        self, request: raft_pb2.ConfChange, timeout_seconds: float, call: CallContext, *, was_leader: bool = False
    ) -> common_pb2.State:
        """Forward a membership change. `was_leader` allows a second hop, after this node transferred leadership."""
        async with self._leader_channel(call, was_leader=was_leader) as channel:
            stub = RaftServiceStub(channel)
            reply = await stub.ChangeConfig(request, timeout=timeout_seconds, metadata=self._metadata)
        return reply.state

    async def transfer(self, node_id: int, timeout_seconds: float, call: CallContext) -> None:
        """Forward a leadership transfer."""
        request = raft_pb2.TransferReq(node_id=node_id)
        async with self._leader_channel(call) as channel:
            await RaftServiceStub(channel).TransferLeadership(request, timeout=timeout_seconds, metadata=self._metadata)

    @property
    def _metadata(self) -> tuple[tuple[str, str], ...]:
        """The gRPC metadata of a forwarded request."""
        authorization = self._authorization()
        return ((FORWARDED_KEY, "1"), *([(AUTHORIZATION_KEY, authorization)] if authorization else []))

    @asynccontextmanager
    async def _leader_channel(self, call: CallContext, *, was_leader: bool = False) -> AsyncIterator[grpc.aio.Channel]:
        leader_id = self._node.leader_id
        leader = self._node.peer_addresses.get(leader_id)
        if (call.was_forwarded and not was_leader) or leader is None:
            raise NotApplied(f"node {self._node.node_id} is not the leader; nothing was changed, try again")
        async with self._dialler.open_channel(leader) as channel:
            call.ensure_allowed()
            try:
                yield channel
            except grpc.aio.AioRpcError as failure:
                raise error_of(failure, f"request to the leader, node {leader_id}") from failure
