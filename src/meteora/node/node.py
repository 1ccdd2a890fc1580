"""The interface of a node: start, stop, read, write and status.

`Node` wires the components together. For other operations, callers use the components directly through its attributes.
`meteora.node.loop` defines the order of processing.
"""

import asyncio
import math
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TypeVar

from meteora.errors import ChangeRefused, NotApplied, NotReported, OutcomeUnknown, Overloaded, RequestError, TooCostly
from meteora.fairness import Client
from meteora.features import LEVEL_OF_USERS
from meteora.node.cluster.changes import MembershipChanges, PendingChanges
from meteora.node.cluster.divergence import DivergenceAlarm
from meteora.node.cluster.leadership import Leadership, LeadershipLog
from meteora.node.cluster.members import Members
from meteora.node.cluster.membership import Membership
from meteora.node.cluster.opening import Opening
from meteora.node.cluster.promises import PromiseRecord
from meteora.node.cluster.quorum_loss import QuorumLossWarning, log_invariant_violation
from meteora.node.cluster.releases import FeatureLevel, Releases
from meteora.node.cluster.removal import OwnRemoval
from meteora.node.counts import Load, NodeCounts
from meteora.node.disk.compaction import Compaction
from meteora.node.disk.disk_space import SpaceMonitor, SpaceUpkeep
from meteora.node.disk.log_write import LogWrite
from meteora.node.disk.reclaiming import Reclaiming
from meteora.node.disk.snapshot_traffic import SnapshotReceiving, SnapshotSending
from meteora.node.disk.snapshots import Snapshots
from meteora.node.inbox import PeerInbox
from meteora.node.lease.leases import Leases
from meteora.node.lifecycle import Lifecycle
from meteora.node.loop import MainLoop
from meteora.node.pause_detector import PauseDetector
from meteora.node.requests.barriers import Barriers
from meteora.node.requests.keyspace_changes import KeyspaceChanges
from meteora.node.requests.raised_alarms import RaisedAlarms
from meteora.node.requests.reads import ReadRounds
from meteora.node.requests.rights import Rights, changes_permissions
from meteora.node.requests.scans import Scans
from meteora.node.requests.staleness import StaleReads
from meteora.node.requests.turns import Turns
from meteora.node.requests.writes import PendingWrites, unanswered
from meteora.node.revision_times import RevisionTimes
from meteora.node.settings import NodeSettings
from meteora.node.upkeep import Upkeep
from meteora.node.watch.watches import Watches
from meteora.observability.events import RecentEvents
from meteora.raft import Message, RawNode, Settings, Status
from meteora.state.command import Command, CommandKind
from meteora.state.keyspace.reader import KeyspaceQuery
from meteora.state.keyspace.transaction import Transaction
from meteora.state.machine import StateMachine
from meteora.state.result import WriteResult
from meteora.state.users import Change as UsersChange
from meteora.storage.raft_log import RaftLog
from meteora.transport.interface import Transport

T = TypeVar("T")

MAX_USERS_CHANGE_BYTES = 16 << 20
"""Maximum bytes of a change to users and roles. It is one entry, which must fit in one peer message."""

_NO_KEY = b""
"""A key that never exists, because keys have at least one byte."""


