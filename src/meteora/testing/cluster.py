"""Machines that run real nodes on simulated disks, and the cluster that they make.

The process of a machine can be killed at any step; its directories stay.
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
"""Of the starts of a machine, how many are with the last release, and not with the one that it ran before."""

CHANGE_SECONDS = 5.0
"""Seconds for a change of the members."""

T = TypeVar("T")


class Directory:
    """A data directory: what makes a machine the member that it is."""

    def __init__(self, name: str, random: Random, root: Path) -> None:
        """Its files are in the directory `root`."""
        self.name = name
        self.disk = Disk(random, root)
        self.instance_id = 0
        """0 until it has an identity."""
        self.cluster_id = 0
        """0 until it has founded or joined a cluster."""
        self.is_removed = False
        self.is_copy = False
        self.is_of_new_cluster = False
        """Whether its node has `--initial-cluster-state new`."""
        self.auto_replace = False
        """Whether its node has `--auto-replace`. The option ends once the node has replaced its former self."""
        self.successor: Directory | None = None
        """The directory that has asked to replace this one. The machine goes on with it once this one is removed."""


class Machine:
    """One node's machine: a directory, and mostly a process that runs on it."""

    def __init__(self, cluster: "Cluster", node_id: int, neighbour: "Machine | None" = None) -> None:
        """With a `neighbour`, this stands for other ports on that machine."""
        self.node_id = node_id
        self.neighbour = neighbour
        self.raft_address = f"n{node_id}:{7002 if neighbour else 7001}"
        self.kv_address = f"n{node_id}:{5002 if neighbour else 5001}"
        self._cluster = cluster
        self.moves = 0
        self.directory = self._new_directory()
        self.disks = [self.disk]
        """All disks that it has had: their acknowledgements may still be on their way."""
        self.process: Process | None = None
        self._is_told_to_stop = False
        self.node: Node | None = None
        self.newcomer: Newcomer | None = None
        """The service of its Raft port while its node is in no cluster, and asks the others whether they are."""
        self._membership: Membership
        self.log: Log
        self._core: Raft
        self._looked_at: tuple[object, ...] = ()
        """The values of the core that were last checked."""
        self.state_machine: CheckedStateMachine
        self._stop: asyncio.Future[None]
        self.stall_until = 0.0
        """True time until when the state machine's database takes no writes."""
        self.flush_bytes = cluster.random.choice([2_000, 20_000, 200_000])
        self.cache_bytes = cluster.random.choice([0, 2_000, 1 << 20])
        self.segment_bytes = cluster.random.choice([3, 20, 300]) * BLOCK_BYTES
        self.table_bytes = cluster.random.choice([300, 5_000, 1 << 20])
        self.chunk_bytes = cluster.random.choice([100, 2_000, 1 << 18])
        self._limits = self._draw_limits()
        self.peers_to_ask: Sequence[str] = ()
        """The addresses in the flags of its last start."""
        self.is_told_nothing = False
        """Whether its node is started without the addresses of others (-p)."""
        self.release = cluster.first_release
        """The release that it runs."""

    def _draw_limits(self) -> Settings:
        """Some of them so low that what they bound happens all the time."""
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

    # As meteora.testing.invariants.Member

    @property
    def name(self) -> str:
        """Of the directory."""
        return self.directory.name

    @property
    def disk(self) -> Disk:
        """Of the directory."""
        return self.directory.disk

    @property
    def term(self) -> int:
        """Of the core."""
        return self._core.term

    @property
    def is_leader(self) -> bool:
        """Whether its core leads."""
        return self.node is not None and isinstance(self._core.role, Leader)

    @property
    def configuration(self) -> Configuration:
        """Of the core."""
        return self._core.configuration

    @property
    def is_stranger(self) -> bool:
        """Whether the core has yet to learn of its admission, and so casts no vote."""
        return self._core.is_stranger

    def holders(self, index: int, term: int) -> list[int]:
        """Return the ids of the machines that have made an entry durable."""
        machines = self._cluster.machines.values()
        return [each.node_id for each in machines if any(disk.holds(index, term) for disk in each.disks)]

    def _look(self) -> None:
        """After every step. Most change nothing that an invariant is about."""
        core = self._core
        state = (core.term, core.role, core.log.committed, core.log.applied)
        if state != self._looked_at:
            self._looked_at = state
            self._cluster.invariants.look_at(self)
        self._cluster.invariants.raise_violation()

    # For the end of a run

    @property
    def state(self) -> dict[bytes, bytes]:
        """Everything in the state machine's database."""
        return self.state_machine.pairs

    def describe(self) -> str:
        """Where it stands, for people."""
        if self.process is None:
            return "removed" if self.directory.is_removed else "down"
        return repr(self._core) + f" {configuration_text(self._core.configuration)}" if self.node else "starting"

    # From outside

    @property
    def cluster(self) -> "Cluster":
        """The history that the machine is part of."""
        return self._cluster

    @property
    def is_up(self) -> bool:
        """Whether its process is alive, paused or not."""
        return self.process is not None

    @property
    def is_newcomer(self) -> bool:
        """Whether its node has to join, or to found a cluster."""
        return not self.directory.cluster_id or self.directory.is_removed or self.directory.auto_replace

    @property
    def is_stopping(self) -> bool:
        """Whether its process was told to stop, and has not ended."""
        return self.is_up and self._is_told_to_stop

    @property
    def is_recorded(self) -> bool:
        """Whether its node runs, and has its directory and its address in its record of the members."""
        known = None if self.node is None else self.node.members.by_id.get(self.node_id)
        own = self.directory.instance_id, self.raft_address
        return known is not None and (known.instance_id, known.raft_address) == own

    def connected_peers(self) -> set[int]:
        """Return the peers that take its node's messages."""
        transport = self._cluster.network.endpoints.get(self.raft_address)
        if self.node is None or not isinstance(transport, SimulatedTransport):
            return set()
        return self.node.peer_addresses.keys() - set(transport.disconnected())

    def start(self, *, joins: bool = True) -> None:
        """Switch on: a new process. If it is no member yet, it joins the others, or founds a cluster."""
        cluster = self._cluster
        assert self.process is None
        if self.directory.is_removed and self.directory.successor is not None:
            self.use(self.directory.successor)
        if self.directory.is_removed:
            self.directory.is_of_new_cluster = False
            identity = read_identity(self.disk.root)
            # The node itself sets aside a state that it knows to be removed.
            if identity is None or not identity.removed:
                self.replace_disk()
        # A node that joins with an older release than the others may be refused for good, and that is no fault.
        is_newcomer = joins and self.is_newcomer
        has_new = any(machine.release == OWN_RELEASE for machine in cluster.machines.values())
        if cluster.upgrades.random() < cluster.upgrade_rate or (is_newcomer and has_new):
            self.release = OWN_RELEASE
        self._is_told_to_stop = False
        self.process = cluster.loop.new_process(self.name, cluster.random.uniform(0, 1e6), cluster.new_clock_rate())
        cluster.trace(f"{self.name} starts")
        cluster.loop.call_in(self.process, 0.0, NodeProcess(self, cluster, self.process).begin, joins, self._ended)

    def restart(self) -> None:
        """Kill the process, and start another one."""
        self.kill()
        self.start()

    def identify(self, identity: Identity) -> None:
        """Note the durable identity of its directory, and check that there is one cluster."""
        cluster, directory = self._cluster, self.directory
        if directory.cluster_id not in (0, identity.cluster_id):
            cluster.invariants.fail("a member keeps its identity", f"{self.name} has {identity}")
        if identity.cluster_id and cluster.cluster_id not in (0, identity.cluster_id):
            cluster.invariants.fail("one cluster, one history", f"{self.name} has bootstrapped a second cluster")
        directory.instance_id, directory.cluster_id = identity.instance_id, identity.cluster_id
        cluster.cluster_id = cluster.cluster_id or identity.cluster_id
        directory.auto_replace &= not identity.cluster_id

    def upgrade(self) -> None:
        """Run this release from now on."""
        was_up = self.is_up
        self.kill()
        self.release = OWN_RELEASE
        if was_up:
            self.start()

    def move(self, address: str = "") -> None:
        """Give a machine that is down another address; a new one, if none is named.

        Its node says so at the next start, and others look for it.
        """
        assert not self.is_up
        self.moves += not address
        self.raft_address = address or f"n{self.node_id}-{self.moves}:7001"
        self._cluster.trace(f"{self.name} moves to {self.raft_address}")

    def kill(self) -> None:
        """As kill -9, or a power loss."""
        if self.process is not None:
            self._cluster.trace(f"{self.name} is killed")
            self._gone()

    def lose(self) -> None:
        """Its disk is lost for good. If it is ever started again, it has an empty one."""
        self.kill()
        self.directory.is_removed, self.directory.successor = True, None

    def replace_disk(self, *, auto_replace: bool = False) -> None:
        """Give the machine an empty disk. The argument is as in `Directory`."""
        self.use(self._new_directory())
        self.directory.auto_replace = auto_replace

    def use(self, directory: Directory, successor: Directory | None = None) -> None:
        """Give a machine that is down a directory that no other machine uses."""
        self.directory = directory
        directory.successor = successor or directory.successor
        self.disk.power_lost = self.kill
        self.disks.append(self.disk)

    def copy_directory(self) -> Directory:
        """Return a copy of its directory at this instant."""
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
        """Lose some of the data that are not durable, and check the log."""
        self.disk.crash()
        if self.disk.damage:
            self._cluster.invariants.fail("a log survives a loss of power", f"{self.name}: {self.disk.damage}")

    def stop(self) -> None:
        """As SIGTERM."""
        if self.process is not None and self.node is not None and not self._stop.done():
            self._is_told_to_stop = True
            self._cluster.loop.call_in(self.process, 0.0, _settle, self._stop, self._stop.set_result, None)

    # In the process

    def _ended(self, task: "asyncio.Task[None]") -> None:
        error = task.exception()
        if error is not None and not isinstance(error, StorageError | JoinRefused | DataDirectoryError):
            raise error
        why = f": {self._cluster.error_text(error)}" if error else ""
        self._cluster.trace(f"{self.name} has ended{why}")
        # A node that was refused is started anew with an empty directory, if at all.
        self.directory.is_removed |= isinstance(error, JoinRefused)
        self._gone()
        if self.directory.is_removed and self.directory.successor is not None:
            self.start()

    def show(self, member: LocalMember) -> "asyncio.Future[None]":
        """Have a node checked and used from now on. Return the future that is done once the node is told to stop."""
        assert self.process is not None
        node, self._membership = member.node, member.cluster
        self._stop = asyncio.get_running_loop().create_future()
        self._core = node._raw._raft  # noqa: SLF001  what is checked is what nobody else may see
        self._core.settings = self._limits
        self.log = self._core.log
        self.node = node
        self._cluster.invariants.restarted(self)
        self._looked_at = ()
        self.process.after_step = self._look
        return self._stop

    def stall_seconds(self) -> float:
        """For which the state machine's database takes no writes."""
        # A node that starts waits for its database on no simulated time.
        return inf if self.node is not None and self.stall_until > self._cluster.loop.now else 0.0

    # Services

    def membership(self) -> Membership:
        """Return what answers for the members. Raises `NotApplied` while the node is starting."""
        self._serving()
        return self._membership

    async def admit(self, request: peer_pb2.JoinReq) -> None:
        """PeerService.Join."""
        deadline = asyncio.get_running_loop().time() + CHANGE_SECONDS
        await self.membership().join(request, OwnCall(deadline, was_forwarded=True))

    async def change_membership(
        self, request: raft_pb2.ConfChange, timeout_seconds: float = CHANGE_SECONDS
    ) -> common_pb2.State:
        """RaftService.ChangeConfig."""
        deadline = asyncio.get_running_loop().time() + timeout_seconds
        return await self.membership().change(request, OwnCall(deadline, was_forwarded=True))

    async def change_roles(self, change: ConfChange) -> None:
        """Make several changes at once, which no service offers. Do nothing if one of the members was removed."""
        node, deadline = self._serving(), asyncio.get_running_loop().time() + CHANGE_SECONDS
        await node.membership_changes.wait_for_others(deadline)
        if all(each.node_id in node.members.by_id for each in change.changes):
            await node.membership_changes.make(change, deadline)

    async def write_anonymously(self, kind: CommandKind, key: bytes, value: bytes, timeout_seconds: float) -> None:
        """KvService.Put and Delete, of a client that sends no request id."""
        deadline = asyncio.get_running_loop().time() + timeout_seconds
        node = self._serving()
        await (node.put(key, value, deadline) if kind is CommandKind.PUT else node.delete(key, deadline))

    async def write(self, command: Command, timeout_seconds: float) -> None:
        """KvService.Put and Delete."""
        await self._serving().write(command, asyncio.get_running_loop().time() + timeout_seconds)

    async def get(self, key: bytes, timeout_seconds: float) -> bytes | None:
        """KvService.Get."""
        node, committed_index = self._serving(), self._cluster.invariants.committed_index
        value = await node.get(key, asyncio.get_running_loop().time() + timeout_seconds)
        if node is self.node:
            self._cluster.invariants.was_read(self, self.state_machine.applied_index, committed_index)
        return value

    async def hand_over(self) -> None:
        """Lets another node lead, if this one does."""
        await self._serving().leadership.hand_over(2.0)

    def campaign(self) -> None:
        """Have its node campaign, if it may, as if its time had come."""
        if self.node is not None and self.process is not None and not self.is_leader:
            raw, wake = self.node._raw, self.node._lifecycle.wake  # noqa: SLF001  nobody else may decide that
            self._cluster.loop.call_in(self.process, 0.0, raw.campaign)
            self._cluster.loop.call_in(self.process, 0.0, wake)

    def _serving(self) -> Node:
        if self.node is None:
            raise NotApplied("the node is starting")
        return self.node


