"""The leader role: replicating and committing entries, confirming reads, and stepping down on quorum loss.

See the paper, 5.3 and 5.4, and the thesis, 3.10 and 6.4. Invariants:

- A leader never overwrites or deletes entries in its own log; it only appends (paper 5.3).
- It commits by counting replicas only for entries from its own term (paper 5.4.2).
- Its own entries count only once they are durable, which it learns from a self-addressed message.
- It accepts a membership change only when no other is unapplied. `_pending_conf_index` is at or beyond the last one.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from meteora.raft.entry import Entry, EntryKind, new_entry
from meteora.raft.errors import ChangePending, InvalidConfChange, ProposalDropped, ensure
from meteora.raft.membership import ConfChange, decode_conf_change
from meteora.raft.message import Message, MessageKind
from meteora.raft.progress import Progress, ProgressState
from meteora.raft.reads import LeaderLease, PendingReads, ReadRequest, ReadState, is_leader_lease_context
from meteora.raft.replication import Replication

if TYPE_CHECKING:
    from meteora.raft.core import Raft

RESPONSE_TICKS: Final = 3
"""Ticks that a heartbeat response may take before the peer no longer counts as responsive."""


class Leader:
    """The leader role. Its state is discarded when the node steps down."""

    def __init__(self, raft: "Raft") -> None:
        self._raft = raft
        self.replication = Replication(raft)
        self.progress = self.replication.progress
        """The progress of each member's log, the leader's own included."""
        self.transferee = 0
        """The target of the leadership transfer in progress, or 0. Proposals are dropped during a transfer."""
        self._heartbeat_elapsed_ticks = 0
        self._transfer_elapsed_ticks = 0
        self._uncommitted_bytes = 0
        self._pending_conf_index = raft.log.last_index
        """The index that must be applied before a new membership change may be proposed."""
        self._reads = PendingReads()
        self._lease = LeaderLease(raft.settings.election_ticks // 2)
        self._early_reads: list[ReadRequest] = []
        """Reads received before this term's first commit. Until then, the commit index may be too low."""

    def __repr__(self) -> str:
        return "leader"

    def open_term(self) -> None:
        """Append and replicate the term's empty entry. Committing it also commits all earlier entries.

        Raise `InvariantViolation` if this log lacks an entry known to be committed before the election. That proves
        that the histories have diverged (paper 5.4.3).
        """
        index, term = self._raft.missing_commit
        ensure(not self._raft.log.lacks(index, term), "a peer has committed entry {}, which this log lacks", index)
        self._append((Entry(0, 0),))
        self.replication.broadcast_append()

    # Time

    def tick(self) -> None:
        """Send heartbeats, check the quorum, and cancel a transfer that takes too long."""
        raft = self._raft
        self._lease.tick()
        for progress in self.progress.values():
            progress.responsive_ticks = max(progress.responsive_ticks - 1, 0)
        if self.transferee:
            self._transfer_elapsed_ticks += 1
            if self._transfer_elapsed_ticks >= raft.settings.election_ticks:
                self.transferee = 0
        if raft.election_elapsed_ticks >= raft.settings.election_ticks:
            raft.election_elapsed_ticks = 0
            if not self._quorum_is_active():
                raft.become_follower(raft.term, 0)
                return
        self.leave_joint_if_due()
        self._heartbeat_elapsed_ticks += 1
        if self._heartbeat_elapsed_ticks >= raft.settings.heartbeat_ticks:
            self._heartbeat_elapsed_ticks = 0
            self.broadcast_heartbeat(self._lease.context if raft.settings.lease_reads else b"")
            self._send_read_heartbeats()

    def applied(self) -> None:
        """Propose leaving a joint configuration, if the applied entries now allow it."""
        self.leave_joint_if_due()

    def _quorum_is_active(self) -> bool:
        """Return whether a quorum was active since the last check, and start a new period (thesis 6.2)."""
        raft = self._raft
        active = {peer for peer, progress in self.progress.items() if progress.recent_active} | {raft.node_id}
        for progress in self.progress.values():
            progress.was_active, progress.recent_active = progress.recent_active, False
        return raft.configuration.has_majority(active)

    @property
    def heard(self) -> frozenset[int]:
        """This node and the members that responded or were added within the last one to two election timeouts."""
        active = {peer for peer, progress in self.progress.items() if progress.recent_active or progress.was_active}
        return frozenset(active | {self._raft.node_id})

    @property
    def responsive(self) -> frozenset[int]:
        """The members that responded within a heartbeat interval plus `RESPONSE_TICKS`, unless since unreachable."""
        return frozenset({peer for peer, progress in self.progress.items() if progress.responsive_ticks})

    def _note_answer(self, progress: Progress) -> None:
        progress.answers += 1
        progress.recent_active = True
        progress.responsive_ticks = self._raft.settings.heartbeat_ticks + RESPONSE_TICKS

    # Messages

    def step(self, message: Message) -> None:
        """Process a message that has passed the term checks in `Raft.step`."""
        match message.kind:
            case MessageKind.PROPOSE:
                self.propose(message.entries)
            case MessageKind.READ_INDEX:
                self.read_index(ReadRequest(message.context, message.sender, message.log_term))
            case MessageKind.APPEND_RESPONSE if message.sender in self.progress:
                self._handle_append_response(message, self.progress[message.sender])
            case MessageKind.HEARTBEAT_RESPONSE if message.sender in self.progress:
                self._handle_heartbeat_response(message, self.progress[message.sender])
            case MessageKind.TRANSFER_LEADER:
                self.transfer_to(message.index)
            case MessageKind.APPEND | MessageKind.HEARTBEAT | MessageKind.SNAPSHOT:
                ensure(False, f"n{self._raft.node_id} and n{message.sender} both lead term {self._raft.term}")
            case _:
                pass  # Late vote responses, and responses from removed nodes.

    # Proposals

    def propose(self, entries: Sequence[Entry]) -> None:
        """Append the data of these entries in new entries of this term, and replicate them.

        A membership change that is currently invalid becomes an empty entry. Raise `ProposalDropped` if this leader
        accepts no proposals now; then no entry was appended.
        """
        if self.transferee:
            raise ProposalDropped(f"leadership is being transferred to n{self.transferee}")
        size_bytes = sum(len(entry.data) for entry in entries)
        # Accept any size when nothing is uncommitted. Otherwise, an oversized proposal could never succeed.
        if self._uncommitted_bytes and self._uncommitted_bytes + size_bytes > self._raft.settings.max_uncommitted_bytes:
            raise ProposalDropped("too many bytes are waiting to be committed")
        self._append(self._checked(entries))
        self.replication.broadcast_append()

    def _checked(self, entries: Sequence[Entry]) -> list[Entry]:
        """Return the entries, replacing each currently invalid membership change with an empty entry."""
        first = self._raft.log.last_index + 1
        return [
            Entry(0, 0) if entry.kind is EntryKind.CONF_CHANGE and not self._admit(entry, index) else entry
            for index, entry in enumerate(entries, first)
        ]

    def _admit(self, entry: Entry, index: int) -> bool:
        """Return whether the membership change in `entry` is currently valid. If so, mark it as pending."""
        try:
            self.check_conf_change(decode_conf_change(entry.data))
        except InvalidConfChange:
            return False
        self._pending_conf_index = index
        return True

    @property
    def has_pending_change(self) -> bool:
        """Whether a membership change may be in progress, so that another one must wait."""
        return self._pending_conf_index > self._raft.log.applied

    def check_conf_change(self, change: ConfChange) -> None:
        """Raise `ChangePending` if another change may be in progress, or `InvalidConfChange` if this one is invalid."""
        if self.has_pending_change:
            raise ChangePending(
                f"another change may be in progress: entry {self._pending_conf_index} is not applied yet"
            )
        self._raft.configuration.after(change)

    def _append(self, entries: Sequence[Entry]) -> None:
        raft = self._raft
        first = raft.log.last_index + 1
        raft.log.append([new_entry(raft.term, at, entry.data, entry.kind) for at, entry in enumerate(entries, first)])
        self._uncommitted_bytes += sum(len(entry.data) for entry in entries)
        raft.send(MessageKind.APPEND_RESPONSE, raft.node_id, index=raft.log.last_index)

    # Responses

    def broadcast_heartbeat(self, context: bytes) -> None:
        """Send a heartbeat to each peer."""
        self._send_heartbeats(self.progress.keys(), context)

    def _send_heartbeats(self, members: Collection[int], context: bytes) -> None:
        """Send a heartbeat to each peer in `members`, capping the commit index at the peer's match index."""
        raft = self._raft
        for peer in sorted(members):
            if peer != raft.node_id:
                commit = min(self.progress[peer].match, raft.log.settled)
                raft.send(MessageKind.HEARTBEAT, peer, commit=commit, context=context)

    def _handle_append_response(self, message: Message, progress: Progress) -> None:
        self._note_answer(progress)
        if message.reject:
            self.replication.handle_rejection(message, progress)
            return
        if self._raft.log.lacks(message.index, message.log_term):
            self._step_down_for_missing_commit(message.sender, message.index, message.log_term)
            return
        was_paused = progress.paused
        if not progress.acknowledged(message.index) and not (
            progress.state is ProgressState.PROBE and progress.match == message.index
        ):
            return
        self.replication.proceed(progress)
        # The commit index can advance only if this peer's match index exceeds it.
        if progress.match > self._raft.log.committed and self._commit():
            self.replication.broadcast_append()
        elif was_paused and message.sender != self._raft.node_id:
            self.replication.send_append(message.sender)
        if message.sender != self._raft.node_id:
            while self.replication.send_append(message.sender, even_if_empty=False):
                pass
        if message.sender == self.transferee and progress.match == self._raft.log.last_index:
            self._send_timeout_now(message.sender)

    def _step_down_for_missing_commit(self, peer: int, index: int, term: int) -> None:
        """Step down because a peer has committed entries that this log lacks. Raise if that proves divergence.

        A later term, unknown to the peer, may have committed those entries (paper 5.4.2). That explanation is ruled out
        once this term has committed an entry. `open_term` stops a node that wins an election without those entries.
        """
        raft, log = self._raft, self._raft.log
        may_be_deposed = log.term(log.committed) != raft.term
        ensure(may_be_deposed, "n{} has acknowledged entry {}, which this log lacks", peer, index)
        raft.missing_commit = index, term
        raft.become_follower(raft.term, 0)

    def _handle_heartbeat_response(self, message: Message, progress: Progress) -> None:
        self._note_answer(progress)
        if is_leader_lease_context(message.context):
            self._lease.acknowledge(message.context, message.sender)
        elif message.context:
            self._reads.acknowledge(message.context, message.sender)
            self._release_reads()
            return
        # Send a lagging peer one append per periodic heartbeat response. If messages were lost, its response shows
        # where to resume. ReadIndex heartbeats are too frequent for this.
        progress.paused = False
        if progress.match < self._raft.log.last_index or progress.state is ProgressState.PROBE:
            self.replication.send_append(message.sender)

    # Committing

    def _commit(self) -> bool:
        """Commit up to the quorum's index if it is from this term (paper 5.4.2).

        Return whether the commit index to send to followers has advanced.
        """
        raft = self._raft
        index = raft.configuration.committed({peer: progress.match for peer, progress in self.progress.items()})
        if index <= raft.log.committed or raft.log.term(index) != raft.term:
            return False
        before = raft.log.settled
        raft.log.commit_to(index)
        for request in self._take_early_reads():
            self.read_index(request)
        return raft.log.settled > before

    def reduce_uncommitted(self, entries: Sequence[Entry]) -> None:
        """Subtract entries that are about to be applied from the count of uncommitted bytes."""
        # Entries from earlier terms were never counted, so the difference may be negative.
        self._uncommitted_bytes = max(0, self._uncommitted_bytes - sum(len(entry.data) for entry in entries))

    # Reads

    def read_index(self, request: ReadRequest) -> None:
        """Find the index from which a read may be served (thesis 6.4)."""
        raft = self._raft
        if raft.log.term(raft.log.committed) != raft.term:
            if request not in self._early_reads:
                self._early_reads.append(request)
            return
        if self._has_lease or self._is_confirmed_by_sender(request):
            self._answer(request, raft.log.committed)
            return
        self._reads.add(request, raft.log.committed)
        self._reads.acknowledge(self._reads.context, raft.node_id)
        self._release_reads()
        self._send_read_heartbeats()

    def _is_confirmed_by_sender(self, request: ReadRequest) -> bool:
        raft = self._raft
        return request.term == raft.term and raft.configuration.has_majority({raft.node_id, request.sender})

    def _send_read_heartbeats(self) -> None:
        """Send the newest ReadIndex round's heartbeats to the other voters if reads are pending."""
        if len(self._reads):
            self._send_heartbeats(self._raft.configuration.all_voters, self._reads.context)

    def _take_early_reads(self) -> list[ReadRequest]:
        requests, self._early_reads = self._early_reads, []
        return requests

    def _release_reads(self) -> None:
        for request, index in self._reads.confirmed(self._raft.configuration):
            self._answer(request, index)

    def _answer(self, request: ReadRequest, index: int) -> None:
        raft = self._raft
        if request.sender == raft.node_id:
            raft.read_states.append(ReadState(request.context, index))
        else:
            raft.send(MessageKind.READ_INDEX_RESPONSE, request.sender, index=index, context=request.context)

    @property
    def _has_lease(self) -> bool:
        raft = self._raft
        return raft.settings.lease_reads and not self.transferee and self._lease.holds(raft.configuration, raft.node_id)

    # Leadership and membership

    def transfer_to(self, node_id: int) -> None:
        """Transfer leadership to `node_id` when it has the whole log (thesis 3.10). This node's id cancels a transfer.

        Ignored if the node is not a voter.
        """
        raft = self._raft
        if node_id == raft.node_id:
            self.transferee = 0
        if node_id not in raft.configuration.voters or node_id in (raft.node_id, self.transferee):
            return
        self.transferee = node_id
        self._transfer_elapsed_ticks = 0
        if self.progress[node_id].match == raft.log.last_index:
            self._send_timeout_now(node_id)
        else:
            self.replication.send_append(node_id)

    def _send_timeout_now(self, node_id: int) -> None:
        # The message may arrive at any time in this term, and leader stickiness does not stop that campaign.
        self._lease.void()
        self._raft.send(MessageKind.TIMEOUT_NOW, node_id)

    def configuration_changed(self) -> None:
        """Adopt the new configuration: probe new members, and forget removed ones."""
        raft = self._raft
        configuration = raft.configuration
        for gone in self.progress.keys() - configuration.members:
            del self.progress[gone]
        if raft.node_id not in configuration.all_voters:
            # This node is no longer a voter, so have a successor campaign immediately (thesis 4.2.2).
            self._send_timeout_now(self._successor())
            raft.become_follower(raft.term, 0)
            return
        newcomers = configuration.members.difference(self.progress)
        for newcomer in newcomers:
            # A new member counts as active, so that the quorum check doesn't fail before it can respond.
            self.replication.track(newcomer, recent_active=True)
        if self.transferee not in configuration.voters:
            self.transferee = 0
        # A smaller quorum may allow more entries to commit.
        if self._commit():
            self.replication.broadcast_append()
        else:
            for peer in self.replication.peers():
                self.replication.send_append(peer, even_if_empty=peer in newcomers)
        self._release_reads()
        # The new voters must confirm the reads that are still pending.
        self._send_read_heartbeats()

    def _successor(self) -> int:
        """Return the voter most likely to win: prefer responsive, then recently active, then highest match index."""
        responsive, heard, progress = self.responsive, self.heard, self.progress
        voters = sorted(self._raft.configuration.voters)
        return max(voters, key=lambda voter: (voter in responsive, voter in heard, progress[voter].match))

    def leave_joint_if_due(self) -> None:
        """Propose leaving the joint configuration if it has `auto_leave` and no change is pending."""
        if self._raft.configuration.auto_leave and not self.has_pending_change:
            # If the proposal is dropped, the next tick tries again.
            with suppress(ProposalDropped):
                self.propose([Entry(0, 0, ConfChange().encode(), EntryKind.CONF_CHANGE)])
