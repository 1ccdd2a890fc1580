"""The data directory of a simulated node, with the interface that the real startup code uses."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, closing, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar, TypeVarTuple

from meteora.durable_files import make_directory
from meteora.errors import Corruption
from meteora.node.disk.snapshots import Snapshots
from meteora.server.start.disk import NodeDisk
from meteora.state.installation import INCOMING
from meteora.state.machine import StateMachine
from meteora.storage.data_directory import DataDirectory
from meteora.storage.disk_space import DiskSpace
from meteora.storage.identity import Identity, read_identity
from meteora.storage.raft_log import RaftLog
from meteora.storage.segments import read_last_state
from meteora.testing.checked_disk import CheckedLogWriter, CheckedStateMachine
from meteora.testing.databases import SimulatedReceiver, open_simulated_log
from meteora.testing.disk import FIRST_STATE, NoLock, PowerLost, SimulatedThread

if TYPE_CHECKING:
    from meteora.testing.cluster import Machine

MIN_FREE_BYTES: Final = 256 << 20
"""The low-space threshold in bytes. Free space falls to it when the state reaches `Conditions.disk_bytes`."""

Arguments = TypeVarTuple("Arguments")
T = TypeVar("T")


class _SimulatedDirectory(DataDirectory):
    """The real directory, on the real files of a simulated disk."""

    def __init__(self, machine: "Machine") -> None:
        super().__init__(NoLock(machine.disk.root), read_identity(machine.disk.root))
        self._machine = machine

    def create_identity(self, node_id: int, instance_id: int) -> Identity:
        """Create an identity. A `Disk` models one instance's log, so a replacement first moves to a new disk."""
        machine = self._machine
        if machine.directory.cluster_id:
            machine.replace_disk(auto_replace=machine.directory.auto_replace)
            shutil.copytree(self._path, machine.disk.root, dirs_exist_ok=True)
            self._path = self.lock.root = self.lock.path = machine.disk.root
        return super().create_identity(node_id, instance_id)

    def _update(self, **changes: object) -> Identity:
        """Update the identity, and handle a power loss while a running node records its failure.

        The node does that in a callback, which cannot wait for the process to end, so the process is killed here.
        """
        try:
            return super()._update(**changes)
        except PowerLost:
            if self._machine.node is None or not changes.keys() & {"claimed", "diverged"}:
                raise
            self._machine.kill()
            return self._known_identity()


class SimulatedNodeDisk(NodeDisk):
    """A `NodeDisk` that opens the simulated log and state, which report to the invariant checker."""

    def __init__(self, machine: "Machine") -> None:
        super().__init__(_SimulatedDirectory(machine))
        self._machine = machine
        self._cluster = machine.cluster

    async def run(self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Run the function immediately. Never return if the power fails during it."""
        return await self._machine.disk.guarded(function, *arguments)

    def has_log(self) -> bool:
        """Return whether the log directory exists and has segments."""
        return self.directory.raft_path.is_dir() and bool(self._machine.disk.log_files.numbers())

    def migrate_log(self) -> None:
        """Do nothing: simulated logs always have the current format."""

    @contextmanager
    def opened_log(self, applied_index: int = 0) -> Iterator[RaftLog]:
        """Open the log for the block. Corruption on opening is a violation unless it was injected."""
        machine, cluster = self._machine, self._cluster
        # Like `RaftLog.open`. This also fsyncs an identity file rename that a killed process left unsynced.
        make_directory(self.directory.raft_path)
        assert self.directory.identity is not None
        machine.identify(self.directory.identity)
        try:
            log = open_simulated_log(
                machine.disk,
                cluster.random,
                applied_index,
                cache_bytes=machine.cache_bytes,
                segment_bytes=machine.segment_bytes,
                new_writer=partial(CheckedLogWriter, machine, cluster),
            )
        except Corruption as error:
            if not machine.disk.has_corrupted_read:
                cluster.invariants.fail("an intact log opens", f"{machine.name}: {error}")
            raise
        with closing(log):
            yield log

    def open_state(self) -> StateMachine:
        """Open the state machine in the directory that the log refers to."""
        machine, disk = self._machine, self._machine.disk
        # Read the name from the log files, which may include unsynced writes.
        name = read_last_state(disk.log_files).state_directory or FIRST_STATE
        path = disk.root / name
        if name != FIRST_STATE and not path.is_dir():
            raise Corruption(f"simulated: the state directory {path} is missing")
        machine.state_machine = CheckedStateMachine(machine, self._cluster, path)
        return machine.state_machine

    def new_snapshots(self, parts: AsyncExitStack, log: RaftLog, state_machine: StateMachine) -> Snapshots:  # noqa: ARG002  no thread to close
        """Create `Snapshots` with a simulated thread and receiver."""
        disk = self._machine.disk
        thread = SimulatedThread(disk, self._cluster.random)
        snapshots = Snapshots(disk.root, log, state_machine, thread)
        snapshots.incoming.receiver = SimulatedReceiver(disk.root / INCOMING, thread, disk)
        return snapshots

    def space(self) -> DiskSpace:
        """Return the space of a disk that holds only the state. At least half of `MIN_FREE_BYTES` is free."""
        size_bytes = self._cluster.conditions.disk_bytes
        used_share = min(self._machine.state_machine.database.stored_bytes / size_bytes, 1.25)
        return DiskSpace(int(MIN_FREE_BYTES * (3 - 2 * used_share)), 3 * MIN_FREE_BYTES)
