"""The leader's rules for replacing the previous instance of a node that lost its data (`--auto-replace`).

The leader removes the previous instance, and then admits the node as a new member. It replaces a member only if:

- the member is the previous instance: the one recorded in the corrupt directory or, without such a record, the member
  at the node's Raft address. A mistyped id therefore removes no member;
- the node's current directory is not recorded as a current or removed member, so that a replaced instance does not
  remove its successor;
- the member has been inactive for about `SILENT_TIMEOUTS` election timeouts;
- the other active voters form a quorum, so at least one of them has each acknowledged write.

The node inherits the role of its previous instance. No member record holds that role between the removal and the
admission, so the node learns it from a dry run, persists it, and sends it when it joins.
"""

from typing import Final

from meteora.errors import ChangeRefused, NotApplied
from meteora.node import Member, Node
from meteora.pb import peer_pb2

SILENT_TIMEOUTS: Final = 5
"""Election timeouts for which the previous instance must have been inactive."""


def previous_instance(node: Node, request: peer_pb2.JoinReq) -> int:
    """Return the node id of the member that the caller wants to replace, or 0 if there is none.

    A dry run (`is_trial`) raises `ChangeRefused` instead of returning 0.
    """
    members = node.members
    instances = {each.instance_id for each in members.by_id.values()} | {instance for _, instance in members.removed}
    if request.is_trial or request.instance_id not in instances:
        for node_id, member in members.by_id.items():
            if request.node_id in (0, node_id) and _is_previous_instance(member, request):
                return node_id
    if request.is_trial:
        raise ChangeRefused(
            "its directory does not belong to any member: it was removed or replaced, or belongs to another cluster. "
            "To join as a new node, start it with an empty directory"
        )
    return 0


def _is_previous_instance(member: Member, request: peer_pb2.JoinReq) -> bool:
    if request.former_instance_id:
        return member.instance_id == request.former_instance_id
    return member.instance_id != 0 and member.raft_address == request.address.raft_address


def ensure_replaceable(node: Node, former: int) -> None:
    """Raise `NotApplied` unless `former` has been inactive long enough and the active voters form a quorum."""
    members, settings = node.members, node.settings
    # A member counts as inactive no sooner than one election timeout after its last response.
    if node.leadership.silent_ticks(former) < (SILENT_TIMEOUTS - 1) * settings.election_ticks:
        raise NotApplied(
            f"node {former} at {members.by_id[former].raft_address} was recently active: the leader replaces it after "
            f"{SILENT_TIMEOUTS * settings.election_seconds:g} s of inactivity"
        )
    active = {each for each in members.by_id if node.leadership.hears(each)}
    if not members.configuration.has_majority(active):
        raise NotApplied(f"node {former} can't be replaced: the other active voters do not form a quorum")
