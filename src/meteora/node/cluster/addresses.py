"""Peer addresses: recorded in the membership, advertised by peers, or kept for removed nodes.

An advertised address overrides the membership record, until a membership change makes it obsolete. The peer may have
moved, or joined through an entry that this node lacks. If that peer is the leader, this node can only get the entry by
responding to it.
"""

from typing import NamedTuple

from meteora.node.cluster.members import Member, Members

REMOVAL_GRACE_SECONDS = 1.0
"""Minimum seconds to keep a removed member's address, so that it can learn that its removal is committed."""

MAX_NON_MEMBERS = 64
"""Number of advertised non-member addresses above which a new address evicts the oldest. It exceeds the number of nodes
likely to join while this node lags.
"""


class _Contact(NamedTuple):
    """A peer's instance id and its advertised or discovered Raft address."""

    instance_id: int
    raft_address: str

    def is_of(self, member: Member) -> bool:
        """Return whether the instance id matches the member's. An unknown id (0) matches any."""
        return 0 in (self.instance_id, member.instance_id) or self.instance_id == member.instance_id


class PeerAddresses:
    """The Raft addresses of one node's peers. Times are event loop times in seconds."""

    def __init__(self, node_id: int, members: Members) -> None:
        self._node_id = node_id
        self._members = members
        self._contacts: dict[int, _Contact] = {}
        self.replaced: dict[int, str] = {}
        """Advertised addresses that the membership record has overridden, kept in case the record is wrong."""
        self._removed_addresses: dict[int, str] = {}
        self._grace_ends_at = 0.0

    def by_peer(self) -> dict[int, str]:
        """Return all peer addresses by node id."""
        recorded = {peer: each.raft_address for peer, each in self._members.by_id.items() if peer != self._node_id}
        stated = {peer: contact.raft_address for peer, contact in self._contacts.items()}
        return {**self._removed_addresses, **recorded, **stated}

    def stated(self, peer: int, instance_id: int, raft_address: str) -> None:
        """Record a peer's advertised or discovered address."""
        self._contacts[peer] = _Contact(instance_id, raft_address)
        non_members = [each for each in self._contacts if each not in self._members.by_id]
        if len(non_members) > MAX_NON_MEMBERS:
            del self._contacts[non_members[0]]

    def switch_to(self, members: Members, now: float) -> None:
        """Switch to a new membership. Addresses of non-members remain for at least `REMOVAL_GRACE_SECONDS`."""
        self._removed_addresses = {peer: at for peer, at in self.by_peer().items() if peer not in members.by_id}
        self._grace_ends_at = now + REMOVAL_GRACE_SECONDS
        self._forget_old_contacts(members)
        self.replaced = {peer: at for peer, at in self.replaced.items() if peer in members.by_id}
        self._members = members

    def drop_removed_if_due(self, now: float) -> bool:
        """Drop the addresses of removed members after the grace period. Return whether any were dropped."""
        is_over = bool(self._removed_addresses) and now >= self._grace_ends_at
        if is_over:
            self._removed_addresses = {}
        return is_over

    def _forget_old_contacts(self, members: Members) -> None:
        """Drop the advertised addresses that `members` makes obsolete, unless this node is not a member."""
        if self._node_id not in self._members.by_id:
            return  # A joining node replays outdated changes while it catches up.
        for peer, before in self._members.by_id.items():
            contact = self._contacts.get(peer)
            # A lagging node may know a newer instance with this id before it applies the removal of the old one.
            if contact is None or not contact.is_of(before):
                continue
            after = members.by_id.get(peer)
            has_moved = after is not None and after.raft_address != before.raft_address
            # A member that an operator has moved runs at its old address until it is restarted.
            is_ahead = after is not None and after.moved_from == contact.raft_address
            if after is None or (has_moved and not is_ahead and contact.raft_address == before.raft_address):
                self.replaced[peer] = contact.raft_address
                del self._contacts[peer]
