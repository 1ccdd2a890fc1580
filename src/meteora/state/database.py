"""The state database and its background threads.

RocksDB's write-ahead log is disabled, because the Raft log serves that purpose. A crash loses unflushed writes, and the
entries after `flushed_index` may then have to be replayed.

The threads read, flush, copy, scan and compact while the state machine writes. `abandon` or `abandon_long_write`
cancels throttled work (`meteora.storage.throttle`). A snapshot can replace the database: see `replace`.
"""

import math
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import cache
from pathlib import Path
from types import TracebackType
from typing import Final, Self, TypeVar, TypeVarTuple

from meteora.errors import ReleaseTooOld, StorageError
from meteora.observability.histogram import DISK_SECONDS, Histogram
from meteora.raft.errors import ensure
from meteora.state.keyspace.lease_reads import LeasedKeys
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.store import Revisions
from meteora.state.reclaiming import compaction_space_bytes, live_data_fit, ranges_to_compact
from meteora.state.records import (
    END,
    State,
    new_database,
    new_table,
    viewed,
)
from meteora.state.scan import Derive, Derived, Everything, Source, StateScan, Values
from meteora.state.snapshots import build_state, write_snapshot
from meteora.storage.disk_thread import DiskThread
from meteora.storage.rocks import KEY_VALUE, MAX_LEVEL0_TABLES, Rocks, TableWriter, WriteBatch
from meteora.storage.snapshot_files import Manifest, remove
from meteora.storage.throttle import Abandoned, Throttle

REPLAY_BOUND_BYTES: Final = 64 * 1024 * 1024
"""Target for the most bytes of entries to replay after a crash: one or two seconds of work.

A flush is due at half this size, because writes continue during the flush.
"""

SUSPEND_COMPACTION_AFTER_BYTES: Final = 4 * 1024 * 1024
"""Bytes after which a long-running write suspends RocksDB compactions, if there is enough disk space. Its flushes would
otherwise trigger compactions that compete for CPU while all other writes are blocked.
"""

SUSPEND_COMPACTION_SPARE_BYTES: Final = MAX_LEVEL0_TABLES * KEY_VALUE.memtable_bytes
"""Spare disk bytes required to suspend compactions. The next compaction rewrites all accumulated tables."""

Arguments = TypeVarTuple("Arguments")
T = TypeVar("T")


class FirstFailure:
    """A context manager that records the first fatal error and re-raises it whenever it is entered again.

    The state cannot be trusted after such an error.
    """

    def __init__(self) -> None:
        self.error: StorageError | ReleaseTooOld | None = None

    def __enter__(self) -> None:
        if self.error is not None:
            raise self.error

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self.error is None and isinstance(error, StorageError | ReleaseTooOld):
            self.error = error


