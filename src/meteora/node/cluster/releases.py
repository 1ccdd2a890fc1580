"""The releases that members report when they open their streams, and the resulting feature level.

A member counts as supporting a level only if it has reported so itself, during this run of this node, with the instance
id in the membership record. The leader proposes no higher level while any member's release is unknown.
"""

import asyncio
from collections.abc import Set
from contextlib import suppress
from typing import Final

from meteora.errors import ChangeRefused
from meteora.features import Release, since
from meteora.node.cluster.members import Members
from meteora.node.cluster.membership import Membership
from meteora.observability.logs import get_logger
from meteora.raft import RawNode
from meteora.raft.errors import ProposalDropped
from meteora.state.command import encode_batch, raise_level
from meteora.state.machine import StateMachine

MAX_UNKNOWN: Final = 64
"""The number of tracked releases beyond the member count at which the node forgets those of non-members."""

_log = get_logger("node")


class Releases:
    """The members' releases, as reported to one node."""

    def __init__(self, node_id: int, instance_id: int, own: Release) -> None:
        self._node_id = node_id
        self._known: dict[int, tuple[int, Release]] = {node_id: (instance_id, own)}
        self._proposed = (0, 0)
        """The term and the level of this node's last feature level proposal."""

    def note(self, sender: int, instance_id: int, release: Release, members: Members) -> None:
        """Record the release that a node reported when it opened its stream."""
        known = members.by_id.keys() | {self._node_id}
        if len(self._known) >= len(known) + MAX_UNKNOWN:
            self._known = {each: said for each, said in self._known.items() if each in known}
        if sender != self._node_id:
            self._known[sender] = (instance_id, release)

    def common_level(self, members: Members, heard: Set[int]) -> int:
        """Return the highest level that all members are known to support; 0 unless all of them are in `heard`."""
        if not members.by_id or not members.by_id.keys() <= heard:
            return 0
        releases = [self._of(each, member.instance_id) for each, member in members.by_id.items()]
        return min(0 if release is None else release.level for release in releases)

    def note_proposal(self, term: int, level: int) -> None:
        """Record that this node proposed `level` as the leader of `term`."""
        self._proposed = (term, level)

    def proposed_in(self, term: int) -> int:
        """Return the level of this node's last proposal if it was made in `term`, otherwise 0."""
        return self._proposed[1] if self._proposed[0] == term else 0

    def older_than(self, level: int, members: Members) -> str:
        """Describe the members that are not known to support `level`. Return "" if there are none."""
        older = []
        for node_id, member in sorted(members.by_id.items()):
            release = self._of(node_id, member.instance_id)
            if release is None:
                older.append(f"node {node_id} has not reported its release")
            elif release.level < level:
                older.append(f"node {node_id} runs {release}")
        return ", ".join(older)

    def _of(self, node_id: int, instance_id: int) -> Release | None:
        """Return the release of a member; None if it is not known."""
        known = self._known.get(node_id)
        # A member that has not joined has no recorded instance id, so no report can be attributed to it.
        return known[1] if known is not None and known[0] == instance_id else None


class FeatureLevel:
    """One node's view of the cluster's feature level (see `meteora.features`)."""

    def __init__(
        self, raw: RawNode, state_machine: StateMachine, membership: Membership, releases: Releases, own: Release
    ) -> None:
        self._raw = raw
        self._state_machine = state_machine
        self._membership = membership
        self._releases = releases
        self._own = own
        self._noted = state_machine.level
        self.raised = asyncio.Event()
        """Set when the level increases. Its single consumer clears it."""

    @property
    def current(self) -> int:
        """The level at the applied index."""
        return self._state_machine.level

    @property
    def supported(self) -> int:
        """The highest level that this node supports."""
        return self._own.level

    @property
    def upcoming(self) -> int:
        """The level that a joining node must support, including a level that this leader has only proposed."""
        return max(self.current, self._releases.proposed_in(self._raw.term))

    @property
    def older_members(self) -> str:
        """A description of the members that are not known to support this node's highest level; empty if none."""
        return self._releases.older_than(self._own.level, self._membership.members)

    def ensure(self, level: int) -> None:
        """Raise `ChangeRefused` if the cluster has not reached a level."""
        if self.current < level:
            older = self._releases.older_than(level, self._membership.members)
            raise ChangeRefused(
                f"all members must run {since(level)}: {older or 'the leader is about to raise the feature level'}"
            )

    def note_applied(self) -> None:
        """Set `raised` if applied entries or an installed snapshot have increased the level."""
        if self._state_machine.level > self._noted:
            self._noted = self._state_machine.level
            self.raised.set()

    def propose_next(self) -> None:
        """On the leader, propose a higher feature level once all members are active and support it."""
        if not self._raw.leads or self._own.level <= self.upcoming:
            return
        level = self._releases.common_level(self._membership.members, self._raw.heard)
        # A member that is being admitted was checked against the current level.
        if level > self.upcoming and not self._raw.has_pending_change:
            with suppress(ProposalDropped):
                self._raw.propose([encode_batch([raise_level(level)])])
                self._releases.note_proposal(self._raw.term, level)
                _log.info("raising the feature level: all members support it", level=level)
