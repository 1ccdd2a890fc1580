"""The RocksDB wrapper: keys and values are bytes, and storage failures are raised as `meteora.errors` types.

Rule: no other production module imports rocksdict, because it has pitfalls that silently produce wrong results. This
module works around them, and tests/unit/storage/test_rocks.py checks most of them:

- Iterator bounds are borrowed, not copied, and setting the lower bound sets the upper one. A `_Cursor` keeps its upper
  bound alive and has no lower bound. A `View` relies on the borrowing to move the bound.
- Iterators stop at a corrupt block as if the data ended there. `Scan` checks the status at the end.
- Snapshot iterators see later writes. A `View` uses ordinary iterators, created before any later write.
- A database with a live iterator silently stays open. `Rocks` closes its scans first.
- Reopening loads the default column family's options from disk (with an 8 MiB cache), ignoring the given ones. The
  options are therefore passed by column family name.
- A table is written and fsynced with the GIL held. `TableWriter` writes it to memory where possible.
- A certain bit flip makes opening hang. `meteora.storage.endless_records` checks for it first.
- Files are opened by path, so new tables would land in a volume mounted over the directory. `Rocks` passes the path of
  an `OpenDirectory`.
- A storage failure is a plain `Exception`. `_classified` converts it based on its message.

Opening, `Rocks.write`, `get`, `ingest` and all of `TableWriter` hold the GIL while RocksDB works. `flush`, `merge`,
`close`, `get_many` and `View.get_fixed` release it. Opening and `ingest` wait for a few small fsyncs, about 10 ms.
`Rocks` is thread-safe, except that `close` must not run concurrently with other calls. A `Scan` belongs to one thread.
"""

from __future__ import annotations

import ctypes
import errno
import math
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, islice, takewhile
from operator import itemgetter
from pathlib import Path
from time import thread_time
from typing import Final, NamedTuple, TypeVar
from weakref import WeakSet

from rocksdict import (
    AccessType,
    BlockBasedOptions,
    Cache,
    CompactOptions,
    DBCompressionType,
    DBRecoveryMode,
    Env,
    IngestExternalFileOptions,
    Options,
    Rdict,
    RdictIter,
    ReadOptions,
    Snapshot,
    SstFileWriter,
    WriteOptions,
)
from rocksdict import WriteBatch as RawWriteBatch

from meteora.durable_files import make_directory
from meteora.errors import SALVAGE_ADVICE, Corruption, StorageError
from meteora.raft.errors import InvariantViolation, ensure
from meteora.storage.disk_errors import classified, disk_errors
from meteora.storage.endless_records import refuse_endless_records
from meteora.storage.open_directory import DESCRIPTORS, OpenDirectory

_T = TypeVar("_T")

MEBIBYTE: Final = 1024 * 1024

INFO_LOGS_KEPT: Final = 4
"""Number of RocksDB info logs to keep. RocksDB starts a new one on each open and whenever one is full. The default of
1,000 clutters the data directory.
"""

INFO_LOG_BYTES: Final = 4 * MEBIBYTE
"""Size in bytes at which an info log is rotated. By default it grows for as long as the node runs."""

BACKGROUND_SYNC_BYTES: Final = MEBIBYTE
"""Bytes that flushes and compactions write back at a time. The log's fsync must not wait behind one large write."""

TABLE_BYTES: Final = 64 * MEBIBYTE
MERGE_BYTES: Final = 3 * TABLE_BYTES
"""Approximate limit on the bytes that one compaction below level 0 writes before it frees any. RocksDB's default of 1.6
GiB is too much for a nearly full disk.
"""

MAX_LEVEL0_TABLES: Final = 12
"""Number of level-0 tables at which compactions must resume. RocksDB delays writes at 20, and stops them at 36."""

MAX_SKIPPED: Final = 100
"""Approximate number of consecutive deleted or overwritten pairs at which `Rocks.few` returns None."""

MAX_SCANS_OF_VIEW: Final = 6
"""Maximum concurrent scans per view. A view creates an iterator for each up front."""

LIMIT_BYTES: Final = 4_096
"""Length in bytes of a view's iterator bounds. A scan also steps over deleted keys beyond its range if they share a
prefix of this length with its end. No key may start with this many 0xff bytes.
"""

COUNTED_IN_STEP: Final = 256
"""Pairs that `View.count` counts per step, which takes about 0.1 ms."""

