"""A node's tick timer and periodic checks."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from meteora.features import LEVEL_OF_FULL_COMPACTION
from meteora.node.cluster.changes import MembershipChanges, PendingChanges
from meteora.node.cluster.divergence import DivergenceAlarm
from meteora.node.cluster.leadership import Leadership
from meteora.node.cluster.membership import Membership
from meteora.node.cluster.promises import PromiseRecord
from meteora.node.cluster.quorum_loss import QuorumLossWarning
from meteora.node.cluster.releases import FeatureLevel
from meteora.node.disk.compaction import Compaction
from meteora.node.disk.disk_space import SpaceMonitor, SpaceUpkeep
from meteora.node.disk.history import History
from meteora.node.disk.log_write import LogWrite
from meteora.node.disk.reclaiming import Reclaiming
from meteora.node.lease.leases import Leases
from meteora.node.lifecycle import Lifecycle
from meteora.node.pause_detector import PauseDetector
from meteora.node.requests.barriers import Barriers
from meteora.node.requests.reads import ReadRounds
from meteora.node.requests.staleness import StaleReads
from meteora.node.requests.writes import PendingWrites
from meteora.node.revision_times import RevisionTimes
from meteora.node.settings import NodeSettings
from meteora.node.watch.watches import Watches
from meteora.observability.events import RecentEvents
from meteora.observability.logs import get_logger
from meteora.raft import RawNode
from meteora.raft.errors import ProposalDropped
from meteora.state.checksum import encode_checkpoints
from meteora.state.command import compact, encode_batch, raise_revision
from meteora.state.keyspace.compaction import is_large_revision
from meteora.state.machine import StateMachine
from meteora.transport.interface import Transport

TRANSFER_PAUSE_SECONDS: Final = 60.0
"""Minimum seconds between this node's leadership transfers caused by low disk space. Each transfer delays deletes."""

LONG_READ_SECONDS: Final = 5.0
"""Seconds without progress after which long-running reads fail, if they are past their deadline."""

_log = get_logger("node")


