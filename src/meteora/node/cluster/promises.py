"""Tracking of acknowledged terms and entries, with which a node can detect an outdated data directory.

Raft relies on each member to keep its promises: its term, its vote, and the entries that it has acknowledged. An old
copy of a directory may lack some of them, and the node can't detect that locally. So each node records its peers' terms
and log positions:

- Every member reports its term and applied index on each tick at which they have advanced.
- A leader also records its followers' match indexes.

When a node accepts a peer's stream, it returns that peer's promises. The peer checks them against its own term and log
before it sends Raft messages. Promises are monotonic and made only after fsync, so an intact directory passes every
check, even against a stale or delayed record.
"""

from collections.abc import Callable
from typing import Final

from meteora.errors import DirectoryDamaged
from meteora.node.cluster.membership import Membership
from meteora.node.cluster.quorum_loss import end_of
from meteora.node.settings import NodeSettings
from meteora.raft import Message, RawNode
from meteora.state.machine import StateMachine
from meteora.storage.raft_log import RaftLog
from meteora.transport.interface import Promises

REPEAT_SECONDS: Final = 1.0
"""Seconds between reports of an unchanged term and log position: the peer may have restarted."""


def merged(one: Promises, other: Promises) -> Promises:
    """Merge two records of one member's acknowledged term and log position, keeping the latest."""
    term, accepted_index = max((one.term, one.accepted_index), (other.term, other.accepted_index))
    return Promises(term, max(one.committed_index, other.committed_index), accepted_index)


class PromiseRecord:
    """The term and log positions that a node and its peers have acknowledged. Times are event loop seconds."""

    def __init__(
        self, settings: NodeSettings, raw: RawNode, log: RaftLog, state_machine: StateMachine, membership: Membership
    ) -> None:
        self._node_id = settings.node_id
        self._raw = raw
        self._log = log
        self._state_machine = state_machine
        self._membership = membership
        self._known = dict(settings.known_promises)
        self._reported, self._repeat_at = Promises(), 0.0
        self._first_position: tuple[int, int] | None = raw.term, raw.last_index
        """The term and last index at startup; None once a peer has accepted this node's stream."""

    # The peers' promises

    def by_instance(self) -> dict[int, Promises]:
        """Return the other members' acknowledged terms and log positions, by instance id."""
        self._note_acknowledgements()
        instances = [member.instance_id for member in self._membership.members.by_id.values()]
        self._known = {each: self._known[each] for each in instances if each in self._known}
        return dict(self._known)

    def of(self, instance_id: int) -> Promises:
        """Return the term and log position that an instance is known to have acknowledged."""
        return self.by_instance().get(instance_id, Promises())

    def note(self, peer: int, instance_id: int, promises: Promises) -> None:
        """Record a peer's acknowledged term and log position, if that instance is a member."""
        member = self._membership.members.by_id.get(peer)
        if instance_id and member is not None and member.instance_id == instance_id:
            self._known[instance_id] = merged(self._known.get(instance_id, promises), promises)

    def _note_acknowledgements(self) -> None:
        if not self._raw.leads:
            return
        status = self._raw.status()
        for peer, member in self._membership.members.by_id.items():
            index = status.peers[peer].match_index
            if index and peer != self._node_id:
                self.note(peer, member.instance_id, Promises(status.term, min(index, status.commit_index), index))

    # The node's own promises

    def check(self, now: float, report: Callable[[Promises], None]) -> None:
        """Record followers' acknowledgements on the leader, and report this node's term and index when due."""
        self._note_acknowledgements()
        # Only durable entries are applied.
        own = Promises(self._log.hard_state.term, self._state_machine.applied_index)
        if own != self._reported or now >= self._repeat_at:
            self._reported, self._repeat_at = own, now + REPEAT_SECONDS
            report(own)

    def ensure_kept(self, peer: int, promises: Promises) -> None:
        """Raise `DirectoryDamaged` if this node's term or log is behind the position that a peer recorded for it."""
        term, last_index = self._first_position or (self._raw.term, self._raw.last_index)
        if last_index < promises.committed_index or (term, last_index) < (promises.term, promises.accepted_index):
            index = max(promises.committed_index, promises.accepted_index)
            raise DirectoryDamaged(
                f"the data of node {self._node_id} is an old copy: node {peer} has seen this member at entry {index} "
                f"in term {promises.term}, but it is in term {term}, and {end_of(self._log)}. Start the member with "
                "its latest directory. If that is lost and the cluster has a leader, start it with --auto-replace; "
                f"or run 'meteora leave -i {self._node_id}' on another member, then start this node with -p and an "
                "empty directory. Without a leader, keep this directory: it may be the newest remaining copy"
            )

    def note_welcome(self) -> None:
        """Record that a peer has accepted this node's stream, so that this node can now acknowledge entries.

        Until then, checks use the position at startup, because newly received terms and entries would hide a gap.
        """
        self._first_position = None

    def reject_heartbeat(self, heartbeat: Message) -> None:
        """Handle a heartbeat whose commit index is past the end of the log: acknowledged entries are missing.

        Raises `DirectoryDamaged`, unless the heartbeat may be for an earlier node with this id.
        """
        if self._membership.is_admitted:
            self.ensure_kept(heartbeat.sender, Promises(heartbeat.term, heartbeat.commit))
