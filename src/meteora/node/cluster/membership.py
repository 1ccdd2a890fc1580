"""The members of the cluster as of what one node has applied, and what the node does when they change.

`meteora.node.cluster.changes` proposes changes; `meteora.node.cluster.members` has the records.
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
    """The membership as one node has applied it. Times are the event loop's, in seconds."""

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
        """`instance_id` is that of this node's data directory, and `removal` that of this node."""
        self._raw = raw
        self._node_id = node_id
        self._instance_id = instance_id
        self._removal = removal
        self._events = events
        self._addresses = PeerAddresses(node_id, members)
        self._transport: Transport
        self._run_ids: dict[int, int] = {}
        """The process to which this node's last stream to each member has led."""
        self.members = members
        """A new object after each change."""
        self.changed_at_index = max(applied_index, 1)
        """The index of the last change, or a later one."""
        self._raw.set_stranger(is_stranger=self.is_stranger)

    def start(self, transport: Transport) -> None:
        """Connect to the other members."""
        self._transport = transport
        self._connect()
        if (self._node_id, self._instance_id) in self.members.removed:
            self._removal.apply()

    def _connect(self) -> None:
        self._transport.set_peers(self._addresses.by_peer())

    def after(self, entry: Entry) -> Members:
        """Have the core apply the membership change in `entry`. Return the members that it leads to.

        Raises `Corruption` if the entry shows that this node's state is another cluster's.
        """
        try:
            change = decode_conf_change(entry.data)
            after = self.members.after(change, self._raw.apply_conf_change(change))
        except InvalidConfChange as error:
            # The same on every replica: the entry counts as applied, and changes nothing.
            _log.warning("ignoring an invalid membership change", index=entry.index, cause=str(error))
            return self.members
        if self.members.lacks_admission(self._node_id, self._instance_id, after):
            raise Corruption(f"node {self._node_id}: {FOREIGN}. {CORRUPTION_ADVICE}")
        return after

    def switch_to(self, members: Members, index: int) -> None:
        """Go on with `members`, which are stored and took effect at `index`."""
        if members is self.members:
            return
        self.changed_at_index = index
        self._addresses.switch_to(members, asyncio.get_running_loop().time())
        was_admitted = self.is_admitted
        before, self.members = self.members.by_id.get(self._node_id), members
        if self._is_own(before) or self._is_own(members.by_id.get(self._node_id)):
            # A newcomer that catches up passes older changes, which are no news.
            now = configuration_text(members.configuration)
            _log.info("the membership changed", index=index, members=now)
            self._events.note(f"the membership changed: {in_words(members.configuration)}")
        self._raw.set_stranger(is_stranger=self.is_stranger)
        self._connect()
        # A newcomer that catches up may pass the removal of an earlier node with its id, or of an announcement.
        if was_admitted and self._node_id not in members.by_id:
            _log.info("this node was removed from the cluster: waiting for a quorum to apply the removal")
            self._removal.apply()

    @property
    def is_admitted(self) -> bool:
        """Whether the record under this node's id names this directory. An announcement may be an earlier node's."""
        member = self.members.by_id.get(self._node_id)
        return member is not None and member.instance_id == self._instance_id

    @property
    def is_stranger(self) -> bool:
        """Whether the entry that admits this data directory is still to be applied here."""
        was_removed = (self._node_id, self._instance_id) in self.members.removed
        return not was_removed and not self._is_own(self.members.by_id.get(self._node_id))

    def _is_own(self, member: Member | None) -> bool:
        """Return whether the record under this node's id is about this data directory.

        An absent member's record is not: another directory may have taken that place, and voted, before this one.
        """
        return member is not None and member.instance_id in (0, self._instance_id) and not member.is_absent

    def refusal_of(self, sender: int, instance_id: int) -> Refusal | None:
        """Return why the messages of a former member are refused; None if `sender` is not known to be one."""
        if (sender, instance_id) not in self.members.removed:
            return None
        is_long_ago = self.members.was_removed_long_ago(sender, instance_id)
        return Refusal.REMOVED_LONG_AGO if is_long_ago else Refusal.REMOVED_SENDER

    def note_run(self, peer: int, run_id: int) -> None:
        """Note the process that has accepted this node's stream to a peer."""
        known = self._run_ids | {peer: run_id}
        self._run_ids = {each: run for each, run in known.items() if each == peer or each in self.members.by_id}

    def has_other_process(self, peer: int, instance_id: int, run_id: int) -> bool:
        """Return whether this node is connected to a member, and not to the process `run_id` that claims to be it.

        Earlier releases have the run id 0.
        """
        if not run_id or self._run_ids.get(peer, 0) in (0, run_id):
            return False
        member = self.members.by_id.get(peer)
        return member is not None and member.instance_id == instance_id and peer not in self._transport.disconnected()

    @property
    def peer_addresses(self) -> Mapping[int, str]:
        """The Raft addresses at which this node reaches the others, by node id."""
        return self._addresses.by_peer()

    @property
    def replaced_addresses(self) -> Mapping[int, str]:
        """Addresses that members stated before the record gave others: see `PeerAddresses`."""
        return self._addresses.replaced

    def note_address(self, sender: int, instance_id: int, raft_address: str) -> None:
        """Connect to a peer at the address that it has stated itself, or where it was found."""
        self._addresses.stated(sender, instance_id, raft_address)
        self._connect()

    def check(self, now: float) -> None:
        """Disconnect from removed members in time, and find out which members know of this node's own removal."""
        if self._addresses.end_farewell(now):
            self._connect()
        if self._removal.is_check_due(now):
            # A member that has applied the removal refuses a new connection.
            self._transport.set_peers({})
            self._connect()


def in_words(configuration: Configuration) -> str:
    """Return who votes, and who is a learner, for people."""
    learners = f", {_nodes(configuration.learners)} can't" if configuration.learners else ""
    return f"{_nodes(configuration.all_voters)} can vote{learners}"


def _nodes(ids: Collection[int]) -> str:
    *others, last = map(str, sorted(ids))
    return f"nodes {', '.join(others)} and {last}" if others else f"node {last}"
