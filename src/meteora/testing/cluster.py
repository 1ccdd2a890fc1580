"""A simulated cluster and its machines, which run real nodes on simulated disks.

A machine's process can be killed at any step. Its data directories survive.
"""

import asyncio
import shutil
import tempfile
import weakref
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from copy import copy
from math import inf
from pathlib import Path
from random import Random
from typing import TypeVar

from meteora.config import NodeConfig
from meteora.errors import (
    ClaimedByOtherCluster,
    DataDirectoryError,
    DirectoryDamaged,
    JoinRefused,
    NotApplied,
    RequestError,
    StorageError,
)
from meteora.features import OWN_RELEASE
from meteora.node import Node
from meteora.pb import common_pb2, peer_pb2, raft_pb2
from meteora.raft.core import Raft, Settings
from meteora.raft.entry import Entry
from meteora.raft.leader import Leader
from meteora.raft.log import Log
from meteora.raft.membership import ConfChange, Configuration
from meteora.raft.message import Message
from meteora.raft.text import configuration_text, entry_text, message_text
from meteora.server.local_member import LocalMember
from meteora.server.membership.cluster import Cluster as Membership
from meteora.server.membership.founding import Newcomer
from meteora.server.requests.call import OwnCall
from meteora.state.command import Command, CommandKind
from meteora.state.records import State
from meteora.state.result import Applied
from meteora.state.sessions import MAX_SESSIONS
from meteora.storage.identity import Identity, read_identity
from meteora.storage.log_frames import BLOCK_BYTES
from meteora.testing.checked_disk import CheckedStateMachine
from meteora.testing.conditions import Conditions
from meteora.testing.disk import Disk
from meteora.testing.invariants import Invariants
from meteora.testing.loop import Process, SimulatedLoop
from meteora.testing.network import ConnectionRefused, Network, SimulatedTransport
from meteora.testing.node_process import NodeProcess
from meteora.testing.replay import Replay

UPGRADE_RATE = 0.5
"""Default probability that a machine upgrades to the current release when it starts."""

CHANGE_SECONDS = 5.0
"""Default timeout for a membership change, in seconds."""

T = TypeVar("T")


class Directory:
    """A data directory, which determines a machine's identity as a member."""

    def __init__(self, name: str, random: Random, root: Path) -> None:
        """Create an empty data directory with its files in `root`."""
        self.name = name
        self.disk = Disk(random, root)
        self.instance_id = 0
        """The instance id; 0 until the directory has an identity."""
        self.cluster_id = 0
        """The cluster id; 0 until the node has bootstrapped or joined a cluster."""
        self.is_removed = False
        self.is_copy = False
        self.is_from_new_cluster = False
        """Whether its node gets `--initial-cluster-state new` when it starts with `--initial-cluster`."""
        self.auto_replace = False
        """Whether the node has `--auto-replace`. Cleared once the node has replaced its old instance."""
        self.successor: Directory | None = None
        """The directory that is waiting to replace this one. The machine switches to it after this one's removal."""


