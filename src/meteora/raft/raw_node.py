"""The interface of the core: events in, one `Ready` out.

The caller uses `tick`, `step` and the requests below. Then, as long as `has_ready`, it takes a `Ready` and does its
work. The only rules:

- Fsync the data of `Ready.persist` before sending its messages and calling `persisted`.
- Apply `Ready.committed` in order before calling `applied`, and a membership change in it through `apply_conf_change`.
- A `Persist` with a snapshot replaces the entries that were handed out but not applied: drop them at once.
- Compact the log on disk only up to an index that was passed to `applied`, at any time.

Ticks, messages and proposals may come at any time, also during a write; only the next `Persist` waits for it.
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
"""Makes a named tuple of all its fields, in a quarter of the time that its class takes."""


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
    """Empty unless this node leads."""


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
        must be in the reader's memory. Raise `InvariantViolation` if the arguments are inconsistent.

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
        """Messages to this node itself, for the time when the current write is durable."""
        self._term_and_vote = (hard_state.term, hard_state.vote)

    def __repr__(self) -> str:
        return repr(self._raft)

    # Events

    def tick(self) -> None:
        """Process one unit of time."""
        self._raft.tick()

    def step(self, message: Message) -> None:
        """Process a message from a peer. Raise `ProposalDropped` for a proposal that can't be accepted."""
        # Without `ensure`, which would format each message, entries included, even if all is well.
        if message.sender == self._raft.node_id:
            raise InvariantViolation(f"received a message from this node itself: {message_text(message)}")
        if message.term <= 0 and message.kind not in _WITHOUT_TERM:
            raise InvariantViolation(f"a message without a term: {message_text(message)}")
        self._raft.step(message)

    def propose(self, payloads: Iterable[bytes]) -> None:
        """Append one entry for each payload here, or forward them to the leader.

        Raise `ProposalDropped` if they will certainly not be appended. Otherwise, the outcome is unknown: a forwarded
        proposal can be lost.
        """
        self._propose(tuple([new_entry(0, 0, payload, EntryKind.COMMAND) for payload in payloads]))

    def propose_conf_change(self, change: ConfChange) -> None:
        """Propose a change of membership; only at the leader.

        Raise `ChangePending` if another one is unapplied, `InvalidConfChange` if this one is impossible,
        `ProposalDropped` if this node doesn't lead, or accepts no proposals now.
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
        """Request the index from which a read may be served. The answer is a `ReadState` with this context.

        There is no answer without a leader, or if a message is lost: ask again then. Different reads must have
        different contexts, on all nodes together.
        """
        me = self._raft.node_id
        self._raft.step(Message(MessageKind.READ_INDEX, me, me, context=context))

    def transfer_leader(self, node_id: int) -> None:
        """Request that `node_id` lead. The leader cancels the transfer after an election timeout."""
        me = self._raft.node_id
        self._raft.step(Message(MessageKind.TRANSFER_LEADER, me, me, index=node_id))

    def campaign(self) -> None:
        """Start an election without waiting for the timeout; with lease reads, only without a leader."""
        if not self._raft.is_bound_by_leader_lease:
            self._raft.campaign(pre_vote=True)

    def forget_leader(self) -> None:
        """Forget a leader that is known to be gone, and vote for another without waiting for the timeout.

        Without effect on a leader or a candidate, and with lease reads.
        """
        if isinstance(self._raft.role, Follower):
            self._raft.role.forget_leader()

    def unreachable(self, peer: int) -> None:
        """Note that messages to `peer` may be lost."""
        if isinstance(self._raft.role, Leader):
            self._raft.role.replication.peer_unreachable(peer)

    # Work

    @property
    def has_ready(self) -> bool:
        """Return whether `ready()` has work."""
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
        """Return the next work, and forget it."""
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
        """Note that the data of `persist` is durable and in the reader, and its snapshot, if any, installed.

        After a snapshot, the configuration and the applied index are the snapshot's.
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
        """Take the entries of `fetch`; none if they could not be read."""
        if isinstance(self._raft.role, Leader):
            self._raft.role.replication.fetched(fetch, entries)

    @property
    def is_restoring(self) -> bool:
        """Return whether an accepted snapshot waits to be installed."""
        return self._raft.log.is_restoring

    def snapshot_started(self, peer: int, snapshot: Snapshot) -> Message | None:
        """Begin the transfer of a snapshot, not older than the log's start, to a peer in `Ready.snapshots_wanted`.

        Return the message that the peer's node passes to its core when the whole snapshot is on its disk. Return None
        if the snapshot is no longer needed: this node does not lead, or the peer has caught up or was removed.
        """
        role = self._raft.role
        return role.replication.snapshot_started(peer, snapshot) if isinstance(role, Leader) else None

    def snapshot_finished(self, peer: int, *, ok: bool) -> None:
        """Note that the peer's core has got its snapshot, or that the transfer has failed.

        After a failure, the peer is tried again at its next answer to a heartbeat.
        """
        if isinstance(self._raft.role, Leader):
            self._raft.role.replication.snapshot_finished(peer, ok=ok)

    def apply_conf_change(self, change: ConfChange) -> Configuration:
        """Apply a committed change of membership. Return the new configuration.

        Raise `InvalidConfChange` if it does not fit the current one; then it has no effect, on any replica.
        """
        configuration = self._raft.configuration.after(change)
        self._raft.switch_to(configuration)
        return configuration

    def set_stranger(self, *, is_stranger: bool) -> None:
        """Set whether the configuration has another node under this one's id, or none: then this node must not vote."""
        self._raft.is_stranger = is_stranger

    def applied(self, index: int) -> None:
        """Note that all entries up to `index` are applied."""
        self._raft.applied_to(index)

    # State

    @property
    def leader_id(self) -> int:
        """Return the leader that this node knows; 0 if none."""
        return self._raft.leader_id

    @property
    def term(self) -> int:
        """Return the current term."""
        return self._raft.term

    @property
    def last_index(self) -> int:
        """Return the index of the last entry, durable or not."""
        return self._raft.log.last_index

    @property
    def commit_index(self) -> int:
        """Return the index of the last entry that this node knows to be committed."""
        return self._raft.log.committed

    def committed_entries(self, low: int) -> Sequence[Entry]:
        """Return the next committed entries from an unapplied index on; none if the first is not in memory."""
        log = self._raft.log
        if log.is_restoring or low > log.committed:
            return ()
        return log.entries(low, log.committed + 1, self._raft.settings.max_apply_bytes) or ()

    @property
    def is_in_touch(self) -> bool:
        """Return whether a majority answers this leader, or this follower has heard its leader in the last tick."""
        raft = self._raft
        if isinstance(raft.role, Leader):
            return raft.configuration.has_majority(raft.role.responsive | {raft.node_id})
        return raft.leader_id != 0 and raft.silence_ticks <= 1

    @property
    def leads(self) -> bool:
        """Return whether this node leads the current term, as far as it knows."""
        return isinstance(self._raft.role, Leader)

    @property
    def role(self) -> RoleName:
        """Return the role of this node in the current term."""
        match self._raft.role:
            case Leader():
                return RoleName.LEADER
            case Candidate(is_pre_vote=is_pre_vote):
                return RoleName.PRE_CANDIDATE if is_pre_vote else RoleName.CANDIDATE
            case _:
                return RoleName.FOLLOWER

    @property
    def configuration(self) -> Configuration:
        """Return the applied configuration."""
        return self._raft.configuration

    @property
    def has_pending_change(self) -> bool:
        """Return whether a change of membership may be in progress; False if this node doesn't lead."""
        return isinstance(self._raft.role, Leader) and self._raft.role.has_pending_change

    @property
    def heard(self) -> frozenset[int]:
        """Return the members that were active within the last one to two election timeouts; none on a follower."""
        return self._raft.role.heard if isinstance(self._raft.role, Leader) else frozenset()

    @property
    def answers(self) -> dict[int, int]:
        """Return how often each member has answered this leader; nothing on a follower."""
        role = self._raft.role
        return {peer: each.answers for peer, each in role.progress.items()} if isinstance(role, Leader) else {}

    @property
    def responsive(self) -> frozenset[int]:
        """Return the members that answer the present heartbeats; none on a follower."""
        return self._raft.role.responsive if isinstance(self._raft.role, Leader) else frozenset()

    @property
    def transferee(self) -> int:
        """Return the node that this leader is transferring leadership to; 0 if none."""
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
