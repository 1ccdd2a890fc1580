"""The state and rules shared by all roles (paper 5, thesis 3).

The core does no I/O, and measures time only in ticks. Its state changes only through `tick`, `step` and the methods of
`RawNode`. The resulting work accumulates here until `RawNode.ready` collects it. `follower`, `candidate` and `leader`
define how each role processes messages.

Invariants:

- The term never decreases, and a vote, once cast, never changes within its term.
- Messages that depend on this node's durable state go to `after_persist`, and all others to `messages`.
- A message from a lower term can only trigger a response, advance the commit index, or deliver a snapshot.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from meteora.raft.candidate import Candidate
from meteora.raft.entry import Entry, EntryKind
from meteora.raft.errors import ensure
from meteora.raft.follower import Follower, handle_snapshot
from meteora.raft.leader import Leader
from meteora.raft.log import Log
from meteora.raft.membership import Configuration
from meteora.raft.message import TRANSFER, HardState, Message, MessageKind
from meteora.raft.reads import ReadState
from meteora.raft.ready import Fetch
from meteora.raft.snapshot import Snapshot

NOBODY: Final = 0
"""The id that means "no node"."""

SENT_AFTER_PERSIST: Final = frozenset(
    {MessageKind.APPEND_RESPONSE, MessageKind.VOTE, MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE_RESPONSE}
)
"""Message kinds that are sent only after pending state is durable. Vote requests are included because a candidate can
win without its own vote. If it crashed before persisting the term, it could win that term again with a different log.
"""

LEADER_MESSAGE_KINDS: Final = frozenset({MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT})

VOTE_MESSAGE_KINDS: Final = frozenset(
    {MessageKind.VOTE, MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE, MessageKind.PRE_VOTE_RESPONSE}
)


_new: Final = tuple.__new__
"""Builds a named tuple from all its fields, faster than calling the class."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """Settings of the core. They should be the same on all members."""

    election_ticks: int = 10
    """Minimum election timeout in ticks. The actual timeout is random, and less than twice this value."""
    heartbeat_ticks: int = 1
    max_append_bytes: int = 1 << 20
    """Bytes of entries per append: enough to saturate a link, but quick to encode. A single entry may exceed it."""
    max_inflight_messages: int = 256
    max_inflight_bytes: int = 16 << 20
    """Bytes of unacknowledged entries at which the leader stops sending more to a peer."""
    max_uncommitted_bytes: int = 64 << 20
    """Limit on uncommitted bytes. A proposal that would exceed it is dropped, unless no bytes are pending."""
    max_apply_bytes: int = 4 << 20
    """Bytes of committed entries per `Ready`, so that applying doesn't delay heartbeats. One entry may exceed it."""
    lease_reads: bool = False
    """Whether a leader skips the ReadIndex round while it holds a lease (see `LeaderLease`).

    Reads are then linearizable only if clock drift is bounded: while any member ticks `election_ticks // 2` times, no
    other may tick `election_ticks - 1` times. A node that was stopped, suspended or starved of CPU must deliver all
    missed ticks before it requests a read. Enable this on all members, because members without it don't count toward a
    lease. With it, a member ignores candidates for an election timeout after a restart or a message from a leader,
    except in a leadership transfer.
    """

    def __post_init__(self) -> None:
        ensure(
            1 <= self.heartbeat_ticks < self.election_ticks,
            "the heartbeat interval must be at least one tick, and shorter than an election timeout",
        )
        lasts = self.heartbeat_ticks < self.election_ticks // 2
        ensure(lasts or not self.lease_reads, "a lease (half an election timeout) must outlast a heartbeat interval")


