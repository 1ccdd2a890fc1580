"""RocksDB as the rest of Meteora sees it: bytes in, bytes out, and every failure one of `meteora.errors`.

Rule: nothing else imports rocksdict, because rocksdict has edges that give wrong answers without an error. This module
knows them, and a test for each (tests/unit/storage/test_rocks.py) tells when a new version changes one:

- the bounds of an iterator are borrowed, not copied, and the lower one sets the upper: a `_Cursor` keeps its upper
  bound alive, and has no lower one; a `View` relies on this to move the bound;
- its own iterators end at a corrupt block as if there were no more: `Scan` asks for the status before it believes in
  an end;
- the iterators of its snapshots show later writes: a `View` has ordinary ones, made before any later write;
- a database with a live iterator does not close, and says nothing: `Rocks` ends its scans first;
- opening again takes the options of the default column family from disk, not the ones given (and an 8 MiB cache with
  them): they are given by the column family's name;
- a table is written, and at its end fsynced, with the GIL held: `TableWriter` lets it be written to memory;
- a certain flipped bit makes opening hang: `meteora.storage.endless_records` looks for it first;
- it opens each file by its path, so a mount over its directory would get the next tables: `Rocks` gives it the path of
  an open directory;
- every failure is a plain `Exception` with a text: `_classified` reads it, once.

`Rocks.write`, `get`, `ingest`, the opening and all of `TableWriter` hold the GIL while RocksDB works; `flush`,
`merge`, `close`, `get_many` and `View.get_fixed` release it. Opening and `ingest` wait for a few fsyncs of little data,
some 10 ms. Any thread may call anything, but `close` wants to be alone, and a `Scan` belongs to one thread.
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
"""RocksDB's own text logs: one an opening, and one whenever the last is full. With its default of 1,000 a listing of a
data directory is unreadable."""

INFO_LOG_BYTES: Final = 4 * MEBIBYTE
"""A text log is full at this size. By default one grows as long as the node runs."""

BACKGROUND_SYNC_BYTES: Final = MEBIBYTE
"""Flushes and compactions hand the kernel this much at a time: the log's fsync must not wait behind one large write."""

TABLE_BYTES: Final = 64 * MEBIBYTE
MERGE_BYTES: Final = 3 * TABLE_BYTES
"""Bytes that one merge below level 0 writes before it frees any. RocksDB's default of 1.6 GiB is too much for a nearly
full disk."""

MAX_UNMERGED_TABLES: Final = 12
"""Tables of level 0 at which merges must go on. RocksDB delays writes at 20, and stops them at 36."""

MAX_SKIPPED: Final = 100
"""Deleted pairs in a row that `Rocks.few` passes."""

MAX_SCANS_OF_VIEW: Final = 6
"""Scans of one view that may be open at a time. Reads need up to three; a view makes an iterator for each at once."""

LIMIT_BYTES: Final = 4_096
"""The length of the bounds of a view's iterators. A scan passes the deleted keys behind its range that share so many
bytes with its end. No key may begin with so many bytes 0xff."""

COUNTED_IN_STEP: Final = 256
"""Pairs that `View.count` passes in one go: some 0.1 ms."""

SCAN_SECONDS: Final = 0.0005
PAIR_SECONDS: Final = 5e-6
BYTE_SECONDS: Final = 5e-9
"""CPU time that a scan may take: to begin, for each pair, and for each byte of a pair that is read singly. The rest
counts as lost to deleted pairs, because rocksdict does not report how many an iterator has passed."""

TIMED_PAIRS: Final = 8
"""Singly read pairs whose time a scan measures. The clock costs more than such a pair."""