SCAN_SECONDS: Final = 0.0005
PAIR_SECONDS: Final = 5e-6
BYTE_SECONDS: Final = 5e-9
"""Expected CPU seconds for a scan: to start, per pair, and per byte of an individually read pair. Any excess is
attributed to deleted pairs, because rocksdict does not report how many an iterator has skipped.
"""

TIMED_PAIRS: Final = 8
"""Number of individually read pairs that a scan times. Reading the clock costs more than reading a pair."""

CORRUPTION_ADVICE: Final = (
    "The files are kept as they are. Remove this node from the cluster, and let it rejoin with an empty directory; "
    "if it is the only one, restore a backup. A copy of this directory is safe only if it was made after the node "
    f"last ran: an older copy lacks the node's later votes and acknowledged writes. {SALVAGE_ADVICE}."
)
"""Recovery advice for corruption errors."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The settings of one database."""

    write_ahead_log: bool
    """Whether to use RocksDB's write-ahead log. Without it, a crash loses unflushed data unless another log has it."""
    memtable_bytes: int
    memtable_count: int
    """Maximum number of memtables. Writes stall when all are full and unflushed."""
    block_cache_bytes: int
    bloom_bits_per_key: int
    """Bloom filter bits per key, or 0 for no filter."""
    compressed: bool


RAFT_LOG: Final = Profile(
    write_ahead_log=True,
    memtable_bytes=32 * MEBIBYTE,
    memtable_count=3,
    # Entries are read in long runs, and the recent ones are in memory anyway.
    block_cache_bytes=8 * MEBIBYTE,
    bloom_bits_per_key=0,
    # CPU time on the fsync path matters more than the size of a log that gets compacted.
    compressed=False,
)

KEY_VALUE: Final = Profile(
    write_ahead_log=False,
    memtable_bytes=64 * MEBIBYTE,
    memtable_count=4,
    block_cache_bytes=64 * MEBIBYTE,
    bloom_bits_per_key=10,
    compressed=True,
)


class Table(NamedTuple):
    """An SST file: a sorted file of key-value pairs in a database."""

    level: int
    """The LSM level. Entries shadow the same key at higher-numbered levels. Level-0 tables may overlap."""
    size_bytes: int
    first_key: bytes
    last_key: bytes
    deletions: int
    """Number of tombstones, for keys that may still exist at deeper levels."""


class WriteBatch:
    """A batch of changes that are written atomically, in the order they were added.

    `Rocks.write` consumes the batch, so it can be written only once.
    """

    __slots__ = ("_raw", "delete", "delete_range", "put")

    put: Callable[[bytes, bytes], None]
    """put(key, value)"""
    delete: Callable[[bytes], None]
    """delete(key)"""
    delete_range: Callable[[bytes, bytes], None]
    """delete_range(lower, upper): every key from lower up to, not including, upper."""

    def __init__(self) -> None:
        # Bind the raw methods directly: a wrapper would add a sixth to the cost of a put.
        raw = RawWriteBatch(raw_mode=True)
        self._raw: RawWriteBatch | None = raw
        self.put = raw.put
        self.delete = raw.delete
        self.delete_range = raw.delete_range

    def size_bytes(self) -> int:
        """Return the batch's size. Raises `InvariantViolation` if it was already written."""
        return self._unwritten().size_in_bytes()

    def consume(self) -> RawWriteBatch:
        """Return the raw batch. Raises `InvariantViolation` on a second call."""
        raw = self._unwritten()
        self._raw = None
        return raw

    def _unwritten(self) -> RawWriteBatch:
        if self._raw is None:
            raise InvariantViolation("a batch was used after it was written")
        return self._raw


class _Cursor(NamedTuple):
    """An iterator and its upper bound.

    Without a bound, the last step in a range would skip over all following deleted keys with the GIL held.
    """

    iterator: RdictIter
    bound: bytes | None


def _cursor(database: Rdict, bound: bytes | None, *, fills_cache: bool, max_skipped: int = 0) -> _Cursor:
    options = ReadOptions()
    # The type stub omits the argument.
    options.fill_cache(fills_cache)  # type: ignore[call-arg]
    options.set_max_skippable_internal_keys(max_skipped)
    if bound is not None:
        options.set_iterate_upper_bound(bound)
    return _Cursor(database.iter(options), bound)