class Raft:
    """One member of a cluster. Used through `RawNode`."""

    def __init__(
        self,
        node_id: int,
        log: Log,
        *,
        hard_state: HardState,
        configuration: Configuration,
        settings: Settings,
        random_below: Callable[[int], int],
    ) -> None:
        ensure(node_id != NOBODY, "0 is not a valid node id")
        self.node_id = node_id
        self.log = log
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.configuration = configuration
        self.settings = settings
        self.leader_id = NOBODY
        self.messages: list[Message] = []
        self.after_persist: list[Message] = []
        self.read_states: list[ReadState] = []
        self.fetches: list[Fetch] = []
        self.snapshots_wanted: list[int] = []
        self.is_non_member = False
        """Whether this node's id is missing from the configuration or belongs to another instance. If so, the node
        neither votes nor campaigns, because its disk lacks the earlier instance's votes and acknowledged entries.
        """
        self.missing_commit = (0, 0)
        """The index and term of the missing committed entry that last made this node step down."""
        self.election_elapsed_ticks = 0
        """Ticks since the election timer was last reset. On a leader, ticks since the last quorum check."""
        # This node may have received a leader's message just before it restarted.
        self.silence_ticks = 0 if hard_state.term else settings.election_ticks
        """Ticks since the leader's last append, heartbeat or snapshot, or since a restart. A node without a term starts
        at `election_ticks`. Term and role changes don't reset it.
        """
        self.election_timeout_ticks = 0
        self._random_below = random_below
        self.role: Follower | Candidate | Leader = Follower(self)
        self.reset_election_timer()

    def __repr__(self) -> str:
        return f"n{self.node_id}@{self.term} {self.role} {self.log!r}"

    @property
    def hard_state(self) -> HardState:
        """The current term, vote and commit index."""
        return _new(HardState, (self.term, self.vote, self.log.committed))

    @property
    def is_promotable(self) -> bool:
        """Whether this node is a voting member, which it must be to campaign."""
        return self.node_id in self.configuration.all_voters and not self.is_non_member

    # Time

    def tick(self) -> None:
        """Advance the logical clock by one tick."""
        self.election_elapsed_ticks += 1
        self.silence_ticks += 1
        self.role.tick()

    def reset_election_timer(self) -> None:
        """Restart the election timer with a random timeout, so that not all nodes campaign at once (paper 5.2)."""
        self.election_elapsed_ticks = 0
        self.election_timeout_ticks = self.settings.election_ticks + self._random_below(self.settings.election_ticks)

    # Messages

    def send(
        self,
        kind: MessageKind,
        receiver: int,
        *,
        term: int | None = None,
        index: int = 0,
        log_term: int = 0,
        commit: int = 0,
        entries: tuple[Entry, ...] = (),
        reject: bool = False,
        hint: int = 0,
        context: bytes = b"",
    ) -> None:
        """Queue a message with `term`, which defaults to the current term.

        A message that depends on durable state is held until that state is persisted. It may be addressed to this node.
        """
        term = self.term if term is None else term
        box = self.after_persist if kind in SENT_AFTER_PERSIST else self.messages
        fields = kind, self.node_id, receiver, term, index, log_term, commit, entries, reject, hint, context, None
        box.append(_new(Message, fields))

    def step(self, message: Message) -> None:
        """Process a message: first by its term (paper 5.1), then by this node's role."""
        if message.kind in VOTE_MESSAGE_KINDS:
            self._learn_commit(message)
        if message.term > self.term and not self._handle_higher_term(message):
            return
        if 0 < message.term < self.term:
            self._handle_lower_term(message)
        elif message.kind in (MessageKind.VOTE, MessageKind.PRE_VOTE):
            if not self.is_non_member and (not self.is_bound_by_leader_lease or message.context == TRANSFER):
                self._handle_vote_request(message)
        else:
            self.role.step(message)

    def _learn_commit(self, message: Message) -> None:
        """Adopt a vote message's higher commit index and the sender's term at the time, if this log has that entry.

        Without this, a node unaware that a membership change has committed might request votes from the wrong voters
        forever. The term is needed because a leader from an earlier term may lack the committed entries (paper 5.4.2),
        so this node must not follow one.
        """
        if message.commit <= self.log.committed or not self.log.matches(message.commit, message.hint):
            return
        # A request carries the sender's pre-campaign term plus one. For a rejection, `step` adopts the term.
        if message.term - 1 > self.term:
            self.become_follower(message.term - 1, NOBODY)
        self.log.commit_to(message.commit)

    def _handle_higher_term(self, message: Message) -> bool:
        """Adopt the higher term of a message where it applies. Return False to ignore the message."""
        kind = message.kind
        if kind in (MessageKind.VOTE, MessageKind.PRE_VOTE) and self._has_active_leader and message.context != TRANSFER:
            # Leader stickiness (thesis 4.2.3): a partitioned node must not depose a leader that others can reach.
            return False
        if kind is MessageKind.PRE_VOTE or (kind is MessageKind.PRE_VOTE_RESPONSE and not message.reject):
            # These carry a prospective term, which the pre-candidate has not entered yet.
            return True
        self.become_follower(message.term, message.sender if kind in LEADER_MESSAGE_KINDS else NOBODY)
        return True

    @property
    def is_bound_by_leader_lease(self) -> bool:
        """Whether a leader's lease may depend on this node neither voting nor campaigning."""
        return self.settings.lease_reads and self.silence_ticks < self.settings.election_ticks

    @property
    def _has_active_leader(self) -> bool:
        if self.is_bound_by_leader_lease:
            return True
        return self.leader_id != NOBODY and self.election_elapsed_ticks < self.settings.election_ticks

    def _handle_lower_term(self, message: Message) -> None:
        if message.kind in (MessageKind.APPEND, MessageKind.HEARTBEAT):
            # With pre-vote and stickiness, this node's campaigns may never reveal the higher term to a stale leader.
            # This response makes that leader step down (thesis 9.6, and etcd's "free stuck candidate").
            self.send(MessageKind.APPEND_RESPONSE, message.sender, index=message.index, reject=True)
        elif message.kind is MessageKind.PRE_VOTE:
            self.send(MessageKind.PRE_VOTE_RESPONSE, message.sender, reject=True)
        elif message.kind is MessageKind.SNAPSHOT and isinstance(self.role, Follower):
            # A slow transfer can outlast its term. Dropping the snapshot would only cause it to be resent.
            handle_snapshot(self, message)

    def _handle_vote_request(self, message: Message) -> None:
        is_pre_vote = message.kind is MessageKind.PRE_VOTE
        answer = MessageKind.PRE_VOTE_RESPONSE if is_pre_vote else MessageKind.VOTE_RESPONSE
        may_vote = (
            self.vote == message.sender
            or (self.vote == NOBODY and self.leader_id == NOBODY)
            or (is_pre_vote and message.term > self.term)
        )
        # A learner votes too, if asked: the candidate may know of its promotion before the learner does.
        if not (may_vote and self.log.is_up_to_date(message.index, message.log_term)):
            committed = self.log.committed
            self.send(answer, message.sender, reject=True, commit=committed, hint=self.log.term(committed))
            return
        self.send(answer, message.sender, term=message.term)
        if not is_pre_vote:
            self.election_elapsed_ticks = 0
            self.vote = message.sender

    # Roles

    def become_follower(self, term: int, leader_id: int) -> None:
        """Become a follower of `leader_id` (0 if unknown) in `term`."""
        self._enter_term(term)
        self.leader_id = leader_id
        self.snapshots_wanted.clear()
        self.role = Follower(self)
        self.reset_election_timer()

    def become_candidate(self, *, is_pre_vote: bool) -> Candidate:
        """Become a candidate in the next term, or a pre-candidate, which changes neither term nor vote."""
        if not is_pre_vote:
            self._enter_term(self.term + 1)
            self.vote = self.node_id
        candidate = Candidate(self, is_pre_vote=is_pre_vote)
        self.leader_id = NOBODY
        self.role = candidate
        self.reset_election_timer()
        return candidate

    def become_leader(self) -> None:
        """Become leader, and append an empty entry so that entries from earlier terms can commit (paper 5.4.2)."""
        ensure(isinstance(self.role, Candidate), "only a candidate can become leader")
        self.leader_id = self.node_id
        self.reset_election_timer()
        leader = Leader(self)
        self.role = leader
        leader.open_term()

    def _enter_term(self, term: int) -> None:
        ensure(term >= self.term, f"term {term} is below the current one, {self.term}")
        if term > self.term:
            self.term = term
            self.vote = NOBODY

    def campaign(self, *, pre_vote: bool, context: bytes = b"") -> None:
        """Start an election, with a pre-vote if `pre_vote`. Do nothing if this node is leader or may not campaign."""
        if isinstance(self.role, Leader) or not self.is_promotable or self.has_unapplied_conf_change():
            return
        self.become_candidate(is_pre_vote=pre_vote).request_votes(context)

    def has_unapplied_conf_change(self) -> bool:
        """Return whether a committed membership change may be unapplied, which prevents campaigning."""
        if self.log.is_restoring:
            return True
        low = self.log.applied + 1
        while low <= self.log.committed:
            entries = self.log.entries(low, self.log.committed + 1, self.settings.max_apply_bytes)
            if entries is None:
                return True
            if any(entry.kind is EntryKind.CONF_CHANGE for entry in entries):
                return True
            low = entries[-1].index + 1
        return False

    # Applying

    def settled_to(self, committed: int) -> None:
        """Record that commit index `committed` is durable. A leader then broadcasts any commit it was withholding."""
        if self.log.settle(committed) and isinstance(self.role, Leader):
            self.role.replication.broadcast_append()

    def applied_to(self, index: int) -> None:
        """Record that all entries up to `index` are applied."""
        self.log.applied_to(index)
        self.role.applied()

    def installed(self, snapshot: Snapshot) -> None:
        """Record that `snapshot` is installed in the state machine."""
        self.log.installed(snapshot)
        self.switch_to(snapshot.configuration)
        self.role.applied()

    def switch_to(self, configuration: Configuration) -> None:
        """Use the newly applied configuration."""
        self.configuration = configuration
        if isinstance(self.role, Leader):
            self.role.configuration_changed()
