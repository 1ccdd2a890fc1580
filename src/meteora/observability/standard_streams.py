"""Standard input, output and error of a node or an archiver. No program at their other ends can stop it.

Standard error can block: a pipe without a reader, a slow disk, a terminal that was stopped by Ctrl-S. So a thread of
its own writes all that Python prints there, above all the log.

Invariants:

- A writer waits for a reader that keeps up, `FLUSH_SECONDS` at most, and never for a slow one. So the last lines before
  a crash are out.
- Lines leave in the order in which they came. The process counts lost lines, and logs the loss at their place.
- When the process ends, all lines leave as long as there is a reader.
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
"""Bytes of lines that wait for the reader, some 8,000 lines. A reader that pauses for a while can catch up with them.
"""

FLUSH_SECONDS: Final = 0.01
"""Seconds that a writer waits for the reader: less than a tenth of the time between two heartbeats."""

LAST_SECONDS: Final = 3.0
"""Seconds without progress after which the ending process stops waiting for the reader."""

_log = get_logger("log")


class UnblockedOutput(io.RawIOBase):
    """Writes to a descriptor from a thread of its own. Thread-safe."""

    def __init__(
        self,
        descriptor: int,
        log_loss: Callable[[int], object],
        name: str = "standard error",
        max_waiting_bytes: int = MAX_WAITING_BYTES,
    ) -> None:
        """`log_loss` is called with the number of lost lines, as soon as lines leave again."""
        self._max_waiting_bytes = max_waiting_bytes
        self._descriptor = descriptor
        self._log_loss = log_loss
        # The lock is reentrant: the garbage collector can log in the middle of any method.
        self._changed = threading.Condition()
        self._waiting: deque[bytes] = deque()
        """Pieces that wait. The thread is writing the first."""
        self._waiting_bytes = 0
        self._lags = False
        self._logs_loss = False
        self._ends = False
        self._unreported_lines = 0
        self.lost_lines = 0
        """Lines that were lost since the start."""
        self.failure = ""
        """The system's words for the last write that failed."""
        self.copies: list[UnblockedOutput] = []
        """Outputs that get the same bytes. `flush` does not wait for them."""
        # A daemon thread, because a reader that has stopped must not keep the process from ending.
        self._thread = threading.Thread(target=self._work, name=name, daemon=True)
        self._thread.start()

    def writable(self) -> bool:
        """Return True."""
        return True

    def fileno(self) -> int:
        """Return the descriptor."""
        return self._descriptor

    def isatty(self) -> bool:
        """Return whether a terminal is at the other end."""
        return os.isatty(self._descriptor)

    def write(self, data: Any, /) -> int:
        """Queue some bytes, or count their lines as lost; never wait."""
        piece = bytes(data)
        for copy in self.copies:
            copy.write(piece)
        with self._changed:
            # After a loss, drop all lines until the thread has caught up, so that the log has one gap and not many.
            is_full = self._unreported_lines or self._waiting_bytes + len(piece) > self._max_waiting_bytes
            if self._ends or (self._waiting and is_full):
                self._lose(piece)
            else:
                self._waiting.append(piece)
                self._waiting_bytes += len(piece)
                self._changed.notify_all()
        return len(piece)

    def flush(self) -> None:
        """Wait until all is written, for `FLUSH_SECONDS` at most, and not at all for a slow reader."""
        if threading.current_thread() is self._thread or self._ends:
            return
        with self._changed:
            if not self._lags:
                self._lags = not self._changed.wait_for(lambda: not self._waiting, FLUSH_SECONDS)

    def finish(self) -> bool:
        """Wait until all is written, as long as the reader makes progress. Return False if lines are left."""
        with self._changed:
            while (self._waiting or self._logs_loss) and self._changed.wait(LAST_SECONDS):
                pass
            self._ends = True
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
            self._changed.wait_for(lambda: self._waiting or self._ends)
            return self._waiting[0] if self._waiting else None

    def _write_out(self, piece: bytes) -> bytes:
        """Return the bytes that could not be written."""
        while piece:
            try:
                piece = piece[os.write(self._descriptor, piece) :]
            except BlockingIOError:
                # Another program with the same pipe or terminal can make it non-blocking for all.
                select.select((), (self._descriptor,), ())
            except OSError as error:
                self.failure = error.strerror or str(error)
                break
        return piece


_stderr: UnblockedOutput | None = None


def unblock_stderr() -> None:
    """Let no reader of standard error block this process, until the process ends."""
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
    """Copy the unblocked standard error to `output` until the process ends, so that it also gets a fatal error."""
    if _stderr is not None and not os.path.sameopenfile(_stderr.fileno(), output.fileno()):
        _stderr.copies.append(output)
    atexit.register(output.finish)


def lost_lines() -> int:
    """Return how many lines could not be written to standard error since the start of the process."""
    return 0 if _stderr is None else _stderr.lost_lines


def occupy_standard_descriptors() -> None:
    """Open descriptors 0, 1 and 2 if the process was started without them, so that no file or socket gets them.

    Libraries write messages to 2, and uvloop ends the process rather than close one of the three.
    """
    for descriptor in range(3):
        try:
            os.fstat(descriptor)
        except OSError:
            # Opened for the opposite direction, so that using it fails, as if it were closed.
            os.open(os.devnull, os.O_WRONLY if descriptor == 0 else os.O_RDONLY)


def _reopen_unblocked(descriptor: int) -> None:
    """Make the descriptor non-blocking: native libraries, which write to it directly, lose lines instead of waiting.

    Reopened, because programs that share the pipe must not find it changed. A socket can't be reopened, and a file
    would lose its position, so they stay as they are.
    """
    mode = os.fstat(descriptor).st_mode
    if not (stat.S_ISFIFO(mode) or os.isatty(descriptor)):
        return
    try:
        reopened = os.open(f"/dev/fd/{descriptor}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
    except OSError:
        return  # It belongs to another user.
    os.dup2(reopened, descriptor)
    os.close(reopened)


def _log_loss(lines: int) -> None:
    _log.error("log lines were lost: standard error was not writable", lines=lines)


def _finish(output: UnblockedOutput, original: Any) -> None:
    # Messages of the ending interpreter must not wait for a reader that has stopped.
    sys.stderr = original if output.finish() else None