def _limit(upper: bytes) -> bytes:
    """Return the smallest key of length `LIMIT_BYTES` that is >= `upper`, or the largest if there is none."""
    if len(upper) <= LIMIT_BYTES:
        return upper.ljust(LIMIT_BYTES, b"\x00")
    return min(int.from_bytes(upper[:LIMIT_BYTES]) + 1, (1 << 8 * LIMIT_BYTES) - 1).to_bytes(LIMIT_BYTES)


def _overwrite(bound: bytes, limit: bytes) -> None:
    """Change a bound in place, since its iterator has only its address. RocksDB allows that before a seek."""
    ctypes.cast(ctypes.c_char_p(bound), _LimitPointer).contents.raw = limit


_LimitPointer: Final = ctypes.POINTER(ctypes.c_char * LIMIT_BYTES)


class Scan(Iterator[tuple[bytes, bytes]]):
    """An iterator over the (key, value) pairs with lower <= key < upper, descending if `backwards`.

    It sees the database as of its cursor's creation. Unreadable data raises an error instead of ending the scan early.
    """

    __slots__ = (
        "__weakref__",
        "_cursor",
        "_exhausted",
        "_keys",
        "_lost_seconds",
        "_pairs",
        "_rocks",
        "_timed_pairs",
        "release",
    )

    def __init__(self, rocks: Rocks, cursor: _Cursor, lower: bytes, upper: bytes, backwards: bool) -> None:
        self.release: Callable[[_Cursor], None] | None = None
        """Callback that receives the cursor when the scan closes."""
        self._rocks = rocks
        self._lost_seconds = -SCAN_SECONDS
        self._timed_pairs = 0
        self._exhausted = False
        self._cursor: _Cursor | None = cursor
        iterator, began_at = cursor.iterator, thread_time()
        if backwards:
            iterator.seek_for_prev(upper)
            if iterator.key() == upper:
                iterator.prev()
        else:
            iterator.seek(lower)
        self._lost_seconds += thread_time() - began_at
        # These iterators run no Python code. The cursor advances only when the next key is requested, because many
        # deleted pairs may follow the last one that the caller wants. Advancing an invalid iterator would crash.
        moves = chain([None], iter(iterator.prev if backwards else iterator.next, False))
        keys: Iterator[bytes] = map(itemgetter(1), zip(moves, iter(iterator.key, None), strict=False))
        if backwards:
            keys = takewhile(lower.__le__, keys)
        self._keys = keys if backwards or cursor.bound == upper else takewhile(upper.__gt__, keys)
        self._pairs: Iterator[tuple[bytes, bytes]] = zip(self._keys, iter(iterator.value, None), strict=False)

    def __next__(self) -> tuple[bytes, bytes]:
        pair = next(self._pairs, None) if self._timed_pairs == TIMED_PAIRS else self._timed_pair()
        if pair is None:
            self._end()
            raise StopIteration
        return pair

    def _timed_pair(self) -> tuple[bytes, bytes] | None:
        self._timed_pairs += 1
        began_at = thread_time()
        pair = next(self._pairs, None)
        self._lost_seconds += thread_time() - began_at - (PAIR_SECONDS + BYTE_SECONDS * len(pair[1]) if pair else 0)
        return pair

    def page(self, count: int) -> list[tuple[bytes, bytes]]:
        """Return the next pairs, at most `count`."""
        pairs = self._take(self._pairs, count)
        if len(pairs) < count:
            self._end()
        return pairs

    def skip(self, count: int) -> int:
        """Skip up to `count` pairs, and return the number skipped."""
        passed = len(self._take(self._keys, count))
        if passed < count:
            self._end()
        return passed

    def _take(self, items: Iterator[_T], count: int) -> list[_T]:
        began_at = thread_time()
        taken = list(islice(items, count))
        self._lost_seconds += thread_time() - began_at - PAIR_SECONDS * len(taken)
        return taken

    def _end(self) -> None:
        """Close the scan, and raise if it stopped before the end of its range."""
        if self._exhausted:
            return
        if self._cursor is None:
            raise InvariantViolation(f"a scan of {self._rocks.path} was closed before its end")
        try:
            self._cursor.iterator.status()
        except Exception as error:
            raise _classified(error, self._rocks.path) from error
        finally:
            self.close()
        self._exhausted = True

    def close(self) -> None:
        """Release the cursor. Reading from a scan that was closed early raises `InvariantViolation`."""
        if self._cursor is not None and self._lost_seconds > 0:
            self._rocks.lost_seconds += self._lost_seconds
        if self._cursor is not None and self.release is not None:
            self.release(self._cursor)
        self._cursor = self.release = None
        self._keys, self._pairs = iter(()), iter(())

    def __del__(self) -> None:
        self.close()