CORRUPTION_ADVICE: Final = (
    "The files are kept as they are. Remove this node from the cluster, and let it rejoin with an empty directory; "
    "if it is the only one, restore a backup. A copy of this directory is safe only if it was made after the node "
    f"last ran: an older copy lacks the node's later votes and acknowledged writes. {SALVAGE_ADVICE}."
)
"""The way out, for every message about stored bytes that can't be believed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """How one database is set up."""

    write_ahead_log: bool
    """False: what is not flushed is gone after a crash. Another log must be able to bring it back."""
    memtable_bytes: int
    memtable_count: int
    """Writes stop when this many are full and not yet flushed."""
    block_cache_bytes: int
    bloom_bits_per_key: int
    """0: no filter."""
    compressed: bool


RAFT_LOG: Final = Profile(
    write_ahead_log=True,
    memtable_bytes=32 * MEBIBYTE,
    memtable_count=3,
    # Entries are read in long runs, and the recent ones are in memory anyway.
    block_cache_bytes=8 * MEBIBYTE,
    bloom_bits_per_key=0,
    # The CPU of the fsync path is worth more than the space of a log that gets cut.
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
    """A file of pairs, sorted by key, that is part of a database."""

    level: int
    """A table's entries hide those of tables with higher numbers for the same key. 0: tables that may overlap."""
    size_bytes: int
    first_key: bytes
    last_key: bytes
    deletions: int
    """Of keys that lower levels may still have."""


class WriteBatch:
    """Changes that are written all or none, in the order in which they were added.

    Good for one `Rocks.write`, which consumes it.
    """

    __slots__ = ("_raw", "delete", "delete_range", "put")

    put: Callable[[bytes, bytes], None]
    """put(key, value)"""
    delete: Callable[[bytes], None]
    """delete(key)"""
    delete_range: Callable[[bytes, bytes], None]
    """delete_range(lower, upper): every key from lower up to, not including, upper."""

    def __init__(self) -> None:
        # The raw methods themselves: a method of ours around each costs a sixth of a put.
        raw = RawWriteBatch(raw_mode=True)
        self._raw: RawWriteBatch | None = raw
        self.put = raw.put
        self.delete = raw.delete
        self.delete_range = raw.delete_range

    def size_bytes(self) -> int:
        """The length of what would be written. Raises `InvariantViolation` once it was."""
        return self._unwritten().size_in_bytes()

    def consume(self) -> RawWriteBatch:
        """The raw batch, once. Raises `InvariantViolation` the second time."""
        raw = self._unwritten()
        self._raw = None
        return raw

    def _unwritten(self) -> RawWriteBatch:
        if self._raw is None:
            raise InvariantViolation("a batch was written twice")
        return self._raw


class _Cursor(NamedTuple):
    """An iterator. Without a bound, its last step in a range passes all deleted keys that follow, with the GIL held."""

    iterator: RdictIter
    bound: bytes | None


def _cursor(database: Rdict, bound: bytes | None, *, fills_cache: bool, max_skipped: int = 0) -> _Cursor:
    options = ReadOptions()
    # Its stub has no argument.
    options.fill_cache(fills_cache)  # type: ignore[call-arg]
    options.set_max_skippable_internal_keys(max_skipped)
    if bound is not None:
        options.set_iterate_upper_bound(bound)
    return _Cursor(database.iter(options), bound)


def _limit(upper: bytes) -> bytes:
    """Return the first key of `LIMIT_BYTES` that is not below `upper`, or the last one."""
    if len(upper) <= LIMIT_BYTES:
        return upper.ljust(LIMIT_BYTES, b"\x00")
    return min(int.from_bytes(upper[:LIMIT_BYTES]) + 1, (1 << 8 * LIMIT_BYTES) - 1).to_bytes(LIMIT_BYTES)


def _overwrite(bound: bytes, limit: bytes) -> None:
    """Change a bound in place, since its iterator has only its address. RocksDB allows that before a seek."""
    ctypes.cast(ctypes.c_char_p(bound), _LimitPointer).contents.raw = limit


_LimitPointer: Final = ctypes.POINTER(ctypes.c_char * LIMIT_BYTES)


