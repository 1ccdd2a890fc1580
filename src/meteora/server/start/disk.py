"""The log, the state and the snapshots in a locked data directory. A simulation overrides how each is opened."""

import asyncio
import os
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, closing, contextmanager
from pathlib import Path
from typing import TypeVar, TypeVarTuple

from meteora.config import NodeConfig
from meteora.errors import DataDirectoryError
from meteora.node.disk.belonging import ensure_own_state, mark_directory, note_unconfirmed_members
from meteora.node.disk.recovery import replay
from meteora.node.disk.snapshots import Snapshots
from meteora.observability.logs import get_logger
from meteora.server.start.plan import beside_etcd_error
from meteora.state.installation import current_state_path, remove_leftovers
from meteora.state.machine import StateMachine
from meteora.storage.data_directory import DataDirectory
from meteora.storage.directory_lock import directory_errors
from meteora.storage.disk_space import DiskSpace, disk_space
from meteora.storage.disk_thread import DiskThread
from meteora.storage.etcd_files import has_etcd_data, trace_of_etcd
from meteora.storage.layout import has_member_files
from meteora.storage.legacy.log_migration import has_log, migrate_log
from meteora.storage.raft_log import RaftLog

Arguments = TypeVarTuple("Arguments")
T = TypeVar("T")

_log = get_logger("server")


def etcd_trace_of(config: NodeConfig, root: Path) -> str:
    """Return the path of earlier data that forbids a bootstrap, or an empty string.

    etcd's default directory is checked first, unless it is `root`. See `trace_of_etcd` for the other locations.
    """
    for default in config.etcd_default_directories:
        if _may_have_data(default) and os.path.realpath(default) != os.path.realpath(root):
            return str(default.absolute())
    return trace_of_etcd(root, config.etcd_log_directory, is_etcds=config.has_etcd_flags)


def _may_have_data(root: Path) -> bool:
    try:
        return has_member_files(root) or has_etcd_data(root)
    except OSError:
        # etcd's image runs as root, so the user of Meteora's image can't read its data.
        return os.path.isdir(root)  # noqa: PTH112  never raises


def lock_directory(config: NodeConfig, *, is_damaged: bool) -> DataDirectory:
    """Lock the data directory. Raises `DataDirectoryError`."""
    path = config.data_directory
    # Check before locking, because the lock file would block a restore into the directory.
    trace = "" if config.peers_to_ask else etcd_trace_of(config, path)
    with directory_errors(path):
        if trace and not has_etcd_data(path) and not has_member_files(path):
            raise beside_etcd_error(config, trace)
    if is_damaged:
        return DataDirectory.open_damaged(path)
    return DataDirectory.open(path, config.node_id, is_etcds=config.has_etcd_flags)


class NodeDisk:
    """A node's storage for one run."""

    def __init__(self, directory: DataDirectory) -> None:
        self.directory = directory

    async def open(self, parts: AsyncExitStack) -> tuple[RaftLog, StateMachine, Snapshots]:
        """Open the log and the state, and replay the log up to its stored commit index.

        `parts` closes them. Raises `StorageError`.
        """
        state_machine = parts.enter_context(closing(self.open_state()))
        log = parts.enter_context(self.opened_log(state_machine.applied_index))
        await self.run(ensure_own_state, self.directory, log, state_machine)
        stored_members = state_machine.membership
        await self.run(note_unconfirmed_members, self.directory, log, stored_members)
        replayed = await self.run(replay, log, state_machine)
        await self.run(mark_directory, self.directory, stored_members, state_machine.membership)
        log.release(state_machine.applied_index)
        _log.info("storage opened", applied=state_machine.applied_index, last=log.last_index(), replayed=replayed)
        await self.run(remove_leftovers, self.directory.path, state_machine.database.path)
        return log, state_machine, self.new_snapshots(parts, log, state_machine)

    def make_log(self, node_id: int) -> None:
        """Create the log before joining a cluster, so that a member without a log is known to have lost it."""
        with self.opened_log() as log:
            last_index = log.last_index()
        if last_index:
            raise DataDirectoryError(
                f"data directory {self.directory.name} belongs to node {node_id}, which was stopped while "
                f"bootstrapping its own cluster: to resume, start it with -i {node_id} and without -p or "
                "--initial-cluster, or choose another directory with -d"
            )

    async def run(self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Run a function in a thread. If cancelled, wait for it, so that the directory is not closed under it."""
        working = asyncio.ensure_future(asyncio.to_thread(function, *arguments))
        try:
            return await asyncio.shield(working)
        finally:
            await asyncio.gather(working, return_exceptions=True)

    def has_log(self) -> bool:
        """Return whether a log exists, in any format."""
        return has_log(self.directory.raft_path)

    def migrate_log(self) -> None:
        """Migrate the log to this release's format. This call blocks."""
        if migrate_log(self.directory):
            _log.info("migrated the log format: older releases can no longer use this directory")

    @contextmanager
    def opened_log(self, applied_index: int = 0) -> Iterator[RaftLog]:
        """Open the log, creating it if necessary."""
        with (
            closing(DiskThread("raft log")) as thread,
            closing(RaftLog.open(self.directory.raft_path, thread, applied_index)) as log,
        ):
            yield log

    def open_state(self) -> StateMachine:
        """Open the current state machine."""
        return StateMachine.open(current_state_path(self.directory.path))

    def new_snapshots(self, parts: AsyncExitStack, log: RaftLog, state_machine: StateMachine) -> Snapshots:
        """Create the node's snapshot manager. Closing `parts` stops its thread."""
        return Snapshots(self.directory.path, log, state_machine, parts.enter_context(closing(DiskThread("snapshots"))))

    def space(self) -> DiskSpace:
        """Measure the disk space. This call blocks."""
        return disk_space(self.directory.path)