class View:
    """A consistent point-in-time view of a database, for a group of related reads. Not thread-safe.

    An iterator's snapshot and the length of its bound are fixed at creation. The view therefore creates all its
    iterators up front. Each scan takes one and moves its bound to the end of the range, or just past it.
    """

    __slots__ = ("__weakref__", "_database", "_rocks", "_scans", "_snapshot", "_spare")

    def __init__(self, rocks: Rocks, database: Rdict, *, fills_cache: bool) -> None:
        """Create the snapshot and the iterators. Callers should use `Rocks.view`."""
        self._rocks = rocks
        self._database = database
        self._scans: WeakSet[Scan] = WeakSet()
        while True:
            number = database.latest_sequence_number()
            self._snapshot: Snapshot | None = database.snapshot()
            self._spare = [
                _cursor(database, bytes(LIMIT_BYTES), fills_cache=fills_cache) for _ in range(MAX_SCANS_OF_VIEW)
            ]
            # Another thread may have written in between.
            if database.latest_sequence_number() == number:
                return

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it doesn't exist."""
        try:
            value: bytes = self._open()[key]
        except Exception as error:
            # rocksdict raises no KeyError here.
            if str(error) == "key not found":
                return None
            raise _classified(error, self._rocks.path) from error
        return value

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:
        """Return the values of keys that exist in the view and are never overwritten. Releases the GIL."""
        self._open()
        try:
            values: list[bytes | None] = self._database.get([*keys]) or []
        except Exception as error:
            raise _classified(error, self._rocks.path) from error
        return [self.get(key) if value is None else value for key, value in zip(keys, values, strict=True)]

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Scan:
        """Scan the view like `Rocks.scan`. Raises `InvariantViolation` if `MAX_SCANS_OF_VIEW` are already open."""
        self._open()
        ensure(bool(self._spare), "more than {} scans of a view at a time", MAX_SCANS_OF_VIEW)
        cursor = self._spare.pop()
        assert cursor.bound is not None
        _overwrite(cursor.bound, _limit(upper))
        try:
            scan = Scan(self._rocks, cursor, lower, upper, backwards)
        except Exception as error:
            raise _classified(error, self._rocks.path) from error
        scan.release = self._spare.append
        self._scans.add(scan)
        return scan

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """Return the first `count` pairs with lower <= key < upper."""
        return self.scan(lower, upper).page(count)

    def count(self, lower: bytes, upper: bytes, step: Callable[[], None] = lambda: None) -> int:
        """Count the pairs with lower <= key < upper, calling `step` after every `COUNTED_IN_STEP` pairs."""
        # Scanning to the iterator's own bound avoids key comparisons, which saves a fifth of the time.
        limit = upper.ljust(LIMIT_BYTES, b"\x00")
        return self._count(lower, limit, step) - self._count(upper, limit, step) if lower < upper else 0

    def _count(self, lower: bytes, upper: bytes, step: Callable[[], None]) -> int:
        scan, count = self.scan(lower, upper), 0
        while (passed := scan.skip(COUNTED_IN_STEP)) == COUNTED_IN_STEP:
            count += passed
            step()
        return count + passed

    def close(self) -> None:
        """Close the scans and release the snapshot. Further reads raise `InvariantViolation`."""
        for scan in list(self._scans):
            scan.close()
        self._spare.clear()
        self._snapshot = None

    def _open(self) -> Snapshot:
        if self._snapshot is None:
            raise InvariantViolation(f"a view of {self._rocks.path} was closed before its last read")
        return self._snapshot


