"""The follower role: appending the leader's entries, and campaigning when there is no leader (paper 5.2, 5.3)."""

from typing import TYPE_CHECKING

from meteora.raft.errors import InvariantViolation, ProposalDropped, ensure
from meteora.raft.message import TRANSFER, Message, MessageKind
from meteora.raft.reads import ReadState, is_leader_lease_context

if TYPE_CHECKING:
    from meteora.raft.core import Raft


class Follower:
    """The role of a node that follows a leader, or waits for one."""

    def __init__(self, raft: "Raft") -> None:
        self._raft = raft
        self._timeout_now_ticks = 0
        """Ticks for which the leader's request to campaign remains valid."""

    def __repr__(self) -> str:
        return f"follower of n{self._raft.leader_id}" if self._raft.leader_id else "follower"

    def tick(self) -> None:
        """After an election timeout without a message from the leader, forget the leader and campaign if eligible."""
        raft = self._raft
        self._timeout_now_ticks = max(0, self._timeout_now_ticks - 1)
        if raft.election_elapsed_ticks < raft.election_timeout_ticks:
            return
        # Even a node that may not campaign must neither report a silent leader, nor reject candidates because of it.
        raft.leader_id = 0
        if raft.is_promotable:
            raft.election_elapsed_ticks = 0
            raft.campaign(pre_vote=True)

    def applied(self) -> None:
        """Try to campaign if the leader recently requested it and no committed membership change is unapplied."""
        raft = self._raft
        if self._timeout_now_ticks and not raft.has_unapplied_conf_change():
            self._timeout_now_ticks = 0
            # The leader knows that this node is up to date, so it needs no pre-vote, and the other nodes vote at once.
            raft.campaign(pre_vote=False, context=TRANSFER)

    def forget_leader(self) -> None:
        """Forget the leader without resetting the election timer. Do nothing if lease reads are enabled."""
        # A leader's lease depends on its followers remembering it.
        if not self._raft.settings.lease_reads:
            self._raft.leader_id = 0

    def step(self, message: Message) -> None:
        """Process a message that has passed the term checks in `Raft.step`."""
        match message.kind:
            case MessageKind.APPEND:
                self.follow(message.sender)
                handle_append(self._raft, message)
            case MessageKind.HEARTBEAT:
                self.follow(message.sender)
                handle_heartbeat(self._raft, message)
            case MessageKind.SNAPSHOT:
                self.follow(message.sender)
                handle_snapshot(self._raft, message)
            case MessageKind.TIMEOUT_NOW:
                self._timeout_now_ticks = self._raft.settings.election_ticks
                self.applied()
            case MessageKind.PROPOSE | MessageKind.TRANSFER_LEADER:
                self._forward(message)
            case MessageKind.READ_INDEX:
                # A node that is not yet a member doesn't know in which terms an earlier instance with its id voted.
                self._forward(message._replace(log_term=0 if self._raft.is_non_member else self._raft.term))
            case MessageKind.READ_INDEX_RESPONSE:
                self._raft.read_states.append(ReadState(message.context, message.index))
            case _:
                pass  # Late responses to requests sent in an earlier role.

    def follow(self, leader_id: int) -> None:
        """Accept `leader_id` as the leader of the current term, and reset the election timer."""
        ensure(
            self._raft.leader_id in (0, leader_id),
            "n{} and n{} both lead term {}",
            self._raft.leader_id,
            leader_id,
            self._raft.term,
        )
        self._raft.leader_id = leader_id
        self._raft.election_elapsed_ticks = 0
        self._raft.silence_ticks = 0

    def _forward(self, message: Message) -> None:
        raft = self._raft
        if message.sender != raft.node_id:
            return  # Forward only once, or two nodes could bounce the message forever.
        if raft.leader_id:
            raft.messages.append(message._replace(receiver=raft.leader_id))
        elif message.kind is MessageKind.PROPOSE:
            raise ProposalDropped("no leader is known")


def handle_append(raft: "Raft", message: Message) -> None:
    """Append the leader's entries, or reject them with a hint about where the logs diverge (paper 5.3).

    An append that starts within the committed entries only gets an acknowledgement of the commit index.
    """
    if message.index < raft.log.committed:
        _acknowledge_commit(raft, message.sender)
        return
    last_match = raft.log.append_after(message.index, message.log_term, message.entries)
    if last_match is not None:
        raft.log.commit_to(min(message.commit, last_match))
        raft.send(MessageKind.APPEND_RESPONSE, message.sender, index=last_match)
        return
    # If the committed histories have diverged, rejections would repeat forever. Only the leader's own commit index
    # proves that, because a deposed leader may also lack a committed entry (paper 5.4.2). This node may not know the
    # term of that commit if it crashed before persisting the term, or learned the commit index via release 0.5.0.
    is_committed_twice = message.index <= min(raft.log.committed, message.commit)
    ensure(not is_committed_twice, "leader n{} lacks the committed entry {}", message.sender, message.index)
    hint, hint_term = raft.log.find_conflict_by_term(message.index, message.log_term)
    raft.send(
        MessageKind.APPEND_RESPONSE, message.sender, index=message.index, reject=True, hint=hint, log_term=hint_term
    )


def handle_heartbeat(raft: "Raft", message: Message) -> None:
    """Adopt the commit index, and respond to the leader."""
    raft.log.commit_to(message.commit)
    # Without lease reads, this node doesn't honor the lease, so its response must not count toward it.
    promises = raft.settings.lease_reads or not is_leader_lease_context(message.context)
    raft.send(MessageKind.HEARTBEAT_RESPONSE, message.sender, context=message.context if promises else b"")


def handle_snapshot(raft: "Raft", message: Message) -> None:
    """Restart the log after a snapshot, unless this node has all entries up to it (thesis 5.1, paper 7).

    A snapshot is committed, so it is valid in any term, even if this node is not among its members.
    """
    snapshot = message.snapshot
    if snapshot is None:
        raise InvariantViolation(f"n{message.sender} sent a snapshot message without a snapshot")
    if raft.log.matches(snapshot.index, snapshot.term):
        raft.log.commit_to(snapshot.index)
    elif snapshot.index > raft.log.committed:
        raft.log.restore(snapshot)
    # Respond to the current leader, if known, so that it doesn't send another snapshot.
    _acknowledge_commit(raft, raft.leader_id or message.sender)


def _acknowledge_commit(raft: "Raft", leader_id: int) -> None:
    """Acknowledge the last committed entry, including its term so that the leader can verify the match."""
    committed = raft.log.committed
    raft.send(MessageKind.APPEND_RESPONSE, leader_id, index=committed, log_term=raft.log.term(committed))
