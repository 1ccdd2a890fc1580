"""The main loop of a node. Its order of steps underpins the safety guarantees.

A pass of `MainLoop.run_pass` has these steps:

1. **Receive** peer messages. If possible, propose queued writes and request a read index for queued reads.
2. For each `Ready` from the core:

   - **send** the messages that don't depend on this node's disk;
   - **persist** its entries and hard state, off the event loop. Only then send the messages that depend on them, and
     notify the core;
   - **apply** its committed entries, which are durable locally, and complete their writes. A long-running command is
     applied in the background, and later entries wait.

3. **Serve** the reads whose read index is applied.

Requests that arrive in the same event loop iteration usually share one pass. During a log write, new client writes wait
for a later one. This group commit has no timers, so a single write never waits for a batch to fill. A command that
needs its own entry can still share the log write.

An error in a pass or a log write stops the node, because its state can no longer be trusted.
"""

import asyncio
import math
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from time import perf_counter
from typing import Final

from meteora.node.cluster.changes import PendingChanges
from meteora.node.cluster.leadership import Leadership
from meteora.node.cluster.members import Members
from meteora.node.cluster.membership import Membership
from meteora.node.cluster.promises import PromiseRecord
from meteora.node.cluster.releases import FeatureLevel
from meteora.node.commit_notices import CommitNotices
from meteora.node.counts import NodeCounts
from meteora.node.disk.log_write import LogWrite
from meteora.node.disk.snapshot_traffic import SnapshotReceiving, SnapshotSending
from meteora.node.lease.leases import Leases
from meteora.node.lifecycle import Lifecycle
from meteora.node.pause_detector import PauseDetector
from meteora.node.requests.barriers import Barriers
from meteora.node.requests.forwarded import ForwardedProposals
from meteora.node.requests.reads import ReadRounds
from meteora.node.requests.rights import Rights
from meteora.node.requests.writes import PendingWrites
from meteora.node.settings import NodeSettings
from meteora.node.watch.backpressure import WatchBackpressure
from meteora.node.watch.watches import Watches
from meteora.raft import Entry, EntryKind, Fetch, HardState, Message, MessageKind, Persist, RawNode, Ready
from meteora.raft.errors import Compacted, ProposalDropped
from meteora.state.keyspace.reader import PendingRead
from meteora.state.machine import StateMachine
from meteora.state.result import Applied
from meteora.storage.raft_log import RaftLog
from meteora.transport.interface import Transport

MAX_UNAPPLIED_ENTRIES: Final = 1_000
MAX_UNAPPLIED_BYTES: Final = 64 << 20
"""Limits on committed but unapplied entries, above which the node drops appends and proposes no client writes. The
count limit applies only during a RocksDB write stall or a long-running command, and the byte limit only above
`FEW_ENTRIES`.
"""

APPLIED_AT_ONCE_BYTES: Final = 1 << 20
"""Maximum bytes of command entries that one pass applies; the last entry may exceed the limit. A backlog can build up
behind a slow entry.
"""

MIN_ENTRY_BYTES: Final = 1 << 10
"""Minimum bytes charged per command entry in a pass. Every selected entry has a cost, even if the pass runs out of time
before applying it.
"""

APPLYING_SECONDS = 0.01
"""Seconds of applying a batch after which its remaining entries wait for the next pass. Even a small entry may delete a
thousand keys.
"""

PROPOSED_AT_ONCE: Final = 32
"""Maximum entries of this node's writes per proposal. The next client write has to wait for all of them."""

FEW_ENTRIES: Final = 32
"""The number of unapplied entries that is allowed regardless of their size."""