class StateDatabase:
    """The database of one state machine.

    Once the event loop runs, call it only from the loop, except for `staging`, which runs on the writer thread.
    """

    def __init__(
        self,
        path: Path,
        rocks: Rocks,
        *,
        new_thread: Callable[[str], DiskThread] = DiskThread,
        new_batch: Callable[[], WriteBatch] = WriteBatch,
        new_database: Callable[[Path], Rocks] = new_database,
        new_table: Callable[[Path], TableWriter] = new_table,
        new_throttle: Callable[[], Throttle] = Throttle,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Wrap an open database (normally through `open`). The simulator passes its own factories and clock."""
        self.path = path
        self.rocks = rocks
        """The database in use. `replace` changes it."""
        self.new_batch = new_batch
        self._new_database = new_database
        self._new_table = new_table
        self._new_throttle = new_throttle
        self.clock = clock
        self.commit_seconds = Histogram(DISK_SECONDS)
        """Duration of each `write` in seconds."""
        self.failure = FirstFailure()
        self.spare_bytes: Callable[[], float] = lambda: math.inf
        """Callback that returns the free disk bytes above the required reserve. May be called from any thread."""
        self.begin_at(0)
        self._new_thread = new_thread
        self._threads: list[DiskThread] = []
        # Separate from the Raft log's thread, so that a flush cannot delay log fsyncs and responses to the leader.
        self._flusher = new_thread("kv flush")
        self._snapshots = self.add_thread("kv snapshots")
        self._scanner = self.add_thread("kv scans")
        self._compactor = self.add_thread("kv merges")
        self._writer = new_thread("kv long writes")
        self._long_write: Throttle | None = None
        """The throttle of the long-running write in progress, if any."""
        self._throttles: set[Throttle] = set()
        """The throttles of all `throttled` work in progress."""
        self._built: list[State] = []
        """States returned by `build` that are neither installed nor discarded."""
        self.are_snapshots_urgent = False
        """Whether snapshot work has priority, because no clients are served until more members have the state."""

    @classmethod
    def open(cls, path: Path) -> Self:
        """Open or create the database in the directory `path`. This call blocks.

        Raises `Corruption`, `DiskFull` or `DiskFailure`.
        """
        return cls(path, new_database(path))

    def add_thread(self, name: str) -> DiskThread:
        """Start a thread for database work. `discard` waits for its queued work, and `close` stops it."""
        self._threads.append(self._new_thread(name))
        return self._threads[-1]

    def begin_at(self, index: int) -> None:
        """Reset the write counters for a state that is durable at `index`."""
        self._written_index = index
        self.flushed_index = index
        """The highest applied index that is known to be durable."""
        self._written_bytes = self._flushed_bytes = 0
        self._last_write_bytes = 0
        self._last_write_at = self.clock()

    # Writing and flushing

    def write(self, batch: WriteBatch, index: int, entries_bytes: int) -> None:
        """Write a batch that advances the state to `index`. `entries_bytes` is the size of the applied entries."""
        began_at = self.clock()
        self._write(batch, entries_bytes)
        self.commit_seconds.observe(self._last_write_at - began_at)
        self._written_index = index

    def _write(self, batch: WriteBatch, entries_bytes: int) -> None:
        self._last_write_bytes = batch.size_bytes()
        self.rocks.write(batch)
        self._last_write_at = self.clock()
        self._written_bytes += entries_bytes

    def begin_long_write(self) -> None:
        """Prepare for `run_long_write`. From now on, `abandon_long_write` can cancel the write."""
        self._long_write = self._new_throttle()

    async def run_long_write(self, work: Callable[[Throttle], T]) -> T | None:
        """Run `work`, which uses `staging`, on a thread and return its result. Concurrent writes are not allowed.

        Return None if `abandon_long_write` was called since `begin_long_write`.
        """
        throttle = self._long_write
        if throttle is None:
            return None
        try:
            with throttle.hurried():
                result = await self._writer.run(work, throttle)
        except Abandoned:
            return None
        if self._long_write is not throttle:
            return None
        self._long_write = None
        return result

    @property
    def has_long_write(self) -> bool:
        """Whether a long-running write has begun and has neither completed nor been cancelled."""
        return self._long_write is not None

    def abandon_long_write(self) -> None:
        """Cancel the long-running write, if any. After a cancellation, the state can only be closed or replaced."""
        if self._long_write is not None:
            self._long_write.abandon()
            self._long_write = None

    @contextmanager
    def staging(self, throttle: Throttle) -> Iterator[Callable[[WriteBatch], None]]:
        """Yield a function that writes a chunk of an entry's changes before the write that advances the index.

        The function blocks. Its writes count toward `unflushed_bytes`.
        """
        rocks, began_bytes = self.rocks, self._written_bytes

        def must_wait() -> bool:
            is_large = self._written_bytes - began_bytes >= SUSPEND_COMPACTION_AFTER_BYTES
            if is_large and self.spare_bytes() >= SUSPEND_COMPACTION_SPARE_BYTES:
                rocks.suspend_compactions()
            else:
                rocks.resume_compactions()
            return self.is_write_stalled()

        def stage(batch: WriteBatch) -> None:
            throttle.pause_while(must_wait)
            self._write(batch, batch.size_bytes())
            throttle.step()

        try:
            yield stage
        finally:
            rocks.resume_compactions()

    def is_write_stalled(self) -> bool:
        """Return whether RocksDB is stalling writes, in which case a write would block the event loop."""
        delay_seconds = self.rocks.write_delay_seconds(self._last_write_bytes)
        return delay_seconds > 0 and self.clock() < self._last_write_at + delay_seconds

    @property
    def unflushed_bytes(self) -> int:
        """Approximate bytes of entries that would have to be replayed if the node crashed now."""
        return self._written_bytes - self._flushed_bytes

    def needs_flush(self) -> bool:
        """Return whether `flush` is due."""
        return self.unflushed_bytes >= REPLAY_BOUND_BYTES // 2

    async def flush(self) -> None:
        """Make all writes so far durable. Raises `DiskFull` or `DiskFailure`, and such a failure is permanent."""
        rocks, index, written_bytes = self.rocks, self._written_index, self._written_bytes
        with self.failure:
            await self._flusher.run(rocks.flush)
        if rocks is self.rocks:
            self.flushed_index = max(self.flushed_index, index)
            self._flushed_bytes = max(self._flushed_bytes, written_bytes)

    # Scanning

    async def read_history(self, query: Callable[[View, Revisions, Callable[[], None]], T]) -> T | None:
        """Run a query on the scan thread and return its result, or None if `abandon` cancels it.

        The query must call its last argument after each record.
        """

        def run(rocks: Rocks, step: Callable[[], None]) -> T:
            with viewed(rocks) as (view, revisions):
                return query(view, revisions, step)

        with self.throttled() as throttle, throttle.hurried(), suppress(Abandoned):
            return await self._scanner.run(run, self.rocks, throttle.step)
        return None

    async def scan(self, lower: bytes = b"", upper: bytes = END) -> StateScan:
        """Scan the records with lower <= key < upper in a consistent view taken during this call.

        The caller must close the scan. `abandon` and `discard` cancel it.
        """
        return await self._open_scan(Everything, self.rocks, lower, upper)

    async def scan_values(self, prefix: bytes, revision: int = 0, leased: LeasedKeys | None = None) -> StateScan:
        """Scan the user keys that start with `prefix` and their values at a revision (0: latest), like `scan`."""
        return await self._open_scan(Values, self.rocks, prefix, revision, leased)

    async def scan_derived(self, derive: Derive) -> StateScan:
        """Scan the bytes that `derive` generates from the state, like `scan`."""
        return await self._open_scan(Derived, self.rocks, derive)

    async def _open_scan(self, kind: Callable[[*Arguments], Source], *arguments: *Arguments) -> StateScan:
        with ExitStack() as work:
            throttle = work.enter_context(self.throttled())
            scan = await self._scanner.run(kind, *arguments)
            return StateScan(self._scanner, throttle, scan, work.pop_all().close)

    def estimated_records(self) -> int:
        """Estimate the number of records. Overwritten and deleted ones count until RocksDB compacts them."""
        return self.rocks.estimated_pairs()

    def property_value(self, name: str) -> int | None:
        """See `Rocks.property_value`."""
        return self.rocks.property_value(name)

    # Disk space

    @property
    def stored_bytes(self) -> int:
        """Approximate bytes on disk. Deleted data counts until RocksDB compacts it."""
        return self.rocks.stored_bytes()

    async def reclaim(self, free_bytes: float, history_bytes: int = 0, first_key: bytes = b"") -> int:
        """Reclaim the disk space of deleted and overwritten records, starting at `first_key`.

        `history_bytes` is the size of the retained history. Return 0, or the required bytes if `free_bytes` is not
        enough. `abandon` stops the work early. Raises `DiskFull` or `DiskFailure`.
        """
        rocks = self.rocks
        with self.throttled() as throttle, suppress(Abandoned):
            if self._written_index > self.flushed_index:
                before = _table_bytes(rocks)
                await self.flush()
                free_bytes -= max(_table_bytes(self.rocks) - before, 0)
            return await self._compactor.run(_compact, rocks, throttle, free_bytes, history_bytes, first_key)
        return 0

    # Snapshots

    async def create_snapshot(self, directory: Path) -> Manifest | None:
        """Write a consistent snapshot of the state into `directory`, which is emptied first.

        Return None if `abandon` cancels the work. Raises `Corruption`, `DiskFull` or `DiskFailure`. A partly written
        snapshot is removed.
        """
        ensure(self._written_index > 0, "can't create a snapshot before any entry is applied")
        return await self._abandonable(write_snapshot, self.rocks, directory, self._new_table)

    async def build(self, snapshot: Path, manifest: Manifest, target: Path) -> State | None:
        """Build and open a new database in the directory `target` from the snapshot in the directory `snapshot`.

        The new state is durable on return and must be passed to `replace` or `discard`. It takes over the snapshot's
        tables, and the snapshot is removed. Return None if `abandon` cancels the work. Raises `DiskFull`,
        `DiskFailure`, `ReleaseTooOld`, or `SnapshotDamaged` if the snapshot is invalid. If loading the snapshot fails
        or is cancelled, `target` is removed. This database is not changed.
        """
        state = await self._abandonable(build_state, snapshot, manifest, target, self._new_database)
        if state is not None:
            self._built.append(state)
        return state

    def replace(self, state: State) -> tuple[Path, Rocks]:
        """Switch to the database of a state from `build`. Return the old path and database, for `discard`.

        In-flight reads continue to use the old database.
        """
        old = self.path, self.rocks
        self._built.remove(state)
        self.path, self.rocks = state.path, state.database
        self.begin_at(state.index)
        return old

    async def discard(self, path: Path, rocks: Rocks) -> None:
        """Close a database that is not in use, and remove its directory. Raises `DiskFailure`."""
        self.abandon()
        self._built = [state for state in self._built if state.database is not rocks]
        # Any of these threads may still be using the database.
        for thread in self._threads:
            await thread.run(_nothing)
        await self._flusher.run(rocks.close)
        await self._snapshots.run(remove, path)

    def abandon(self) -> None:
        """Cancel all `throttled` work: `create_snapshot` and `build` return None, and scans raise `Abandoned`."""
        for throttle in self._throttles.copy():
            throttle.abandon()

    @contextmanager
    def throttled(self) -> Iterator[Throttle]:
        """Yield a throttle for one long-running task. `abandon` can cancel the task until the block exits."""
        throttle = self._new_throttle()
        self._throttles.add(throttle)
        try:
            yield throttle
        finally:
            self._throttles.discard(throttle)

    async def _abandonable(self, work: Callable[[Throttle, *Arguments], T], *arguments: *Arguments) -> T | None:
        with (
            self.throttled() as throttle,
            throttle.hurried() if self.are_snapshots_urgent else nullcontext(),
            suppress(Abandoned),
        ):
            return await self._snapshots.run(work, throttle, *arguments)
        return None

    def close(self) -> None:
        """Flush and close the database and all built states. This call blocks."""
        self.abandon()
        self.abandon_long_write()
        for thread in (self._writer, *self._threads, self._flusher):
            thread.close()
        for state in self._built:
            state.database.close()
        self.rocks.close()


def _table_bytes(rocks: Rocks) -> int:
    """Return the bytes of all tables on disk, including obsolete tables that a backup or a scan still pins."""
    return rocks.property_value("total-sst-files-size") or 0


def _compact(rocks: Rocks, throttle: Throttle, free_bytes: float, history_bytes: int, first_key: bytes) -> int:
    # If this does not raise, the database is open: `discard` cancels the work before it waits for the threads.
    throttle.pause()
    tables = rocks.tables()
    needed_bytes = compaction_space_bytes(tables, rocks.property_value("base-level") or 0)
    max_table_bytes = _table_bytes(rocks) + free_bytes
    all_parts_fit = cache(lambda: live_data_fit(rocks, free_bytes - history_bytes, throttle.step))
    for lower, upper in ranges_to_compact(tables, first_key):
        throttle.pause()
        if _table_bytes(rocks) + needed_bytes > max_table_bytes and not all_parts_fit():
            return needed_bytes
        rocks.merge(lower, upper)
    return 0


def _nothing() -> None:
    """Do nothing. Running this on a thread waits for the thread's earlier work."""
