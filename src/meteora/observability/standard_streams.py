"""Standard streams of a node or an archiver, set up so that a stalled reader does not block logging.

Writes to standard error can block on an unread pipe, a slow disk, or a terminal stopped by Ctrl-S. A dedicated thread
therefore writes the output of `sys.stderr`, which is mainly the log.

Invariants:

- A writer waits up to `FLUSH_SECONDS`, unless the reader is already known to lag. This normally gets the last lines out
  before a crash.
- Lines are written in order. The process counts lost lines, and logs the loss once the output has caught up.
- At a normal exit, queued lines are written as long as the reader makes progress.
"""

import atexit
import io
import os
import select
import stat
import sys
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from meteora.observability.logs import get_logger

MAX_WAITING_BYTES: Final = 1 << 20
"""Default limit on the bytes queued for the reader. An empty queue accepts a chunk of any size."""

FLUSH_SECONDS: Final = 0.01
"""Seconds that `flush` may wait for the reader: a fraction of the default heartbeat interval."""

LAST_SECONDS: Final = 3.0
"""Seconds without progress after which an exiting process stops waiting for the reader."""

_log = get_logger("log")


class UnblockedOutput(io.RawIOBase):
    """An output that writes to a file descriptor from a dedicated thread. Thread-safe."""

    def __init__(
        self,
        descriptor: int,
        log_loss: Callable[[int], object],
        name: str = "standard error",
        max_waiting_bytes: int = MAX_WAITING_BYTES,
    ) -> None:
        """Start the thread. `log_loss` is called with the number of lost lines once the output has caught up."""
        self._max_waiting_bytes = max_waiting_bytes
        self._descriptor = descriptor
        self._log_loss = log_loss
        # The lock is reentrant: the garbage collector can log in the middle of any method.
        self._changed = threading.Condition()
        self._waiting: deque[bytes] = deque()
        """Queued chunks. The thread is writing the first one."""
        self._waiting_bytes = 0
        self._lags = False
        self._logs_loss = False
        self._is_closing = False
        self._unreported_lines = 0
        self.lost_lines = 0
        """The total number of lost lines."""
        self.failure = ""
        """The OS error message of the last failed write."""
        self.copies: list[UnblockedOutput] = []
        """Outputs that get the same bytes. `flush` does not wait for them."""
        # A daemon thread, because a stalled reader must not prevent the process from exiting.
        self._thread = threading.Thread(target=self._work, name=name, daemon=True)
        self._thread.start()

    def writable(self) -> bool:
        """Return True."""
        return True

    def fileno(self) -> int:
        """Return the descriptor."""
        return self._descriptor

    def isatty(self) -> bool:
        """Return whether the descriptor is a terminal."""
        return os.isatty(self._descriptor)

    def write(self, data: Any, /) -> int:
        """Queue the data, or count its lines as lost. Never waits for I/O."""
        piece = bytes(data)
        for copy in self.copies:
            copy.write(piece)
        with self._changed:
            # After a loss, drop all lines until the thread has caught up, so that the log has one gap and not many.
            is_full = self._unreported_lines or self._waiting_bytes + len(piece) > self._max_waiting_bytes
            if self._is_closing or (self._waiting and is_full):
                self._lose(piece)
            else:
                self._waiting.append(piece)
                self._waiting_bytes += len(piece)
                self._changed.notify_all()
        return len(piece)

    def flush(self) -> None:
        """Wait up to `FLUSH_SECONDS` for the queue to drain. Return immediately if the reader is lagging."""
        if threading.current_thread() is self._thread or self._is_closing:
            return
        with self._changed:
            if not self._lags:
                self._lags = not self._changed.wait_for(lambda: not self._waiting, FLUSH_SECONDS)

    def finish(self) -> bool:
        """Drain the queue while the reader makes progress, then stop the thread. Return False if lines remain."""
        with self._changed:
            while (self._waiting or self._logs_loss) and self._changed.wait(LAST_SECONDS):
                pass
            self._is_closing = True
            self._changed.notify_all()
            if self._waiting:
                return False
        self._thread.join()
        return True

    def _lose(self, piece: bytes) -> None:
        lines = piece.count(b"\n") or 1
        self.lost_lines += lines
        self._unreported_lines += lines

    def _work(self) -> None:
        while (piece := self._next()) is not None:
            rest = self._write_out(piece)
            with self._changed:
                self._waiting.popleft()
                self._waiting_bytes -= len(piece)
                if rest:
                    self._lose(rest)
                self._lags = self._lags and bool(self._waiting)
                has_caught_up = not rest and not self._waiting
                lost_lines = self._unreported_lines if has_caught_up else 0
                self._unreported_lines -= lost_lines
                self._logs_loss = bool(lost_lines)
                self._changed.notify_all()
            if lost_lines:
                self._log_loss(lost_lines)
                with self._changed:
                    self._logs_loss = False
                    self._changed.notify_all()

    def _next(self) -> bytes | None:
        with self._changed:
            self._changed.wait_for(lambda: self._waiting or self._is_closing)
            return self._waiting[0] if self._waiting else None

    def _write_out(self, piece: bytes) -> bytes:
        """Write a chunk, and return the bytes that could not be written."""
        while piece:
            try:
                piece = piece[os.write(self._descriptor, piece) :]
            except BlockingIOError:
                # The descriptor may be non-blocking, for example because of another process that shares the pipe or
                # terminal.
                select.select((), (self._descriptor,), ())
            except OSError as error:
                self.failure = error.strerror or str(error)
                break
        return piece


