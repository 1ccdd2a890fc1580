"""The main loop of a node: the order that its promises rest on.

Each pass of `MainLoop.run_pass` does this:

1. **Take in** the messages of the peers. Propose the writes that wait. Ask the leader about the reads that wait.
2. As long as the core has a `Ready`, take it, and

   - **send** its messages: none of them speaks for this disk;
   - **persist** its entries and hard state by one fsync, beside the event loop. Send the messages that speak for them
     only after that, and tell the core;
   - **apply** its committed entries, which are durable here, and answer their writes. An entry that would hold up the
     loop is applied beside it, and the entries behind it wait.

3. **Answer** the reads whose index is applied.

Requests that come in the same turn of the event loop share one pass, so they travel together. While the log is written,
new requests wait for the next write. That is the group commit: it has no timers, and a lone write never waits for
others. A command that needs an entry of its own still shares the write.

An error in a pass, or on the disk, stops the node: it must not go on with a state that it can't trust.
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
from meteora.node.disk.snapshot_traffic import SnapshotSending, SnapshotTaking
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
"""Committed entries that may wait while RocksDB holds writes back or a long command is applied, and bytes of them that
may wait at any time. Beyond, the node takes in no more."""

APPLIED_AT_ONCE_BYTES: Final = 1 << 20
"""Bytes of entries that one pass applies, and the entry that exceeds them. Many may have waited for a long one."""

MIN_ENTRY_BYTES: Final = 1 << 10
"""Bytes that a shorter entry counts for in a pass. A pass handles all that it takes, even if its time is over first."""

APPLYING_SECONDS = 0.01
"""Time after which further entries wait for the next pass. A short entry may delete a thousand keys."""

PROPOSED_AT_ONCE: Final = 32
"""Entries of this node's writes that share a write to the log. A write that comes next waits for all of them."""

FEW_ENTRIES: Final = 32
"""Entries that may wait whatever their size."""