class Node:
    """One member of the cluster. Use it only on the event loop that it was created on.

    Deadlines are event loop times in seconds. Requests are queued fairly by `client`.
    """

    def __init__(self, settings: NodeSettings, log: RaftLog, state_machine: StateMachine, snapshots: Snapshots) -> None:
        """Build the node. All committed entries must be applied already (see `meteora.node.disk.recovery`)."""
        self.node_id = settings.node_id
        self.settings = settings
        self.users = state_machine.users
        """Users, roles and tokens as of the applied index. Always the same object; callers must not change it."""
        self.limit_sharing = state_machine.reader.limit_sharing
        self.leases_in = state_machine.leases_in
        self.counts = NodeCounts()
        """Counters of the node's work, for metrics."""
        self.events = RecentEvents()
        self.min_lease_seconds = math.ceil(1.5 * settings.election_seconds)
        """The minimum TTL in seconds of a granted lease: 1.5 election timeouts, rounded up."""
        self._log = log
        self._state_machine = state_machine
        self._snapshots = snapshots
        self._loop = asyncio.get_running_loop()
        self._lifecycle = Lifecycle(self._loop, run_pass=self._run_pass, give_up=self._give_up)
        self.failed = self._lifecycle.failed
        """The future that receives the node's fatal error."""
        self.failed.add_done_callback(partial(log_invariant_violation, log))
        members = Members.decode(state_machine.membership)
        self._raw = _new_core(settings, log, state_machine, members)
        self._build_membership(members)
        self._build_requests()
        self._build_disk()
        self._build_loops()

    def _build_membership(self, members: Members) -> None:
        settings, raw, lifecycle = self.settings, self._raw, self._lifecycle
        leadership_log = LeadershipLog(self.counts, self.events, raw.term)
        self.removal = OwnRemoval(lambda: leadership_log.has_known_leader)
        self.removed = self.removal.over
        """The future that completes when this node has been removed and may stop."""
        self._membership = Membership(
            raw,
            members,
            node_id=settings.node_id,
            instance_id=settings.instance_id,
            applied_index=self._state_machine.applied_index,
            removal=self.removal,
            events=self.events,
        )
        self.promises = PromiseRecord(settings, raw, self._log, self._state_machine, self._membership)
        self._pending_changes = PendingChanges(self._loop)
        self.membership_changes = MembershipChanges(
            raw, lifecycle, self._membership, self._pending_changes, self.removal
        )
        self.leadership = Leadership(
            raw, lifecycle, self._membership, leadership_log, heartbeat_ticks=settings.heartbeat_ticks
        )
        self._releases = Releases(settings.node_id, settings.instance_id, settings.release)
        self.feature_level = FeatureLevel(raw, self._state_machine, self._membership, self._releases, settings.release)
        self.opening = Opening(lifecycle, self.catch_up, settings.note_caught_up, lambda: bool(self.members.uncounted))

    def _build_requests(self) -> None:
        settings = self.settings
        self._writes = PendingWrites(self._loop, settings.run_id)
        self._barriers = Barriers(settings.run_id)
        self._reads = ReadRounds(self._loop, settings.node_id, settings.run_id, self._state_machine.reader.running)
        self.stale_reads = StaleReads(self._reads, self._state_machine, self._lifecycle, clock=settings.clock)
        self.staleness = self.stale_reads.staleness
        self.rights = Rights(self._raw, self._state_machine, self._lifecycle, self._reads, self._writes)
        self.users_turns = Turns()
        self._space = SpaceMonitor(settings.node_id, settings.quota_bytes, settings.min_free_bytes)
        read = partial(self.read_keyspace, serializable=True)
        self.keyspace = KeyspaceChanges(
            self.write, self._write_own, self.report, self._writes, self.feature_level, read=read, space=self._space
        )
        self.leases = Leases(
            self._raw,
            self._state_machine,
            self._lifecycle,
            self._confirm_leader,
            self.catch_up,
            clock=self._loop.time,
            election_seconds=settings.election_seconds,
        )
        """The lease manager, which renews and expires leases while this node is the leader."""
        self.scans = Scans(self._state_machine, self.catch_up, self.fail)
        """State scans for backups and exports."""
        self.watches = Watches(
            self._state_machine,
            self._lifecycle,
            ask_leader=lambda deadline: self.get(_NO_KEY, deadline),
            random_below=settings.random_below,
            seed=settings.run_id,
            election_seconds=settings.election_seconds,
            progress_seconds=settings.watch_progress_seconds,
        )

    def _build_disk(self) -> None:
        settings, lifecycle = self.settings, self._lifecycle
        self.log_write = LogWrite(self.counts.log_write_seconds, self._loop.time)
        self.disk_space = SpaceUpkeep(self._space, self._state_machine.database, lifecycle, settings.disk_space)
        self.raised_alarms = RaisedAlarms(self.keyspace.write, self.catch_up, lifecycle)
        self.revision_times = RevisionTimes(settings, self._raw, self._state_machine, self.feature_level)
        self.divergence = DivergenceAlarm(settings.node_id)
        self._snapshot_sending = SnapshotSending(
            self._raw, self._log, self._snapshots, lifecycle=lifecycle, counts=self.counts
        )
        self._snapshot_receiving = SnapshotReceiving(
            settings.node_id,
            self._raw,
            self._snapshots,
            lifecycle=lifecycle,
            counts=self.counts,
            events=self.events,
            receive=self._receive,
        )

    def _build_loops(self) -> None:
        settings = self.settings
        pause_detector = PauseDetector(settings.tick_seconds, settings.clock)
        self._main_loop = MainLoop(
            settings=settings,
            raw=self._raw,
            log=self._log,
            state_machine=self._state_machine,
            lifecycle=self._lifecycle,
            watches=self.watches,
            backpressure=self.watches.backpressure,
            writes=self._writes,
            barriers=self._barriers,
            reads=self._reads,
            rights=self.rights,
            changes=self._pending_changes,
            membership=self._membership,
            promises=self.promises,
            leadership=self.leadership,
            leases=self.leases,
            feature_level=self.feature_level,
            snapshot_sending=self._snapshot_sending,
            snapshot_receiving=self._snapshot_receiving,
            log_write=self.log_write,
            pause_detector=pause_detector,
            counts=self.counts,
        )
        self._upkeep = Upkeep(
            settings=settings,
            raw=self._raw,
            state_machine=self._state_machine,
            lifecycle=self._lifecycle,
            pause_detector=pause_detector,
            writes=self._writes,
            barriers=self._barriers,
            reads=self._reads,
            changes=self._pending_changes,
            stale_reads=self.stale_reads,
            membership=self._membership,
            membership_changes=self.membership_changes,
            promises=self.promises,
            leadership=self.leadership,
            quorum_loss=QuorumLossWarning(settings, self._raw, self._log),
            leases=self.leases,
            watches=self.watches,
            feature_level=self.feature_level,
            revision_times=self.revision_times,
            log_write=self.log_write,
            space=self._space,
            disk_space=self.disk_space,
            reclaiming=Reclaiming(self._space, self._state_machine, self._lifecycle),
            compaction=Compaction(
                self._log,
                self._state_machine.database,
                self._snapshots.outgoing,
                self._lifecycle,
                settings.snapshot_catchup_entries,
            ),
            divergence=self.divergence,
            events=self.events,
        )
        self.inbox = PeerInbox(
            self._raw,
            self._lifecycle,
            self._main_loop,
            membership=self._membership,
            promises=self.promises,
            removal=self.removal,
            releases=self._releases,
            feature_level=self.feature_level,
            snapshots=self._snapshot_receiving,
            divergence=self.divergence,
            space=self._space,
            is_founder=settings.is_founder,
            is_id_given=settings.is_id_given,
        )
        """The receiver of peer messages."""

    # These two bind late, because the main loop is built last.

    def _run_pass(self) -> None:
        self._main_loop.run_pass()

    def _receive(self, messages: Sequence[Message]) -> None:
        self._main_loop.receive(messages)

    # Start and stop

    def start(self, transport: Transport) -> None:
        """Start participating in the cluster. `transport` must deliver incoming messages to `inbox`."""
        self._membership.start(transport)
        if self.members.configuration.voters == {self.node_id}:
            # No other node could be elected, so there is no reason to wait for a timeout.
            with self._lifecycle.stops_on_error():
                self._raw.campaign()
        self._upkeep.start(transport)
        self._main_loop.start(transport)
        self.opening.start()

    async def stop(self) -> None:
        """Fail all pending requests and wait for all tasks. The caller then closes the disk and the transport."""
        self._give_up("the node is stopping")
        while self._lifecycle.tasks:
            await asyncio.wait(self._lifecycle.tasks)
        await self._main_loop.join()
        self.failed.cancel()
        self.removed.cancel()

    def fail(self, error: Exception) -> None:
        """Stop the node because of a fatal error."""
        self._lifecycle.fail(error)

    def _give_up(self, why: str) -> None:
        """Stop accepting work and fail all pending requests."""
        self._lifecycle.is_over = True
        self._upkeep.stop()
        self._main_loop.give_up()
        self._writes.fail_all_pending(why)
        self._reads.fail_all_pending(why)
        self._pending_changes.fail_all_pending(why)
        self.watches.end()
        self._lifecycle.release_tick_waiters()
        self._snapshots.abandon()
        self._snapshot_sending.give_up()

    # Writes

    # Callers must not keep an awaited future in a variable. Its exception refers to the frame, which would refer back
    # to the future. That cycle would keep the request in memory until the next garbage collection.

    def put(
        self, key: bytes, value: bytes, deadline: float, client: Client = None
    ) -> asyncio.Future[WriteResult | None]:
        """Set a key, with a request id that this node assigns. See `write` for the result and errors."""
        return self._write_own(CommandKind.PUT, key, value, deadline, None, client)

    def delete(self, key: bytes, deadline: float, client: Client = None) -> asyncio.Future[WriteResult | None]:
        """Delete a key, with a request id that this node assigns. See `write` for the result and errors."""
        return self._write_own(CommandKind.DELETE, key, b"", deadline, None, client)

    def change_users(self, change: UsersChange, deadline: float) -> asyncio.Future[WriteResult | None]:
        """Change users, roles or tokens.

        See `write` for the result and errors. Also raises `ChangeRefused` if the change is too large or the feature
        level does not support users, and `NotApplied` if a concurrent change was applied first.
        """
        self.feature_level.ensure(LEVEL_OF_USERS)
        encoded = change.encode()
        if len(encoded) > MAX_USERS_CHANGE_BYTES:
            raise ChangeRefused(
                f"a change to users and roles of {len(encoded)} bytes exceeds the limit of {MAX_USERS_CHANGE_BYTES}: "
                "split large roles, or grant each role to fewer users"
            )
        return self._write_own(CommandKind.CHANGE_USERS, b"", encoded, deadline)

    def _write_own(  # noqa: PLR0917  a `Callable` type can't declare keyword arguments
        self,
        kind: CommandKind,
        key: bytes,
        value: bytes,
        deadline: float,
        transaction: Transaction | None = None,
        client: Client = None,
    ) -> asyncio.Future[WriteResult | None]:
        self._lifecycle.ensure_running()
        result = self._writes.add_own(kind, key, value, deadline, transaction, client=client)
        self._lifecycle.wake()
        return result

    def write(self, command: Command, deadline: float, client: Client = None) -> asyncio.Future[WriteResult | None]:
        """Apply a command at most once, under its client's request id.

        The future completes when the command is durable on a quorum and applied locally. It yields the result, or None
        if this node did not observe one (see `WriteResult`). Raises `Overloaded`, `NoRoom`, `NotApplied` or
        `OutcomeUnknown`, immediately or from the future. The caller may cancel the future.
        """
        self._lifecycle.ensure_running(may_be_applied=command.retry)
        result = self._writes.add(command, deadline, client)
        self._lifecycle.wake()
        return result

    def unanswered(self, cause: RequestError, *, may_be_applied: bool) -> RequestError:
        """Return the error for a write that was not proposed because `catch_up` raised `cause`, and count it."""
        self._writes.failed += 1
        if isinstance(cause, Overloaded) and not may_be_applied:
            return cause
        return unanswered(self.leadership.why_unanswered(), may_be_applied=may_be_applied)

    # Reads

    def get(self, key: bytes, deadline: float, client: Client = None) -> asyncio.Future[bytes | None]:
        """Start a linearizable read of a key. The future yields its value, or None if it does not exist.

        Raises `Overloaded` or `NotApplied`, immediately or from the future.
        """
        self._lifecycle.ensure_running()
        result = self._reads.add(key, deadline, client=client)
        self._lifecycle.wake()
        return result

    def read_keyspace(
        self, query: KeyspaceQuery[T], deadline: float, *, serializable: bool = False, client: Client = None
    ) -> asyncio.Future[T]:
        """Run a query as a linearizable read or, with `serializable`, on the current local state.

        Raises the query's `RequestError`, the errors of `get`, and `ChangeRefused` if this node's keys have no
        revisions.
        """
        self._lifecycle.ensure_running()
        result = self._reads.add_query(query, deadline, serializable=serializable, client=client)
        self._lifecycle.wake()
        return result

    def report_now(self, query: KeyspaceQuery[T]) -> T | None:
        """Run a `report` query synchronously. Return None if it is large, needs the disk or has a `RequestError`.

        All writes of an entry complete in one event loop iteration, so large ranges must queue with the other reads.
        """
        return self._state_machine.reader.read_now(query)

    async def report(self, query: KeyspaceQuery[T], deadline: float, client: Client = None) -> T:
        """Run a query that builds the response to a locally applied write.

        Raises `NotReported` if the query is too costly, and `OutcomeUnknown` if it can't run.
        """
        try:
            return await self.read_keyspace(query, deadline, serializable=True, client=client)
        except TooCostly as cause:
            raise NotReported(f"the write was applied, but has no response: {cause}") from None
        except (NotApplied, Overloaded) as cause:
            raise OutcomeUnknown(f"the write was applied, but its response could not be read: {cause}") from None

    async def catch_up(self, deadline: float) -> None:
        """Wait until all writes acknowledged before the call are applied locally. See `get` for errors."""
        await self.get(_NO_KEY, deadline)

    def _confirm_leader(self, deadline: float) -> asyncio.Future[int]:
        self._lifecycle.ensure_running()
        self._lifecycle.wake()
        return self._reads.add_confirmation(deadline)

    # Status

    @property
    def leader_id(self) -> int:
        """The id of the current leader; 0 if unknown."""
        return self._raw.leader_id

    @property
    def revision(self) -> int:
        """The latest revision on this node; 0 below `LEVEL_OF_REVISIONS`."""
        revisions = self._state_machine.revisions()
        return 0 if revisions is None else revisions.latest

    @property
    def leads(self) -> bool:
        """Whether this node considers itself the leader."""
        return self._raw.leads

    @property
    def term(self) -> int:
        """This node's current term."""
        return self._raw.term

    @property
    def members(self) -> Members:
        """The members as of the applied index. A new object after each change."""
        return self._membership.members

    @property
    def peer_addresses(self) -> Mapping[int, str]:
        """The Raft addresses that this node uses for its peers, by node id. May be newer than `members`."""
        return self._membership.peer_addresses

    @property
    def replaced_addresses(self) -> Mapping[int, str]:
        """Fallback Raft addresses of members, in case the membership record is wrong."""
        return self._membership.replaced_addresses

    def set_withheld(self, *, is_withheld: bool) -> None:
        """Set whether the cluster serves no clients until more members have its state.

        While set, the lease clock is paused and snapshots have priority.
        """
        self.leases.are_paused = self._state_machine.database.are_snapshots_urgent = is_withheld

    def note_address(self, peer: int, instance_id: int, raft_address: str) -> None:
        """Record a peer's discovered address, unless the node has stopped."""
        if not self._lifecycle.is_over:
            self._membership.note_address(peer, instance_id, raft_address)

    def has_other_process(self, node_id: int, instance_id: int, run_id: int) -> bool:
        """Return whether this instance of a member is known to be running under a different run id."""
        if (node_id, instance_id) == (self.node_id, self.settings.instance_id):
            return run_id not in (0, self.settings.run_id)
        return self._membership.has_other_process(node_id, instance_id, run_id)

    def status(self) -> Status:
        """Return the status of the core."""
        return self._raw.status()

    @property
    def load(self) -> Load:
        """The current request counts, and the sizes of the log and the history."""
        return Load(
            writes_pending=len(self._writes),
            writes_failed=self._writes.failed,
            reads_pending=len(self._reads),
            read_rounds=self._reads.rounds,
            snapshots_created=self._snapshots.outgoing.created,
            first_index=self._log.first_index(),
            unflushed_bytes=self._state_machine.database.unflushed_bytes,
            commit_seconds=self._state_machine.database.commit_seconds,
            puts=self._state_machine.puts,
            revisions=self._state_machine.revisions(),
            history_bytes=self._state_machine.history_size.kept_bytes,
            history_seconds=self._upkeep.history.kept_seconds,
        )

    def database_property(self, name: str) -> int | None:
        """Return an integer RocksDB property by its name without the `rocksdb.` prefix, or None if unknown."""
        return self._state_machine.database.property_value(name)


def _new_core(settings: NodeSettings, log: RaftLog, state_machine: StateMachine, members: Members) -> RawNode:
    return RawNode(
        settings.node_id,
        log,
        hard_state=log.hard_state,
        configuration=members.configuration,
        applied=state_machine.applied_index,
        settings=Settings(
            election_ticks=settings.election_ticks,
            heartbeat_ticks=settings.heartbeat_ticks,
            lease_reads=settings.lease_reads,
        ),
        random_below=settings.random_below,
        must_settle=changes_permissions,
    )
