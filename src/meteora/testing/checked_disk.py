"""The log writer and state machine of a simulated node, which report to the invariant checker."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from meteora.raft.entry import Entry
from meteora.raft.message import HardState
from meteora.state.database import StateDatabase
from meteora.state.machine import StateMachine, _BuiltBatch
from meteora.state.records import State
from meteora.state.result import Applied
from meteora.storage.disk_thread import DiskThread
from meteora.storage.fsyncs import Ended, Fsyncs
from meteora.storage.log_frames import Base
from meteora.storage.log_writer import LogWriter
from meteora.storage.rocks import WriteBatch
from meteora.storage.segments import Segments
from meteora.storage.snapshot_files import Manifest
from meteora.storage.watermark import Watermark
from meteora.testing.databases import (
    SimulatedBatch,
    SimulatedDatabase,
    SimulatedTable,
    SimulatedThrottle,
)
from meteora.testing.disk import SimulatedThread

if TYPE_CHECKING:
    from meteora.testing.cluster import Cluster, Machine


class CheckedLogWriter(LogWriter):
    """A log writer that checks the invariants before it persists entries, a hard state or a base."""

    def __init__(  # noqa: PLR0917  extends `LogWriter`
        self,
        machine: "Machine",
        cluster: "Cluster",
        segments: Segments,
        disk: DiskThread,
        file_thread: DiskThread,
        fsyncs: Fsyncs,
        watermark: Watermark,
    ) -> None:
        super().__init__(segments, disk, file_thread, fsyncs, watermark)
        self._machine = machine
        self._cluster = cluster

    async def persist(self, entries: Sequence[Entry], state: HardState) -> None:
        """Check the invariants, then persist the entries and the hard state."""
        self._check(entries, state)
        await super().persist(entries, state)

    def begin_persist(self, entries: Sequence[Entry], state: HardState, done: Ended) -> bool:
        """Check the invariants, then delegate to `LogWriter.begin_persist`."""
        self._check(entries, state)
        return super().begin_persist(entries, state, done)

    def _check(self, entries: Sequence[Entry], state: HardState) -> None:
        previous_term = self._machine.disk.term(entries[0].index - 1) if entries else 0
        self._cluster.invariants.appended(self._machine, entries, previous_term, state)

    async def persist_base(self, base: Base, is_here: bool, state: HardState, state_directory: str | None) -> None:
        """Check the invariants, then persist the log's new base."""
        self._cluster.trace(f"{self._machine.name} compacts its log up to {base.index}@{base.term}")
        self._cluster.invariants.cut(self._machine, base, state_directory)
        await super().persist_base(base, is_here, state, state_directory)


class _SimulatedStateDatabase(StateDatabase):
    rocks: SimulatedDatabase

    def __init__(self, machine: "Machine", cluster: "Cluster", path: Path) -> None:
        self._machine = machine
        self._cluster = cluster

        def new_database(path: Path) -> SimulatedDatabase:
            return SimulatedDatabase(machine.disk, path, machine.stall_seconds)

        super().__init__(
            path,
            new_database(path),
            new_thread=lambda _: SimulatedThread(machine.disk, cluster.random),
            new_batch=SimulatedBatch,
            new_database=new_database,
            new_table=lambda _: SimulatedTable(machine.disk, machine.table_bytes),
            new_throttle=lambda: SimulatedThrottle(machine.disk),
            clock=cluster.loop.time,
        )

    def needs_flush(self) -> bool:
        return self.unflushed_bytes >= self._machine.flush_bytes

    async def create_snapshot(self, directory: Path) -> Manifest | None:
        manifest = await super().create_snapshot(directory)
        if manifest is not None:
            self._cluster.trace(f"{self._machine.name} created a snapshot at {manifest.index}@{manifest.term}")
        return manifest


class CheckedStateMachine(StateMachine):
    """A state machine that reports applied entries and the resulting state to the invariant checker."""

    database: _SimulatedStateDatabase

    def __init__(self, machine: "Machine", cluster: "Cluster", path: Path) -> None:
        self._machine = machine
        self._cluster = cluster
        super().__init__(_SimulatedStateDatabase(machine, cluster, path))
        cluster.invariants.resumes_from(machine, self.applied_index)
        cluster.invariants.has_state(machine, self.applied_index, self.database.rocks.digest)

    def _begin_with(self, state: State) -> None:
        super()._begin_with(state)
        self._sessions.max_sessions = self._cluster.max_sessions

    @property
    def pairs(self) -> dict[bytes, bytes]:
        """All key-value pairs in the database."""
        return self.database.rocks.pairs

    def _commit_batch(self, entries: Sequence[Entry], built: _BuiltBatch) -> list[Applied]:
        # One call of `apply` may write several batches and fail between them.
        results = super()._commit_batch(entries, built)
        self._cluster.applied(self._machine, entries, results)
        return results

    def apply_membership(self, entry: Entry, membership: bytes) -> None:
        """Apply a membership change, and report it to the invariant checker."""
        super().apply_membership(entry, membership)
        self._cluster.applied(self._machine, [entry], [])

    def _write(self, batch: WriteBatch, entries: Sequence[Entry]) -> None:
        super()._write(batch, entries)
        self._cluster.invariants.has_state(self._machine, self.applied_index, self.database.rocks.digest)

    async def adopt(self, state: State) -> None:
        """Check the invariants, then switch to a snapshot's state."""
        assert isinstance(state.database, SimulatedDatabase)
        self._cluster.installs(self._machine, state, self.applied_index)
        self._cluster.invariants.resumes_from(self._machine, state.index)
        self._cluster.invariants.has_state(self._machine, state.index, state.database.digest)
        await super().adopt(state)
