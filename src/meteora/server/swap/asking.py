"""The status exchange between nodes during an in-place migration."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

import grpc

from meteora.pb import peer_pb2
from meteora.pb.swap_pb2 import Standing
from meteora.server.membership.finding import meet_client
from meteora.server.membership.founding import Newcomer
from meteora.server.swap.reach import Reach
from meteora.transport.dialler import Dialler

MAX_REVISIONS: Final = 256
"""Maximum revisions served per digest request: more than a cluster has members."""


class Swapper(Newcomer):
    """The peer service of a node that is migrating from etcd."""

    def __init__(self, instance_id: int, standing: Callable[[Iterable[int]], Standing], reach: Reach) -> None:
        """`standing` returns the node's current status with the digests at the given revisions."""
        super().__init__(instance_id, ())
        self._standing = standing
        self._reach = reach
        self.pages = reach.pages

    async def Meet(  # noqa: N802  the method's name in the proto
        self, request: peer_pb2.MeetReq, context: grpc.aio.ServicerContext[peer_pb2.MeetReq, peer_pb2.MeetReply]
    ) -> peer_pb2.MeetReply:
        """Return this node's status. A caller that is not migrating gets an error, so that it cannot bootstrap."""
        self._reach.is_reached = True
        if not request.is_swapping:
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION, "it has etcd data, and is waiting for the other members to migrate"
            )
        return peer_pb2.MeetReply(
            instance_id=self._instance_id, standing=self._standing(request.revisions[:MAX_REVISIONS])
        )


async def ask_all(
    dialler: Dialler, addresses: Iterable[str], revisions: Iterable[int] = ()
) -> dict[str, peer_pb2.MeetReply]:
    """Poll each address once, and return the responses. A member that still runs etcd does not respond."""
    ask, request, places = (
        meet_client(dialler),
        peer_pb2.MeetReq(is_swapping=True, revisions=revisions),
        sorted(addresses),
    )
    replies = await asyncio.gather(*(ask(place, request) for place in places))
    return {place: reply for place, reply in zip(places, replies, strict=True) if reply is not None}
