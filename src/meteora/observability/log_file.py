"""A log file, written by a dedicated thread.

Rules:

- Before each write, the thread reopens the path if the file was replaced or removed, so logrotate needs no signal.
- If reopening fails, lines go to the old file. Once that file is deleted, they count as lost.
- A line truncated by a full disk counts as lost, and a newline is written before the next line.
"""

import os
from contextlib import suppress
from pathlib import Path

from meteora.observability.logs import OnceLog, get_logger
from meteora.observability.standard_streams import MAX_WAITING_BYTES, UnblockedOutput


class LogFile(UnblockedOutput):
    """An output that appends lines to a file from a dedicated thread."""

    _log = get_logger("log")
    _mode = 0o644

    def __init__(self, path: Path, name: str = "log file", max_waiting_bytes: int = MAX_WAITING_BYTES) -> None:
        """Open the file. `name` identifies it in log messages. Raises `OSError`."""
        self._path = path
        self._is_cut = False
        self._failures = OnceLog(self._log)
        self._failed = f"the {name} can't be written"
        self._not_reopened = f"the {name} can't be opened after its rotation"
        super().__init__(self._open(), self._report_loss, name, max_waiting_bytes)

    def finish(self) -> bool:
        """Drain the queue while the disk makes progress. Return whether it drained, and close the file if so."""
        is_finished = super().finish()
        if is_finished:
            os.close(self._descriptor)
        return is_finished

    def _open(self) -> int:
        # Without O_NONBLOCK, opening a named pipe blocks until there is a reader.
        return os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK | os.O_NOCTTY, self._mode)

    def _report_loss(self, lines: int) -> None:
        self._log.error("log file lost lines", file=self._path, lines=lines)

    def _write_out(self, piece: bytes) -> bytes:
        try:
            self._follow_path()
        except OSError as error:
            self._failures.error(self._not_reopened, None, file=self._path, cause=error.strerror)
            if not os.fstat(self._descriptor).st_nlink:
                return piece
        if self._is_cut and super()._write_out(b"\n"):
            return piece
        rest = super()._write_out(piece)
        self._is_cut = 0 < len(rest) < len(piece) and piece[-len(rest) - 1] != ord("\n")
        if rest:
            self._failures.error(self._failed, None, file=self._path, cause=self.failure)
        else:
            self._failures.forget(self._failed, None)
        return rest

    def _follow_path(self) -> None:
        with suppress(FileNotFoundError):
            if os.path.samestat(self._path.stat(), os.fstat(self._descriptor)):
                return
        descriptor, self._descriptor = self._descriptor, self._open()
        self._is_cut = False
        self._failures.forget(self._not_reopened, None)
        os.close(descriptor)
