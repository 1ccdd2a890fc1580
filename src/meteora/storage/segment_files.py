"""The Raft log's segment files, which are created at full size and recycled or deleted when obsolete.

A growing file would force a file system journal commit on each fsync, which then takes about 1.5 times as long.

    0000000000000007.segment   segment 7
    zeros.new                  an unnumbered file that is being preallocated; discarded after a crash

`meteora.storage.log_frames` describes their content.
"""

import fcntl
import os
import re
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from meteora.durable_files import sync_directory
from meteora.errors import StorageError
from meteora.storage.disk_errors import classified, disk_errors, failure

_NAME: Final = re.compile(r"([0-9a-f]{16})\.segment")
_UNFINISHED: Final = "*.new"
"""RocksDB ignores both name patterns, so segments can share its directory during a log migration."""

_ZEROS: Final = bytes(1024 * 1024)

FILL_PAUSE_SECONDS: Final = 0.05
"""Seconds to pause after each MiB of zeros, so that the log's fsyncs don't queue behind them."""


class SegmentFile:
    """An open segment file."""

    __slots__ = ("_path", "descriptor", "direct", "size_bytes")

    def __init__(self, path: Path, *, read_only: bool = False) -> None:
        """Open the file at `path`. Raises `DiskFull` or `DiskFailure`."""
        self._path = path
        self.direct: int | None = None
        """A descriptor whose writes bypass the page cache and are durable on completion. See `open_direct`."""
        with disk_errors(path):
            self.descriptor = os.open(path, (os.O_RDONLY if read_only else os.O_RDWR) | os.O_CLOEXEC)
            self.size_bytes = os.fstat(self.descriptor).st_size

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Read `size_bytes` at `offset`, or fewer at the end of the file. Raises `DiskFailure`."""
        parts: list[bytes] = []
        try:
            while size_bytes and (part := os.pread(self.descriptor, size_bytes, offset)):
                parts.append(part)
                offset += len(part)
                size_bytes -= len(part)
        except OSError as error:
            raise classified(error, self._path) from error
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` to the page cache. Raises `DiskFull` or `DiskFailure`."""
        try:
            written = os.pwrite(self.descriptor, data, offset)
            while written < len(data):
                written += os.pwrite(self.descriptor, memoryview(data)[written:], offset + written)
        except OSError as error:
            raise classified(error, self._path) from error

    def sync(self) -> None:
        """Block until all writes are durable.

        Raises `DiskFull` or `DiskFailure`. Never retry after an error: the written data may or may not be on disk.
        """
        try:
            _sync_data(self.descriptor)
        except OSError as error:
            raise classified(error, self._path) from error

    def open_direct(self) -> None:
        """Open `direct`, if direct I/O is supported. This call blocks. All earlier writes must be durable."""
        if sys.platform == "linux" and self.direct is None:
            with suppress(OSError):
                # Drop the cached pages now, or a direct write would have to wait for their eviction.
                os.posix_fadvise(self.descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
                flags = os.O_WRONLY | os.O_DIRECT | os.O_DSYNC | os.O_CLOEXEC
                self.direct = os.open(f"/proc/self/fd/{self.descriptor}", flags)

    def close_direct(self) -> None:
        """Close `direct`, if it is open."""
        direct, self.direct = self.direct, None
        if direct is not None:
            os.close(direct)

    def failed(self, number: int) -> StorageError:
        """Return the `StorageError` for an AIO write or sync of this file that failed with errno `number`."""
        return classified(OSError(number, os.strerror(number)), self._path)

    def close(self) -> None:
        """Close the file."""
        self.close_direct()
        os.close(self.descriptor)


class SegmentFolder:
    """The directory with the segments of one log. Its I/O is blocking."""

    def __init__(self, path: Path, *, read_only: bool = False) -> None:
        """Use the existing directory at `path`."""
        self.path = path
        self._read_only = read_only
        self._filled = path / "zeros.new"
        self._filling_stopped = threading.Event()

    def numbers(self) -> list[int]:
        """Return the numbers of all segments, ascending. Raises `DiskFailure`."""
        with disk_errors(self.path):
            return sorted(_numbers_in(self.path))

    def open(self, number: int) -> SegmentFile:
        """Open a segment. Raises `DiskFailure`."""
        return SegmentFile(self._file(number), read_only=self._read_only)

    def make(self, number: int, size_bytes: int) -> SegmentFile:
        """Create a sparse, empty segment, replacing any with this number. Its directory entry is durable.

        On first use, its fsyncs are slower than a zero-filled segment's. Raises `DiskFull` or `DiskFailure`.
        """
        with disk_errors(self.path):
            unfinished = self._file(number).with_suffix(".new")
            self._create(unfinished, size_bytes)
            self._rename(unfinished, self._file(number))
            self._sync_names()
        return self.open(number)

    def fill(self, size_bytes: int) -> bool:
        """Durably write a zero-filled file for `adopt`. This is slow.

        Return False if `stop_filling` interrupted it. Raises `DiskFull` or `DiskFailure`.
        """
        is_filled = False
        try:
            with disk_errors(self.path), self._filled.open("wb") as file:
                for offset in range(0, size_bytes, len(_ZEROS)):
                    file.write(_ZEROS)
                    file.flush()
                    _begin_writeback(file.fileno(), offset)
                    if self._filling_stopped.wait(FILL_PAUSE_SECONDS):
                        return False
                os.fsync(file.fileno())
            is_filled = True
        finally:
            if not is_filled:
                self._filled.unlink(missing_ok=True)
        return True

    def stop_filling(self) -> None:
        """Make current and future `fill` calls return early. Thread-safe."""
        self._filling_stopped.set()

    def adopt(self, number: int) -> SegmentFile:
        """Durably rename the zero-filled file to segment `number`, and open it. Raises `DiskFailure`."""
        with disk_errors(self.path):
            self._rename(self._filled, self._file(number))
            self._sync_names()
        return self.open(number)

    def reuse(self, old: int, new: int) -> None:
        """Durably renumber a segment, keeping its old content. Raises `DiskFailure`."""
        with disk_errors(self.path):
            self._rename(self._file(old), self._file(new))
            self._sync_names()

    def remove(self, number: int) -> None:
        """Remove a segment; a crash may bring it back. Raises `DiskFailure`."""
        with disk_errors(self.path):
            self._file(number).unlink()

    def remove_unfinished(self) -> None:
        """Remove unfinished *.new files, and fsync the directory. Raises `DiskFailure`.

        A killed process may have renamed files without fsyncing the directory.
        """
        with disk_errors(self.path):
            for path in self.path.glob(_UNFINISHED):
                path.unlink()
            self._sync_names()

    # The simulated disk replaces these three steps, and can lose power between them.

    def _create(self, path: Path, size_bytes: int) -> None:
        with path.open("wb") as file:
            file.truncate(size_bytes)

    def _rename(self, source: Path, target: Path) -> None:
        source.rename(target)

    def _sync_names(self) -> None:
        """Fsync the directory. Raises `DiskFailure` even for a full disk, because a failed fsync can't be retried."""
        try:
            sync_directory(self.path)
        except OSError as error:
            raise failure(error, self.path) from error

    def _file(self, number: int) -> Path:
        return self.path / f"{number:016x}.segment"


def _begin_writeback(descriptor: int, offset: int) -> None:
    """On Linux, start writeback of the zeros at `offset` without waiting for it."""
    if sys.platform == "linux":
        with suppress(OSError):  # Only a hint: the fsync reports any write error.
            os.posix_fadvise(descriptor, offset, len(_ZEROS), os.POSIX_FADV_DONTNEED)


def _sync_data(descriptor: int) -> None:
    if sys.platform == "darwin":
        # On macOS, fsync leaves data in the drive's cache, and there is no fdatasync.
        fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
    else:
        os.fdatasync(descriptor)


def has_segments(path: Path) -> bool:
    """Return whether the directory `path` contains any segment files."""
    return path.is_dir() and any(_numbers_in(path))


def _numbers_in(path: Path) -> Iterator[int]:
    matches = (_NAME.fullmatch(each.name) for each in path.iterdir())
    return (int(match[1], 16) for match in matches if match)