class Machine:
    """A node's machine: a data directory and, while the machine is up, a process."""

    def __init__(self, cluster: "Cluster", node_id: int, neighbour: "Machine | None" = None) -> None:
        """Create a stopped machine. With `neighbour`, it represents a second set of ports on that host."""
        self.node_id = node_id
        self.neighbour = neighbour
        self.raft_address = f"n{node_id}:{7002 if neighbour else 7001}"
        self.kv_address = f"n{node_id}:{5002 if neighbour else 5001}"
        self._cluster = cluster
        self.moves = 0
        self.directory = self._new_directory()
        self.disks = [self.disk]
        """All disks that the machine has used. Acknowledgements from an old disk may still be in flight."""
        self.process: Process | None = None
        self._is_stop_requested = False
        self.node: Node | None = None
        self.newcomer: Newcomer | None = None
        """The service on the Raft port while the node has no cluster and is discovering its peers."""
        self._membership: Membership
        self.log: Log
        self._core: Raft
        self._checked_at: tuple[object, ...] = ()
        """The Raft state at the last invariant check."""
        self.state_machine: CheckedStateMachine
        self._stop: asyncio.Future[None]
        self.stall_until = 0.0
        """The true time until which the state machine's database stalls writes."""
        self.flush_bytes = cluster.random.choice([2_000, 20_000, 200_000])
        self.cache_bytes = cluster.random.choice([0, 2_000, 1 << 20])
        self.segment_bytes = cluster.random.choice([3, 20, 300]) * BLOCK_BYTES
        self.table_bytes = cluster.random.choice([300, 5_000, 1 << 20])
        self.chunk_bytes = cluster.random.choice([100, 2_000, 1 << 18])
        self._limits = self._draw_limits()
        self.peers_to_ask: Sequence[str] = ()
        """The peer addresses that the node was last started with."""
        self.starts_without_peers = False
        """Whether to omit the peer addresses (`-p` or `--initial-cluster`) even when starting with `joins`."""
        self.release = cluster.first_release
        """The release that the machine runs."""

    def _draw_limits(self) -> Settings:
        """Choose random Raft limits. Some are so low that the node reaches them constantly."""
        choose, timing = self._cluster.random.choice, NodeConfig().timing
        return Settings(
            election_ticks=timing.election_ticks,
            heartbeat_ticks=timing.heartbeat_ticks,
            max_append_bytes=choose([1, 300, 1 << 20]),
            max_inflight_messages=choose([1, 4, 256]),
            max_inflight_bytes=choose([1_000, 16 << 20]),
            max_uncommitted_bytes=choose([2_000, 64 << 20]),
            max_apply_bytes=choose([1, 1_000, 4 << 20]),
            lease_reads=self._cluster.lease_reads,
        )

    def _new_directory(self) -> Directory:
        prefix = f"n{self.node_id}#"
        name = prefix + str(1 + sum(each.startswith(prefix) for each in self._cluster.disks))
        directory = Directory(name, self._cluster.random, self._cluster.files / name)
        directory.disk.power_lost = self.kill
        self._cluster.disks[name] = directory.disk
        return directory

    # Implementation of meteora.testing.invariants.Member

    @property
    def name(self) -> str:
        """The name of the current data directory."""
        return self.directory.name

    @property
    def disk(self) -> Disk:
        """The disk of the current data directory."""
        return self.directory.disk

    @property
    def term(self) -> int:
        """The current Raft term."""
        return self._core.term

    @property
    def is_leader(self) -> bool:
        """Whether the node is running and considers itself the leader."""
        return self.node is not None and isinstance(self._core.role, Leader)

    @property
    def configuration(self) -> Configuration:
        """The current Raft configuration."""
        return self._core.configuration

    @property
    def is_non_member(self) -> bool:
        """Whether the Raft core considers this instance a non-member, and therefore does not vote."""
        return self._core.is_non_member

    def holders(self, index: int, term: int) -> list[int]:
        """Return the ids of the machines that have made an entry durable."""
        machines = self._cluster.machines.values()
        return [each.node_id for each in machines if any(disk.holds(index, term) for disk in each.disks)]

    def _check_invariants(self) -> None:
        """Check the invariants after a step, if the term, role, commit index or applied index has changed."""
        core = self._core
        state = (core.term, core.role, core.log.committed, core.log.applied)
        if state != self._checked_at:
            self._checked_at = state
            self._cluster.invariants.check_member(self)
        self._cluster.invariants.raise_violation()

    # Final checks

    @property
    def state(self) -> dict[bytes, bytes]:
        """All key-value pairs in the state machine's database."""
        return self.state_machine.pairs

    def describe(self) -> str:
        """Return a human-readable status."""
        if self.process is None:
            return "removed" if self.directory.is_removed else "down"
        return repr(self._core) + f" {configuration_text(self._core.configuration)}" if self.node else "starting"

    # External control

    @property
    def cluster(self) -> "Cluster":
        """The cluster that the machine belongs to."""
        return self._cluster

    @property
    def is_up(self) -> bool:
        """Whether its process is alive, paused or not."""
        return self.process is not None

    @property
    def is_newcomer(self) -> bool:
        """Whether the node must still join or bootstrap a cluster."""
        return not self.directory.cluster_id or self.directory.is_removed or self.directory.auto_replace

    @property
    def is_stopping(self) -> bool:
        """Whether a graceful shutdown is in progress."""
        return self.is_up and self._is_stop_requested

    @property
    def is_recorded(self) -> bool:
        """Whether the node is running, and its own member list has its current instance id and address."""
        known = None if self.node is None else self.node.members.by_id.get(self.node_id)
        own = self.directory.instance_id, self.raft_address
        return known is not None and (known.instance_id, known.raft_address) == own

    def connected_peers(self) -> set[int]:
        """Return the ids of the peers to which the node has an open stream."""
        transport = self._cluster.network.endpoints.get(self.raft_address)
        if self.node is None or not isinstance(transport, SimulatedTransport):
            return set()
        return self.node.peer_addresses.keys() - set(transport.disconnected())

    def start(self, *, joins: bool = True) -> None:
        """Start a new process. A node that is not a member joins or bootstraps a cluster."""
        cluster = self._cluster
        assert self.process is None
        if self.directory.is_removed and self.directory.successor is not None:
            self.use(self.directory.successor)
        if self.directory.is_removed:
            self.directory.is_from_new_cluster = False
            identity = read_identity(self.disk.root)
            # A node that knows of its removal moves its old state aside itself.
            if identity is None or not identity.removed:
                self.replace_disk()
        # A cluster may legitimately reject a joining node that runs an older release, so upgrade that node.
        is_newcomer = joins and self.is_newcomer
        has_new = any(machine.release == OWN_RELEASE for machine in cluster.machines.values())
        if cluster.upgrades.random() < cluster.upgrade_rate or (is_newcomer and has_new):
            self.release = OWN_RELEASE
        self._is_stop_requested = False
        self.process = cluster.loop.new_process(self.name, cluster.random.uniform(0, 1e6), cluster.new_clock_rate())
        cluster.trace(f"{self.name} starts")
        cluster.loop.call_in(self.process, 0.0, NodeProcess(self, cluster, self.process).begin, joins, self._ended)

    def restart(self) -> None:
        """Kill the process, and start another one."""
        self.kill()
        self.start()

    def identify(self, identity: Identity) -> None:
        """Record the directory's durable identity, and check its cluster id."""
        cluster, directory = self._cluster, self.directory
        if directory.cluster_id not in (0, identity.cluster_id):
            cluster.invariants.fail("a member keeps its identity", f"{self.name} has {identity}")
        if identity.cluster_id and cluster.cluster_id not in (0, identity.cluster_id):
            cluster.invariants.fail("one cluster, one history", f"{self.name} has bootstrapped a second cluster")
        directory.instance_id, directory.cluster_id = identity.instance_id, identity.cluster_id
        cluster.cluster_id = cluster.cluster_id or identity.cluster_id
        directory.auto_replace &= not identity.cluster_id

    def upgrade(self) -> None:
        """Upgrade to the current release, and restart the process if it was running."""
        was_up = self.is_up
        self.kill()
        self.release = OWN_RELEASE
        if was_up:
            self.start()

    def move(self, address: str = "") -> None:
        """Move a stopped machine to `address`, or by default to an unused address.

        The node announces the address at its next start, and its peers must rediscover it.
        """
        assert not self.is_up
        self.moves += not address
        self.raft_address = address or f"n{self.node_id}-{self.moves}:7001"
        self._cluster.trace(f"{self.name} moves to {self.raft_address}")

    def kill(self) -> None:
        """Kill the process, as SIGKILL or a power loss would."""
        if self.process is not None:
            self._cluster.trace(f"{self.name} is killed")
            self._gone()

    def lose(self) -> None:
        """Kill the process, and mark its directory as permanently lost. A later start creates a new instance."""
        self.kill()
        self.directory.is_removed, self.directory.successor = True, None

    def replace_disk(self, *, auto_replace: bool = False) -> None:
        """Give the machine an empty data directory with the given `auto_replace` setting."""
        self.use(self._new_directory())
        self.directory.auto_replace = auto_replace

    def use(self, directory: Directory, successor: Directory | None = None) -> None:
        """Attach a directory to this stopped machine. No other machine may be using the directory."""
        self.directory = directory
        directory.successor = successor or directory.successor
        self.disk.power_lost = self.kill
        self.disks.append(self.disk)

    def copy_directory(self) -> Directory:
        """Return a point-in-time copy of the data directory."""
        copy = self._new_directory()
        copy.disk.copy_from(self.disk)
        copy.instance_id, copy.cluster_id, copy.is_copy = self.directory.instance_id, self.directory.cluster_id, True
        return copy

    def _gone(self) -> None:
        assert self.process is not None
        self.process.kill()
        self.process.after_step = None
        self.process = self.node = self.newcomer = None
        self._cluster.network.endpoints.pop(self.raft_address, None)
        self.crash_disk()

    def crash_disk(self) -> None:
        """Simulate a crash on the disk, which may lose unsynced data, and check the log."""
        self.disk.crash()
        if self.disk.damage:
            self._cluster.invariants.fail("the log survives a power loss", f"{self.name}: {self.disk.damage}")

    def stop(self) -> None:
        """Request a graceful shutdown, as SIGTERM would. Do nothing unless the node is running."""
        if self.process is not None and self.node is not None and not self._stop.done():
            self._is_stop_requested = True
            self._cluster.loop.call_in(self.process, 0.0, _settle, self._stop, self._stop.set_result, None)

    # Methods that run in the machine's process

    def _ended(self, task: "asyncio.Task[None]") -> None:
        error = task.exception()
        if error is not None and not isinstance(error, StorageError | JoinRefused | DataDirectoryError):
            raise error
        why = f": {self._cluster.error_text(error)}" if error else ""
        self._cluster.trace(f"{self.name} exited{why}")
        # A node whose join was rejected can only restart with an empty directory.
        self.directory.is_removed |= isinstance(error, JoinRefused)
        self._gone()
        if self.directory.is_removed and self.directory.successor is not None:
            self.start()

    def show(self, member: LocalMember) -> "asyncio.Future[None]":
        """Expose a started node to clients and invariant checks. Return the future that signals shutdown."""
        assert self.process is not None
        node, self._membership = member.node, member.cluster
        self._stop = asyncio.get_running_loop().create_future()
        self._core = node._raw._raft  # noqa: SLF001  the invariants inspect private state
        self._core.settings = self._limits
        self.log = self._core.log
        self.node = node
        self._cluster.invariants.restarted(self)
        self._checked_at = ()
        self.process.after_step = self._check_invariants
        return self._stop

    def stall_seconds(self) -> float:
        """Return the database's write delay: infinite during a write stall on a running node, otherwise 0."""
        # Never stall during startup, when the node waits for its database without advancing simulated time.
        return inf if self.node is not None and self.stall_until > self._cluster.loop.now else 0.0

    # Services

    def membership(self) -> Membership:
        """Return the membership service. Raises `NotApplied` while the node is starting."""
        self._serving()
        return self._membership

    async def admit(self, request: peer_pb2.JoinReq) -> None:
        """Handle `PeerService.Join`."""
        deadline = asyncio.get_running_loop().time() + CHANGE_SECONDS
        await self.membership().join(request, OwnCall(deadline, was_forwarded=True))

    async def change_membership(
        self, request: raft_pb2.ConfChange, timeout_seconds: float = CHANGE_SECONDS
    ) -> common_pb2.State:
        """Handle `RaftService.ChangeConfig`."""
        deadline = asyncio.get_running_loop().time() + timeout_seconds
        return await self.membership().change(request, OwnCall(deadline, was_forwarded=True))

    async def change_roles(self, change: ConfChange) -> None:
        """Change several roles at once, which no API offers. Do nothing if one of the members was removed."""
        node, deadline = self._serving(), asyncio.get_running_loop().time() + CHANGE_SECONDS
        await node.membership_changes.wait_for_pending_change(deadline)
        if all(each.node_id in node.members.by_id for each in change.changes):
            await node.membership_changes.make(change, deadline)

    async def write_anonymously(self, kind: CommandKind, key: bytes, value: bytes, timeout_seconds: float) -> None:
        """Handle `KvService.Put` or `Delete` without a request id."""
        deadline = asyncio.get_running_loop().time() + timeout_seconds
        node = self._serving()
        await (node.put(key, value, deadline) if kind is CommandKind.PUT else node.delete(key, deadline))

    async def write(self, command: Command, timeout_seconds: float) -> None:
        """Handle `KvService.Put` or `Delete` with a request id."""
        await self._serving().write(command, asyncio.get_running_loop().time() + timeout_seconds)

    async def get(self, key: bytes, timeout_seconds: float) -> bytes | None:
        """Handle `KvService.Get`, and check that the read is not stale."""
        node, committed_index = self._serving(), self._cluster.invariants.committed_index
        value = await node.get(key, asyncio.get_running_loop().time() + timeout_seconds)
        if node is self.node:
            self._cluster.invariants.was_read(self, self.state_machine.applied_index, committed_index)
        return value

    async def hand_over(self) -> None:
        """Try to transfer leadership, if this node is the leader."""
        await self._serving().leadership.hand_over(2.0)

    def campaign(self) -> None:
        """Make the node campaign, if it is eligible, as if its election timeout had elapsed."""
        if self.node is not None and self.process is not None and not self.is_leader:
            raw, wake = self.node._raw, self.node._lifecycle.wake  # noqa: SLF001  no public API forces an election
            self._cluster.loop.call_in(self.process, 0.0, raw.campaign)
            self._cluster.loop.call_in(self.process, 0.0, wake)

    def _serving(self) -> Node:
        if self.node is None:
            raise NotApplied("the node is starting")
        return self.node