@dataclass(eq=False, kw_only=True)
class MainLoop:
    """The driver of one node's Raft core. `Lifecycle.wake` schedules a pass."""

    settings: NodeSettings
    raw: RawNode
    log: RaftLog
    state_machine: StateMachine
    lifecycle: Lifecycle
    writes: PendingWrites
    barriers: Barriers
    reads: ReadRounds
    rights: Rights
    changes: PendingChanges
    membership: Membership
    promises: PromiseRecord
    leadership: Leadership
    leases: Leases
    watches: Watches
    backpressure: WatchBackpressure
    feature_level: FeatureLevel
    snapshot_sending: SnapshotSending
    snapshot_receiving: SnapshotReceiving
    log_write: LogWrite
    pause_detector: PauseDetector
    counts: NodeCounts

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._transport: Transport
        self._notices = CommitNotices(self._loop)
        self._inbox: list[Message] = []
        self._forwarded = ForwardedProposals(self._loop.time)
        self._has_no_append = asyncio.Event()
        """Set while no write from `RaftLog.begin_append` is in progress."""
        self._has_no_append.set()
        self._to_apply: deque[Entry] = deque()
        self._to_apply_bytes = 0
        self._proposed_at_once = PROPOSED_AT_ONCE
        """Adaptive limit on entries per proposal, from 1 to `PROPOSED_AT_ONCE`. It is set to the number that an
        interrupted batch applied, and grows by one with each fully applied batch.
        """
        self._left_to_apply_bytes = 0
        """Bytes of entries that this pass may still apply."""
        self._long_apply: asyncio.Task[None] | None = None
        """The task that applies a long-running entry in the background."""
        self._is_installing = False
        """Whether a snapshot is being installed, so the state may be newer than the membership."""

    def start(self, transport: Transport) -> None:
        """Start the loop, using `transport` to reach the peers."""
        self._transport = transport
        self.lifecycle.wake()

    def give_up(self) -> None:
        """Drop delayed commit notices and abort any long-running command."""
        self._notices.drop()
        self.state_machine.abandon_long()

    async def join(self) -> None:
        """Wait for any write started by `RaftLog.begin_append`, whose thread can't be interrupted."""
        await self._has_no_append.wait()

    def receive(self, messages: Sequence[Message]) -> None:
        """Queue messages for this node's core. Never call this within a pass.

        If requests are waiting or a pass is already scheduled, the pass runs in the next event loop iteration to batch
        more requests. Otherwise it runs immediately, for lower latency.
        """
        self._inbox += messages
        if self.writes.has_queued or self.reads.has_waiting:
            self.lifecycle.wake()
        else:
            self.lifecycle.pass_now()

    def unreachable(self, peer: int) -> None:
        """Note that messages to a peer may be lost."""
        self.raw.unreachable(peer)
        if peer == self.raw.leader_id and self.writes.has_in_flight(math.inf):
            self.barriers.is_due = True

    def run_pass(self) -> None:
        """Run one pass of the main loop."""
        self._left_to_apply_bytes = APPLIED_AT_ONCE_BYTES
        self._take_in()
        while self.raw.has_ready:
            self._handle(self.raw.ready())
        self._apply()
        self._answer_reads()
        if self.leadership.has_new_leader():
            # The previous leader may have lost requests. Resend them now instead of waiting for a timeout.
            self.writes.resend(math.inf)
            self.barriers.in_flight.clear()
            self.reads.ask_again(math.inf)
            self.lifecycle.wake()

    # 1. Receive

    def _take_in(self) -> None:
        inbox, self._inbox = self._inbox, []
        self._replay_missed_ticks()
        is_stalled = self._applies_too_slowly
        for message in inbox:
            if self._notices.heard(message):
                self._notices.send((), self._transport.send)
            if message.kind is MessageKind.PROPOSE:
                self._forwarded.add(message, self.state_machine.level)
            elif message.kind is MessageKind.SNAPSHOT:
                self.snapshot_receiving.step(message)
            elif message.kind is MessageKind.HEARTBEAT and message.commit > self.raw.last_index:
                self.promises.reject_heartbeat(message)
            elif not (is_stalled and message.kind is MessageKind.APPEND):
                self.raw.step(message)
        self.rights.check_leadership()
        if not self.log_write.is_in_progress and not is_stalled:
            self.leases.propose()
            if not self.backpressure.holds_writes:
                self._propose()
        if self.reads.wants_round and self.raw.leader_id:
            self.raw.read_index(self.reads.begin_round(self._loop.time()))

    def _replay_missed_ticks(self) -> None:
        """Replay the ticks that a paused leader missed, before its core serves a lease read.

        At most half an election timeout is replayed, because the responses that confirm the quorum may still be unread
        in its sockets. A follower replays no ticks, so it honours the leader's lease for longer.
        """
        if not self.settings.lease_reads:
            return
        missed = self.pause_detector.take_missed_ticks()
        for _ in range(min(missed, self.settings.election_ticks // 2)):
            if self.raw.leads:
                self.raw.tick()

    @property
    def _applies_too_slowly(self) -> bool:
        """Whether the apply backlog is so large that the node drops appends and proposes no client writes."""
        count = len(self._to_apply)
        if count <= FEW_ENTRIES:
            return False
        # Unless applying is blocked, the entries only wait for the next pass.
        is_held_up = self._long_apply is not None or self.state_machine.database.is_write_stalled()
        return (is_held_up and count > MAX_UNAPPLIED_ENTRIES) or self._to_apply_bytes > MAX_UNAPPLIED_BYTES

    def _propose(self) -> None:
        """Propose the queued writes: a leader appends them, and a follower forwards them.

        Only entries advance the state machine's background work, so an idle leader appends empty ones, one at a time.
        """
        forwarded = self._forwarded.take() if self._forwarded.waiting else []
        # Proposals are forwarded only one hop. If this node is no longer the leader, their sender resends them.
        payloads = forwarded if self.raw.leads else []
        if self.barriers.is_due and self._reaches_leader():
            payloads.append(self.state_machine.batches.encode([self.barriers.take(self._loop.time())]))
        if self.writes.has_queued and self.raw.leader_id and not self.raw.transferee and not self.rights.holds_writes:
            # While applying lags, take one entry at a time, so that the other writes stay in the fair queue.
            batches = self.writes.take_batches(self._loop.time(), 1 if self._to_apply else self._proposed_at_once)
            payloads += [self.state_machine.batches.encode(commands) for commands in batches]
        if not payloads and self.state_machine.has_work and self._is_idle_leader():
            payloads = [b""]
        if payloads:
            # If the proposal is dropped, the originating node detects that with a barrier.
            with suppress(ProposalDropped):
                self.raw.propose(payloads)
                self.leases.note_proposed(payloads)
            self._notices.proposed(self.raw.last_index)

    def _reaches_leader(self) -> bool:
        leader_id = self.raw.leader_id
        return bool(leader_id) and not self.raw.transferee and leader_id not in self._transport.disconnected()

    def _is_idle_leader(self) -> bool:
        return self.raw.leads and self.raw.last_index == self.state_machine.applied_index

    # 2. Send, persist, apply

    def _handle(self, ready: Ready) -> None:
        if ready.messages:
            self._notices.send(ready.messages, self._transport.send)
        if ready.persist is not None:
            self._begin_persist(ready.persist)
        for entry in ready.committed:
            self._to_apply.append(entry)
            self._to_apply_bytes += len(entry.data)
        self._apply()
        for state in ready.read_states:
            self.reads.confirm(state.context, state.index)
            if self.reads.wants_round:
                # More reads arrived during this ReadIndex round.
                self.lifecycle.wake()
        for fetch in ready.fetches:
            self.lifecycle.own(self._fetch(fetch))
        for peer in ready.snapshots_wanted:
            self.snapshot_sending.begin(peer, self._transport)

    def _begin_persist(self, persist: Persist) -> None:
        if persist.snapshot is not None:
            # The snapshot holds all of these entries, and nothing may be applied to a state that is being replaced.
            self._to_apply.clear()
            self._to_apply_bytes = 0
            self.state_machine.abandon_long()
        if not persist.writes:
            self._persisted(persist)
            return
        self.log_write.begin(persist.entries)
        if persist.snapshot is None and self.log.begin_append(
            persist.entries, persist.hard_state, partial(self._append_ended, persist)
        ):
            self._has_no_append.clear()
        else:
            self.lifecycle.own(self._persist(persist))

    async def _persist(self, persist: Persist) -> None:
        if persist.snapshot is not None:
            await self._install_snapshot(persist.hard_state)
        await self.log.append(persist.entries, persist.hard_state)
        self._end_persist(persist)

    def _append_ended(self, persist: Persist, error: BaseException | None) -> None:
        self._has_no_append.set()
        if error is not None:
            self.lifecycle.fail(error)
            return
        try:
            self._end_persist(persist)
        except BaseException as failure:  # noqa: BLE001  as in `Lifecycle.stops_on_error`
            self.lifecycle.fail(failure)

    def _end_persist(self, persist: Persist) -> None:
        self.log_write.end()
        self._persisted(persist)
        if self.writes.has_queued:
            # Defer the pass, so that the next log write includes all requests from this event loop iteration.
            self.lifecycle.wake()
        else:
            self.lifecycle.pass_now()

    def _persisted(self, persist: Persist) -> None:
        """Send the messages that had to wait for this log write, and notify the core."""
        if persist.messages and (messages := self._notices.answers(persist.messages, has_watches=self.watches.has_any)):
            self._transport.send(messages)
        # The first commit of a term releases the reads that were waiting for it.
        self._replay_missed_ticks()
        self.raw.persisted(persist)

    async def _install_snapshot(self, hard_state: HardState | None) -> None:
        if self._long_apply is not None:
            await asyncio.wait([self._long_apply])
        self._is_installing = True
        state = await self.snapshot_receiving.install(hard_state)
        self._is_installing = False
        self.changes.skipped(state.index)
        self.feature_level.note_applied()
        self.membership.switch_to(Members.decode(state.membership), state.index)

    async def _fetch(self, fetch: Fetch) -> None:
        """Read entries that the core needs for a slow follower, and that are no longer in memory."""
        try:
            entries = await self.log.fetch(fetch.low, fetch.high, fetch.max_bytes)
        except Compacted:
            entries = []  # The core then requests a snapshot for the follower.
        self.raw.fetched(fetch, entries)
        self.lifecycle.wake()

    def _apply(self) -> None:
        while self._to_apply and self._long_apply is None and not self.state_machine.database.is_write_stalled():
            if self._left_to_apply_bytes <= 0:
                self.lifecycle.wake()
                return
            if self._to_apply[0].kind is EntryKind.CONF_CHANGE:
                last = self._take_entry()
                self._apply_change(last)
                self._release(last)
            else:
                self._apply_commands()

    def _take_entry(self) -> Entry:
        entry = self._to_apply.popleft()
        self._to_apply_bytes -= len(entry.data)
        return entry

    def _release(self, last: Entry) -> None:
        """Release the applied entries up to `last` from memory, and notify the core."""
        self.log.release(last.index)
        self.raw.applied(last.index)

    def _apply_commands(self) -> None:
        """Apply commands up to the next membership change, long-running command, or limit of this pass."""
        entries: list[Entry] = []
        for entry in self._to_apply:
            if entry.kind is not EntryKind.COMMAND or self._left_to_apply_bytes <= 0:
                break
            entries.append(entry)
            self._left_to_apply_bytes -= max(len(entry.data), MIN_ENTRY_BYTES)
        began_at = perf_counter()
        results = self.state_machine.apply(entries, defer_long=True, max_seconds=APPLYING_SECONDS)
        count = self.state_machine.applied_index + 1 - entries[0].index
        if count:
            self.counts.note_apply(perf_counter() - began_at, len(results))
            self._applied([self._take_entry() for _ in range(count)], results)
        if count == len(entries):
            self._proposed_at_once = min(self._proposed_at_once + 1, PROPOSED_AT_ONCE)
            return
        self._proposed_at_once = min(max(count, 1), PROPOSED_AT_ONCE)
        if self.state_machine.is_applying_long:
            self._long_apply = self.lifecycle.own(self._apply_long(self._take_entry()))
        else:
            self._left_to_apply_bytes = 0

    def _applied(self, entries: Sequence[Entry], results: Sequence[Applied]) -> None:
        self.writes.applied(results)
        if self.barriers.in_flight and (lost_until := self.barriers.applied(results)) is not None:
            self.writes.resend(lost_until)
        self.feature_level.note_applied()
        for entry in entries:
            self.changes.applied(entry.index, entry.term)
        self._release(entries[-1])
        if self.state_machine.has_work or (self.writes.has_queued and not self.log_write.is_in_progress):
            self.lifecycle.wake()

    async def _apply_long(self, entry: Entry) -> None:
        results = await self.state_machine.apply_long(entry)
        self._long_apply = None
        if results is not None:
            # The entry did not block the event loop, so it does not count toward `apply_seconds`.
            self.counts.applied_writes += len(results)
            self._applied([entry], results)
            self.lifecycle.wake()

    def _apply_change(self, entry: Entry) -> None:
        members = self.membership.after(entry)
        self.state_machine.apply_membership(entry, members.encode())
        self.changes.applied(entry.index, entry.term)
        self.membership.switch_to(members, entry.index)

    # 3. Serve reads

    def _answer_reads(self) -> None:
        applied_index = 0 if self._is_installing else self.state_machine.applied_index
        if self.reads.release(applied_index, self._run_reads):
            self.lifecycle.wake()

    def _run_reads(self, reads: list[PendingRead]) -> list[PendingRead]:
        return self.state_machine.reader.answer(reads, self.settings.reads_at_once, self.lifecycle.own)
