"""The files of a raft log: each has its full length from the beginning, and is used again when it is not needed.

Why: a file that grows makes the file system commit its journal with each fsync, which takes half as long again.

    0000000000000007.segment   the segment 7
    zeros.new                  a file that is being filled ahead, and has no number yet: of no use after a crash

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
"""RocksDB ignores both names, in the directory of a log that is being migrated."""

_ZEROS: Final = bytes(1024 * 1024)

FILL_PAUSE_SECONDS: Final = 0.05
"""Pause after each mebibyte of zeros: otherwise the fsyncs of the log would wait for them."""


class SegmentFile:
    """An open file of a fixed length."""

    __slots__ = ("_path", "descriptor", "direct", "size_bytes")

    def __init__(self, path: Path, *, read_only: bool = False) -> None:
        """Open the file at `path`. Raises `DiskFull` or `DiskFailure`."""
        self._path = path
        self.direct: int | None = None
        """A descriptor whose writes bypass the system's cache, and are durable at their end. See `open_direct`."""
        with disk_errors(path):
            self.descriptor = os.open(path, (os.O_RDONLY if read_only else os.O_RDWR) | os.O_CLOEXEC)
            self.size_bytes = os.fstat(self.descriptor).st_size

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Return what is at `offset`; less if the file ends there. Raises `DiskFailure`."""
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
        """Hand `data` to the system, all of them. Raises `DiskFull` or `DiskFailure`."""
        try:
            written = os.pwrite(self.descriptor, data, offset)
            while written < len(data):
                written += os.pwrite(self.descriptor, memoryview(data)[written:], offset + written)
        except OSError as error:
            raise classified(error, self._path) from error

    def sync(self) -> None:
        """Return once all that was written survives a crash of the machine; blocks.

        If it raises, what was written may or may not be there: never call it again. Raises `DiskFull` or `DiskFailure`.
        """
        try:
            _sync_data(self.descriptor)
        except OSError as error:
            raise classified(error, self._path) from error

    def open_direct(self) -> None:
        """Set `direct`, if the system can. Blocks. All writes must be durable."""
        if sys.platform == "linux" and self.direct is None:
            with suppress(OSError):
                # A direct write would have to wait for the removal of cached blocks.
                os.posix_fadvise(self.descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
                flags = os.O_WRONLY | os.O_DIRECT | os.O_DSYNC | os.O_CLOEXEC
                self.direct = os.open(f"/proc/self/fd/{self.descriptor}", flags)

    def close_direct(self) -> None:
        """Close `direct`, if it is open."""
        direct, self.direct = self.direct, None
        if direct is not None:
            os.close(direct)

    def failed(self, number: int) -> StorageError:
        """Return the error of a write or sync that somebody else did, and that ended with this error number."""
        return classified(OSError(number, os.strerror(number)), self._path)

    def close(self) -> None:
        """Let go of the file."""
        self.close_direct()
        os.close(self.descriptor)


class SegmentFolder:
    """The directory with the segments of one log. Its methods block."""

    def __init__(self, path: Path, *, read_only: bool = False) -> None:
        """Use the directory at `path`, which is there."""
        self.path = path
        self._read_only = read_only
        self._filled = path / "zeros.new"
        self._fills_no_more = threading.Event()

    def numbers(self) -> list[int]:
        """Return the numbers of all segments, ascending. Raises `DiskFailure`."""
        with disk_errors(self.path):
            return sorted(_numbers_in(self.path))

    def open(self, number: int) -> SegmentFile:
        """Open a segment. Raises `DiskFailure`."""
        return SegmentFile(self._file(number), read_only=self._read_only)

    def make(self, number: int, size_bytes: int) -> SegmentFile:
        """Make an empty segment at once, in place of one with this number. Its name is durable.

        Its first use takes longer fsyncs than that of one that was filled. Raises `DiskFull` or `DiskFailure`.
        """
        with disk_errors(self.path):
            unfinished = self._file(number).with_suffix(".new")
            self._create(unfinished, size_bytes)
            self._rename(unfinished, self._file(number))
            self._sync_names()
        return self.open(number)

    def fill(self, size_bytes: int) -> bool:
        """Write a file of zeros, durably, for `adopt`. Takes long.

        Return False if `stop_filling` ended it. Raises `DiskFull` or `DiskFailure`.
        """
        is_filled = False
        try:
            with disk_errors(self.path), self._filled.open("wb", buffering=0) as file:
                for offset in range(0, size_bytes, len(_ZEROS)):
                    file.write(_ZEROS)
                    _begin_writeback(file.fileno(), offset)
                    if self._fills_no_more.wait(FILL_PAUSE_SECONDS):
                        return False
                os.fsync(file.fileno())
            is_filled = True
        finally:
            if not is_filled:
                self._filled.unlink(missing_ok=True)
        return True

    def stop_filling(self) -> None:
        """Let `fill` end soon, and do nothing from now on. Any thread may call it."""
        self._fills_no_more.set()

    def adopt(self, number: int) -> SegmentFile:
        """Make the file that was filled a segment, durably. Raises `DiskFailure`."""
        with disk_errors(self.path):
            self._rename(self._filled, self._file(number))
            self._sync_names()
        return self.open(number)

    def reuse(self, old: int, new: int) -> None:
        """Give a segment another number, durably. Its old content stays. Raises `DiskFailure`."""
        with disk_errors(self.path):
            self._rename(self._file(old), self._file(new))
            self._sync_names()

    def remove(self, number: int) -> None:
        """Remove a segment; a crash may bring it back. Raises `DiskFailure`."""
        with disk_errors(self.path):
            self._file(number).unlink()

    def remove_unfinished(self) -> None:
        """Remove files that have no number yet, and make all names in the directory durable. Raises `DiskFailure`.

        A process that was killed may have changed names, and not come to the fsync.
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
        """Make the names durable. Raises `DiskFailure`, for want of space, too: a failed fsync can't be repeated."""
        try:
            sync_directory(self.path)
        except OSError as error:
            raise failure(error, self.path) from error

    def _file(self, number: int) -> Path:
        return self.path / f"{number:016x}.segment"


def _begin_writeback(descriptor: int, offset: int) -> None:
    """Let the system write the last zeros to the disk, without waiting for it."""
    if sys.platform == "linux":
        with suppress(OSError):  # Advice only: the fsync reports what goes wrong.
            os.posix_fadvise(descriptor, offset, len(_ZEROS), os.POSIX_FADV_DONTNEED)


def _sync_data(descriptor: int) -> None:
    if sys.platform == "darwin":
        # There an fsync leaves data in the cache of the disk, and there is no fdatasync.
        fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
    else:
        os.fdatasync(descriptor)


def has_segments(path: Path) -> bool:
    """Return whether a log of segments was ever made in the directory `path`."""
    return path.is_dir() and any(_numbers_in(path))


def _numbers_in(path: Path) -> Iterator[int]:
    matches = (_NAME.fullmatch(each.name) for each in path.iterdir())
    return (int(match[1], 16) for match in matches if match)
