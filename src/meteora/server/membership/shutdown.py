"""Leaving the cluster or transferring leadership at shutdown.

The node logs the attempt with its timeout, and any failure, because a user who pressed Ctrl-C is waiting. It stops
regardless of the outcome.
"""

import asyncio

from meteora.errors import MeteoraError
from meteora.node import Node
from meteora.observability.logs import get_logger
from meteora.server.membership.changes import LEADER_TRANSFER_SECONDS
from meteora.server.membership.cluster import Cluster

LEAVE_SECONDS = 5.0
"""Timeout in seconds for leaving the cluster. After it the node stops, and can be removed through another member."""

LAST_WORDS_SECONDS = 0.3
"""Maximum seconds that a leaving node waits to apply its own removal."""

_log = get_logger("server")


async def leave_or_transfer(node: Node, cluster: Cluster, *, leaves: bool) -> None:
    """Try to leave the cluster if `leaves` is set, or else to transfer leadership, to avoid an election timeout.

    Do nothing if the node has failed or was removed.
    """
    if node.failed.done() or node.removed.done():
        return
    if leaves:
        await _leave(node, cluster)
    else:
        await transfer(node)


async def transfer(node: Node) -> None:
    """Try to transfer leadership if this node is the leader and there is another voter."""
    if node.leads and not _is_last(node):
        _log.info("transferring leadership", gives_up_after_seconds=LEADER_TRANSFER_SECONDS)
        if not await node.leadership.hand_over(LEADER_TRANSFER_SECONDS):
            _log.warning("stopping as the leader: no other member could take over")


async def _leave(node: Node, cluster: Cluster) -> None:
    has_left, cause = await _try_to_leave(node, cluster)
    if has_left:
        await asyncio.wait([node.removed], timeout=LAST_WORDS_SECONDS)
        # The removal is committed, even if this node has not applied it.
        node.removal.note()
    elif _is_last(node):
        _log.info(
            "not leaving: this is the only voter, so it keeps the data; start it first when you restart the cluster"
        )
    elif not node.removed.done():
        _log.warning(
            "could not leave: this node may still be a member; to remove it, run `meteora leave` against another "
            "member",
            cause=cause,
        )


async def _try_to_leave(node: Node, cluster: Cluster) -> tuple[bool, str]:
    """Try to leave. Return whether that succeeded, and the error message, if any."""
    if _is_last(node):
        return False, ""
    _log.info("leaving the cluster: waiting for a quorum", gives_up_after_seconds=LEAVE_SECONDS)
    try:
        return await cluster.leave(LEAVE_SECONDS), ""
    except MeteoraError as error:
        return False, str(error)


def _is_last(node: Node) -> bool:
    """Return whether this node is the only voter."""
    return node.members.configuration.voters == {node.node_id}
