"""The interface of the core: events in, one `Ready` out.

The caller uses `tick`, `step` and the requests below. Then, as long as `has_ready`, it takes a `Ready` and does its
work. The main rules for the caller:

- Fsync the data of `Ready.persist` before sending its messages and calling `persisted`.
- Apply `Ready.committed` in order before calling `applied`, and a membership change in it through `apply_conf_change`.
- A `Persist` with a snapshot replaces the entries that were handed out but not applied: drop them at once.
- The log on disk may be compacted at any time, but only up to an index that was passed to `applied`.

Ticks, messages and proposals may arrive at any time, even during a write. Only the next `Persist` has to wait.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import Final, NamedTuple

from meteora.raft.candidate import Candidate
from meteora.raft.core import Raft, Settings
from meteora.raft.entry import Entry, EntryKind, new_entry
from meteora.raft.errors import InvariantViolation, ProposalDropped, ensure
from meteora.raft.follower import Follower
from meteora.raft.leader import Leader
from meteora.raft.log import Log, never
from meteora.raft.log_reader import LogReader
from meteora.raft.membership import ConfChange, Configuration
from meteora.raft.message import HardState, Message, MessageKind
from meteora.raft.ready import Fetch, Persist, Ready
from meteora.raft.snapshot import Snapshot
from meteora.raft.text import message_text

_WITHOUT_TERM = frozenset({MessageKind.PROPOSE, MessageKind.READ_INDEX, MessageKind.TRANSFER_LEADER})


_new: Final = tuple.__new__
"""Builds a named tuple from all its fields, faster than calling the class."""


class RoleName(Enum):
    """The role of a node in its term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class PeerStatus(NamedTuple):
    """The leader's view of one member, itself included."""

    match_index: int
    next_index: int
    recent_active: bool


class Status(NamedTuple):
    """The state of a node."""

    node_id: int
    role: RoleName
    term: int
    leader_id: int
    commit_index: int
    applied_index: int
    last_index: int
    configuration: Configuration
    peers: dict[int, PeerStatus]
    """Each member's replication status. Empty unless this node is the leader."""


