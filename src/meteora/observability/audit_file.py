"""The audit log file, written by a dedicated thread.

Its lines contain keys and user names, so the node tries to remove world permissions from an existing regular file.
"""

import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Final

from meteora.errors import ConfigurationError
from meteora.observability.log_file import LogFile
from meteora.observability.logs import get_logger

MAX_WAITING_BYTES: Final = 16 << 20
"""Limit on the bytes queued for the disk. An empty queue accepts a chunk of any size."""

SPARE_WAITING_BYTES: Final = 1 << 20
"""Queue size in bytes at which low-priority lines are no longer accepted."""

RESERVED_DISK_BYTES: Final = 256 << 20
"""Free disk bytes below which low-priority lines are not accepted, capped at a tenth of the disk."""


class AuditFile(LogFile):
    """A private log file that records its own gaps."""

    _log = get_logger("audit")
    _mode = 0o600

    def __init__(self, path: Path, loss_line: Callable[[int], bytes]) -> None:
        """Open the file. `loss_line` formats the line that reports lost lines. Raises `ConfigurationError`."""
        try:
            super().__init__(path, "audit log", MAX_WAITING_BYTES)
        except OSError as error:
            raise ConfigurationError(f"--audit-log {path} can't be opened: {error.strerror}") from error
        self._loss_line = loss_line
        self._is_disk_low = _is_disk_low(self._descriptor)

    @property
    def has_spare_capacity(self) -> bool:
        """Whether a low-priority line fits: the queue is short, and the disk had free space at the last write."""
        return self._waiting_bytes < SPARE_WAITING_BYTES and not self._is_disk_low

    def _report_loss(self, lines: int) -> None:
        self._log.error("audit lines were lost", lines=lines)
        self.write(self._loss_line(lines))

    def _write_out(self, piece: bytes) -> bytes:
        rest = super()._write_out(piece)
        self._is_disk_low = _is_disk_low(self._descriptor)
        return rest

    def _open(self) -> int:
        descriptor = super()._open()
        try:
            mode = os.fstat(descriptor).st_mode
            if stat.S_ISREG(mode) and mode & stat.S_IRWXO:
                os.fchmod(descriptor, stat.S_IMODE(mode) & ~stat.S_IRWXO)
        except OSError as error:
            self._log.warning(
                "audit log stays open to other users: chmod o-rwx it", file=self._path, cause=error.strerror
            )
        return descriptor


def _is_disk_low(descriptor: int) -> bool:
    try:
        disk = os.fstatvfs(descriptor)
    except OSError:
        return False
    return disk.f_bavail * disk.f_frsize < min(RESERVED_DISK_BYTES, disk.f_blocks * disk.f_frsize // 10)
