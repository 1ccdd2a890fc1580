"""Discovery of peers whose addresses have changed. All members may have moved while the cluster was down.

An address that a peer advertises when it opens its stream, or that this search finds, can override the member record.
It is therefore usually enough for one of two nodes to find the other. Once there is a leader, a moved member updates
its record (`announce` in `joining`). Under `meteora etcd`, an operator normally does that.

- A node searches while any peer is disconnected. It probes the configured addresses (-p, --initial-cluster), the
  recorded ones (members may have exchanged them), previously advertised ones, and those that other members use.
- Address lists from other members are not kept for later rounds. In a cloned cluster they can point to the original,
  whose members have the same ids.
- A sole member also probes its configured addresses, because it may have bootstrapped a cluster before it was
  configured to join one. If it finds another cluster, it logs how to join it.
- A restarting node with peers probes once before it starts Raft, because the same member may be running elsewhere, or a
  peer may know that its directory is a stale copy. Later responses can also reveal a stale copy.
- An address is accepted only if the response has the cluster id and the member's recorded instance id, if any.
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
"""Initial and maximum seconds between search rounds. The interval doubles while a peer is missing."""

ANSWER_SECONDS: Final = 2.0
"""Timeout of one probe in seconds. The peer responds without contacting other nodes."""

MAX_PROBED_ADDRESSES: Final = 64
"""Maximum addresses that a search probes at once: far more than a typical cluster has members."""

Ask = Callable[[str, peer_pb2.MeetReq], Awaitable[peer_pb2.MeetReply | None]]
"""A function that requests the identity of the node at a Raft address, and returns None on failure."""

_log = get_logger("cluster")


class PeerSearch:
    """Peer discovery for one node."""

    def __init__(
        self,
        node: Node,
        cluster_id: int,
        given: Sequence[str],
        disconnected: Callable[[], Collection[int]],
        ask: Ask,
    ) -> None:
        """`given` are the configured peer addresses. `disconnected` returns the peers without a stream."""
        self._node = node
        self._cluster_id = cluster_id
        self._given = given
        self._disconnected = disconnected
        self._ask = ask
        self._foreign_cluster_log = OnceLog(_log)

    async def run(self) -> None:
        """Search while a peer is missing or this node is a sole member with configured peers, until cancelled."""
        pause_seconds = FIRST_PAUSE_SECONDS
        while True:
            await asyncio.sleep(pause_seconds)
            if self._missing() or self._is_alone():
                await self._search()
                pause_seconds = min(2 * pause_seconds, MAX_PAUSE_SECONDS)
            else:
                pause_seconds = FIRST_PAUSE_SECONDS

    async def look(self) -> list[str]:
        """Probe the known addresses once, and connect to the missing peers that respond.

        Return the addresses at which this node's own instance responds. The node fails if a peer shows that it has lost
        acknowledged state.
        """
        answers = await self._ask_at(self._places())
        return [place for place, reply in answers.items() if reply.instance_id == self._node.settings.instance_id]

    async def _search(self) -> None:
        """Probe the known addresses, and then further addresses that the responding members use."""
        places = self._places()
        answers = await self._ask_at(places)
        used = dict.fromkeys(address for reply in answers.values() for address in reply.raft_addresses)
        await self._ask_at([address for address in used if address not in places][:MAX_PROBED_ADDRESSES])

    async def _ask_at(self, places: Sequence[str]) -> dict[str, peer_pb2.MeetReply]:
        """Probe the addresses, process the responses from this cluster's members, and return them by address."""
        request = peer_pb2.MeetReq(cluster_id=self._cluster_id, instance_id=self._node.settings.instance_id)
        replies = await asyncio.gather(*(self._ask(place, request) for place in places))
        answers = {
            place: reply
            for place, reply in zip(places, replies, strict=True)
            if reply is not None and self._is_same_cluster(place, reply)
        }
        for place, reply in answers.items():
            self._node.inbox.reminded(reply.node_id, decode_promises(reply.promises))
            self._take(place, reply)
        return answers

    def _missing(self) -> set[int]:
        return self._node.members.by_id.keys() & set(self._disconnected())

    def _is_alone(self) -> bool:
        """Return whether this node is the only member although it has configured peers."""
        return bool(self._given) and self._node.members.by_id.keys() == {self._node.node_id}

    def _places(self) -> Sequence[str]:
        recorded = [member.raft_address for member in self._node.members.by_id.values() if member.raft_address]
        former = [member.moved_from for member in self._node.members.by_id.values() if member.moved_from]
        stated = self._node.replaced_addresses.values()
        return tuple(dict.fromkeys((*recorded, *former, *stated, *self._given)))[:MAX_PROBED_ADDRESSES]

    def _is_same_cluster(self, place: str, reply: peer_pb2.MeetReply) -> bool:
        if reply.cluster_id not in (0, self._cluster_id):
            self._foreign_cluster_log.warning(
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
            # A manually added member has no recorded instance id until it joins.
            if recorded == reply.instance_id if recorded else peer == reply.node_id:
                self._node.note_address(peer, reply.instance_id, place)


def meet_client(dialler: Dialler) -> Ask:
    """Return a function that sends the `Meet` RPC through `dialler`."""

    async def ask(address: str, request: peer_pb2.MeetReq) -> peer_pb2.MeetReply | None:
        try:
            async with dialler.open_channel(address) as channel:
                reply: peer_pb2.MeetReply = await PeerServiceStub(channel).Meet(request, timeout=ANSWER_SECONDS)
        except grpc.aio.AioRpcError:
            return None  # The transport logs unreachable peers, and the other addresses are only guesses.
        return reply

    return ask
