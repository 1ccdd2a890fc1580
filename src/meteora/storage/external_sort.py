"""An external merge sort for byte strings that don't fit in memory. Sorted runs spill to a scratch file.

The file is anonymous, so the OS frees it however the process exits. Small inputs need no file.

Rule: each step should hold the GIL for about a millisecond at most, so that sorting doesn't stall a node's event loop.
"""

import os
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from heapq import merge
from itertools import accumulate, pairwise
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from meteora.errors import DiskFull
from meteora.storage.disk_errors import failure, is_full
from meteora.storage.disk_space import disk_space
from meteora.storage.open_directory import anonymous_file

RUN_BYTES: Final = 32 << 20
"""Bytes of entries buffered in memory before they spill to the file as a run."""

BATCH_ENTRIES: Final = 4_096
"""Number of buffered entries that triggers an in-memory sort."""

BLOCK_BYTES: Final = 32 << 10
"""Target bytes of a run per read or write. A merge holds one block of each run."""

SYNC_BYTES: Final = 1 << 20
"""Bytes between fsyncs when sharing a disk with a Raft log, whose fsyncs must not wait behind one large write."""

_ENTRY_BYTES: Final = 48
"""Estimated memory overhead per entry, in bytes."""

_COUNT: Final = struct.Struct("=I")


class Scratch(NamedTuple):
    """The location and constraints of a sort's scratch file."""

    directory: Path
    min_free_bytes: int = 0
    """Bytes that must remain free on the directory's disk."""
    has_log: bool = False
    """Whether a running node has its log on that disk."""


class ExternalSort:
    """A sorter that accepts entries in any order, and can then be iterated repeatedly in ascending order."""

    def __init__(self, scratch: Scratch) -> None:
        self._scratch = scratch
        self._unsorted: list[bytes] = []
        self._batches: list[list[bytes]] = []
        self._held_bytes = 0
        self._file: BinaryIO | None = None
        self._runs: list[tuple[int, int]] = []
        """The start and end offset of each run in the file."""

    def add(self, entries: list[bytes]) -> Iterator[None]:
        """Add entries, yielding after each step of work. Raises `DiskFull` or `DiskFailure`."""
        self._unsorted += entries
        self._held_bytes += sum(map(len, entries)) + len(entries) * _ENTRY_BYTES
        if len(self._unsorted) >= BATCH_ENTRIES:
            self._batches.append(sorted(self._unsorted))
            self._unsorted = []
        yield
        if self._held_bytes >= RUN_BYTES:
            try:
                yield from self._write_run()
            except OSError as error:
                raise (self._no_space() if is_full(error) else failure(error, self._scratch.directory)) from error

    def __iter__(self) -> Iterator[bytes]:
        return merge(self._held(), *(self._read_run(*run) for run in self._runs))

    def close(self) -> None:
        """Close and free the scratch file."""
        if self._file is not None:
            with suppress(OSError):  # After a failed write, flushing the buffer fails again.
                self._file.close()

    def _held(self) -> Iterable[bytes]:
        return merge(sorted(self._unsorted), *self._batches)

    def _write_run(self) -> Iterator[None]:
        directory, min_free_bytes, has_log = self._scratch
        if disk_space(directory).free_bytes - self._held_bytes < min_free_bytes:
            raise self._no_space()
        file = self._file = self._file or anonymous_file(directory)
        begin = synced = file.tell()
        for block in _blocks(self._held()):
            file.write(block)
            file.flush()
            if has_log and file.tell() >= synced + SYNC_BYTES:
                os.fsync(file.fileno())
                synced = file.tell()
            yield
        self._runs.append((begin, file.tell()))
        self._unsorted, self._held_bytes = [], 0
        while self._batches:
            self._batches.pop()
            yield

    def _no_space(self) -> DiskFull:
        return DiskFull(f"{self._scratch.directory} has too little free space to sort the keys")

    def _read_run(self, offset: int, end: int) -> Iterator[bytes]:
        assert self._file is not None
        descriptor = self._file.fileno()
        while offset < end:
            (count,) = _COUNT.unpack(os.pread(descriptor, _COUNT.size, offset))
            lengths = struct.unpack(f"={count}I", os.pread(descriptor, count * _COUNT.size, offset + _COUNT.size))
            offset += (1 + count) * _COUNT.size
            data = os.pread(descriptor, sum(lengths), offset)
            offset += len(data)
            for first, last in pairwise(accumulate(lengths, initial=0)):
                yield data[first:last]


def _blocks(entries: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the blocks of a run: the number of entries, their lengths, and the entries."""
    block: list[bytes] = []
    size_bytes = 0
    for entry in entries:
        block.append(entry)
        size_bytes += len(entry)
        if size_bytes >= BLOCK_BYTES:
            yield _encoded(block)
            block, size_bytes = [], 0
    yield _encoded(block)


def _encoded(block: list[bytes]) -> bytes:
    return struct.pack(f"={1 + len(block)}I", len(block), *map(len, block)) + b"".join(block)