@dataclass(eq=False, kw_only=True)
class Upkeep:
    """The timer that ticks the core and runs periodic checks. Times are event loop times in seconds."""

    settings: NodeSettings
    raw: RawNode
    state_machine: StateMachine
    lifecycle: Lifecycle
    pause_detector: PauseDetector
    writes: PendingWrites
    barriers: Barriers
    reads: ReadRounds
    changes: PendingChanges
    stale_reads: StaleReads
    membership: Membership
    membership_changes: MembershipChanges
    promises: PromiseRecord
    leadership: Leadership
    quorum_loss: QuorumLossWarning
    leases: Leases
    watches: Watches
    feature_level: FeatureLevel
    revision_times: RevisionTimes
    log_write: LogWrite
    space: SpaceMonitor
    disk_space: SpaceUpkeep
    reclaiming: Reclaiming
    compaction: Compaction
    divergence: DivergenceAlarm
    events: RecentEvents

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._transport: Transport
        self._ticker: asyncio.TimerHandle | None = None
        self.history = History(self.settings.history, self.settings.quota_bytes)
        self._is_history_cut = False
        """Whether the shortened history has been logged."""
        self._transfer_at = 0.0
        """Earliest time of the next leadership transfer caused by low disk space."""

    def start(self, transport: Transport) -> None:
        """Start ticking, using `transport` to reach the peers."""
        self._transport = transport
        self._schedule_tick()

    def stop(self) -> None:
        """Stop ticking."""
        if self._ticker is not None:
            self._ticker.cancel()

    def _schedule_tick(self) -> None:
        self._ticker = self._loop.call_later(self.settings.tick_seconds, self._tick)

    def _tick(self) -> None:
        # Ticks missed by a blocked event loop are not replayed here. Otherwise, after a pause, the node would depose a
        # leader whose heartbeats are still unread in its socket.
        self._schedule_tick()
        self.lifecycle.release_tick_waiters()
        with self.lifecycle.stops_on_error():
            self.raw.tick()
            self.pause_detector.note_tick()
            self._check(self._loop.time())
            self.lifecycle.wake()

    def _check(self, now: float) -> None:
        self._check_requests(now)
        self.membership.check(now)
        self.promises.check(now, self._transport.report_promises)
        self.leadership.count_silence()
        self.quorum_loss.check(now, self._transport.disconnected)
        self._check_log_write()
        self._check_disk_space(now)
        self.reclaiming.check(now)
        self.compaction.begin(self._replicated_index() if self.space.own.is_disk_low else 0)
        self.membership_changes.promote_learners()
        self.feature_level.propose_next()
        self.leases.check()
        self._compact_history(now)
        self._compare_states(now)
        self.watches.check(now, has_leader=self._gets_changes())
        self.stale_reads.check(has_leader=bool(self.raw.leader_id))

    def _gets_changes(self) -> bool:
        """Return whether this node is or reaches the leader, and is not behind because of a slow disk.

        Knowing a leader is not enough: heartbeats also reach a node that can't acknowledge entries.
        """
        if self.stale_reads.staleness.is_behind and self.log_write.slow_seconds():
            return False
        return bool(self.raw.leader_id) and self.raw.leader_id not in self._transport.disconnected()

    def _check_requests(self, now: float) -> None:
        """Check whether late writes are lost, retry late reads, and fail requests past their deadline."""
        if not self.state_machine.is_applying_long:  # Otherwise the long-running command explains the delay.
            not_since = now - self.settings.election_seconds
            if self.barriers.sent_at <= not_since and self.writes.has_in_flight(not_since):
                self.barriers.is_due = True
            self.reads.ask_again(not_since)
        if self.state_machine.reader.has_progressed():
            self.reads.extend_long(now + LONG_READ_SECONDS)
        why = self.leadership.why_unanswered()
        self.writes.expire(now, why)
        self.reads.expire(now, why)
        self.changes.expire(now, why)

    def _check_log_write(self) -> None:
        """Log a stalled log write, and try to transfer leadership once `slow_seconds` exceeds an election timeout.

        The transfer requires an active quorum without this node, because a slow leader is better than none.
        """
        took_seconds = self.log_write.slow_seconds()
        if not took_seconds:
            return
        others = self.raw.heard - {self.settings.node_id}
        if self.raw.leads and not self.raw.transferee and self.raw.configuration.has_majority(others):
            successor = self.leadership.best_successor()
            if successor and took_seconds > self.settings.election_seconds:
                self.raw.transfer_leader(successor)

    def _check_disk_space(self, now: float) -> None:
        """Update the space alarms, and try to transfer leadership if this leader is low on disk space."""
        self.disk_space.measure_if_due(now, self._transport.report_disk_usage)
        voters = self.membership.members.configuration.all_voters
        if self.space.update_alarms(voters, now, self.state_machine.alarms):
            self.writes.refusal = self.space.refusal
        if self.raw.leads and self.space.own.is_disk_low and now >= self._transfer_at and not self.raw.transferee:
            successor = self.leadership.best_successor(self.space.has_disk_space)
            if successor:
                self._transfer_at = now + TRANSFER_PAUSE_SECONDS
                _log.info("transferring leadership: low disk space", successor=successor)
                self.raw.transfer_leader(successor)

    def _replicated_index(self) -> int:
        """Return the applied index, capped on a leader by its followers' match indexes.

        Inactive followers are ignored if a snapshot fits on disk.
        """
        status, active = self.raw.status(), self.raw.heard
        snapshot_fits = self.space.own.stored_bytes < self.space.own.free_bytes
        needed = (each.match_index for peer, each in status.peers.items() if peer in active or not snapshot_fits)
        return min([status.applied_index, *needed])

    def _compact_history(self, now: float) -> None:
        """Propose a compaction of expired or oversized history, if this node is the leader."""
        state, revisions = self.state_machine, self.state_machine.revisions()
        if revisions is None:
            return
        running_seconds = self.revision_times.check(now, revisions)
        if self.space.is_voter_short:
            revision = self.history.check_in_shortage(running_seconds, revisions)
        else:
            marks, stored_bytes = self.revision_times.timeline.marks, self.space.own.stored_bytes
            revision = self.history.check(running_seconds, marks, revisions, state.history_size, stored_bytes)
        self._log_history_cut()
        if revision is None or not self.raw.leads:
            return
        with suppress(ProposalDropped):
            if revision <= revisions.latest:
                self.raw.propose([encode_batch([compact(revision)])])
            elif state.level >= LEVEL_OF_FULL_COMPACTION and is_large_revision(state.database.rocks, revisions.latest):
                # The events of a single delete can fill the store. Add a revision so that the next compaction removes
                # them.
                self.raw.propose([encode_batch([raise_revision(revision)])])

    def _log_history_cut(self) -> None:
        size = self.state_machine.history_size
        is_cut = self.raw.leads and self.history.is_cut
        if is_cut and not self._is_history_cut:
            seconds = round(self.history.kept_seconds)
            _log.warning("shortening the history to save space", kept_seconds=seconds, history_bytes=size.kept_bytes)
        elif self._is_history_cut and not is_cut and self.raw.leads:
            _log.info("full history retention restored")
        self._is_history_cut = is_cut

    def _compare_states(self, now: float) -> None:
        """When due, send this node's state checksums to the peers, and check for divergence."""
        if not self.divergence.is_due(now):
            return
        checkpoints, before = self.state_machine.checkpoints(), self.divergence.differing
        self._transport.report(encode_checkpoints(checkpoints))
        self.divergence.compare(checkpoints, self.membership.members.configuration, self.raw.leader_id)
        for member in sorted(self.divergence.differing - before):
            self.events.note(f"the state of node {member} differs from that of this node")
