"""The log, database and snapshot tables of a simulated node, stored on a `Disk`.

The real Raft log runs on simulated files (`meteora.testing.log_files`). The state machine's database is a model with
the interface of `Rocks`, and tables are models too. The real code creates, transfers and installs snapshots, using real
files.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from pathlib import Path
from random import Random
from typing import Final

from zlib_ng.zlib_ng import crc32

from meteora.errors import Corruption
from meteora.raft.entry import Entry
from meteora.state.records import END
from meteora.storage.disk_thread import DiskThread
from meteora.storage.fsyncs import Fsyncs
from meteora.storage.log_frames import LogState
from meteora.storage.log_writer import LogWriter
from meteora.storage.raft_log import RaftLog
from meteora.storage.rocks import Rocks, Scan, Table, TableWriter, View, WriteBatch
from meteora.storage.segments import Segments, Write
from meteora.storage.snapshot_files import TABLE_BYTES, Manifest
from meteora.storage.snapshot_transfer import SnapshotReceiver
from meteora.storage.throttle import Abandoned, Throttle
from meteora.storage.watermark import Watermark
from meteora.testing.disk import Disk, LogWrite, PairOrKey, SimulatedThread, apply_batch

_LENGTHS: Final = struct.Struct(">II")
_CHECKSUM: Final = struct.Struct(">I")


class SimulatedSegments(Segments):
    """The real log segments, extended to report each write to a `Disk`."""

    def __init__(self, disk: Disk, opening: int, segment_bytes: int) -> None:
        super().__init__(disk.log_files, opening, segment_bytes)
        self._disk = disk

    def write(self, state: LogState, entries: Sequence[Entry], write: Write | None = None) -> int:
        """Write to the log, and record a successful write as unsynced."""
        needed_bytes = super().write(state, entries, write)
        if not needed_bytes:
            self._disk.unsynced.append(LogWrite(tuple(entries), state))
        return needed_bytes

    def read(self, low: int, high: int) -> Iterator[tuple[int, bytes]]:
        """Yield encoded entries with their indexes. The disk may inject corruption."""
        for index, encoded in super().read(low, high):
            yield index, self._disk.read_entry(encoded)


class SimulatedWatermark(Watermark):
    """A watermark that survives a process crash, but may move back after a power loss."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.number = disk.watermark

    def advance(self, number: int) -> None:
        """Set the watermark on the simulated disk."""
        self.number = self._disk.watermark = number

    def close(self) -> None:
        """Do nothing: no file is open."""


def open_simulated_log(
    disk: Disk,
    random: Random,
    applied_index: int = 0,
    *,
    cache_bytes: int = 1 << 20,
    segment_bytes: int = 1 << 16,
    new_writer: Callable[[Segments, DiskThread, DiskThread, Fsyncs, Watermark], LogWriter] = LogWriter,
    new_thread: type[SimulatedThread] = SimulatedThread,
) -> RaftLog:
    """Open the log that is on a disk, as `RaftLog.open` does."""
    thread = new_thread(disk, random)
    segments = SimulatedSegments(disk, random.getrandbits(32), segment_bytes)
    writer = new_writer(segments, thread, new_thread(disk, random), Fsyncs(thread), SimulatedWatermark(disk))
    log = RaftLog(disk.log_files.path, thread, segments, writer)
    log.load(applied_index, cache_bytes)
    return log


class SimulatedBatch(WriteBatch):
    """A batch that can be read back."""

    __slots__ = ("changes", "ranges")

    def __init__(self) -> None:
        self.changes: list[PairOrKey] = []
        self.put = lambda key, value: self.changes.append((key, value))
        self.delete = lambda key: self.changes.append((key, None))
        self.delete_range = lambda lower, upper: self.ranges.append((lower, upper))
        self.ranges: list[tuple[bytes, bytes]] = []
        """The key ranges to delete. The same batch must not put keys in them."""

    def size_bytes(self) -> int:
        """Return the approximate size of the equivalent real batch."""
        return sum(len(key) + len(value or b"") + 4 for key, value in self.changes)