class TableWriter:
    """A builder of one SST file for `Rocks.ingest`.

    RocksDB holds the GIL while it writes and fsyncs the file, so the table is built in a memfd where possible (Linux
    with /proc, except for conda-forge's Python builds). Otherwise it is built in a temporary file next to `path`. The
    caller then writes the output of `contents` to `path`.
    """

    def __init__(self, path: Path, profile: Profile) -> None:
        """Start a table for databases with this profile. Raises `DiskFull` or `DiskFailure`."""
        self._path = path
        self._scratch: Path | None = None
        with disk_errors(path):
            if sys.platform == "linux" and hasattr(os, "memfd_create") and DESCRIPTORS.is_dir():
                self._descriptor = os.memfd_create(path.name)
                target = f"{DESCRIPTORS}/{self._descriptor}"
            else:
                self._scratch = path.with_suffix(".scratch")
                self._descriptor = os.open(self._scratch, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC)
                target = str(self._scratch)
        self._raw = SstFileWriter(_options(profile))
        try:
            self._raw.open(target)
        except Exception as error:
            self.close()
            raise _classified(error, path) from error
        self._set = self._raw.__setitem__

    def put(self, key: bytes, value: bytes) -> None:
        """Add a pair. Keys must be strictly ascending. Raises `DiskFull` or `DiskFailure`."""
        try:
            self._set(key, value)
        except Exception as error:
            raise _classified(error, self._path) from error

    def size_bytes(self) -> int:
        """Return the file's size so far, excluding data that RocksDB still buffers."""
        return self._raw.file_size()

    def contents(self) -> Iterator[bytes]:
        """Finish the table, which must not be empty, and yield the file in chunks. Each read releases the GIL."""
        try:
            self._raw.finish()
        except Exception as error:
            raise _classified(error, self._path) from error
        offset = 0
        while piece := os.pread(self._descriptor, MEBIBYTE, offset):
            yield piece
            offset += len(piece)

    def close(self) -> None:
        """Free the memfd or temporary file."""
        os.close(self._descriptor)
        if self._scratch is not None:
            self._scratch.unlink(missing_ok=True)