_stderr: UnblockedOutput | None = None


def unblock_stderr() -> None:
    """Route `sys.stderr` through a dedicated thread until exit, so that a stalled reader can't block writers."""
    global _stderr  # noqa: PLW0603  a process has one standard error
    original = sys.stderr
    if _stderr is not None or original is None:
        return
    original.flush()
    output = _stderr = UnblockedOutput(os.dup(original.fileno()), _log_loss)
    _reopen_unblocked(original.fileno())
    sys.stderr = io.TextIOWrapper(output, original.encoding, "backslashreplace", line_buffering=True)
    atexit.register(_finish, output, original)


def copy_stderr_to(output: UnblockedOutput) -> None:
    """Copy `sys.stderr` to `output` until exit, if `unblock_stderr` has run and they are different files."""
    if _stderr is not None and not os.path.sameopenfile(_stderr.fileno(), output.fileno()):
        _stderr.copies.append(output)
    atexit.register(output.finish)


def lost_lines() -> int:
    """Return how many lines of `sys.stderr` were lost since `unblock_stderr` ran."""
    return 0 if _stderr is None else _stderr.lost_lines


def occupy_standard_descriptors() -> None:
    """Open descriptors 0, 1 and 2 if the process was started without them, so that no file or socket gets them.

    Libraries write messages to descriptor 2, and uvloop aborts the process rather than close one of the three.
    """
    for descriptor in range(3):
        try:
            os.fstat(descriptor)
        except OSError:
            # Opened for the opposite direction, so that using it fails, as if it were closed.
            os.open(os.devnull, os.O_WRONLY if descriptor == 0 else os.O_RDONLY)


def _reopen_unblocked(descriptor: int) -> None:
    """Try to make a pipe or terminal non-blocking, so that native libraries drop lines instead of waiting.

    The descriptor is reopened, so that other processes that share the pipe are unaffected. Sockets and regular files
    are left unchanged: a socket can't be reopened, and a file would lose its position.
    """
    mode = os.fstat(descriptor).st_mode
    if not (stat.S_ISFIFO(mode) or os.isatty(descriptor)):
        return
    try:
        reopened = os.open(f"/dev/fd/{descriptor}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
    except OSError:
        return  # The pipe or terminal may belong to another user.
    os.dup2(reopened, descriptor)
    os.close(reopened)


def _log_loss(lines: int) -> None:
    _log.error("log lines were lost: standard error was not writable", lines=lines)


def _finish(output: UnblockedOutput, original: Any) -> None:
    # Messages printed during interpreter shutdown must not wait for a stalled reader.
    sys.stderr = original if output.finish() else None
