"""The state that all roles share, and the rules that hold for each role (paper 5, thesis 3).

The core does no I/O, and knows no time but ticks. All changes of its state come from `tick`, `step` and the few methods
of `RawNode`. The resulting work collects here until `RawNode.ready` takes it. `follower`, `candidate` and `leader`
define how each role processes messages.

Invariants:

- The term never falls, and within a term the vote never changes.
- Messages that state what is on this node's disk go to `after_persist`, the others to `messages`.
- A message of a lower term changes only its sender, by the answer, and the commit index.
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
"""The id of no node."""

SPEAK_FOR_THE_DISK: Final = frozenset(
    {MessageKind.APPEND_RESPONSE, MessageKind.VOTE, MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE_RESPONSE}
)
"""Kinds of messages that wait for the disk. A vote request is one of them: it may win by the votes of the others alone.
If that leader then crashed before its disk had the term, it could win the same term again, with another log."""

OF_A_LEADER: Final = frozenset({MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT})

ABOUT_VOTES: Final = frozenset(
    {MessageKind.VOTE, MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE, MessageKind.PRE_VOTE_RESPONSE}
)


_new: Final = tuple.__new__
"""Makes a named tuple of all its fields, in a quarter of the time that its class takes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """Settings of the core, the same on all members."""

    election_ticks: int = 10
    """A follower without a message from a leader for this long, or up to twice as long, campaigns."""
    heartbeat_ticks: int = 1
    max_append_bytes: int = 1 << 20
    """Bytes of entries in one message: enough to fill a link, and few enough to encode without a long pause."""
    max_inflight_messages: int = 256
    max_inflight_bytes: int = 16 << 20
    """Bytes of unacknowledged appends to one peer, which may be in queues on the way there."""
    max_uncommitted_bytes: int = 64 << 20
    """Bytes of uncommitted entries above which the leader drops proposals."""
    max_apply_bytes: int = 4 << 20
    """Bytes of entries in one `Ready`. Applying them must not delay heartbeats."""
    lease_reads: bool = False
    """Let a leader serve reads without a round if a majority has answered it within half an election timeout.

    Reads are linearizable only if clocks are good enough: while any member ticks `election_ticks // 2` times, no other
    ticks `election_ticks - 1` times. A node that was stopped, suspended or out of CPU must tick for all the time that
    it missed before it asks its core for a read. All members must have this setting, because a lease does not count
    members without it. In return, each member rejects other candidates for an election timeout after its start or a
    message from a leader."""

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
        self.is_stranger = False
        """Whether the configuration has another node under this one's id, or none. This node then neither votes nor
        campaigns, because its disk lacks the promises and acknowledgements of the earlier node with this id."""
        self.missing_commit = (0, 0)
        """The index and term of the committed entry for whose lack this node last stepped down."""
        self.election_elapsed_ticks = 0
        """Ticks since the last message from a leader, or since the leader last checked its quorum."""
        # This node may have had a message from a leader just before it restarted.
        self.silence_ticks = 0 if hard_state.term else settings.election_ticks
        """Ticks since the last message from any leader, whatever happened after it."""
        self.election_timeout_ticks = 0
        self._random_below = random_below
        self.role: Follower | Candidate | Leader = Follower(self)
        self.reset_election_timer()

    def __repr__(self) -> str:
        return f"n{self.node_id}@{self.term} {self.role} {self.log!r}"

    @property
    def hard_state(self) -> HardState:
        """Return the state that must survive a crash."""
        return _new(HardState, (self.term, self.vote, self.log.committed))

    @property
    def is_promotable(self) -> bool:
        """Return whether this node may campaign. Learners, and nodes that are not members, may not."""
        return self.node_id in self.configuration.all_voters and not self.is_stranger

    # Time

    def tick(self) -> None:
        """Process one unit of time."""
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
        """Queue a message of `term`, the current one if None.

        A message about this node's disk waits until the unstable entries are durable. Its receiver can be this node
        itself.
        """
        term = self.term if term is None else term
        box = self.after_persist if kind in SPEAK_FOR_THE_DISK else self.messages
        fields = kind, self.node_id, receiver, term, index, log_term, commit, entries, reject, hint, context, None
        box.append(_new(Message, fields))

    def step(self, message: Message) -> None:
        """Process a message: first by its term (paper 5.1), then by this node's role."""
        if message.kind in ABOUT_VOTES:
            self._learn_commit(message)
        if message.term > self.term and not self._take_in_higher_term(message):
            return
        if 0 < message.term < self.term:
            self._answer_lower_term(message)
        elif message.kind in (MessageKind.VOTE, MessageKind.PRE_VOTE):
            if not self.is_stranger and (not self.is_bound_by_leader_lease or message.context == TRANSFER):
                self._handle_vote_request(message)
        else:
            self.role.step(message)

    def _learn_commit(self, message: Message) -> None:
        """Adopt the commit index in a vote request or a rejection, with the term in which the sender knew it.

        Without it, nodes that don't know that a change of the voters is committed might ask the wrong voters forever.
        A leader of an earlier term may lack the committed entries (paper 5.4.2), so this node must not follow one.
        """
        if message.commit <= self.log.committed or not self.log.matches(message.commit, message.hint):
            return
        # A request carries the term after the sender's. `step` adopts the term of a rejection.
        if message.term - 1 > self.term:
            self.become_follower(message.term - 1, NOBODY)
        self.log.commit_to(message.commit)

    def _take_in_higher_term(self, message: Message) -> bool:
        """Adopt the higher term of a message where it applies. Return False to ignore the message."""
        kind = message.kind
        if kind in (MessageKind.VOTE, MessageKind.PRE_VOTE) and self._hears_a_leader and message.context != TRANSFER:
            # Leader stickiness (thesis 4.2.3): a node that was cut off must not unseat a leader that others can hear.
            return False
        if kind is MessageKind.PRE_VOTE or (kind is MessageKind.PRE_VOTE_RESPONSE and not message.reject):
            # These carry the term of a possible campaign, which no node has entered.
            return True
        self.become_follower(message.term, message.sender if kind in OF_A_LEADER else NOBODY)
        return True

    @property
    def is_bound_by_leader_lease(self) -> bool:
        """Return whether a leader relies on this node not to help any node, itself included, to lead."""
        return self.settings.lease_reads and self.silence_ticks < self.settings.election_ticks

    @property
    def _hears_a_leader(self) -> bool:
        if self.is_bound_by_leader_lease:
            return True
        return self.leader_id != NOBODY and self.election_elapsed_ticks < self.settings.election_ticks

    def _answer_lower_term(self, message: Message) -> None:
        if message.kind in (MessageKind.APPEND, MessageKind.HEARTBEAT):
            # A campaign of this node would not show a leader of a lower term that it is outdated: with pre-vote and
            # stickiness, this node may never win one. This answer makes the leader step down (thesis 9.6, and etcd's
            # "free stuck candidate").
            self.send(MessageKind.APPEND_RESPONSE, message.sender, index=message.index, reject=True)
        elif message.kind is MessageKind.PRE_VOTE:
            self.send(MessageKind.PRE_VOTE_RESPONSE, message.sender, reject=True)
        elif message.kind is MessageKind.SNAPSHOT and isinstance(self.role, Follower):
            # The transfer may have taken long. If the snapshot were dropped, the leader would only send it again.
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
        """Follow `leader_id`, or no node (0), in `term`."""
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
        """Lead the current term, and open it with an empty entry, without which no entry commits (paper 5.4.2)."""
        ensure(isinstance(self.role, Candidate), "only a candidate becomes leader")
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
        """Start an election, with a pre-vote if `pre_vote`. Do nothing if this node leads or may not campaign."""
        if isinstance(self.role, Leader) or not self.is_promotable or self.has_unapplied_conf_change():
            return
        self.become_candidate(is_pre_vote=pre_vote).ask_voters(context)

    def has_unapplied_conf_change(self) -> bool:
        """Return whether the voters may differ from the known ones, so that this node must not count votes."""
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
        """Note that this disk has the commit index `committed`, so that membership changes up to it may be sent."""
        if self.log.settle(committed) and isinstance(self.role, Leader):
            self.role.replication.broadcast_append()

    def applied_to(self, index: int) -> None:
        """Note that all entries up to `index` are applied."""
        self.log.applied_to(index)
        self.role.applied()

    def installed(self, snapshot: Snapshot) -> None:
        """Note that the state machine has the state of `snapshot`."""
        self.log.installed(snapshot)
        self.switch_to(snapshot.configuration)
        self.role.applied()

    def switch_to(self, configuration: Configuration) -> None:
        """Use the newly applied configuration."""
        self.configuration = configuration
        if isinstance(self.role, Leader):
            self.role.configuration_changed()
