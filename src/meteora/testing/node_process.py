"""The process of a simulated machine: it does what `meteora.server.assembly` does.

It knows or gets an identity, founds or joins a cluster, opens its disk, replays, and runs a `Node` until that is
stopped, fails, or is removed.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from meteora.config import NodeConfig
from meteora.errors import ChangeRefused, Corruption, DataDirectoryError, JoinRefused, RequestError, StorageError
from meteora.node import Member, Node, NodeSettings, Removal
from meteora.node.disk.recovery import create_cluster, replay
from meteora.node.disk.snapshots import Snapshots
from meteora.pb import common_pb2, peer_pb2
from meteora.retention import DEFAULT_HISTORY, parse_retention
from meteora.server.directory_notes import PromiseNotes, note_failure
from meteora.server.membership.finding import ANSWER_SECONDS, PeerSearch
from meteora.server.membership.joining import ASK_AGAIN_SECONDS, keep_address_recorded
from meteora.server.startup import ensure_no_copy, ensure_usable
from meteora.state.installation import INCOMING, remove_leftovers
from meteora.state.machine import StateMachine
from meteora.storage.data_directory import DataDirectory, read_identity
from meteora.storage.disk_space import DiskSpace
from meteora.storage.durable_files import make_directory
from meteora.storage.raft_log import RaftLog
from meteora.storage.segments import read_last_state
from meteora.testing.checked_disk import CheckedLogWriter, CheckedStateMachine
from meteora.testing.databases import SimulatedReceiver, open_simulated_log
from meteora.testing.disk import FIRST_STATE, NoLock, PowerLost, SimulatedThread
from meteora.testing.loop import Process
from meteora.testing.network import ConnectionRefused, SimulatedTransport
from meteora.transport.interface import Identity

if TYPE_CHECKING:
    from meteora.testing.cluster import Cluster, Machine

TICK_SECONDS = 0.1
ELECTION_TICKS = 10
HEARTBEAT_TICKS = 1
"""The defaults of a real node."""

WATCH_PROGRESS_SECONDS = 2.0
"""Much less than the default, so that it happens."""

MIN_FREE_BYTES = 256 << 20
"""Free space of a disk whose state has `Conditions.disk_bytes`."""

JOIN_ATTEMPT_SECONDS = 5.0
JOIN_PAUSE_SECONDS = 0.5


class NodeProcess:
    """One process, from its start to its end. It may be killed at any step."""

    def __init__(self, machine: "Machine", cluster: "Cluster", process: Process) -> None:
        self._machine = machine
        self._cluster = cluster
        self._process = process
        self._stored = DataDirectory(NoLock(machine.disk.root), identity=read_identity(machine.disk.root))
        self._promise_notes = PromiseNotes(self._stored)
        self._run_id = cluster.random.getrandbits(63) + 1

    def begin(self, joins: bool, ended: "Callable[[asyncio.Task[None]], None]") -> None:
        """Start; `ended` is called at the end, unless the process is killed before."""
        task = asyncio.ensure_future(self._run(joins))
        task.add_done_callback(ended)

    async def _run(self, joins: bool) -> None:
        machine, network = self._machine, self._cluster.network
        was_member = machine.directory.cluster_id != 0
        await self._know_cluster(joins)
        log, state_machine = await machine.disk.guarded(self._open_disk)
        node = self._new_node(log, state_machine)
        transport = SimulatedTransport(network, self._process, self._identity(), node.inbox, machine.chunk_bytes)
        transport.on_send = partial(self._cluster.sent, machine)
        places = () if machine.is_told_nothing else self._cluster.addresses()
        search = PeerSearch(node, machine.directory.cluster_id, places, transport.disconnected, self._ask_who)
        if was_member:
            await self._ensure_no_copy(node, search)
        stop = machine.show(node)
        node.start(transport)
        network.endpoints[machine.raft_address] = transport
        ends: tuple[asyncio.Future[Any], ...] = (node.failed, node.removed, stop)
        beside = asyncio.ensure_future(self._run_beside(node, search))
        beside.add_done_callback(_raise_error)
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        beside.cancel()
        await self._step_back(node)
        await self._close(node, transport, log, state_machine)

    async def _ensure_no_copy(self, node: Node, search: PeerSearch) -> None:
        machine = self._machine
        try:
            await ensure_no_copy(NodeConfig(data_directory=self._stored.path), self._stored, node, search)
        except PowerLost:
            await machine.disk.guarded(machine.disk.step)
        except DataDirectoryError as error:
            if not machine.directory.is_copy:
                self._cluster.invariants.fail("a whole directory keeps its promises", f"{machine.name}: {error}")
            raise

    async def _run_beside(self, node: Node, search: PeerSearch) -> None:
        """Find the others, and be found, wherever they are. Note their promises."""
        await asyncio.gather(search.run(), self._confirm_membership(node), self._promise_notes.keep_current(node))

    async def _confirm_membership(self, node: Node) -> None:
        """As `meteora.server.startup`."""
        while not node.members.by_id:
            await asyncio.sleep(ASK_AGAIN_SECONDS)
            if not await self._is_admitted():
                node.removal.note(Removal.WHILE_DOWN)
                return
        await keep_address_recorded(node, self._member, self._is_admitted)

    async def _is_admitted(self) -> bool:
        try:
            await self._join()
        except JoinRefused:
            return False
        return True

    async def _ask_who(self, address: str, request: peer_pb2.MeetReq) -> peer_pb2.MeetReply | None:
        async def meet(machine: "Machine") -> peer_pb2.MeetReply:
            return machine.meet(request)

        neighbour = self._machine.neighbour
        if neighbour is not None and neighbour.raft_address == address:
            return neighbour.meet(request)
        with suppress(ConnectionRefused, TimeoutError, RequestError):
            return await self._cluster.call(self._process, self._machine.raft_address, address, meet, ANSWER_SECONDS)
        return None

    async def _step_back(self, node: Node) -> None:
        failed = node.failed.exception() if node.failed.done() else None
        if failed is not None:
            self._cluster.node_failed(self._machine, failed)
            await self._machine.disk.guarded(note_failure, self._stored, node.failed)
        elif node.removed.done():
            self._cluster.trace(f"{self._machine.name} is removed: {node.removed.result().value}")
            self._machine.directory.is_removed = True
        elif node.leads:
            await node.leadership.hand_over(2.0)

    async def _close(
        self, node: Node, transport: SimulatedTransport, log: RaftLog, state_machine: StateMachine
    ) -> None:
        self._cluster.network.endpoints.pop(self._machine.raft_address, None)
        await transport.snapshots.close()
        await node.stop()
        await transport.close()
        await self._machine.disk.guarded(log.close)
        # A disk that has failed may fail again; the next start finds out what is left.
        with suppress(StorageError):
            await self._machine.disk.guarded(state_machine.close)

    async def _know_cluster(self, joins: bool) -> None:
        machine, directory, stored = self._machine, self._machine.directory, self._stored
        guarded = machine.disk.guarded
        ensure_usable(NodeConfig(data_directory=stored.path), stored)
        identity = stored.identity
        if identity is None:
            identity = await guarded(stored.create_identity, machine.node_id, directory.instance_id)
        if directory.cluster_id not in (0, identity.cluster_id):
            self._cluster.invariants.fail("a member keeps its identity", f"{machine.name} has {identity}")
        if not identity.cluster_id:
            cluster_id = await (self._join() if joins else self._found())
            if joins:
                await guarded(stored.begin_catch_up)
            identity = await guarded(partial(stored.set_cluster, cluster_id, founder=not joins))
        # As `RaftLog.open`. This also fsyncs a rename that a killed process has left.
        await guarded(make_directory, stored.raft_path)
        directory.cluster_id = identity.cluster_id

    async def _found(self) -> int:
        log = self._open_log(0)
        await create_cluster(log, self._machine.node_id, self._member(), self._machine.release.level)
        await self._machine.disk.guarded(log.close)
        return self._cluster.cluster_id

    async def _join(self) -> int:
        machine, cluster, member = self._machine, self._cluster, self._member()
        address = common_pb2.NodeAddress(kv_address=member.kv_address, raft_address=member.raft_address)
        request = peer_pb2.JoinReq(
            node_id=machine.node_id,
            address=address,
            instance_id=member.instance_id,
            level=machine.release.level,
            run_id=self._run_id,
            replaces=machine.directory.former_instance_id is not None,
            former_instance_id=machine.directory.former_instance_id,
        )
        while True:
            at = cluster.random.choice(cluster.addresses())
            try:
                return await cluster.call(
                    self._process, machine.raft_address, at, lambda there: there.admit(request), JOIN_ATTEMPT_SECONDS
                )
            except ChangeRefused as refusal:
                raise JoinRefused(str(refusal)) from refusal
            except (TimeoutError, ConnectionRefused, RequestError):
                await asyncio.sleep(JOIN_PAUSE_SECONDS)

    def _member(self) -> Member:
        machine = self._machine
        return Member(machine.kv_address, machine.raft_address, machine.directory.instance_id)

    def _identity(self) -> Identity:
        machine, directory = self._machine, self._machine.directory
        address, release = machine.raft_address, machine.release
        return Identity(directory.cluster_id, machine.node_id, directory.instance_id, address, release, self._run_id)

    def _open_disk(self) -> tuple[RaftLog, StateMachine]:
        disk = self._machine.disk
        # As the log says, which may have more than was synced.
        name = read_last_state(disk.log_files).state_directory or FIRST_STATE
        state_path = disk.root / name
        if name != FIRST_STATE and not state_path.is_dir():
            raise Corruption(f"simulated: {state_path}, which holds the state, is gone")
        state_machine = self._machine.state_machine = CheckedStateMachine(self._machine, self._cluster, state_path)
        log = self._open_log(state_machine.applied_index)
        replay(log, state_machine)
        log.release(state_machine.applied_index)
        remove_leftovers(disk.root, state_path)
        return log, state_machine

    def _open_log(self, applied_index: int) -> RaftLog:
        machine, cluster = self._machine, self._cluster
        try:
            return open_simulated_log(
                machine.disk,
                cluster.random,
                applied_index,
                cache_bytes=machine.cache_bytes,
                segment_bytes=machine.segment_bytes,
                new_writer=partial(CheckedLogWriter, machine, cluster),
            )
        except Corruption as error:
            if not machine.disk.has_corrupted_read:
                cluster.invariants.fail("a whole log opens", f"{machine.name}: {error}")
            raise

    def _new_node(self, log: RaftLog, state_machine: StateMachine) -> Node:
        machine, disk, random = self._machine, self._machine.disk, self._cluster.random
        conditions = self._cluster.conditions
        settings = NodeSettings(
            node_id=machine.node_id,
            instance_id=machine.directory.instance_id,
            session_id=self._run_id,
            tick_seconds=TICK_SECONDS,
            election_ticks=ELECTION_TICKS,
            heartbeat_ticks=HEARTBEAT_TICKS,
            lease_reads=self._cluster.lease_reads,
            clock=self._seconds_awake_or_not,
            snapshot_catchup_entries=self._cluster.snapshot_catchup_entries,
            watch_progress_seconds=WATCH_PROGRESS_SECONDS,
            release=machine.release,
            is_founder=self._stored.identity is not None and self._stored.identity.founder,
            note_caught_up=partial(disk.guarded, self._stored.end_catch_up) if self._stored.is_catching_up else None,
            known_promises=self._promise_notes.noted,
            wall_clock=self._cluster.loop.wall_clock,
            history=parse_retention(
                f"{conditions.history_seconds}s" if conditions.history_seconds else DEFAULT_HISTORY
            ),
            quota_bytes=conditions.quota_bytes,
            min_free_bytes=MIN_FREE_BYTES if conditions.disk_bytes else 0,
            disk_space=self._disk_space,
            random_below=lambda bound: random.randrange(max(1, bound // self._cluster.timeout_likeness)),
        )
        thread = SimulatedThread(disk, random)
        snapshots = Snapshots(disk.root, log, state_machine, thread)
        snapshots.incoming.receiver = SimulatedReceiver(disk.root / INCOMING, thread, disk)
        return Node(settings, log, state_machine, snapshots)

    def _disk_space(self) -> DiskSpace:
        """Measure a disk on which only the state takes space. Its reserve is never used up."""
        size_bytes = self._cluster.conditions.disk_bytes
        used_share = min(self._machine.state_machine.database.stored_bytes / size_bytes, 1.25)
        return DiskSpace(int(MIN_FREE_BYTES * (3 - 2 * used_share)), 3 * MIN_FREE_BYTES)

    def _seconds_awake_or_not(self) -> float:
        """As the clock that `meteora.node.pause_detector` reads."""
        return self._process.local_time() + self._process.suspended_seconds


def _raise_error(task: "asyncio.Future[None]") -> None:
    if not task.cancelled():
        task.result()