class SimulatedScan(Scan):
    """A scan over a fixed sequence of pairs."""

    __slots__ = ("_left",)

    def __init__(self, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        self._left: Iterator[tuple[bytes, bytes]] | None = iter(pairs)

    def __next__(self) -> tuple[bytes, bytes]:
        assert self._left is not None, "read from a closed scan"
        return next(self._left)

    def close(self) -> None:
        """Close the scan, so that further iteration fails."""
        self._left = None


class SimulatedView(View):
    """A point-in-time view of a `SimulatedDatabase`."""

    __slots__ = ("_pairs",)

    def __init__(self, pairs: dict[bytes, bytes]) -> None:
        self._pairs = pairs

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        return self._pairs.get(key)

    def get_fixed(self, keys: list[bytes]) -> list[bytes | None]:
        """Return the value of each key, with None for missing keys."""
        return [self._pairs.get(key) for key in keys]

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False) -> Scan:
        """Return a scan over the range [lower, upper)."""
        pairs = sorted((pair for pair in self._pairs.items() if lower <= pair[0] < upper), reverse=backwards)
        return SimulatedScan(pairs)

    def page(self, lower: bytes, upper: bytes, count: int) -> list[tuple[bytes, bytes]]:
        """Return the first `count` pairs in [lower, upper)."""
        return list(self.scan(lower, upper))[:count]

    def count(self, lower: bytes, upper: bytes, step: Callable[[], None] = lambda: None) -> int:  # noqa: ARG002
        """Return the number of keys in [lower, upper)."""
        return sum(lower <= key < upper for key in self._pairs)

    def close(self) -> None:
        """Do nothing: the view holds no resources."""


class SimulatedDatabase(Rocks):
    """An in-memory model of the state machine's RocksDB database."""

    def __init__(self, disk: Disk, path: Path, write_delay_seconds: Callable[[], float]) -> None:
        self._disk = disk
        self._files = disk.open_state(path)
        self._delay_seconds = write_delay_seconds
        self._is_open = True
        self.lost_seconds = 0.0
        self.pairs = dict(self._files.pairs)
        self.digest = 0
        """A hash of all pairs. Digests are comparable only within one Python process."""
        for pair in self.pairs.items():
            self.digest ^= hash(pair)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        return self.pairs.get(key)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each key, or raise an injected `Corruption`."""
        self._ensure_open()
        if self._disk.corrupts_next_get:
            self._disk.corrupts_next_get = False
            raise Corruption("simulated: checksum mismatch in a database block")
        return [self.pairs.get(key) for key in keys]

    def write(self, batch: WriteBatch) -> None:
        """Apply a batch. A crash may lose it until the next flush."""
        self._ensure_open()
        assert isinstance(batch, SimulatedBatch)
        removed = {key for lower, upper in batch.ranges for key in self.pairs if lower <= key < upper}
        changes = (*((key, None) for key in sorted(removed)), *batch.changes)
        self._files.unflushed.append(changes)
        for key, value in changes:
            before = self.pairs.get(key)
            if before is not None:
                self.digest ^= hash((key, before))
            if value is None:
                self.pairs.pop(key, None)
            else:
                self.pairs[key] = value
                self.digest ^= hash((key, value))

    def flush(self) -> None:
        """Make all written batches durable."""
        self._ensure_open()
        self._disk.flush(self._files)

    def ingest(self, table: Path) -> None:
        """Add a table's pairs durably, and delete its file."""
        self._ensure_open()
        self._disk.write_file()
        changes: list[PairOrKey] = []
        for key, value in _decode_table(table):
            assert key not in self.pairs, f"{key!r} is in two tables"
            changes.append((key, value))
            self.pairs[key] = value
            self.digest ^= hash((key, value))
        apply_batch(changes, self._files.pairs)
        self._disk.step()
        table.unlink()
        self._disk.step()

    def scan(self, lower: bytes, upper: bytes, *, backwards: bool = False, fills_cache: bool = True) -> Scan:  # noqa: ARG002
        """Return a point-in-time scan over the range [lower, upper)."""
        self._ensure_open()
        pairs = sorted(pair for pair in self.pairs.items() if lower <= pair[0] < upper)
        return SimulatedScan(pairs[::-1] if backwards else pairs)

    def few(self, lower: bytes, upper: bytes, limit: int) -> list[tuple[bytes, bytes]] | None:
        """Return the pairs in [lower, upper), or None if there are more than `limit`."""
        pairs = sorted(pair for pair in self.pairs.items() if lower <= pair[0] < upper)
        return pairs if len(pairs) <= limit else None

    def view(self, *, fills_cache: bool = True) -> View:  # noqa: ARG002
        """Return a point-in-time view."""
        self._ensure_open()
        return SimulatedView(dict(self.pairs))

    def stored_bytes(self) -> int:
        """Return the bytes in use. A deleted pair counts until a flush and a subsequent compaction."""
        pairs = chain(self._files.pairs.items(), *self._files.unflushed)
        return self._files.dead_bytes + sum(len(key) + len(value or b"") for key, value in pairs)

    def estimated_pairs(self) -> int:
        """Return the exact number of pairs."""
        return len(self.pairs)

    def property_value(self, name: str) -> int | None:  # noqa: ARG002
        """Return None: the model has no RocksDB properties."""
        return None

    def tables(self) -> list[Table]:
        """Return a single table that covers all pairs."""
        return [Table(1, self.stored_bytes(), b"", END, deletions=min(self._files.dead_bytes, 1))]

    def merge(self, lower: bytes, upper: bytes) -> None:  # noqa: ARG002  there is one table
        """Compact the whole database. Unlike RocksDB, the model never compacts automatically."""
        self._ensure_open()
        self._disk.step(of_snapshot=False)
        self._files.dead_bytes = 0

    def suspend_compactions(self) -> None:
        """Do nothing, because the model never compacts automatically."""

    def resume_compactions(self) -> None:
        """Do nothing."""

    def write_delay_seconds(self, size_bytes: int) -> float:  # noqa: ARG002  the model ignores the size
        """Return the injected write delay."""
        return self._delay_seconds()

    def close(self) -> None:
        """Flush and close the database."""
        if self._is_open:
            self.flush()
            self._is_open = False

    def _ensure_open(self) -> None:
        if not self._is_open:
            raise RuntimeError("a simulated database is closed")


