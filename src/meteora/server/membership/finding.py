"""Find members at other addresses than the recorded ones: all of them may have moved while the cluster was down.

Which address of a peer a node believes, the newest first: the one that the peer states when it opens its stream, the
one where this search found it, the one in the record of the members. So it is enough that one of two nodes finds the
other. Once there is a leader, each member that moved has its record changed (`announce` in `joining`).

- A node searches for as long as a peer can't be connected to, at the addresses that it was started with (-p,
  --initial-cluster), at the recorded ones, which the members may have exchanged, at those that members stated before
  the record changed, and at those that other members use.
- A node keeps no address that another member uses for a later round. In a clone of a cluster, such an address can lead
  to the original, whose members have the same ids.
- A node that is alone in its cluster asks there, too: it may have founded one before it was told which to join. The log
  then says how to join the other one.
- A node asks once before it takes part: its member may run elsewhere, and its peers may know that its directory is an
  old copy. Later answers can say the latter, too.
- An answer counts only from the data directory that is recorded as the member: its cluster id and instance id match.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final

import grpc

from meteora.node import Node
from meteora.observability.logs import OnceLog, get_logger
from meteora.pb import peer_pb2
from meteora.pb.peer_pb2_grpc import PeerServiceStub
from meteora.transport.codec import decode_promises
from meteora.transport.dialler import Dialler

FIRST_PAUSE_SECONDS: Final = 1.0
MAX_PAUSE_SECONDS: Final = 5.0
"""Between two rounds of questions: doubles from the first to the longest while a peer is missing."""

ANSWER_SECONDS: Final = 2.0
"""For one answer: the node that is asked needs no other node for it."""

MAX_PLACES: Final = 64
"""Addresses that are asked at once: more than a cluster has members."""

Ask = Callable[[str, peer_pb2.MeetReq], Awaitable[peer_pb2.MeetReply | None]]
"""Asks the node at a Raft address who it is; None if there is no answer."""

_log = get_logger("cluster")


class PeerSearch:
    """The search of one node for its peers."""

    def __init__(
        self,
        node: Node,
        cluster_id: int,
        given: Sequence[str],
        disconnected: Callable[[], Collection[int]],
        ask: Ask,
    ) -> None:
        """`given` are addresses that this node was started with; `disconnected` are the peers without a stream."""
        self._node = node
        self._cluster_id = cluster_id
        self._given = given
        self._disconnected = disconnected
        self._ask = ask
        self._foreigners = OnceLog(_log)

    async def run(self) -> None:
        """Search while a peer is missing or the only member was given other addresses, until cancelled."""
        pause_seconds = FIRST_PAUSE_SECONDS
        while True:
            await asyncio.sleep(pause_seconds)
            if self._missing() or self._is_alone():
                await self._search()
                pause_seconds = min(2 * pause_seconds, MAX_PAUSE_SECONDS)
            else:
                pause_seconds = FIRST_PAUSE_SECONDS

    async def look(self) -> list[str]:
        """Ask once at all places, and have the node connect to the missing peers that answer.

        Return the places where this node's own member answers. The node fails if it lacks what it has promised.
        """
        answers = await self._ask_at(self._places())
        return [place for place, reply in answers.items() if reply.instance_id == self._node.settings.instance_id]

    async def _search(self) -> None:
        """Ask at all places, and then at the other addresses that the answering members use now."""
        places = self._places()
        answers = await self._ask_at(places)
        used = dict.fromkeys(address for reply in answers.values() for address in reply.raft_addresses)
        await self._ask_at([address for address in used if address not in places][:MAX_PLACES])

    async def _ask_at(self, places: Sequence[str]) -> dict[str, peer_pb2.MeetReply]:
        """Act on the answers of this cluster's members, and return them by address."""
        request = peer_pb2.MeetReq(cluster_id=self._cluster_id, instance_id=self._node.settings.instance_id)
        replies = await asyncio.gather(*(self._ask(place, request) for place in places))
        answers = {
            place: reply
            for place, reply in zip(places, replies, strict=True)
            if reply is not None and self._is_of_cluster(place, reply)
        }
        for place, reply in answers.items():
            self._node.inbox.reminded(reply.node_id, decode_promises(reply.promises))
            self._take(place, reply)
        return answers

    def _missing(self) -> set[int]:
        return self._node.members.by_id.keys() & set(self._disconnected())

    def _is_alone(self) -> bool:
        """Return whether this node is the only member, although it was started with addresses of others."""
        return bool(self._given) and self._node.members.by_id.keys() == {self._node.node_id}

    def _places(self) -> Sequence[str]:
        recorded = [member.raft_address for member in self._node.members.by_id.values() if member.raft_address]
        former = [member.moved_from for member in self._node.members.by_id.values() if member.moved_from]
        stated = self._node.replaced_addresses.values()
        return tuple(dict.fromkeys((*recorded, *former, *stated, *self._given)))[:MAX_PLACES]

    def _is_of_cluster(self, place: str, reply: peer_pb2.MeetReply) -> bool:
        if reply.cluster_id not in (0, self._cluster_id):
            self._foreigners.warning(
                "this node has its own cluster: to join another one, give it an empty data directory; but if it was "
                "recovered or restored, keep its data, and stop the old member"
                if self._is_alone()
                else "another cluster responds at a member's address: if that cluster was recovered or restored to "
                "replace this one, this node is out of date: stop it, and let it join with an empty directory; "
                "only if that member has lost its data instead, remove it with 'meteora leave' and let it rejoin",
                place,
                address=place,
                cluster=f"{reply.cluster_id:016x}",
            )
        return reply.cluster_id == self._cluster_id

    def _take(self, place: str, reply: peer_pb2.MeetReply) -> None:
        for peer in self._missing():
            recorded = self._node.members.by_id[peer].instance_id
            # A member that was added by hand has no instance id on record before it has joined.
            if recorded == reply.instance_id if recorded else peer == reply.node_id:
                self._node.note_address(peer, reply.instance_id, place)


def asking_by(dialler: Dialler) -> Ask:
    """Ask over the network."""

    async def ask(address: str, request: peer_pb2.MeetReq) -> peer_pb2.MeetReply | None:
        try:
            async with dialler.open_channel(address) as channel:
                reply: peer_pb2.MeetReply = await PeerServiceStub(channel).Meet(request, timeout=ANSWER_SECONDS)
        except grpc.aio.AioRpcError:
            return None  # The log says why a peer is unreachable; of the other places nothing was expected.
        return reply

    return ask