@dataclass(eq=False, kw_only=True)
class MainLoop:
    """Drives the core of one node. `Lifecycle.wake` has a pass made."""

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
    snapshot_taking: SnapshotTaking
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
        """Set while no write is under way that `RaftLog.begin_append` began."""
        self._has_no_append.set()
        self._to_apply: deque[Entry] = deque()
        self._to_apply_bytes = 0
        self._proposed_at_once = PROPOSED_AT_ONCE
        """Falls to the number of entries that a pass had time for, and then grows by one with each quick pass."""
        self._left_to_apply_bytes = 0
        """Bytes of entries that this pass may still apply."""
        self._long_apply: asyncio.Task[None] | None = None
        """Applies an entry beside the event loop."""
        self._is_installing = False
        """Whether the state may be that of a snapshot, while the members are still the old ones."""

    def start(self, transport: Transport) -> None:
        """Begin, with `transport` as the way to the peers."""
        self._transport = transport
        self.lifecycle.wake()

    def give_up(self) -> None:
        """Send and apply nothing more."""
        self._notices.drop()
        self.state_machine.abandon_long()

    async def join(self) -> None:
        """Wait for the write to the log that is under way: its thread can't be stopped."""
        await self._has_no_append.wait()

    def receive(self, messages: Sequence[Message]) -> None:
        """Take messages for this node's core. Never call it within a pass.

        If requests wait, the pass comes in the next turn, with all that come until then. Else it comes at once: answers
        need not wait for the turn.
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
        """Do all that there is to do now."""
        self._left_to_apply_bytes = APPLIED_AT_ONCE_BYTES
        self._take_in()
        while self.raw.has_ready:
            self._handle(self.raw.ready())
        self._apply()
        self._answer_reads()
        if self.leadership.has_new_leader():
            # The last leader may have lost its requests. Asking the new one at once saves the wait.
            self.writes.resend(math.inf)
            self.barriers.in_flight.clear()
            self.reads.ask_again(math.inf)
            self.lifecycle.wake()

    # 1. Take in

    def _take_in(self) -> None:
        inbox, self._inbox = self._inbox, []
        self._make_up_missed_ticks()
        is_stalled = self._applies_too_slowly
        for message in inbox:
            if self._notices.heard(message):
                self._notices.send((), self._transport.send)
            if message.kind is MessageKind.PROPOSE:
                self._forwarded.add(message, self.state_machine.level)
            elif message.kind is MessageKind.SNAPSHOT:
                self.snapshot_taking.step(message)
            elif message.kind is MessageKind.HEARTBEAT and message.commit > self.raw.last_index:
                self.promises.reject_heartbeat(message)
            elif not (is_stalled and message.kind is MessageKind.APPEND):
                self.raw.step(message)
        self.rights.check_leadership()
        if not self.log_write.is_under_way and not is_stalled:
            self.leases.propose()
            if not self.backpressure.holds_writes:
                self._propose()
        if self.reads.wants_round and self.raw.leader_id:
            self.raw.read_index(self.reads.begin_round(self._loop.time()))

    def _make_up_missed_ticks(self) -> None:
        """Let a leader that stood still notice how old its heartbeats are, before its core answers a read.

        It makes up for half an election timeout at most: the answers that confirm its quorum may be unread in its
        sockets. A follower makes up for nothing, so its promise to the leader lasts longer.
        """
        if not self.settings.lease_reads:
            return
        missed = self.pause_detector.take_missed_ticks()
        for _ in range(min(missed, self.settings.election_ticks // 2)):
            if self.raw.leads:
                self.raw.tick()

    @property
    def _applies_too_slowly(self) -> bool:
        """Whether too many committed entries wait. Then the node ignores new ones, as if the network had lost them."""
        count = len(self._to_apply)
        if count <= FEW_ENTRIES:
            return False
        # Without a hold-up they only wait for the next pass.
        is_held_up = self._long_apply is not None or self.state_machine.database.is_write_stalled()
        return (is_held_up and count > MAX_UNAPPLIED_ENTRIES) or self._to_apply_bytes > MAX_UNAPPLIED_BYTES

    def _propose(self) -> None:
        """Propose the writes that wait: the leader appends them, a follower forwards them.

        Only entries advance the background work of the state. So an idle leader appends empty ones, one at a time.
        """
        forwarded = self._forwarded.take() if self._forwarded.waiting else []
        # Forwarded proposals go one hop: if this node has ceased to lead, their sender sends them again.
        payloads = forwarded if self.raw.leads else []
        if self.barriers.is_due and self._reaches_leader():
            payloads.append(self.state_machine.batches.encode([self.barriers.take(self._loop.time())]))
        if self.writes.has_queued and self.raw.leader_id and not self.raw.transferee and not self.rights.holds_writes:
            # While applying lags, writes stay in the queue, where clients take turns.
            batches = self.writes.take_batches(self._loop.time(), 1 if self._to_apply else self._proposed_at_once)
            payloads += [self.state_machine.batches.encode(commands) for commands in batches]
        if not payloads and self.state_machine.has_work and self._is_idle_leader():
            payloads = [b""]
        if payloads:
            # A barrier finds the writes of a dropped proposal, on whichever node they wait.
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
                # More reads came while the leader was asked for these.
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
            # The next write has all requests that come in this turn.
            self.lifecycle.wake()
        else:
            self.lifecycle.pass_now()

    def _persisted(self, persist: Persist) -> None:
        """Send the messages that speak for entries that are durable by now, and tell the core."""
        if persist.messages and (messages := self._notices.answers(persist.messages, has_watches=self.watches.has_any)):
            self._transport.send(messages)
        # The first commit of a term answers the reads that came before it.
        self._make_up_missed_ticks()
        self.raw.persisted(persist)

    async def _install_snapshot(self, hard_state: HardState | None) -> None:
        if self._long_apply is not None:
            await asyncio.wait([self._long_apply])
        self._is_installing = True
        state = await self.snapshot_taking.install(hard_state)
        self._is_installing = False
        self.changes.skipped(state.index)
        self.feature_level.note_applied()
        self.membership.switch_to(Members.decode(state.membership), state.index)

    async def _fetch(self, fetch: Fetch) -> None:
        """Read entries that the core needs for a slow follower, and that are no longer in memory."""
        try:
            entries = await self.log.fetch(fetch.low, fetch.high, fetch.max_bytes)
        except Compacted:
            entries = []  # The core then wants a snapshot for the follower.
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
        """Let go of the entries up to this one: they are applied."""
        self.log.release(last.index)
        self.raw.applied(last.index)

    def _apply_commands(self) -> None:
        """Apply all commands up to the next membership change, or up to one that takes long, and answer them."""
        entries: list[Entry] = []
        for entry in self._to_apply:
            if entry.kind is not EntryKind.COMMAND or self._left_to_apply_bytes <= 0:
                break
            entries.append(entry)
            self._left_to_apply_bytes -= max(len(entry.data), MIN_ENTRY_BYTES)
        began_at = perf_counter()
        results = self.state_machine.apply(entries, leaves_long=True, max_seconds=APPLYING_SECONDS)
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
        if self.state_machine.has_work or (self.writes.has_queued and not self.log_write.is_under_way):
            self.lifecycle.wake()

    async def _apply_long(self, entry: Entry) -> None:
        results = await self.state_machine.apply_long(entry)
        self._long_apply = None
        if results is not None:
            # It has not blocked the loop, so its time is none of `apply_seconds`.
            self.counts.applied_writes += len(results)
            self._applied([entry], results)
            self.lifecycle.wake()

    def _apply_change(self, entry: Entry) -> None:
        members = self.membership.after(entry)
        self.state_machine.apply_membership(entry, members.encode())
        self.changes.applied(entry.index, entry.term)
        self.membership.switch_to(members, entry.index)

    # 3. Answer reads

    def _answer_reads(self) -> None:
        applied_index = 0 if self._is_installing else self.state_machine.applied_index
        if self.reads.release(applied_index, self._run_reads):
            self.lifecycle.wake()

    def _run_reads(self, reads: list[PendingRead]) -> list[PendingRead]:
        return self.state_machine.reader.answer(reads, self.settings.reads_at_once, self.lifecycle.own)
