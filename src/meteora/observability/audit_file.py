"""The file of the audit log, written by a thread of its own.

Rules:

- Before each write, the thread opens the path again if it names another file, or none. So logrotate needs no signal.
- If that fails, lines go to the old file. Once that is deleted, they count as lost.
- A line that a full disk has cut off counts as lost, and the next line begins on a line of its own.
- Other users of the host lose their rights to a file that exists, because its lines name keys and users.
"""

import os
import stat
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from meteora.errors import ConfigurationError
from meteora.observability.logs import OnceLog, get_logger
from meteora.observability.standard_streams import UnblockedOutput

MAX_WAITING_BYTES: Final = 16 << 20
"""Bytes of lines that wait for the disk, some 80,000 lines."""

SPARE_WAITING_BYTES: Final = 1 << 20
"""The part of those that lines of little value may take."""

RESERVED_DISK_BYTES: Final = 256 << 20
"""Disk space that such lines leave free; a tenth of a small disk."""

_FAILED: Final = "the audit log can't be written"
_NOT_REOPENED: Final = "the audit log can't be opened after its rotation"

_log = get_logger("audit")


class AuditFile(UnblockedOutput):
    """Appends whole lines to a file, and never waits for it."""

    def __init__(self, path: Path, loss_line: Callable[[int], bytes]) -> None:
        """`loss_line` returns the line that stands for a number of lost ones. Raises `ConfigurationError`."""
        try:
            descriptor = _open(path)
        except OSError as error:
            raise ConfigurationError(f"--audit-log {path} can't be opened: {error.strerror}") from error
        self._path = path
        self._loss_line = loss_line
        self._is_cut = False
        self._is_disk_low = _is_disk_low(descriptor)
        self._failures = OnceLog(_log)
        super().__init__(descriptor, self._tell_loss, "audit log", MAX_WAITING_BYTES)

    @property
    def has_spare_room(self) -> bool:
        """Whether the file keeps up and its disk had space at the last write, so that a line displaces no other."""
        return self._waiting_bytes < SPARE_WAITING_BYTES and not self._is_disk_low

    def finish(self) -> bool:
        """Write what waits as long as the disk makes progress, and close the file. Return False if lines are left."""
        is_finished = super().finish()
        if is_finished:
            os.close(self._descriptor)
        return is_finished

    def _tell_loss(self, lines: int) -> None:
        _log.error("audit lines were lost", lines=lines)
        self.write(self._loss_line(lines))

    def _write_out(self, piece: bytes) -> bytes:
        try:
            self._follow_path()
        except OSError as error:
            self._failures.error(_NOT_REOPENED, None, file=self._path, cause=error.strerror)
            if not os.fstat(self._descriptor).st_nlink:
                return piece
        if self._is_cut and super()._write_out(b"\n"):
            return piece
        rest = super()._write_out(piece)
        self._is_disk_low = _is_disk_low(self._descriptor)
        self._is_cut = 0 < len(rest) < len(piece) and piece[-len(rest) - 1] != ord("\n")
        if rest:
            self._failures.error(_FAILED, None, file=self._path, cause=self.failure)
        else:
            self._failures.forget(_FAILED, None)
        return rest

    def _follow_path(self) -> None:
        with suppress(FileNotFoundError):
            if os.path.samestat(self._path.stat(), os.fstat(self._descriptor)):
                return
        descriptor, self._descriptor = self._descriptor, _open(self._path)
        self._is_cut = False
        self._failures.forget(_NOT_REOPENED, None)
        os.close(descriptor)


def _open(path: Path) -> int:
    # Without O_NONBLOCK, opening a named pipe blocks until there is a reader.
    descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK | os.O_NOCTTY, 0o600)
    try:
        mode = os.fstat(descriptor).st_mode
        if stat.S_ISREG(mode) and mode & stat.S_IRWXO:
            os.fchmod(descriptor, stat.S_IMODE(mode) & ~stat.S_IRWXO)
    except OSError as error:
        _log.warning("audit log stays open to other users: chmod o-rwx it", file=path, cause=error.strerror)
    return descriptor


def _is_disk_low(descriptor: int) -> bool:
    try:
        disk = os.fstatvfs(descriptor)
    except OSError:
        return False
    return disk.f_bavail * disk.f_frsize < min(RESERVED_DISK_BYTES, disk.f_blocks * disk.f_frsize // 10)
