"""The leader's checks of requested membership changes. Automatic promotion does not use them.

- The caller's permission is checked again, because this node may not have known that auth was enabled.
- A change that leaves too few active voters for a quorum is rejected unless it is forced: it could not be reverted
  until enough of them return.
"""

import asyncio
from collections.abc import Callable

from meteora.errors import (
    ChangeRefused,
)
from meteora.node.node import Node
from meteora.observability.logs import get_logger
from meteora.raft import ConfChange
from meteora.server.membership.forwarding import POLL_SECONDS
from meteora.server.requests.call import CallContext

PEER_RESPONSE_SECONDS = 1.0
"""Seconds allowed for a peer's response to the leader. `decide_change` adds one heartbeat interval."""

_log = get_logger("cluster")


async def make_change(
    node: Node, decide: Callable[[], ConfChange | None], call: CallContext, *, is_forced: bool = False
) -> bool:
    """Propose the change that `decide` returns. Return False if it returns None.

    No other task runs between the decision and the proposal. Raises the errors of `decide_change` and
    `MembershipChanges.make`.
    """
    change = await decide_change(node, decide, call, is_forced=is_forced)
    if change is not None:
        await node.membership_changes.make(change, call.deadline)
    return change is not None


async def decide_change(
    node: Node, decide: Callable[[], ConfChange | None], call: CallContext, *, is_forced: bool
) -> ConfChange | None:
    """Return the result of `decide` for the membership that is current when this function returns.

    Raises `ChangeRefused` if the active voters would not form a quorum after the change, unless it is forced. Raises
    `NotApplied` if this node cannot confirm that it is the leader, and the errors of `CallContext.ensure_allowed`.
    """
    deadline, changes, settings = call.deadline, node.membership_changes, node.settings
    since = {} if is_forced else changes.answers()
    # Confirm leadership first: a deposed leader may have missed membership changes.
    await node.catch_up(deadline)
    call.ensure_allowed()
    loop = asyncio.get_running_loop()
    wait_deadline = min(
        loop.time() + settings.heartbeat_ticks * settings.tick_seconds + PEER_RESPONSE_SECONDS, deadline
    )
    while True:
        await changes.wait_for_pending_change(deadline)
        # No `await` from here to the proposal, or the decision could rest on a stale membership.
        change = decide()
        silent = changes.silent_voters_after(change, since) if change is not None else frozenset()
        if change is None or not silent:
            return change
        if is_forced:
            _log.warning("forcing a membership change despite quorum loss", silent=", ".join(map(str, sorted(silent))))
            return change
        if loop.time() >= wait_deadline:
            raise _quorum_error(node, change, silent)
        await asyncio.sleep(POLL_SECONDS)


def _quorum_error(node: Node, change: ConfChange, silent: frozenset[int]) -> ChangeRefused:
    by_id = node.members.by_id
    left = node.members.configuration.after(change).voters
    names = ", ".join(f"node {node_id} at {by_id[node_id].raft_address}" for node_id in sorted(silent))
    return ChangeRefused(
        f"the remaining voters ({', '.join(map(str, sorted(left)))}) would have no quorum, because these are not "
        f"responding: {names}; start them or, if they are permanently lost, remove them first: meteora leave -i "
        f"{min(silent)}; or force the change"
    )
