"""Calls from a follower to the leader's Raft port."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar, cast

import grpc

from meteora.errors import NotApplied
from meteora.node.node import Node
from meteora.pb import peer_pb2
from meteora.pb.peer_pb2_grpc import PeerServiceStub
from meteora.server.requests.errors import error_of
from meteora.server.requests.gate import AUTHORIZATION_KEY
from meteora.transport.dialler import Dialler

CHECK_INTERVAL_SECONDS: Final = 0.05
"""Seconds between checks for a leader change while a call is in flight."""

_T = TypeVar("_T")


async def cancel_on_leader_change(node: Node, call: Awaitable[_T]) -> _T:
    """Await a call to the leader. Cancel it and raise `NotApplied` if the leader or term changes."""
    asked_of = node.leader_id, node.term
    asking = asyncio.ensure_future(call)
    try:
        while not asking.done():
            if (node.leader_id, node.term) != asked_of:
                raise NotApplied("the leader changed before it responded: try again")
            await asyncio.wait([asking], timeout=CHECK_INTERVAL_SECONDS)
        return asking.result()
    finally:
        if not asking.done():
            asking.cancel()
            await asyncio.gather(asking, return_exceptions=True)


class LeaderConnection:
    """A reusable connection to the current leader, for one call at a time. Calls raise `RequestError`."""

    def __init__(self, dialler: Dialler, authorization: Callable[[], str]) -> None:
        """Prepare the connection. `authorization` returns this node's proof of membership, if it has one."""
        self._dialler = dialler
        self._authorization = authorization
        self._address = ""
        self._channel: grpc.aio.Channel | None = None
        self._stub: object = None

    async def leases(self, address: str, request: peer_pb2.LeasesReq, timeout_seconds: float) -> peer_pb2.LeasesReply:
        """Send lease renewals and TTL queries to the leader at a Raft address."""
        return cast("peer_pb2.LeasesReply", await self._call("Leases", address, request, timeout_seconds))

    async def users_turn(self, address: str, request: peer_pb2.UsersTurnReq, timeout_seconds: float) -> None:
        """Acquire or release the lock for auth changes. Raises `ChangeRefused` if the leader lacks this RPC."""
        await self._call("UsersTurn", address, request, timeout_seconds)

    async def _call(self, method: str, address: str, request: object, timeout_seconds: float) -> Any:
        if address != self._address:
            await self.close()
        if self._channel is None:
            self._address, self._channel = address, self._dialler.open_channel(address)
            self._stub = PeerServiceStub(self._channel)
        proof = self._authorization()
        metadata = ((AUTHORIZATION_KEY, proof),) if proof else ()
        call = getattr(self._stub, method)
        try:
            return await call(request, timeout=timeout_seconds, metadata=metadata)
        except grpc.aio.AioRpcError as failure:
            # The connection may be broken, so reconnect on the next call.
            await self.close()
            raise error_of(failure, f"request to the leader at {address}") from failure

    async def close(self) -> None:
        """Close the connection."""
        channel, self._channel = self._channel, None
        if channel is not None:
            await channel.close()