class Scan(Iterator[tuple[bytes, bytes]]):
    """The (key, value) pairs with lower <= key < upper, ascending, or descending if `backwards`.

    Sees the database as it was when the scan was made. Ends only where the data ends: anything unreadable raises.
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
        """Gets the cursor at the end."""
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
        # These run no Python code. Each key begins with its move, because there may be many deleted pairs behind the
        # last one that the caller wants. An iterator without a key must not move: it would crash.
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
        """Pass the next pairs, at most `count`, and return their number."""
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
        """Raise unless the data ends here."""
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
        """Let go of the database. Going on with a scan that was closed before its end raises `InvariantViolation`."""
        if self._cursor is not None and self._lost_seconds > 0:
            self._rocks.lost_seconds += self._lost_seconds
        if self._cursor is not None and self.release is not None:
            self.release(self._cursor)
        self._cursor = self.release = None
        self._keys, self._pairs = iter(()), iter(())

    def __del__(self) -> None:
        self.close()


class View:
    """A database as it was when the view was made, for as many reads as belong together. For one thread.

    An iterator gets its instant, and the length of its bound, when it is made. So a view makes all of them at once, and
    a scan moves the bound of one to the end of its range, or just behind that.
    """

    __slots__ = ("__weakref__", "_database", "_rocks", "_scans", "_snapshot", "_spare")

    def __init__(self, rocks: Rocks, database: Rdict, *, fills_cache: bool) -> None:
        """Use `Rocks.view`."""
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
        """The value of `key`, None if there is none."""
        try:
            value: bytes = self._open()[key]
        except Exception as error:
            # rocksdict raises no KeyError here.
            if str(error) == "key not found":
                return None
            raise _classified(error, self._rocks.path) from error
        return value

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:
        """Return the values of keys that the view has, and that no write changes. Other threads run meanwhile."""
        self._open()
        try:
            values: list[bytes | None] = self._database.get([*keys]) or []
        except Exception as error:
            raise _classified(error, self._rocks.path) from error
        return [self.get(key) if value is None else value for key, value in zip(keys, values, strict=True)]

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Scan:
        """As `Rocks.scan`. Raises `InvariantViolation` if `MAX_SCANS_OF_VIEW` are open already."""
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
        """Return how many pairs there are with lower <= key < upper. Calls `step` after each `COUNTED_IN_STEP`."""
        # Up to an iterator's own bound no key has to be compared, which saves a fifth of the time.
        limit = upper.ljust(LIMIT_BYTES, b"\x00")
        return self._count(lower, limit, step) - self._count(upper, limit, step) if lower < upper else 0

    def _count(self, lower: bytes, upper: bytes, step: Callable[[], None]) -> int:
        scan, count = self.scan(lower, upper), 0
        while (passed := scan.skip(COUNTED_IN_STEP)) == COUNTED_IN_STEP:
            count += passed
            step()
        return count + passed

    def close(self) -> None:
        """Let go of the database, and end the scans. Reading on raises `InvariantViolation`."""
        for scan in list(self._scans):
            scan.close()
        self._spare.clear()
        self._snapshot = None

    def _open(self) -> Snapshot:
        if self._snapshot is None:
            raise InvariantViolation(f"a view of {self._rocks.path} was closed before its last read")
        return self._snapshot


class TableWriter:
    """Writes one table, a file of pairs that `Rocks.ingest` takes in whole.

    To memory, where Python can make files there (on Linux with /proc, but for conda-forge's builds), because RocksDB
    holds the GIL while it writes and fsyncs it; elsewhere to a file beside `path`, that is gone in the end. `contents`
    then has what is to become the file `path`.
    """

    def __init__(self, path: Path, profile: Profile) -> None:
        """Begin a table for databases of this profile. Raises `DiskFull` or `DiskFailure`."""
        self._path = path
        self._scratch: Path | None = None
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
        """Add a pair; its key must be above the one before. Raises `DiskFull` or `DiskFailure`."""
        try:
            self._set(key, value)
        except Exception as error:
            raise _classified(error, self._path) from error

    def size_bytes(self) -> int:
        """How long the file is so far, within some kilobytes."""
        return self._raw.file_size()

    def contents(self) -> Iterator[bytes]:
        """Finish the table, which has a pair at least; its file, in pieces. Other threads run while one is read."""
        try:
            self._raw.finish()
        except Exception as error:
            raise _classified(error, self._path) from error
        offset = 0
        while piece := os.pread(self._descriptor, MEBIBYTE, offset):
            yield piece
            offset += len(piece)

    def close(self) -> None:
        """Give the memory back."""
        os.close(self._descriptor)
        if self._scratch is not None:
            self._scratch.unlink(missing_ok=True)


class Rocks:
    """One open database."""

    def __init__(self, path: Path, profile: Profile, *, read_only: bool = False) -> None:
        """Open the database at `path`, created if it isn't there.

        With `read_only` it must be there, and stays as it is, whereas opening it cuts its write-ahead log at the first
        record that can't be read. Raises `Corruption`, `DiskFull` or `DiskFailure`.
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
        # Its stub says that this is a method.
        write_options.disable_wal = not profile.write_ahead_log  # type: ignore[method-assign, assignment]
        self._database.set_write_options(write_options)
        self._open = True
        self.lost_seconds = 0.0
        """Estimated CPU time that ended scans have spent on deleted pairs. The owner resets it."""
        self._are_merges_suspended = False

    def get(self, key: bytes) -> bytes | None:
        """The value of `key`, None if there is none."""
        try:
            value: bytes | None = self._database.get(key)
        except Exception as error:
            raise _classified(error, self.path) from error
        return value

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values of `keys`, in their order, all of one instant. Other threads run meanwhile."""
        try:
            values: list[bytes | None] | None = self._database.get(list(keys))
        except Exception as error:
            raise _classified(error, self.path) from error
        return values or []

    def write(self, batch: WriteBatch) -> None:
        """Write a batch, all or none. It survives a crash of the machine only after `flush`."""
        raw = batch.consume()
        try:
            self._database.write(raw)
        except Exception as error:
            raise _classified(error, self.path) from error

    def flush(self) -> None:
        """Return once everything written so far is in table files, fsynced. Other threads run meanwhile."""
        try:
            self._database.flush(True)
        except Exception as error:
            raise _classified(error, self.path) from error

    def ingest(self, table: Path) -> None:
        """Take in a table that `TableWriter` made, none of whose keys is here yet; durable when this returns.

        The file is taken over and not copied, if it is on the same file system: it must not be written to any more.
        Raises `Corruption` if it is no table, `DiskFull` or `DiskFailure`.
        """
        options = IngestExternalFileOptions()
        options.set_move_files(True)
        try:
            self._database.ingest_external_file([str(table)], options)
        except Exception as error:
            raise _classified(error, table) from error

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False, fills_cache: bool = True) -> Scan:
        """The pairs with lower <= key < upper, ascending or `backwards`.

        A long one should not fill the cache: what others read is worth more there.
        """
        try:
            cursor = _cursor(self._database, None if backwards else upper, fills_cache=fills_cache)
            scan = Scan(self, cursor, lower, upper, backwards)
        except Exception as error:
            raise _classified(error, self.path) from error
        self._readers.add(scan)
        return scan

    def few(self, lower: bytes, upper: bytes, limit: int) -> list[tuple[bytes, bytes]] | None:
        """Return the pairs with lower <= key < upper; None if there are more than `limit`.

        Also None if much was deleted there: so the call is quick.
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
                del iterator  # An error's traceback would keep the database open beyond its descriptor.
        except Exception as error:
            if str(error).startswith("Result incomplete"):
                return None
            raise _classified(error, self.path) from error
        finally:
            self.lost_seconds += max(thread_time() - began_at - SCAN_SECONDS - PAIR_SECONDS * len(pairs), 0)
        return pairs if len(pairs) <= limit else None

    def view(self, *, fills_cache: bool = True) -> View:
        """All records as they are now. It keeps RocksDB from removing what it merges: close it soon.

        What a long one reads should not fill the cache, as in `scan`.
        """
        try:
            view = View(self, self._database, fills_cache=fills_cache)
        except Exception as error:
            raise _classified(error, self.path) from error
        self._readers.add(view)
        return view

    def merge(self, lower: bytes, upper: bytes) -> None:
        """Merge the tables with keys from lower up to upper into one level, so that what was deleted takes no room.

        Beside what RocksDB merges by itself. It can't be called off, and may take some seconds; other threads run
        meanwhile. The records that an open view needs go once it is closed.
        """
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        try:
            self._database.compact_range(lower, upper, options)
        except Exception as error:
            raise _classified(error, self.path) from error
        # RocksDB merges such a table again when any view closes, unless the table has the last write. An empty range
        # counts as a write. The view is for the case that the others have closed during the merge.
        if not self.write_delay_seconds(1):
            batch = WriteBatch()
            batch.delete_range(lower, lower)
            self.write(batch)
        self.view().close()

    def suspend_merges(self) -> None:
        """Begin no merge until `resume_merges`, unless writes would soon stall. Call this again before each write.

        It takes the thread for merges away, from all databases of the process. RocksDB's option for this would be
        stored, with fsyncs under the GIL, and would also lift the limit on unmerged tables.
        """
        unmerged = self.property_value("num-files-at-level0") or 0
        if unmerged >= MAX_UNMERGED_TABLES or self.write_delay_seconds(1):
            self.resume_merges()
        elif not self._are_merges_suspended:
            self._are_merges_suspended = True
            Env().set_low_priority_background_threads(0)

    def resume_merges(self) -> None:
        """Let merges go on. This needs no disk, and can't fail."""
        if self._are_merges_suspended:
            self._are_merges_suspended = False
            Env().set_low_priority_background_threads(1)

    def stored_bytes(self) -> int:
        """Return the bytes of the tables on disk, and of unflushed data in memory. Quick."""
        return sum(self.property_value(name) or 0 for name in ("live-sst-files-size", "cur-size-all-mem-tables"))

    def tables(self) -> list[Table]:
        """All tables."""
        return [
            Table(table["level"], table["size"], table["start_key"], table["end_key"], table["num_deletions"])
            for table in self._database.live_files()
        ]

    def table_bounds(self) -> list[bytes]:
        """The first and last keys of all tables, ascending: where a scan can go on after a table that is damaged."""
        tables = self._database.live_files()
        return sorted({table[end] for table in tables for end in ("start_key", "end_key")})

    def estimated_pairs(self) -> int:
        """About how many pairs there are: what was written over or deleted counts until it is merged."""
        return int(self._database.property_int_value("rocksdb.estimate-num-keys") or 0)

    def property_value(self, name: str) -> int | None:
        """A number of RocksDB's own, by its name without `rocksdb.`; None if it has no such. Quick."""
        return self._database.property_int_value(f"rocksdb.{name}")

    def write_delay_seconds(self, size_bytes: int) -> float:
        """How long RocksDB would make a write of this size wait, on purpose, because flushes or compactions lag.

        0 usually; infinite while it takes no writes at all. A `write` before that time has passed holds the GIL for
        the rest of it.
        """
        database = self._database
        if database.property_int_value("rocksdb.is-write-stopped"):
            return math.inf
        bytes_per_second = database.property_int_value("rocksdb.actual-delayed-write-rate")
        return size_bytes / bytes_per_second if bytes_per_second else 0.0

    def close(self) -> None:
        """Flush everything and let go of the files. Scans that are still open end with an error, not early."""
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
        # RocksDB takes a missing manifest for an I/O error.
        if os.strerror(errno.ENOENT) in str(error) and "MANIFEST" in str(error):
            raise Corruption(f"{path}: {error}. {CORRUPTION_ADVICE}") from error
        raise _classified(error, path) from error


def without_advice(error: Exception) -> str:
    """Return the message of an error, for other programs than a starting node."""
    return str(error).removesuffix(f". {CORRUPTION_ADVICE}")


def is_database(path: Path) -> bool:
    """Whether a database was ever made in the directory `path`: an empty one is not told from a new one by opening."""
    return (path / "CURRENT").exists()


def _options(profile: Profile) -> Options:
    options = Options(raw_mode=True)
    options.set_paranoid_checks(True)
    # After a power loss the end of the log that was never synced can look like anything: short, zeros, old blocks.
    # This mode takes all up to there. The stricter one takes a short end only: with zeros in it, nodes that lost power
    # together would all refuse to start. But this mode also takes all up to a damaged record that *had* been synced,
    # and forgets the rest: `meteora.storage.watermark` tells one from the other, before the log is opened.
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
    """The error of ours for one of RocksDB's. Others (a wrong type, a closed database) are bugs and raised as is."""
    if type(error) is not Exception and not isinstance(error, OSError):
        raise error
    if str(error).startswith("Corruption"):
        return Corruption(f"{path}: {error}. {CORRUPTION_ADVICE}")
    return classified(error, path)