class Cluster:
    """All machines, and what they share: time, chance, the network, and the eyes of the observer."""

    def __init__(self, loop: SimulatedLoop, random: Random, write_trace: Callable[[str], None] | None) -> None:
        self.loop = loop
        self.random = random
        self.upgrades = Random(repr(random.getstate()))
        """Which machine runs which release. Apart, so that it changes nothing else of a run."""
        self.first_release = OWN_RELEASE
        """The release of new machines. All come to run this one."""
        self.upgrade_rate = UPGRADE_RATE
        self.faults: Counter[str] = Counter()
        self.invariants = Invariants()
        self.keyspace = Replay(self.invariants.fail)
        self.network = Network(loop, random, self.faults)
        self.network.on_delivery = self._delivered
        self.machines: dict[int, Machine] = {}
        self.cluster_id = 0
        """0 until a node has founded it."""
        self.clock_skew = 0.0
        """How much faster or slower than true time clocks may run."""
        self.timeout_likeness = 1
        """The larger, the more alike the election timeouts are, and the more elections are split."""
        self.lease_reads = False
        """Of all nodes. Clocks that are skewed by up to a tenth must do for them."""
        self.max_sessions = MAX_SESSIONS
        """Clients of which the state machines remember what they have written."""
        self.snapshot_catchup_entries = 5_000
        """As `NodeSettings` has it."""
        self.histories = [self]
        """All clusters of the run, in the order in which they began."""
        self.rival: Cluster | None = None
        """The cluster that a member has founded after it lost its disk."""
        self.conditions = Conditions()
        self.installed_snapshots = 0
        self.disks: dict[str, Disk] = {}
        """All disks of the run, by the name of their directory."""
        self.files = Path(tempfile.mkdtemp(prefix="meteora-simulation-", dir=_fastest_directory())).resolve()
        """Where the files are that the real code writes and reads; they go with this object."""
        weakref.finalize(self, shutil.rmtree, self.files, ignore_errors=True)
        self._write_trace = write_trace

    def add_machine(self) -> Machine:
        """A machine with the next free id."""
        machine = Machine(self, max(self.machines, default=0) + 1)
        self.machines[machine.node_id] = machine
        return machine

    def another_history(self) -> "Cluster":
        """Return a new cluster with the same network, settings and addresses. Its machines are down, without data."""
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
        """Let go of all machines: the run is over."""
        for each in self.histories:
            each.machines.clear()
        self.disks.clear()
        self.network.endpoints.clear()

    def new_clock_rate(self) -> float:
        """Of a process."""
        return 1 + self.random.uniform(-self.clock_skew, self.clock_skew)

    def addresses(self) -> list[str]:
        """The Raft addresses of all machines."""
        return [machine.raft_address for machine in self.machines.values()]

    def running(self) -> list[Machine]:
        """The machines whose node takes part."""
        return [machine for machine in self.machines.values() if machine.node is not None]

    def leader(self) -> Machine | None:
        """The machine that leads the highest term, as far as it knows."""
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
        """Have a machine do something, over the network.

        Raises what that raises, `ConnectionRefused` if nothing was sent, `TimeoutError` if no answer came.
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
        """Return the state of all machines, for people."""
        return "; ".join(f"{each.name} {each.describe()}" for each in self.machines.values())

    def trace(self, text: str) -> None:
        """Note an event."""
        if self._write_trace is not None:
            self._write_trace(f"{self.loop.now:.6f} {text}")

    def applied(self, machine: Machine, entries: Sequence[Entry], results: Sequence[Applied]) -> None:
        """A machine's state machine has applied entries."""
        if self._write_trace is not None:
            self.trace(f"{machine.name} applies {' '.join(map(entry_text, entries))}")
        self.invariants.applied(machine, entries, results)
        self.keyspace.follow(entries, results)

    def installs(self, machine: Machine, state: State, applied_index: int) -> None:
        """A machine goes on with the state of a snapshot, in the place of one that was at `applied_index`."""
        self.trace(f"{machine.name} installs a snapshot at {state.index}@{state.term} over {applied_index}")
        self.installed_snapshots += 1
        self.invariants.installs(machine, state.index, state.term, applied_index)

    def error_text(self, error: BaseException) -> str:
        """Without what differs from run to run."""
        return repr(error).replace(f"{self.files}/", "")

    def node_failed(self, machine: Machine, error: BaseException) -> None:
        """A node could not go on. Only its disk, an old copy, or the call of another cluster may be the reason."""
        self.trace(f"{machine.name} has failed: {self.error_text(error)}")
        if isinstance(error, StorageError):
            self.faults["node stopped by its disk"] += 1
        elif isinstance(error, DirectoryDamaged):
            if not machine.directory.is_copy:
                self.invariants.fail("a whole directory keeps its promises", f"{machine.name}: {error}")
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
    """Return a directory in memory; None if there is none. The model decides what a crash leaves."""
    return "/dev/shm" if Path("/dev/shm").is_dir() else None


def _settle(answer: "asyncio.Future[T]", settle: Callable[..., None], outcome: object) -> None:
    if not answer.done():
        settle(outcome)
