"""Peer confirmation of a state that did not list this node as a member at startup.

Such a state either predates the node's admission or belongs to another cluster. With a truncated log the two look
alike, and replay can add the node to either. Startup therefore records the state's members as unconfirmed members
(`witnesses` on the wire), and the node rejects client requests (`meteora.node.disk.belonging`). The state belongs to
this cluster if the cluster knows them all as current or former members.

Releases up to 0.5.0 do not report whether they know them. Such a peer confirms the state only by being one of the
unconfirmed members. If none of those is still a voter, they may never respond, so a quorum of responses without a
mismatch is enough.
"""

import asyncio
from collections.abc import Collection, Set
from typing import Final

from meteora.errors import StateDiverged
from meteora.node import Node
from meteora.node.cluster.members import Members
from meteora.observability.logs import OnceLog, get_logger
from meteora.pb import peer_pb2
from meteora.server.membership.finding import Ask

PAUSE_SECONDS: Final = 0.5
"""Seconds between polls of the peers."""

_log = get_logger("server")


async def wait_for_confirmation(node: Node, cluster_id: int, unconfirmed_members: Set[int], ask: Ask) -> bool:
    """Poll the peers until they confirm the state. Return False if the node stops first. Raises `StateDiverged`."""
    request = peer_pb2.MeetReq(
        cluster_id=cluster_id, instance_id=node.settings.instance_id, witnesses=unconfirmed_members
    )
    once = OnceLog(_log)
    while await node.opening.catch_up():
        answers = await asyncio.gather(*(ask(address, request) for address in node.peer_addresses.values()))
        replies = [reply for reply in answers if reply is not None and reply.cluster_id == cluster_id]
        if is_confirmed(unconfirmed_members, replies, node.members, request.instance_id):
            return True
        once.warning(
            "rejecting client requests until the peers confirm this node's state: start or upgrade them, or remove "
            "those that are lost",
            None,
            peers_in_state=[
                node_id for node_id, each in node.members.by_id.items() if each.instance_id in unconfirmed_members
            ],
        )
        await asyncio.sleep(PAUSE_SECONDS)
    return False


def is_confirmed(
    unconfirmed_members: Set[int], replies: Collection[peer_pb2.MeetReply], members: Members, instance_id: int
) -> bool:
    """Return whether the replies confirm this node's state. Raise `StateDiverged` if it is another cluster's.

    This node and the responding peers must form a quorum, because a peer that is still catching up may have received
    the same wrong state.
    """
    verdicts = {reply.knows_witnesses for reply in replies if reply.HasField("knows_witnesses")}
    if False in verdicts or not members.instance_ids >= {instance_id, *unconfirmed_members}:
        raise StateDiverged(
            "this node has run with a state that does not belong to its log, but to another cluster. Remove the "
            "node, and let it rejoin with an empty directory. Never create a new cluster from this state"
        )
    present = {instance_id, *(reply.instance_id for reply in replies)}
    voters = {node_id: members.by_id[node_id].instance_id for node_id in members.configuration.all_voters}
    if not members.configuration.has_majority({node_id for node_id, each in voters.items() if each in present}):
        return False
    return True in verdicts or bool(unconfirmed_members & present) or unconfirmed_members.isdisjoint(voters.values())