class RawNode:
    """One member of a cluster, as a state machine."""

    def __init__(
        self,
        node_id: int,
        reader: LogReader,
        *,
        hard_state: HardState,
        configuration: Configuration,
        applied: int,
        settings: Settings,
        random_below: Callable[[int], int],
        must_settle: Callable[[Entry], bool] = never,
    ) -> None:
        """Start, or restart, from the data on disk.

        `configuration` is the one at `applied`; `random_below(n)` returns a number in [0, n). Entries above `applied`
        must be in the reader's memory. Raise `InvariantViolation` if the applied or commit index is outside the log.

        `must_settle` selects the commands that are applied only after the commit index on disk covers them.
        """
        # Applied entries are committed, although the commit index on disk may be older.
        log = Log(reader, committed=max(hard_state.commit, applied), applied=applied, must_settle=must_settle)
        self._raft = Raft(
            node_id,
            log,
            hard_state=hard_state,
            configuration=configuration,
            settings=settings,
            random_below=random_below,
        )
        self._persisting: Persist | None = None
        self._own_messages: tuple[Message, ...] = ()
        """Self-addressed messages, delivered once the current write is durable."""
        self._term_and_vote = (hard_state.term, hard_state.vote)

    def __repr__(self) -> str:
        return repr(self._raft)

    # Events

    def tick(self) -> None:
        """Advance the logical clock by one tick."""
        self._raft.tick()

    def step(self, message: Message) -> None:
        """Process a message from a peer. A leader or candidate raises `ProposalDropped` if it rejects a proposal."""
        # Avoid `ensure` here: it would require formatting every message, including its entries.
        if message.sender == self._raft.node_id:
            raise InvariantViolation(f"received a message from this node itself: {message_text(message)}")
        if message.term <= 0 and message.kind not in _WITHOUT_TERM:
            raise InvariantViolation(f"received a message without a term: {message_text(message)}")
        self._raft.step(message)

    def propose(self, payloads: Iterable[bytes]) -> None:
        """Append one entry for each payload here, or forward them to the leader.

        Raise `ProposalDropped` if they will certainly not be appended. Otherwise, the outcome is unknown: a forwarded
        proposal can be lost.
        """
        self._propose(tuple([new_entry(0, 0, payload, EntryKind.COMMAND) for payload in payloads]))

    def propose_conf_change(self, change: ConfChange) -> None:
        """Propose a membership change. Only the leader accepts one.

        Raise `ChangePending` if another change may be unapplied, `InvalidConfChange` if this one is invalid, or
        `ProposalDropped` if this node is not the leader or currently rejects proposals.
        """
        role = self._raft.role
        if not isinstance(role, Leader):
            raise ProposalDropped("only the leader changes the membership")
        role.check_conf_change(change)
        self._propose((Entry(0, 0, change.encode(), EntryKind.CONF_CHANGE),))

    def _propose(self, entries: tuple[Entry, ...]) -> None:
        me = self._raft.node_id
        self._raft.step(_new(Message, (MessageKind.PROPOSE, me, me, 0, 0, 0, 0, entries, False, 0, b"", None)))

    def read_index(self, context: bytes) -> None:
        """Request the index at which a read may be served. The result is a `ReadState` with this context.

        The request is silently dropped if there is no leader or a message is lost, so the caller must retry. Each read
        needs a context that is unique across the cluster.
        """
        me = self._raft.node_id
        self._raft.step(Message(MessageKind.READ_INDEX, me, me, context=context))

    def transfer_leader(self, node_id: int) -> None:
        """Request a leadership transfer to `node_id`. The leader cancels it after an election timeout."""
        me = self._raft.node_id
        self._raft.step(Message(MessageKind.TRANSFER_LEADER, me, me, index=node_id))

    def campaign(self) -> None:
        """Start an election now, if this node may campaign and no leader's lease may depend on it."""
        if not self._raft.is_bound_by_leader_lease:
            self._raft.campaign(pre_vote=True)

    def forget_leader(self) -> None:
        """Forget a leader that is known to be down, so that this node can vote without waiting for the timeout.

        Has no effect on a leader or a candidate, or if lease reads are enabled.
        """
        if isinstance(self._raft.role, Follower):
            self._raft.role.forget_leader()

    def unreachable(self, peer: int) -> None:
        """Report that messages to `peer` may have been lost."""
        if isinstance(self._raft.role, Leader):
            self._raft.role.replication.peer_unreachable(peer)

    # Work

    @property
    def has_ready(self) -> bool:
        """Whether `ready()` would return any work."""
        raft = self._raft
        return bool(
            raft.messages
            or raft.read_states
            or raft.fetches
            or raft.snapshots_wanted
            or raft.log.has_committed
            or self._has_persist()
        )

    def _has_persist(self) -> bool:
        if self._persisting is not None:
            return False
        raft = self._raft
        return (
            bool(raft.after_persist)
            or raft.log.has_unstable
            or self._term_and_vote != (raft.term, raft.vote)
            or raft.log.has_unsettled
            or raft.log.new_snapshot() is not None
        )

    def ready(self) -> Ready:
        """Return the next batch of work. Each item is returned only once."""
        raft = self._raft
        committed = raft.log.next_committed(raft.settings.max_apply_bytes)
        if isinstance(raft.role, Leader):
            raft.role.reduce_uncommitted(committed)
        persist = self._next_persist()
        ready = _new(Ready, (raft.messages, persist, committed, raft.read_states, raft.fetches, raft.snapshots_wanted))
        raft.messages, raft.read_states, raft.fetches, raft.snapshots_wanted = [], [], [], []
        return ready

    def _next_persist(self) -> Persist | None:
        if not self._has_persist():
            return None
        raft = self._raft
        entries, snapshot = raft.log.unstable(), raft.log.new_snapshot()
        raft.log.handed_out()
        changed = (
            bool(entries)
            or snapshot is not None
            or self._term_and_vote != (raft.term, raft.vote)
            or raft.log.has_unsettled
        )
        self._term_and_vote = (raft.term, raft.vote)
        self._own_messages = tuple(message for message in raft.after_persist if message.receiver == raft.node_id)
        others = tuple(message for message in raft.after_persist if message.receiver != raft.node_id)
        raft.after_persist = []
        self._persisting = _new(Persist, (raft.hard_state if changed else None, entries, others, snapshot))
        return self._persisting

    def persisted(self, persist: Persist) -> None:
        """Report that `persist` is durable and visible to the reader, and that its snapshot, if any, is installed.

        A snapshot also sets the configuration and the applied index.
        """
        ensure(persist is self._persisting, "persisted: not the write that is in flight")
        self._persisting = None
        if persist.snapshot is not None:
            self._raft.installed(persist.snapshot)
        if persist.entries:
            last = persist.entries[-1]
            self._raft.log.stable_to(last.index, last.term)
        if persist.hard_state is not None:
            self._raft.settled_to(persist.hard_state.commit)
        own, self._own_messages = self._own_messages, ()
        for message in own:
            self._raft.step(message)

    def fetched(self, fetch: Fetch, entries: Sequence[Entry]) -> None:
        """Deliver the entries read for `fetch`. `entries` is empty if they could not be read."""
        if isinstance(self._raft.role, Leader):
            self._raft.role.replication.fetched(fetch, entries)

    @property
    def is_restoring(self) -> bool:
        """Whether an accepted snapshot is waiting to be installed."""
        return self._raft.log.is_restoring

    def snapshot_started(self, peer: int, snapshot: Snapshot) -> Message | None:
        """Report the start of a snapshot transfer to a peer in `Ready.snapshots_wanted`.

        The snapshot must not be older than the log's start. Return the message that the peer passes to its core once
        the whole snapshot is on its disk. Return None if the snapshot is no longer needed: this node is not the leader,
        or the peer is not waiting for one.
        """
        role = self._raft.role
        return role.replication.snapshot_started(peer, snapshot) if isinstance(role, Leader) else None

    def snapshot_finished(self, peer: int, *, ok: bool) -> None:
        """Report that the peer's core has received the snapshot, or that the transfer has failed.

        After a failure, the leader retries on the peer's next heartbeat response.
        """
        if isinstance(self._raft.role, Leader):
            self._raft.role.replication.snapshot_finished(peer, ok=ok)

    def apply_conf_change(self, change: ConfChange) -> Configuration:
        """Apply a committed membership change, and return the new configuration.

        Raise `InvalidConfChange` if it is invalid in the current configuration. It then has no effect on any replica.
        """
        configuration = self._raft.configuration.after(change)
        self._raft.switch_to(configuration)
        return configuration

    def set_non_member(self, *, is_non_member: bool) -> None:
        """Set whether this instance is missing from the configuration. If so, it neither votes nor campaigns."""
        self._raft.is_non_member = is_non_member

    def applied(self, index: int) -> None:
        """Report that all entries up to `index` are applied."""
        self._raft.applied_to(index)

    # State

    @property
    def leader_id(self) -> int:
        """The leader's id, or 0 if unknown."""
        return self._raft.leader_id

    @property
    def term(self) -> int:
        """The current term."""
        return self._raft.term

    @property
    def last_index(self) -> int:
        """The index of the last entry, durable or not."""
        return self._raft.log.last_index

    @property
    def commit_index(self) -> int:
        """The index of the last entry that this node knows to be committed."""
        return self._raft.log.committed

    def committed_entries(self, low: int) -> Sequence[Entry]:
        """Return a batch of committed entries starting at the unapplied index `low`.

        The batch is empty if that entry is uncommitted or not in memory, or if a snapshot is waiting to be installed.
        """
        log = self._raft.log
        if log.is_restoring or low > log.committed:
            return ()
        return log.entries(low, log.committed + 1, self._raft.settings.max_apply_bytes) or ()

    @property
    def is_in_touch(self) -> bool:
        """Whether this leader has a responsive quorum, or this follower heard from its leader within one tick."""
        raft = self._raft
        if isinstance(raft.role, Leader):
            return raft.configuration.has_majority(raft.role.responsive | {raft.node_id})
        return raft.leader_id != 0 and raft.silence_ticks <= 1

    @property
    def leads(self) -> bool:
        """Whether this node considers itself the leader."""
        return isinstance(self._raft.role, Leader)

    @property
    def role(self) -> RoleName:
        """This node's role in the current term."""
        match self._raft.role:
            case Leader():
                return RoleName.LEADER
            case Candidate(is_pre_vote=is_pre_vote):
                return RoleName.PRE_CANDIDATE if is_pre_vote else RoleName.CANDIDATE
            case _:
                return RoleName.FOLLOWER

    @property
    def configuration(self) -> Configuration:
        """The applied configuration."""
        return self._raft.configuration

    @property
    def has_pending_change(self) -> bool:
        """Whether a membership change may be in progress. Always False on a non-leader."""
        return isinstance(self._raft.role, Leader) and self._raft.role.has_pending_change

    @property
    def heard(self) -> frozenset[int]:
        """This node and the members active or added in the last one to two election timeouts. Empty on a non-leader."""
        return self._raft.role.heard if isinstance(self._raft.role, Leader) else frozenset()

    @property
    def answers(self) -> dict[int, int]:
        """The number of append and heartbeat responses from each member in this term. Empty on a non-leader."""
        role = self._raft.role
        return {peer: each.answers for peer, each in role.progress.items()} if isinstance(role, Leader) else {}

    @property
    def responsive(self) -> frozenset[int]:
        """The members that responded in the last few ticks, unless since unreachable. Empty on a non-leader."""
        return self._raft.role.responsive if isinstance(self._raft.role, Leader) else frozenset()

    @property
    def transferee(self) -> int:
        """The target of the leadership transfer in progress, or 0."""
        return self._raft.role.transferee if isinstance(self._raft.role, Leader) else 0

    def status(self) -> Status:
        """Return the state of this node."""
        raft = self._raft
        progress = raft.role.progress if isinstance(raft.role, Leader) else {}
        peers = {peer: PeerStatus(one.match, one.next, one.recent_active) for peer, one in progress.items()}
        return Status(
            raft.node_id,
            self.role,
            raft.term,
            raft.leader_id,
            raft.log.committed,
            raft.log.applied,
            raft.log.last_index,
            raft.configuration,
            peers,
        )
