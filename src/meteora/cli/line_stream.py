"""An asynchronous line reader for files and pipes.

The event loop keeps running while a pipe is empty, so Ctrl-C can interrupt a command that is waiting for input.
"""

import asyncio
import codecs
from collections.abc import AsyncIterator
from typing import BinaryIO, Final

from meteora.errors import ConfigurationError
from meteora.text_files import LONGEST_MARK_BYTES, encoding_of

READ_BYTES: Final = 256 * 1024
"""Maximum bytes per read."""

_BACKUP_MAGIC: Final = b"meteora-backup-"
"""Magic prefix shared by all versions of Meteora's backup format. See `meteora.state.backup`."""


class LineStream:
    """The lines of a stream, without trailing newlines. Encodings with a byte order mark are converted to UTF-8."""

    def __init__(self, source: BinaryIO, name: str, max_line_bytes: int) -> None:
        """Wrap `source`. `name` identifies it in error messages."""
        self._source = source
        self._name = name
        self._max_line_bytes = max_line_bytes
        self.read_bytes = 0
        """Bytes read so far."""

    async def batches(self, max_lines: int) -> AsyncIterator[list[bytes]]:
        """Yield all lines as they arrive, up to `max_lines` at a time.

        Raise `ConfigurationError` if the stream can't be read, has a NUL character, or has a line that is too long.
        """
        async for lines in self._whole_lines():
            for begin in range(0, len(lines), max_lines):
                yield lines[begin : begin + max_lines]

    async def _whole_lines(self) -> AsyncIterator[list[bytes]]:
        """Yield the complete lines available after each read."""
        begun: list[bytes] = []
        begun_bytes = 0
        async for text in self._texts():
            first, *others = text.split(b"\n")
            begun.append(first)
            begun_bytes += len(first)
            if begun_bytes > self._max_line_bytes:
                raise ConfigurationError(f"{self._name} has a line of more than {self._max_line_bytes} bytes")
            if others:
                yield [b"".join(begun), *others[:-1]]
                begun, begun_bytes = [others[-1]], len(others[-1])
        yield [b"".join(begun)]

    async def _texts(self) -> AsyncIterator[bytes]:
        """Yield the text as UTF-8 chunks."""
        data = b""
        while len(data) < LONGEST_MARK_BYTES and (more := await self._read()):
            data += more
        mark, encoding = encoding_of(data)
        decoder = codecs.getincrementaldecoder(encoding)()
        data = data[len(mark) :]
        while data:
            # Invalid UTF-8 is passed through, so that the consumer can report it with its line number.
            text = data if encoding == "utf-8" else self._decoded(decoder, data)
            if b"\0" in text:
                if text.startswith(_BACKUP_MAGIC):
                    raise ConfigurationError(
                        f"{self._name} is a backup: convert it for import with `meteora export --from-backup`, or "
                        "create a new cluster from it with `meteora restore`"
                    )
                raise ConfigurationError(f"{self._name} has a NUL byte, so it is not UTF-8 text")
            yield text
            data = await self._read()

    def _decoded(self, decoder: codecs.IncrementalDecoder, data: bytes) -> bytes:
        try:
            return decoder.decode(data).encode()
        except UnicodeError as error:
            raise ConfigurationError(f"{self._name} can't be read: {error}") from error

    async def _read(self) -> bytes:
        """Return the next chunk of data, or empty bytes at EOF."""
        try:
            await self._wait()
            data = self._source.read1(READ_BYTES)  # type: ignore[attr-defined]  # buffered streams have read1
        except OSError as error:
            raise ConfigurationError(f"{self._name} can't be read: {error.strerror}") from error
        self.read_bytes += len(data)
        return bytes(data)

    async def _wait(self) -> None:
        """Wait until the source is readable. Regular files always are."""
        loop = asyncio.get_running_loop()
        has_come = asyncio.Event()
        try:
            descriptor = self._source.fileno()
            loop.add_reader(descriptor, has_come.set)
        except OSError:
            return  # Regular files and in-memory buffers can't be polled.
        try:
            await has_come.wait()
        finally:
            loop.remove_reader(descriptor)
