"""The database of the state, with the threads that work on it beside the event loop.

There is no write-ahead log: the raft log is it. Writes that are not flushed are lost in a crash, and `flushed_index`
says which entries of the log have to be applied again then.

The threads read, flush, copy, scan and merge while the state machine writes. Long work is throttled
(`meteora.storage.throttle`), and `abandon` ends it. A snapshot can take the place of the database: see `replace`.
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
from meteora.state.reclaiming import live_data_fit, merging_bytes, parts_to_merge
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
from meteora.storage.rocks import KEY_VALUE, MAX_UNMERGED_TABLES, Rocks, TableWriter, WriteBatch
from meteora.storage.snapshot_files import Manifest, remove
from meteora.storage.throttle import Abandoned, Throttle

REPLAY_BOUND_BYTES: Final = 64 * 1024 * 1024
"""Bytes of entries that may have to be applied again after a crash: one or two seconds' work.

A flush is due at half of it, because writes go on while it is under way."""

UNMERGED_AFTER_BYTES: Final = 4 * 1024 * 1024
"""Bytes of a long write after which merges wait for its end. Its flushes would start them, and they would take the CPU
while all other writes wait."""

UNMERGED_SPARE_BYTES: Final = MAX_UNMERGED_TABLES * KEY_VALUE.memtable_bytes
"""Disk space that has to be spare for that: the merge that follows rewrites all tables that have waited."""

Arguments = TypeVarTuple("Arguments")
T = TypeVar("T")


class FirstFailure:
    """The first error of all bodies of `with`. Each later `with` raises it: the state can't be trusted after it."""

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
    """The database of one state machine. Call it on the event loop, once that runs."""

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
        """Use `open`. A simulation passes models of all that these functions make, and its clock."""
        self.path = path
        self.rocks = rocks
        """The database in use. `replace` changes it."""
        self.new_batch = new_batch
        self._new_database = new_database
        self._new_table = new_table
        self._new_throttle = new_throttle
        self.clock = clock
        self.commit_seconds = Histogram(DISK_SECONDS)
        """Seconds of each `write`."""
        self.failure = FirstFailure()
        self.spare_bytes: Callable[[], float] = lambda: math.inf
        """Returns the disk space beyond that which has to stay free. Any thread calls it."""
        self.begin_at(0)
        self._new_thread = new_thread
        self._threads: list[DiskThread] = []
        # Not the raft log's thread: its fsyncs, and with them the answers to the leader, would wait behind a flush.
        self._flusher = new_thread("kv flush")
        self._snapshots = self.add_thread("kv snapshots")
        self._scanner = self.add_thread("kv scans")
        self._merger = self.add_thread("kv merges")
        self._writer = new_thread("kv long writes")
        self._long_write: Throttle | None = None
        """The throttle of the long write under way."""
        self._throttles: set[Throttle] = set()
        """The throttles of all long work under way."""
        self._built: list[State] = []
        """The states that wait to replace this one, or to be discarded."""
        self.are_snapshots_urgent = False
        """Whether all clients wait for another member's copy of the state."""

    @classmethod
    def open(cls, path: Path) -> Self:
        """Open the database in the directory `path`, made if it isn't there; blocks.

        Raises `Corruption`, `DiskFull` or `DiskFailure`.
        """
        return cls(path, new_database(path))

    def add_thread(self, name: str) -> DiskThread:
        """Start a thread for work on the database. `discard` waits for its work, and `close` ends it."""
        self._threads.append(self._new_thread(name))
        return self._threads[-1]

    def begin_at(self, index: int) -> None:
        """Count from the state at `index`, which is on disk."""
        self._written_index = index
        self.flushed_index = index
        """A crash loses no entry up to this index."""
        self._written_bytes = self._flushed_bytes = 0
        self._last_write_bytes = 0
        self._last_write_at = self.clock()

    # Writing and flushing

    def write(self, batch: WriteBatch, index: int, entries_bytes: int) -> None:
        """Write a batch, which leads to the state at `index`, and came from entries of so many bytes."""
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
        """Note that `run_long_write` comes next: from here on it can be abandoned."""
        self._long_write = self._new_throttle()

    async def run_long_write(self, work: Callable[[Throttle], T]) -> T | None:
        """Return the result of `work`, which uses `staging`, on a thread. Nothing else may write meanwhile.

        None if `abandon_long_write` was called since `begin_long_write`.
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
        """Whether a long write is under way."""
        return self._long_write is not None

    def abandon_long_write(self) -> None:
        """End the long write under way soon: the state is not to be used any more."""
        if self._long_write is not None:
            self._long_write.abandon()
            self._long_write = None

    @contextmanager
    def staging(self, throttle: Throttle) -> Iterator[Callable[[WriteBatch], None]]:
        """Yield a function that writes a part of an entry's changes, ahead of the write that leads to its index.

        The function blocks. Its writes count as work that a crash would have the node do again.
        """
        rocks, began_bytes = self.rocks, self._written_bytes

        def must_wait() -> bool:
            is_large = self._written_bytes - began_bytes >= UNMERGED_AFTER_BYTES
            if is_large and self.spare_bytes() >= UNMERGED_SPARE_BYTES:
                rocks.suspend_merges()
            else:
                rocks.resume_merges()
            return self.is_write_stalled()

        def stage(batch: WriteBatch) -> None:
            throttle.pause_while(must_wait)
            self._write(batch, batch.size_bytes())
            throttle.step()

        try:
            yield stage
        finally:
            rocks.resume_merges()

    def is_write_stalled(self) -> bool:
        """Return whether RocksDB holds writers back: a write would hold up the event loop until it lets them."""
        delay_seconds = self.rocks.write_delay_seconds(self._last_write_bytes)
        return delay_seconds > 0 and self.clock() < self._last_write_at + delay_seconds

    @property
    def unflushed_bytes(self) -> int:
        """Bytes of entries that would have to be applied again after a crash at this moment."""
        return self._written_bytes - self._flushed_bytes

    def needs_flush(self) -> bool:
        """Return whether `flush` is due."""
        return self.unflushed_bytes >= REPLAY_BOUND_BYTES // 2

    async def flush(self) -> None:
        """Make all writes so far durable. Raises `DiskFull` or `DiskFailure`, and then ever after."""
        rocks, index, written_bytes = self.rocks, self._written_index, self._written_bytes
        with self.failure:
            await self._flusher.run(rocks.flush)
        if rocks is self.rocks:
            self.flushed_index = max(self.flushed_index, index)
            self._flushed_bytes = max(self._flushed_bytes, written_bytes)

    # Scanning

    async def read_history(self, query: Callable[[View, Revisions, Callable[[], None]], T]) -> T | None:
        """Return the result of a query that calls its last argument after each record; None after `abandon`."""

        def run(rocks: Rocks, step: Callable[[], None]) -> T:
            with viewed(rocks) as (view, revisions):
                return query(view, revisions, step)

        with self.throttled() as throttle, throttle.hurried(), suppress(Abandoned):
            return await self._scanner.run(run, self.rocks, throttle.step)
        return None

    async def scan(self, lower: bytes = b"", upper: bytes = END) -> StateScan:
        """Scan the records with lower <= key < upper, as they are at one instant from now on.

        The caller must close the scan. `abandon` ends it, and so does `replace`.
        """
        return await self._open_scan(Everything, self.rocks, lower, upper)

    async def scan_values(self, prefix: bytes, revision: int = 0, leased: LeasedKeys | None = None) -> StateScan:
        """Scan the users' keys that begin with `prefix`, with their values at a revision (0: now), as `scan` does."""
        return await self._open_scan(Values, self.rocks, prefix, revision, leased)

    async def scan_derived(self, derive: Derive) -> StateScan:
        """Scan the bytes that a function makes of the state, as `scan` does."""
        return await self._open_scan(Derived, self.rocks, derive)

    async def _open_scan(self, kind: Callable[[*Arguments], Source], *arguments: *Arguments) -> StateScan:
        with ExitStack() as work:
            throttle = work.enter_context(self.throttled())
            scan = await self._scanner.run(kind, *arguments)
            return StateScan(self._scanner, throttle, scan, work.pop_all().close)

    def estimated_records(self) -> int:
        """Return about how many records there are. Replaced and deleted ones count until they are merged."""
        return self.rocks.estimated_pairs()

    def property_value(self, name: str) -> int | None:
        """See `Rocks.property_value`."""
        return self.rocks.property_value(name)

    # Disk space

    @property
    def stored_bytes(self) -> int:
        """About the size on disk. Deleted data counts until it is merged."""
        return self.rocks.stored_bytes()

    async def reclaim(self, free_bytes: float, history_bytes: int = 0, first_key: bytes = b"") -> int:
        """Remove deleted and replaced records from `first_key` on. `history_bytes` is the size of the kept history.

        Return 0, or the bytes that this needs if `free_bytes` are too few. The work ends early if `abandon` is called.
        Raises `DiskFull` or `DiskFailure`.
        """
        rocks = self.rocks
        with self.throttled() as throttle, suppress(Abandoned):
            if self._written_index > self.flushed_index:
                before = _table_bytes(rocks)
                await self.flush()
                free_bytes -= max(_table_bytes(self.rocks) - before, 0)
            return await self._merger.run(_merge, rocks, throttle, free_bytes, history_bytes, first_key)
        return 0

    # Snapshots

    async def create_snapshot(self, directory: Path) -> Manifest | None:
        """Write the state, as it is at one instant from now on, as a snapshot into `directory`, which is emptied first.

        Returns None if `abandon` was called before the end. Raises `Corruption`, `DiskFull` or `DiskFailure`. In either
        case the directory is removed, and the database goes on.
        """
        ensure(self._written_index > 0, "can't create a snapshot before any entry is applied")
        return await self._abandonable(write_snapshot, self.rocks, directory, self._new_table)

    async def build(self, snapshot: Path, manifest: Manifest, target: Path) -> State | None:
        """Make a new database in the directory `target` of the snapshot in the directory `snapshot`, and open it.

        It is durable when this returns, and waits for `replace` or `discard`. It takes over the tables of the snapshot,
        which is removed. Returns None if `abandon` was called before the end. Raises `SnapshotDamaged` if the snapshot
        is not what its manifest says, `DiskFull` or `DiskFailure`. If no state is returned, `target` is removed, and
        this database goes on.
        """
        state = await self._abandonable(build_state, snapshot, manifest, target, self._new_database)
        if state is not None:
            self._built.append(state)
        return state

    def replace(self, state: State) -> tuple[Path, Rocks]:
        """Go on with the database of `state`, which `build` has made. Return the old one, for `discard`.

        Reads under way get their answers from the old one.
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
        # Each of these threads may still be busy with it.
        for thread in self._threads:
            await thread.run(_nothing)
        await self._flusher.run(rocks.close)
        await self._snapshots.run(remove, path)

    def abandon(self) -> None:
        """End all long work soon: a snapshot or state that is being made is None, and a scan raises `Abandoned`."""
        for throttle in self._throttles.copy():
            throttle.abandon()

    @contextmanager
    def throttled(self) -> Iterator[Throttle]:
        """Yield the throttle of one piece of long work. `abandon` reaches it until the block ends."""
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
        """Flush, so that a restart has nothing to apply again, and close, with all that was built; blocks."""
        self.abandon()
        self.abandon_long_write()
        for thread in (self._writer, *self._threads, self._flusher):
            thread.close()
        for state in self._built:
            state.database.close()
        self.rocks.close()


def _table_bytes(rocks: Rocks) -> int:
    """Return the bytes of all tables on the disk. A backup or a scan keeps the tables that merges have replaced."""
    return rocks.property_value("total-sst-files-size") or 0


def _merge(rocks: Rocks, throttle: Throttle, free_bytes: float, history_bytes: int, first_key: bytes) -> int:
    # The database is open unless this raises: `discard` abandons the work first, and then waits for the threads.
    throttle.pause()
    tables = rocks.tables()
    needed_bytes = merging_bytes(tables, rocks.property_value("base-level") or 0)
    max_table_bytes = _table_bytes(rocks) + free_bytes
    all_parts_fit = cache(lambda: live_data_fit(rocks, free_bytes - history_bytes, throttle.step))
    for lower, upper in parts_to_merge(tables, first_key):
        throttle.pause()
        if _table_bytes(rocks) + needed_bytes > max_table_bytes and not all_parts_fit():
            return needed_bytes
        rocks.merge(lower, upper)
    return 0


def _nothing() -> None:
    """End once the thread has done all that it had to do before."""
