"""The membership at a node's applied index, and the node's handling of membership changes.

`meteora.node.cluster.changes` proposes changes, and `meteora.node.cluster.members` defines the records.
"""

import asyncio
from collections.abc import Collection, Mapping

from meteora.errors import Corruption
from meteora.node.cluster.addresses import PeerAddresses
from meteora.node.cluster.members import Member, Members
from meteora.node.cluster.removal import OwnRemoval
from meteora.node.disk.belonging import FOREIGN
from meteora.observability.events import RecentEvents
from meteora.observability.logs import get_logger
from meteora.raft import Configuration, Entry, RawNode, decode_conf_change
from meteora.raft.errors import InvalidConfChange
from meteora.raft.text import configuration_text
from meteora.storage.rocks import CORRUPTION_ADVICE
from meteora.transport.interface import Refusal, Transport

_log = get_logger("node")


class Membership:
    """The membership at one node's applied index. Times are event loop times in seconds."""

    def __init__(
        self,
        raw: RawNode,
        members: Members,
        *,
        node_id: int,
        instance_id: int,
        applied_index: int,
        removal: OwnRemoval,
        events: RecentEvents,
    ) -> None:
        self._raw = raw
        self._node_id = node_id
        self._instance_id = instance_id
        self._removal = removal
        self._events = events
        self._addresses = PeerAddresses(node_id, members)
        self._transport: Transport
        self._run_ids: dict[int, int] = {}
        """For each peer, the run id of the process that last accepted this node's stream."""
        self.members = members
        """The current membership. Each change replaces the object."""
        self.changed_at_index = max(applied_index, 1)
        """An upper bound on the index of the last membership change."""
        self._raw.set_non_member(is_non_member=self.is_non_member)

    def start(self, transport: Transport) -> None:
        """Connect to the other members."""
        self._transport = transport
        self._connect()
        if (self._node_id, self._instance_id) in self.members.removed:
            self._removal.apply()

    def _connect(self) -> None:
        self._transport.set_peers(self._addresses.by_peer())

    def after(self, entry: Entry) -> Members:
        """Apply the membership change in `entry` to the core, and return the resulting membership.

        Raises `Corruption` if the entry shows that this node's state belongs to another cluster.
        """
        try:
            change = decode_conf_change(entry.data)
            after = self.members.after(change, self._raw.apply_conf_change(change))
        except InvalidConfChange as error:
            # Every replica treats the entry as a no-op.
            _log.warning("ignoring an invalid membership change", index=entry.index, cause=str(error))
            return self.members
        if self.members.lacks_admission(self._node_id, self._instance_id, after):
            raise Corruption(f"node {self._node_id}: {FOREIGN}. {CORRUPTION_ADVICE}")
        return after

    def switch_to(self, members: Members, index: int) -> None:
        """Switch to `members`, which is already stored and took effect at `index`."""
        if members is self.members:
            return
        self.changed_at_index = index
        self._addresses.switch_to(members, asyncio.get_running_loop().time())
        was_admitted = self.is_admitted
        before, self.members = self.members.by_id.get(self._node_id), members
        if self._is_own(before) or self._is_own(members.by_id.get(self._node_id)):
            # A joining node does not log the old changes that it replays.
            now = configuration_text(members.configuration)
            _log.info("the membership changed", index=index, members=now)
            self._events.note(f"the membership changed: {describe_members(members.configuration)}")
        self._raw.set_non_member(is_non_member=self.is_non_member)
        self._connect()
        # A joining node may replay the removal of an earlier instance or placeholder with its id.
        if was_admitted and self._node_id not in members.by_id:
            _log.info("this node was removed from the cluster: waiting for a quorum to apply the removal")
            self._removal.apply()

    @property
    def is_admitted(self) -> bool:
        """Whether this node's member record has its instance id. Instance id 0 may denote an earlier node."""
        member = self.members.by_id.get(self._node_id)
        return member is not None and member.instance_id == self._instance_id

    @property
    def is_non_member(self) -> bool:
        """Whether the applied membership lists this node neither as a member nor as a former member."""
        was_removed = (self._node_id, self._instance_id) in self.members.removed
        return not was_removed and not self._is_own(self.members.by_id.get(self._node_id))

    def _is_own(self, member: Member | None) -> bool:
        """Return whether a member record has this node's instance id, or has none yet.

        A placeholder for an etcd voter never matches: another instance may have filled it and voted before this one.
        """
        return member is not None and member.instance_id in (0, self._instance_id) and not member.is_absent

    def refusal_of(self, sender: int, instance_id: int) -> Refusal | None:
        """Return why the messages of a former member are refused; None if `sender` is not known to be one."""
        if (sender, instance_id) not in self.members.removed:
            return None
        is_long_ago = self.members.was_removed_long_ago(sender, instance_id)
        return Refusal.REMOVED_LONG_AGO if is_long_ago else Refusal.REMOVED_SENDER

    def note_run(self, peer: int, run_id: int) -> None:
        """Record the run id of the peer process that accepted this node's stream."""
        known = self._run_ids | {peer: run_id}
        self._run_ids = {each: run for each, run in known.items() if each == peer or each in self.members.by_id}

    def has_other_process(self, peer: int, instance_id: int, run_id: int) -> bool:
        """Return whether the instance is a member to which this node is connected under a different run id.

        Earlier releases have run id 0, which never conflicts.
        """
        if not run_id or self._run_ids.get(peer, 0) in (0, run_id):
            return False
        member = self.members.by_id.get(peer)
        return member is not None and member.instance_id == instance_id and peer not in self._transport.disconnected()

    @property
    def peer_addresses(self) -> Mapping[int, str]:
        """The Raft addresses that this node uses for its peers, by node id."""
        return self._addresses.by_peer()

    @property
    def replaced_addresses(self) -> Mapping[int, str]:
        """Advertised addresses that the membership record has overridden. See `PeerAddresses`."""
        return self._addresses.replaced

    def note_address(self, sender: int, instance_id: int, raft_address: str) -> None:
        """Record a peer's advertised or discovered address, and update the transport's peers."""
        self._addresses.stated(sender, instance_id, raft_address)
        self._connect()

    def check(self, now: float) -> None:
        """Disconnect from removed members when due, and probe which peers have applied this node's removal."""
        if self._addresses.drop_removed_if_due(now):
            self._connect()
        if self._removal.is_check_due(now):
            # A member that has applied the removal refuses a new connection.
            self._transport.set_peers({})
            self._connect()


def describe_members(configuration: Configuration) -> str:
    """Return a human-readable description of the voters and learners."""
    learners = f", {_nodes(configuration.learners)} can't" if configuration.learners else ""
    return f"{_nodes(configuration.all_voters)} can vote{learners}"


def _nodes(ids: Collection[int]) -> str:
    *others, last = map(str, sorted(ids))
    return f"nodes {', '.join(others)} and {last}" if others else f"node {last}"