class Rocks:
    """One open database."""

    def __init__(self, path: Path, profile: Profile, *, read_only: bool = False) -> None:
        """Open or create the database at `path`.

        With `read_only`, the database must exist and its data is not modified. A normal open truncates the write-ahead
        log at the first unreadable record. Raises `Corruption`, `DiskFull` or `DiskFailure`.
        """
        self.path = path
        self._readers: WeakSet[Scan | View] = WeakSet()
        with disk_errors(path):
            if not read_only:
                make_directory(path)
            self._directory = OpenDirectory(path)
        try:
            self._database = _opened(self._directory.path, profile, read_only=read_only)
        except BaseException:
            self._directory.close()
            raise
        write_options = WriteOptions()
        # The type stub wrongly declares this as a method.
        write_options.disable_wal = not profile.write_ahead_log  # type: ignore[method-assign, assignment]
        self._database.set_write_options(write_options)
        self._open = True
        self.lost_seconds = 0.0
        """Estimated CPU seconds that finished scans have spent skipping deleted pairs. The owner resets it."""
        self._are_compactions_suspended = False

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it doesn't exist."""
        try:
            value: bytes | None = self._database.get(key)
        except Exception as error:
            raise _classified(error, self.path) from error
        return value

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the values of `keys`, in order, from one consistent snapshot. Releases the GIL."""
        try:
            values: list[bytes | None] | None = self._database.get(list(keys))
        except Exception as error:
            raise _classified(error, self.path) from error
        return values or []

    def write(self, batch: WriteBatch) -> None:
        """Write a batch atomically. It is guaranteed to survive a machine crash only after `flush`."""
        raw = batch.consume()
        try:
            self._database.write(raw)
        except Exception as error:
            raise _classified(error, self.path) from error

    def flush(self) -> None:
        """Flush all writes so far to table files, and wait until they are fsynced. Releases the GIL."""
        try:
            self._database.flush(True)
        except Exception as error:
            raise _classified(error, self.path) from error

    def ingest(self, table: Path) -> None:
        """Durably ingest a table built by `TableWriter`. None of its keys may already be in the database.

        On the same file system, the file is moved rather than copied, so it must not be modified afterwards.
        Raises `Corruption` if it is not a valid table, `DiskFull` or `DiskFailure`.
        """
        options = IngestExternalFileOptions()
        options.set_move_files(True)
        try:
            self._database.ingest_external_file([str(table)], options)
        except Exception as error:
            raise _classified(error, table) from error

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False, fills_cache: bool = True) -> Scan:
        """Return a scan of the pairs with lower <= key < upper, descending if `backwards`.

        Large scans should pass `fills_cache=False` to avoid evicting more useful blocks.
        """
        try:
            cursor = _cursor(self._database, None if backwards else upper, fills_cache=fills_cache)
            scan = Scan(self, cursor, lower, upper, backwards)
        except Exception as error:
            raise _classified(error, self.path) from error
        self._readers.add(scan)
        return scan

    def few(self, lower: bytes, upper: bytes, limit: int) -> list[tuple[bytes, bytes]] | None:
        """Return the pairs with lower <= key < upper, or None if there are more than `limit`.

        To stay fast, also return None after about `MAX_SKIPPED` consecutive deleted or overwritten pairs.
        """
        # A `Scan` would take longer to set up than a few pairs take to read.
        pairs: list[tuple[bytes, bytes]] = []
        began_at = thread_time()
        try:
            iterator = _cursor(self._database, upper, fills_cache=True, max_skipped=MAX_SKIPPED).iterator
            try:
                iterator.seek(lower)
                while len(pairs) <= limit and (key := iterator.key()) is not None:
                    pairs.append((key, iterator.value()))
                    iterator.next()
                iterator.status()
            finally:
                del iterator  # A traceback would otherwise keep the database open after its directory is closed.
        except Exception as error:
            if str(error).startswith("Result incomplete"):
                return None
            raise _classified(error, self.path) from error
        finally:
            self.lost_seconds += max(thread_time() - began_at - SCAN_SECONDS - PAIR_SECONDS * len(pairs), 0)
        return pairs if len(pairs) <= limit else None

    def view(self, *, fills_cache: bool = True) -> View:
        """Return a view of the current data.

        The caller should close it promptly, because compactions can't free the data that it needs. Large reads should
        pass `fills_cache=False`, as with `scan`.
        """
        try:
            view = View(self, self._database, fills_cache=fills_cache)
        except Exception as error:
            raise _classified(error, self.path) from error
        self._readers.add(view)
        return view

    def merge(self, lower: bytes, upper: bytes) -> None:
        """Compact the tables with keys from `lower` to `upper` into one level, to reclaim deleted data's space.

        This runs alongside RocksDB's automatic compactions. It can't be cancelled, may take several seconds, and
        releases the GIL. Records needed by an open view are removed after the view closes.
        """
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        try:
            self._database.compact_range(lower, upper, options)
        except Exception as error:
            raise _classified(error, self.path) from error
        # When a view closes, RocksDB recompacts tables that kept records for views, unless they hold the latest write.
        # Deleting an empty range counts as a newer write. The extra view triggers this if all other views closed during
        # the compaction.
        if not self.write_delay_seconds(1):
            batch = WriteBatch()
            batch.delete_range(lower, lower)
            self.write(batch)
        self.view().close()

    def suspend_compactions(self) -> None:
        """Suspend compactions until `resume_compactions`, unless writes would soon stall. Call this before each write.

        This removes the compaction thread, which all databases in the process share. RocksDB's option for this would be
        persisted, with fsyncs under the GIL, and would also lift the limit on level-0 tables.
        """
        unmerged = self.property_value("num-files-at-level0") or 0
        if unmerged >= MAX_LEVEL0_TABLES or self.write_delay_seconds(1):
            self.resume_compactions()
        elif not self._are_compactions_suspended:
            self._are_compactions_suspended = True
            Env().set_low_priority_background_threads(0)

    def resume_compactions(self) -> None:
        """Resume compactions. This does no disk I/O, and can't fail."""
        if self._are_compactions_suspended:
            self._are_compactions_suspended = False
            Env().set_low_priority_background_threads(1)

    def stored_bytes(self) -> int:
        """Return the total size of the live tables and the memtables. This call is cheap."""
        return sum(self.property_value(name) or 0 for name in ("live-sst-files-size", "cur-size-all-mem-tables"))

    def tables(self) -> list[Table]:
        """Return all live tables."""
        return [
            Table(table["level"], table["size"], table["start_key"], table["end_key"], table["num_deletions"])
            for table in self._database.live_files()
        ]

    def table_bounds(self) -> list[bytes]:
        """Return the sorted first and last keys of all tables, where a scan can resume after a corrupt table."""
        tables = self._database.live_files()
        return sorted({table[end] for table in tables for end in ("start_key", "end_key")})

    def estimated_pairs(self) -> int:
        """Estimate the number of pairs. Overwritten and deleted pairs may be counted until they are compacted."""
        return int(self._database.property_int_value("rocksdb.estimate-num-keys") or 0)

    def property_value(self, name: str) -> int | None:
        """Return the integer property `rocksdb.<name>`, or None if it doesn't exist. This call is cheap."""
        return self._database.property_int_value(f"rocksdb.{name}")

    def write_delay_seconds(self, size_bytes: int) -> float:
        """Estimate how long RocksDB would throttle a write of this size because flushes or compactions lag.

        The result is usually 0, and infinite while writes are stopped. Calling `write` before the delay has elapsed may
        block with the GIL held.
        """
        database = self._database
        if database.property_int_value("rocksdb.is-write-stopped"):
            return math.inf
        bytes_per_second = database.property_int_value("rocksdb.actual-delayed-write-rate")
        return size_bytes / bytes_per_second if bytes_per_second else 0.0

    def close(self) -> None:
        """Flush and close the database. Unfinished scans then raise an error instead of ending early."""
        if not self._open:
            return
        self._open = False
        for reader in list(self._readers):
            reader.close()
        try:
            self._database.close()
        except Exception as error:
            raise _classified(error, self.path) from error
        finally:
            self._directory.close()


