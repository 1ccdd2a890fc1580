"""The peers' verdict on a state that did not name its member at a start.

Such a state is from before the member's admission, or of another cluster. Beside a cut log, the two look alike, and the
replay can make either name the member. So the start notes the state's members as unconfirmed (`witnesses` on the wire), and the node stays closed
(`meteora.node.disk.belonging`). The state is this cluster's if the cluster knows them as members or former members.

Releases up to 0.5.0 give no verdict. Such a peer confirms the state only by being a witness. If no witness is a voter
any more, none need ever answer, and the node opens unless a peer objects.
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
"""Seconds between two rounds of questions."""

_log = get_logger("server")


async def wait_for_confirmation(node: Node, cluster_id: int, unconfirmed_members: Set[int], ask: Ask) -> bool:
    """Ask the peers until they confirm the state. Return False if the node stops first. Raises `StateDiverged`."""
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
            "closed to clients until its peers confirm its state: start or upgrade them, or remove those that are lost",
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
    """Return whether the replies to the node `instance_id` confirm its state. Raise `StateDiverged` for a foreign one.

    A majority must answer, because a closed peer may have got the same foreign state.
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