class Cluster:
    """The machines and their shared event loop, random generator, network and invariant checker."""

    def __init__(self, loop: SimulatedLoop, random: Random, write_trace: Callable[[str], None] | None) -> None:
        self.loop = loop
        self.random = random
        self.upgrades = Random(repr(random.getstate()))
        """The random generator for releases. It is separate, so that it does not disturb other random choices."""
        self.first_release = OWN_RELEASE
        """The initial release of new machines. Upgrades lead to `OWN_RELEASE`."""
        self.upgrade_rate = UPGRADE_RATE
        self.faults: Counter[str] = Counter()
        self.invariants = Invariants()
        self.keyspace = Replay(self.invariants.fail)
        self.network = Network(loop, random, self.faults)
        self.network.on_delivery = self._delivered
        self.machines: dict[int, Machine] = {}
        self.cluster_id = 0
        """The cluster id; 0 until a node has bootstrapped the cluster."""
        self.clock_skew = 0.0
        """Maximum deviation of a new process's clock rate from true time, as a fraction."""
        self.jitter_divisor = 1
        """Divisor of the election timeout jitter. Larger values cause more split votes."""
        self.lease_reads = False
        """Whether all nodes use lease reads, which must tolerate a clock rate error of up to 10%."""
        self.max_sessions = MAX_SESSIONS
        """Maximum number of client sessions in each state machine."""
        self.snapshot_catchup_entries = 5_000
        """The value of `NodeSettings.snapshot_catchup_entries` for all nodes."""
        self.histories = [self]
        """All clusters of the run, in creation order."""
        self.rival: Cluster | None = None
        """The second cluster that a member bootstrapped after losing its disk, if any."""
        self.conditions = Conditions()
        self.installed_snapshots = 0
        self.disks: dict[str, Disk] = {}
        """All disks of the run, by the name of their directory."""
        self.files = Path(tempfile.mkdtemp(prefix="meteora-simulation-", dir=_fastest_directory())).resolve()
        """The temporary directory for real files. It is deleted when the run's first `Cluster` is garbage-collected."""
        weakref.finalize(self, shutil.rmtree, self.files, ignore_errors=True)
        self._write_trace = write_trace

    def add_machine(self) -> Machine:
        """Add a machine with the next free node id, and return it."""
        machine = Machine(self, max(self.machines, default=0) + 1)
        self.machines[machine.node_id] = machine
        return machine

    def new_empty_cluster(self) -> "Cluster":
        """Return a new cluster with the same network, conditions and addresses. Its machines are down and empty."""
        other = copy(self)
        other.invariants = Invariants()
        other.keyspace = Replay(other.invariants.fail)
        other.cluster_id = 0
        other.first_release, other.installed_snapshots, other.machines = OWN_RELEASE, 0, {}
        for machine in self.machines.values():
            twin = other.add_machine()
            twin.raft_address, twin.moves = machine.raft_address, machine.moves
            twin.lose()
        self.histories.append(other)
        return other

    def forget(self) -> None:
        """Drop the references to all machines and disks at the end of a run."""
        for each in self.histories:
            each.machines.clear()
        self.disks.clear()
        self.network.endpoints.clear()

    def new_clock_rate(self) -> float:
        """Return a random clock rate within `clock_skew` of 1."""
        return 1 + self.random.uniform(-self.clock_skew, self.clock_skew)

    def addresses(self) -> list[str]:
        """Return the Raft addresses of all machines."""
        return [machine.raft_address for machine in self.machines.values()]

    def running(self) -> list[Machine]:
        """Return the machines that have a running node."""
        return [machine for machine in self.machines.values() if machine.node is not None]

    def leader(self) -> Machine | None:
        """Return the machine with the highest term among those that consider themselves the leader."""
        return max((each for each in self.running() if each.is_leader), key=lambda each: each.term, default=None)

    # Calls between processes

    async def call(
        self,
        caller: Process,
        caller_address: str,
        address: str,
        serve: Callable[[Machine], Awaitable[T]],
        timeout_seconds: float,
    ) -> T:
        """Run `serve` on the machine at `address` as a remote call, and return its result.

        Raises any `RequestError` from `serve`, `ConnectionRefused` if no node is listening, or `TimeoutError` if no
        response arrives.
        """
        answer: asyncio.Future[T] = self.loop.create_future()

        def respond(settle: Callable[..., None], outcome: object) -> None:
            if self.network.passes(address, caller_address):
                self.loop.call_in(caller, self.network.delay_seconds(), _settle, answer, settle, outcome)

        if self.network.passes(caller_address, address):
            delay_seconds = self.network.delay_seconds()
            self.loop.call_in(self.loop.outside, delay_seconds, self._serve, address, serve, answer, respond)
        return await asyncio.wait_for(answer, timeout_seconds)

    def _serve(
        self,
        address: str,
        serve: Callable[[Machine], Awaitable[T]],
        answer: "asyncio.Future[T]",
        respond: Callable[[Callable[..., None], object], None],
    ) -> None:
        machine = next((each for each in self.machines.values() if each.raft_address == address), None)
        if machine is None or machine.process is None or (machine.node or machine.newcomer) is None:
            respond(answer.set_exception, ConnectionRefused(address))
            return

        async def work() -> None:
            try:
                result = await serve(machine)
            except RequestError as error:
                respond(answer.set_exception, error)
            else:
                respond(answer.set_result, result)

        self.loop.call_in(machine.process, 0.0, lambda: asyncio.ensure_future(work()))

    # Observation

    def describe(self) -> str:
        """Return a human-readable status of all machines."""
        return "; ".join(f"{each.name} {each.describe()}" for each in self.machines.values())

    def trace(self, text: str) -> None:
        """Write an event to the trace, if tracing is enabled."""
        if self._write_trace is not None:
            self._write_trace(f"{self.loop.now:.6f} {text}")

    def applied(self, machine: Machine, entries: Sequence[Entry], results: Sequence[Applied]) -> None:
        """Check the entries that a machine has applied, and update the reference model."""
        if self._write_trace is not None:
            self.trace(f"{machine.name} applies {' '.join(map(entry_text, entries))}")
        self.invariants.applied(machine, entries, results)
        self.keyspace.follow(entries, results)

    def installs(self, machine: Machine, state: State, applied_index: int) -> None:
        """Count and check a snapshot that a machine installs over its state at `applied_index`."""
        self.trace(
            f"{machine.name} installs a snapshot at {state.index}@{state.term} over applied index {applied_index}"
        )
        self.installed_snapshots += 1
        self.invariants.installs(machine, state.index, state.term, applied_index)

    def error_text(self, error: BaseException) -> str:
        """Format an error without the temporary directory, whose name differs between runs."""
        return repr(error).replace(f"{self.files}/", "")

    def node_failed(self, machine: Machine, error: BaseException) -> None:
        """Check why a node failed: only a disk error, a copied directory or `ClaimedByOtherCluster` may cause it."""
        self.trace(f"{machine.name} has failed: {self.error_text(error)}")
        if isinstance(error, StorageError):
            self.faults["node stopped by a disk error"] += 1
        elif isinstance(error, DirectoryDamaged):
            if not machine.directory.is_copy:
                self.invariants.fail("an intact directory is accepted", f"{machine.name}: {error}")
        elif not isinstance(error, ClaimedByOtherCluster):
            raise error

    def sent(self, machine: Machine, message: Message) -> None:
        """Check a message that a node sends."""
        if self._write_trace is not None:
            self.trace(f"{machine.name} sends {message_text(message)}")
        self.invariants.sent(machine, message)

    def _delivered(self, messages: Sequence[Message]) -> None:
        if self._write_trace is not None:
            for message in messages:
                self.trace(f"n{message.receiver} gets {message_text(message)}")


def _fastest_directory() -> str | None:
    """Return an in-memory directory, or None. Real durability is irrelevant, because crashes are simulated."""
    return "/dev/shm" if Path("/dev/shm").is_dir() else None


def _settle(answer: "asyncio.Future[T]", settle: Callable[..., None], outcome: object) -> None:
    if not answer.done():
        settle(outcome)
