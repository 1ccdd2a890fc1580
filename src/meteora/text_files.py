"""Reading of text files in the encodings that editors and shells produce.

- A byte order mark (BOM) selects UTF-8, UTF-16 or UTF-32, and is stripped from the text.
- Text without a BOM is treated as UTF-8.
- `read_file` and `read_text` have a size limit, so they reject an endless file. Their errors name the file and the
  cause.
"""

import codecs
import os
import select
import stat
import sys
from pathlib import Path
from typing import BinaryIO, Final

from meteora.errors import ConfigurationError

PIPE_SECONDS: Final = 5.0
"""Seconds to wait for a writer on a named pipe."""

_ENCODINGS: Final = {
    codecs.BOM_UTF8: "utf-8",
    # Check UTF-32 first, because its little-endian BOM begins with that of UTF-16.
    codecs.BOM_UTF32_LE: "utf-32-le",
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}
"""Encodings keyed by byte order mark. Each mark precedes any mark that is its prefix."""

LONGEST_MARK_BYTES: Final = 4

_NO_WAIT: Final[int] = getattr(os, "O_NONBLOCK", 0)
"""Flag that keeps `open` from blocking on a named pipe that has no writer. It is 0 on Windows, which has no FIFOs."""


def read_text(path: Path, max_bytes: int) -> str:
    """Return a file's text with line endings normalized to line feeds.

    Raises `ConfigurationError` if the file is unreadable, exceeds `max_bytes` or is not text.
    """
    return decoded(read_file(path, max_bytes), str(path)).replace("\r\n", "\n").replace("\r", "\n")


def read_file(path: Path, max_bytes: int) -> bytes:
    """Return all bytes of a file, a device or a pipe.

    Raises `ConfigurationError` if it can't be read, or has more than `max_bytes`.
    """
    try:
        with open(path, "rb", opener=_open_nonblocking) as file:
            head = b""
            if sys.platform != "win32" and _NO_WAIT:
                head = _head_of_pipe(path, file.fileno()) if stat.S_ISFIFO(os.fstat(file.fileno()).st_mode) else b""
                os.set_blocking(file.fileno(), True)
            data = head + file.read(max_bytes + 1)
    except OSError as error:
        raise ConfigurationError(f"{path} can't be read: {error.strerror}") from error
    if len(data) > max_bytes:
        raise ConfigurationError(f"{path} is longer than {max_bytes} bytes: it is probably the wrong file")
    return data


def _open_nonblocking(path: str, flags: int) -> int:
    return os.open(path, flags | _NO_WAIT)


if sys.platform != "win32":

    def _head_of_pipe(path: Path, descriptor: int) -> bytes:
        """Wait up to `PIPE_SECONDS` for data in a pipe, and return the first bytes, if any.

        Raises `ConfigurationError` if no writer has opened the pipe by then.
        """
        pipe = select.poll()
        pipe.register(descriptor, select.POLLIN)
        poll_events = pipe.poll(PIPE_SECONDS * 1000)
        try:
            head = os.read(descriptor, select.PIPE_BUF)
        except BlockingIOError:
            return b""  # The writer has not written anything yet.
        if not (head or poll_events):
            raise ConfigurationError(f"{path} is a pipe that no process writes to: start the writer, or name a file")
        return head


def decoded(data: bytes, name: str) -> str:
    """Decode `data`. Raise `ConfigurationError` with the line number if it is not valid text.

    `name` identifies the source in messages.
    """
    mark, encoding = encoding_of(data)
    try:
        text = data[len(mark) :].decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, len(mark) + error.start) + 1
        raise ConfigurationError(f"{name}:{line}: this is not {encoding.upper()}: save the text as UTF-8") from None
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise ConfigurationError(
            f"{name}:{line}: there is a NUL byte, which is not valid in text: save the text as UTF-8"
        )
    return text


def encoding_of(data: bytes) -> tuple[bytes, str]:
    """Return the byte order mark that `data` begins with, if any, and the encoding."""
    return next(((mark, name) for mark, name in _ENCODINGS.items() if data.startswith(mark)), (b"", "utf-8"))


def strip_bom_and_newline(value: str) -> str:
    """Strip a leading byte order mark and trailing line endings from a variable's value.

    `$(cat FILE)` and environment files leave these in place if the file was saved on Windows.
    """
    return value.removeprefix("\ufeff").rstrip("\r\n")


class TextLines:
    """A line reader that never consumes input beyond the line it returns."""

    def __init__(self, source: BinaryIO, max_line_bytes: int) -> None:
        self._source = source
        self._max_line_bytes = max_line_bytes
        self._encoding = ""
        """The detected encoding. Empty until the first line is read."""

    def read(self) -> bytes:
        """Return the next line as UTF-8, including its line ending, or empty bytes at EOF.

        A line longer than the limit may be returned in chunks. UTF-8 input is not validated. May raise `OSError`, or
        `UnicodeDecodeError` if a UTF-16 or UTF-32 chunk is invalid or ends inside a character.
        """
        line = self._source.readline(self._max_line_bytes)
        if not self._encoding:
            mark, self._encoding = encoding_of(line)
            line = line[len(mark) :]
        if self._encoding == "utf-8":
            return line
        return self._transcoded(line)

    def _transcoded(self, line: bytes) -> bytes:
        """Continue reading `line` and convert it to UTF-8. `readline` may have stopped at 0x0A inside a character."""
        end = "\n".encode(self._encoding)
        unit_bytes = len(end)
        while line and len(line) < self._max_line_bytes:
            line += self._source.read(-len(line) % unit_bytes)
            more = b"" if line.endswith(end) else self._source.readline(self._max_line_bytes)
            if not more:
                break
            line += more
        return line.decode(self._encoding).encode()
