"""The watermark: a lower bound on the log's last durable write, which distinguishes a torn tail from data loss.

After a crash, the tail of a write-ahead log may be unreadable. That is harmless if it was never acknowledged.
Otherwise, continuing without it would violate Raft's safety (Alagappan et al., "Protocol-Aware Recovery for
Consensus-Based Storage", FAST 2018). The log alone can't distinguish the two cases. So each write is numbered, and a
separate file holds the number of the latest fsynced write. A log that ends below it has lost durable data.

Rule: the watermark is written only after the fsync that it records, so it is never too high and causes no false alarms.
It isn't fsynced itself, which would double the cost of every commit. It survives a process kill. After a power loss it
can lag by the kernel's writeback delay (about 30 seconds), and corruption of newer writes looks like a torn tail.
"""

import os
import struct
from pathlib import Path
from typing import Final

from zlib_ng.zlib_ng import crc32

from meteora.durable_files import make_directory
from meteora.errors import Corruption, DiskFailure
from meteora.storage.disk_errors import classified
from meteora.storage.rocks import CORRUPTION_ADVICE

VERSION: Final = 1

_MARK = struct.Struct(">BQ")
_CHECKSUM = struct.Struct(">I")
_SIZE_BYTES = _MARK.size + _CHECKSUM.size


class Watermark:
    """An open watermark file."""

    def __init__(self, path: Path) -> None:
        """Open and read the watermark. A missing file is created, along with its directory, and reads as 0.

        Raises `Corruption` if the content is invalid, and `DiskFull` or `DiskFailure` on I/O errors.
        """
        self._path = path
        try:
            make_directory(path.parent)
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
            content = os.pread(self._descriptor, _SIZE_BYTES + 1, 0)
        except OSError as error:
            raise classified(error, path) from error
        try:
            self.number = _decode(path, content)
        except BaseException:
            self.close()
            raise

    def advance(self, number: int) -> None:
        """Record that all writes up to `number` are durable. Raises `DiskFull` or `DiskFailure`."""
        # A write within one sector is atomic.
        try:
            os.pwrite(self._descriptor, _encode(number), 0)
        except OSError as error:
            raise classified(error, self._path) from error
        self.number = number

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)


def read_watermark(path: Path) -> int:
    """Return the watermark at `path`, or 0 if it is missing. Read-only. Raises `Corruption` or `DiskFailure`."""
    try:
        return _decode(path, path.read_bytes())
    except FileNotFoundError:
        return 0
    except OSError as error:
        raise DiskFailure(f"{path}: {error}. Check the disk.") from error


def _decode(path: Path, content: bytes) -> int:
    # A power loss soon after the file was created can leave it empty or zero-filled.
    if not content.strip(b"\0"):
        return 0
    if len(content) == _SIZE_BYTES:
        version, number = _MARK.unpack_from(content)
        if content == _encode(number) and version == VERSION:
            return int(number)
    raise Corruption(f"{path}: {content[:_SIZE_BYTES].hex()} is not a watermark. {CORRUPTION_ADVICE}")


def _encode(number: int) -> bytes:
    mark = _MARK.pack(VERSION, number)
    return mark + _CHECKSUM.pack(crc32(mark))
