"""On-demand status requests to the other members, for the status page."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

import grpc

from meteora.pb.common_pb2 import Null
from meteora.pb.raft_pb2 import NodeStatusReply
from meteora.pb.raft_pb2_grpc import RaftServiceStub
from meteora.server.requests.gate import AUTHORIZATION_KEY
from meteora.transport.dialler import Dialler

ANSWER_SECONDS: Final = 1.0
"""Timeout of a status request in seconds. The member responds without contacting other nodes."""

KEPT_SECONDS: Final = 10.0
"""Seconds after the last `ask` before `close_unused` closes the channels."""


class PeerStatuses:
    """A client that fetches the members' statuses from their Raft ports."""

    def __init__(self, dialler: Dialler, authorization: Callable[[], str]) -> None:
        """`authorization` returns this node's member credentials, or an empty string if it has none."""
        self._dialler = dialler
        self._authorization = authorization
        self._channels: dict[str, grpc.aio.Channel] = {}
        self._asked_at = 0.0

    async def ask(self, addresses: Mapping[int, str]) -> dict[int, NodeStatusReply | None]:
        """Return each member's status by node id, or None for a member whose status could not be fetched."""
        self._asked_at = asyncio.get_running_loop().time()
        await self._keep_only(set(addresses.values()))
        answers = await asyncio.gather(*(self._ask(member, address) for member, address in addresses.items()))
        return dict(zip(addresses, answers, strict=True))

    async def _ask(self, member: int, address: str) -> NodeStatusReply | None:
        if not address:
            return None
        channel = self._channels.get(address)
        if channel is None:
            channel = self._channels[address] = self._dialler.open_channel(address)
        proof = self._authorization()
        metadata = ((AUTHORIZATION_KEY, proof),) if proof else ()
        try:
            answer = await RaftServiceStub(channel).NodeStatus(Null(), timeout=ANSWER_SECONDS, metadata=metadata)
        except grpc.aio.AioRpcError:
            # Reconnect on the next request.
            await self._close(address)
            return None
        # The address may now belong to a different node.
        return answer if answer.node_id == member else None

    async def close_unused(self) -> None:
        """Close the channels if they have been idle for `KEPT_SECONDS`."""
        if asyncio.get_running_loop().time() - self._asked_at > KEPT_SECONDS:
            await self.close()

    async def close(self) -> None:
        """Close all channels."""
        await self._keep_only(set())

    async def _keep_only(self, addresses: set[str]) -> None:
        for address in self._channels.keys() - addresses:
            await self._close(address)

    async def _close(self, address: str) -> None:
        # The channel may already be closed, because two members can have the same address.
        channel = self._channels.pop(address, None)
        if channel is not None:
            await channel.close()