def _opened(path: Path, profile: Profile, *, read_only: bool) -> Rdict:
    options = _options(profile)
    access = AccessType.read_only(error_if_log_file_exist=False) if read_only else AccessType.read_write()
    try:
        refuse_endless_records(path)
        return Rdict(str(path), options, column_families={"default": options}, access_type=access)
    except Corruption as error:
        raise Corruption(f"{error}. {CORRUPTION_ADVICE}") from error
    except Exception as error:
        # RocksDB reports a missing manifest as an I/O error.
        if os.strerror(errno.ENOENT) in str(error) and "MANIFEST" in str(error):
            raise Corruption(f"{path}: {error}. {CORRUPTION_ADVICE}") from error
        raise _classified(error, path) from error


def without_advice(error: Exception) -> str:
    """Return an error's message without `CORRUPTION_ADVICE`."""
    return str(error).removesuffix(f". {CORRUPTION_ADVICE}")


def is_database(path: Path) -> bool:
    """Return whether `path` contains a database. Opening can't distinguish an empty database from a missing one."""
    return (path / "CURRENT").exists()


def _options(profile: Profile) -> Options:
    options = Options(raw_mode=True)
    options.set_paranoid_checks(True)
    # After a power loss, the unsynced tail of the write-ahead log may be truncated, zeroed or stale. This mode recovers
    # everything before it. The stricter mode tolerates only truncation, so nodes that lost power together could all
    # refuse to start. However, this mode also silently drops everything from a corrupt record that *was* synced.
    # `meteora.storage.watermark` distinguishes the two cases.
    options.set_wal_recovery_mode(DBRecoveryMode.point_in_time())
    options.set_write_buffer_size(profile.memtable_bytes)
    options.set_max_write_buffer_number(profile.memtable_count)
    options.set_target_file_size_base(TABLE_BYTES)
    # RocksDB may exceed this by one table.
    options.set_max_compaction_bytes(MERGE_BYTES - TABLE_BYTES)
    options.set_bytes_per_sync(BACKGROUND_SYNC_BYTES)
    options.set_keep_log_file_num(INFO_LOGS_KEPT)
    options.set_max_log_file_size(INFO_LOG_BYTES)
    options.set_stats_dump_period_sec(0)
    options.set_compression_type(DBCompressionType.lz4() if profile.compressed else DBCompressionType.none())
    options.set_block_based_table_factory(_table_options(profile))
    return options


def _table_options(profile: Profile) -> BlockBasedOptions:
    table = BlockBasedOptions()
    table.set_block_cache(Cache(profile.block_cache_bytes))
    if profile.bloom_bits_per_key:
        table.set_bloom_filter(profile.bloom_bits_per_key, block_based=False)
    return table


def _classified(error: Exception, path: Path) -> StorageError:
    """Convert a RocksDB or OS error to a `StorageError`. Re-raise bugs, such as a wrong type or a closed database."""
    if type(error) is not Exception and not isinstance(error, OSError):
        raise error
    if str(error).startswith("Corruption"):
        return Corruption(f"{path}: {error}. {CORRUPTION_ADVICE}")
    return classified(error, path)
