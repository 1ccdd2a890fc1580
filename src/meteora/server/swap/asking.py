"""The questions between nodes that have etcd's data, and their answers."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

import grpc

from meteora.pb import peer_pb2
from meteora.pb.swap_pb2 import Standing
from meteora.server.membership.finding import asking_by
from meteora.server.membership.founding import Newcomer
from meteora.server.swap.reach import Reach
from meteora.transport.dialler import Dialler

MAX_REVISIONS: Final = 256
"""Digests in one answer: more than a cluster has members."""


class Swapper(Newcomer):
    """The service of a node with etcd's data on its Raft port."""

    def __init__(self, instance_id: int, standing: Callable[[Iterable[int]], Standing], reach: Reach) -> None:
        """`standing` returns the present one, with the digests at some revisions."""
        super().__init__(instance_id, ())
        self._standing = standing
        self._reach = reach
        self.pages = reach.pages

    async def Meet(  # noqa: N802  the method's name in the proto
        self, request: peer_pb2.MeetReq, context: grpc.aio.ServicerContext[peer_pb2.MeetReq, peer_pb2.MeetReply]
    ) -> peer_pb2.MeetReply:
        """Show this node's standing. A node without data must found no cluster, and gets an error."""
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
    """Ask once at each address, and return the answers. An etcd gives none."""
    ask, request, places = (
        asking_by(dialler),
        peer_pb2.MeetReq(is_swapping=True, revisions=revisions),
        sorted(addresses),
    )
    replies = await asyncio.gather(*(ask(place, request) for place in places))
    return {place: reply for place, reply in zip(places, replies, strict=True) if reply is not None}