class SimulatedTable(TableWriter):
    """A writer for a simplified table format with a single checksum."""

    def __init__(self, disk: Disk, max_bytes: int) -> None:
        """Create a table that counts as full at `max_bytes`, so that even a small state needs several tables."""
        self._disk = disk
        self._max_bytes = max_bytes
        self._pieces: list[bytes] = []
        self._size_bytes = 0

    def put(self, key: bytes, value: bytes) -> None:
        """Append a pair."""
        self._pieces += (_LENGTHS.pack(len(key), len(value)), key, value)
        self._size_bytes += len(key) + len(value)

    def size_bytes(self) -> int:
        """Return the size so far, or `TABLE_BYTES` once the table has reached `max_bytes`."""
        return TABLE_BYTES if self._size_bytes >= self._max_bytes else self._size_bytes

    def contents(self) -> Iterator[bytes]:
        """Yield the encoded pairs, then their checksum."""
        self._disk.write_file()
        content = b"".join(self._pieces)
        yield content
        self._disk.step()
        yield _CHECKSUM.pack(crc32(content))

    def close(self) -> None:
        """Do nothing: the writer holds no resources."""


def _decode_table(path: Path) -> Iterator[tuple[bytes, bytes]]:
    encoded = path.read_bytes()
    content, checksum = encoded[: -_CHECKSUM.size], encoded[-_CHECKSUM.size :]
    if checksum != _CHECKSUM.pack(crc32(content)):
        raise Corruption(f"simulated: checksum mismatch in {path}")
    offset = 0
    while offset < len(content):
        key_bytes, value_bytes = _LENGTHS.unpack_from(content, offset)
        key_at = offset + _LENGTHS.size
        offset = key_at + key_bytes + value_bytes
        yield content[key_at : key_at + key_bytes], content[key_at + key_bytes : offset]


class SimulatedThrottle(Throttle):
    """A throttle that never sleeps, as `SimulatedThread` work is instantaneous. Power may fail at each pause."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._is_abandoned = False

    def step(self) -> None:
        """Do nothing."""

    def pause(self) -> None:
        """Take one disk step instead of sleeping. Raises `Abandoned` after `abandon`."""
        if self._is_abandoned:
            raise Abandoned
        self._disk.step()

    def pause_while(self, holds: Callable[[], bool]) -> None:  # noqa: ARG002  the condition cannot change
        """Pause once, regardless of the condition."""
        self.pause()

    def abandon(self) -> None:
        """Make all later pauses raise `Abandoned`."""
        self._is_abandoned = True


class SimulatedReceiver(SnapshotReceiver):
    """The real snapshot receiver, on a disk that may fill up, fail or lose power between any two steps."""

    def __init__(self, directory: Path, thread: DiskThread, disk: Disk) -> None:
        super().__init__(directory, thread)
        self._simulated_disk = disk

    def _begin(self, manifest: Manifest) -> None:
        self._simulated_disk.write_file()
        super()._begin(manifest)
        self._simulated_disk.step()

    def _write(self, data: bytes, manifest: Manifest) -> None:
        self._simulated_disk.write_file()
        super()._write(data, manifest)
        self._simulated_disk.step()

    def _finish_table(self, path: Path, number: int, digest: str) -> None:
        self._simulated_disk.step()
        self._simulated_disk.fail_flush_if_due()
        super()._finish_table(path, number, digest)
