"""The real `restore` and `recover` tools on a simulated disk. They take no simulated time."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from io import BytesIO
from math import inf
from pathlib import Path
from typing import Any
from unittest.mock import patch

from meteora.durable_files import make_directory
from meteora.offline.recover import opened
from meteora.offline.restore import restore_backup
from meteora.raft.entry import Entry
from meteora.state.database import StateDatabase
from meteora.state.machine import StateMachine
from meteora.state.records import new_database, new_table
from meteora.state.result import Applied
from meteora.storage.disk_thread import DiskThread
from meteora.storage.open_directory import DESCRIPTORS
from meteora.storage.raft_log import RaftLog
from meteora.storage.segment_files import SegmentFolder, has_segments
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.databases import SimulatedBatch, SimulatedDatabase, SimulatedTable, open_simulated_log
from meteora.testing.disk import SimulatedThread
from meteora.testing.system import replaced


def restore(cluster: Cluster, machine: Machine, backup: bytes) -> None:
    """Restore a backup to an empty disk. Raises `PowerLost`."""
    with _on_disk_of(cluster, machine):
        restore_backup(
            BytesIO(backup),
            machine.disk.root,
            node_id=machine.node_id,
            kv_address=machine.kv_address,
            raft_address=machine.raft_address,
            on_progress=lambda _: None,
        )


def recover(cluster: Cluster, machine: Machine) -> None:
    """Recover a cluster from a member's disk. Raises `PowerLost`, or `DataDirectoryError` if the tool refuses."""
    with _on_disk_of(cluster, machine), opened(machine.disk.root) as new_cluster:
        new_cluster.make()


class _InstantThread(SimulatedThread):
    """A disk thread that runs each function at once."""

    def _submit_job(self, function: Callable[[], Any]) -> "asyncio.Future[Any]":
        answer = asyncio.get_running_loop().create_future()
        answer.set_result(function())
        return answer


class _FollowedStateMachine(StateMachine):
    """A state machine that rewinds the reference model to its applied index, then keeps the model in step."""

    def __init__(self, database: StateDatabase, cluster: Cluster) -> None:
        super().__init__(database)
        self._sessions.max_sessions = cluster.max_sessions
        self._replay = cluster.keyspace = cluster.keyspace.until(self.applied_index, cluster.invariants.fail)

    def apply(self, entries: Sequence[Entry], *, defer_long: bool = False, max_seconds: float = inf) -> list[Applied]:
        results = super().apply(entries, defer_long=defer_long, max_seconds=max_seconds)
        self._replay.follow(entries, results)
        return results


@contextmanager
def _on_disk_of(cluster: Cluster, machine: Machine) -> Iterator[None]:
    """Redirect a tool to the simulated log and databases, and let it run its own event loops."""
    disk, random = machine.disk, cluster.random
    thread = _InstantThread(disk, random)

    def open_log(path: Path, _: DiskThread, applied_index: int = 0) -> RaftLog:
        make_directory(path)
        return open_simulated_log(disk, random, applied_index, new_thread=_InstantThread)

    def open_database(path: Path) -> SimulatedDatabase:
        return SimulatedDatabase(disk, path, lambda: 0.0)

    def open_state(path: Path) -> StateMachine:
        database = StateDatabase(path, open_database(path), new_thread=lambda _: thread, new_batch=SimulatedBatch)
        return _FollowedStateMachine(database, cluster)

    with (
        replaced(
            (new_database, open_database),
            (new_table, lambda _: SimulatedTable(disk, machine.table_bytes)),
            (has_segments, lambda path: path.is_dir() and bool(disk.log_files.numbers())),
            (SegmentFolder, lambda *_, **__: disk.log_files),
            (DiskThread, lambda _: thread),
            (DESCRIPTORS, disk.root / "no descriptors"),  # The models find their files by their real paths.
        ),
        patch.object(RaftLog, "open", open_log),
        patch.object(StateMachine, "open", open_state),
        cluster.loop.set_aside(),
    ):
        yield
