"""The leader's rules for a node that has lost its data, and asks to replace its former self (`--auto-replace`).

The leader removes the former self, and then admits the node like any newcomer. It removes a member only if:

- the member is the former self: the instance that the damaged directory names or, if there is no such name, the
  member at the node's Raft address. So a node with a mistyped id removes nobody;
- the node's present directory has never been a member. So a replaced instance never removes its successor;
- the member has been silent for `SILENT_TIMEOUTS` election timeouts;
- the other voters that answer are a majority of all voters. One of them has each acknowledged write.

The node gets the role of its former self. No record has that role between the removal and the admission, so the node
learns it from a trial, stores it, and states it in each later request.
"""

from typing import Final

from meteora.errors import ChangeRefused, NotApplied
from meteora.node import Member, Node
from meteora.pb import peer_pb2

SILENT_TIMEOUTS: Final = 5
"""Election timeouts for which the leader must not have heard the former self."""


def former_self(node: Node, request: peer_pb2.JoinReq) -> int:
    """Return the id of the member that the caller asks to replace; 0 if there is none.

    Raises `ChangeRefused` for a trial without one.
    """
    members = node.members
    instances = {each.instance_id for each in members.by_id.values()} | {instance for _, instance in members.removed}
    if request.is_trial or request.instance_id not in instances:
        for node_id, member in members.by_id.items():
            if request.node_id in (0, node_id) and _is_former_self(member, request):
                return node_id
    if request.is_trial:
        raise ChangeRefused(
            "its directory does not belong to any member: it was removed or replaced, or belongs to another cluster. "
            "To join as a new node, start it with an empty directory"
        )
    return 0


def _is_former_self(member: Member, request: peer_pb2.JoinReq) -> bool:
    if request.former_instance_id:
        return member.instance_id == request.former_instance_id
    return member.instance_id != 0 and member.raft_address == request.address.raft_address


def ensure_replaceable(node: Node, former: int) -> None:
    """Raise `NotApplied` unless the member `former` has been silent for long, and the others can do without it."""
    members, settings = node.members, node.settings
    # The leader stops hearing a member at least one election timeout after its last answer.
    if node.leadership.silent_ticks(former) < (SILENT_TIMEOUTS - 1) * settings.election_ticks:
        raise NotApplied(
            f"node {former} at {members.by_id[former].raft_address} was recently active: the leader replaces it after "
            f"{SILENT_TIMEOUTS * settings.election_seconds:g} s of inactivity"
        )
    active = {each for each in members.by_id if node.leadership.hears(each)}
    if not members.configuration.has_majority(active):
        raise NotApplied(f"node {former} can't be replaced: the other active voters do not form a quorum")
