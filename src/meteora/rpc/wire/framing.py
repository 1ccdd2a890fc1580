"""gRPC message framing: a compression flag, a four-byte length, and the message.

Invariants:

- `MessageReader.read` buffers at most one message within the size limit, plus the bytes that arrived with its last
  chunk. HTTP/2 flow control limits further data until it is needed.
- The declared size is checked without waiting for the message. The decompressed size is checked during decompression.
- A body that ends in the middle of a message is an error. If the client disconnects, a partial message is discarded.
"""

import struct
import zlib
from collections.abc import Awaitable, Callable
from typing import Final

from meteora.rpc.wire.status import CallFailed, StatusCode

Read = Callable[[], Awaitable[bytes | None]]
"""Async function that returns the next chunk of a body, or None at the end."""

PREFIX_BYTES: Final = 5

ACCEPTED_ENCODINGS: Final = b"identity, gzip"
"""The value of `grpc-accept-encoding`."""

PREFIX: Final = struct.Struct(">BI")
"""The message prefix: compression flag and length."""

_GZIP_WINDOW_BITS: Final = 16 + zlib.MAX_WBITS

_SHORT_PREFIXES: Final = [PREFIX.pack(0, length) for length in range(512)]


def frame(message: bytes) -> bytes:
    """Return an uncompressed message with its length prefix."""
    length = len(message)
    return (_SHORT_PREFIXES[length] if length < len(_SHORT_PREFIXES) else PREFIX.pack(0, length)) + message


def whole_message(body: bytes, max_message_bytes: int) -> bytes | None:
    """Return the message if `body` is exactly one uncompressed message within the limit.

    Otherwise return None. The caller then needs a `MessageReader`.
    """
    length = len(body) - PREFIX_BYTES
    if length < 0 or length > max_message_bytes or body[0]:
        return None
    return body[PREFIX_BYTES:] if ((body[1] * 256 + body[2]) * 256 + body[3]) * 256 + body[4] == length else None


class MessageReader:
    """A reader that splits a body into messages."""

    __slots__ = ("_buffer", "_encoding", "_is_ended", "_keep", "_kept_bytes", "_max_message_bytes", "_read")

    def __init__(
        self, read: Read, encoding: bytes, max_message_bytes: int, keep: Callable[[int], None] | None = None
    ) -> None:
        """Create a reader. `next_whole` calls `keep` with the number of buffered bytes if it has changed.

        `keep` is also called with 0 when a buffered message completes, even if part of the next message has arrived.
        """
        self._read = read
        self._keep = keep
        self._kept_bytes = 0
        self._encoding = encoding
        self._max_message_bytes = max_message_bytes
        self._buffer = bytearray()
        self._is_ended = False

    async def read(self) -> bytes | None:
        """Return the next message, or None at the end of the body.

        Raise `CallFailed` for an invalid or oversized message. Errors from reading the body propagate.
        """
        while (message := self.next_whole()) is None:
            if self._is_ended:
                self.ensure_whole()
                return None
            data = await self._read()
            if data is None:
                self._is_ended = True
            else:
                self.feed(data)
        return message

    def feed(self, data: bytes) -> None:
        """Append the next chunk of the body, for callers that read the body themselves."""
        self._buffer += data

    def next_whole(self) -> bytes | None:
        """Return the next complete message, or None. Raise `CallFailed` if it is invalid or too large."""
        message = self._next_whole()
        if message is not None and self._kept_bytes:
            self._note_kept(0)
        if len(self._buffer) != self._kept_bytes:
            self._note_kept(len(self._buffer))
        return message

    @property
    def is_empty(self) -> bool:
        """Whether the buffer is empty."""
        return not self._buffer

    @property
    def announced_bytes(self) -> int:
        """The declared size of the next message, or 0 if its prefix is incomplete."""
        return 0 if len(self._buffer) < PREFIX_BYTES else int(PREFIX.unpack_from(self._buffer)[1])

    def _note_kept(self, count: int) -> None:
        self._kept_bytes = count
        if self._keep is not None:
            self._keep(count)

    def _next_whole(self) -> bytes | None:
        here = len(self._buffer) - PREFIX_BYTES
        if here < 0:
            return None
        flag, length = PREFIX.unpack_from(self._buffer)
        if length > self._max_message_bytes:
            raise TooLarge(f"{length} vs. {self._max_message_bytes}")
        if here < length:
            return None
        message = self._take(length)
        return message if flag == 0 else self._decompressed(flag, message)

    def ensure_whole(self) -> None:
        """Raise `CallFailed` if a partial message remains at the end of the body."""
        if self._buffer:
            raise _truncated()

    async def read_only(self) -> bytes:
        """Read a unary request like `read`. Raise `CallFailed` if it is missing or more data is buffered."""
        message = await self.read()
        if message is None:
            raise _truncated()
        if self._buffer:
            raise TooManyMessages
        return message

    def _take(self, length: int) -> bytes:
        end = PREFIX_BYTES + length
        # Use a view, because slicing the bytearray would make a second copy.
        with memoryview(self._buffer) as view, view[PREFIX_BYTES:end] as part:
            message = bytes(part)
        del self._buffer[:end]
        return message

    def _decompressed(self, flag: int, message: bytes) -> bytes:
        if flag != 1:
            raise CallFailed(StatusCode.INTERNAL, f"invalid flags {flag} before a message")
        if self._encoding == b"identity":
            raise CallFailed(StatusCode.INTERNAL, "Compression bit set but no encoding configured")
        if self._encoding != b"gzip":
            raise UnknownEncoding(self._encoding)
        # Some clients set the flag for an empty message, too.
        return gunzip(message, self._max_message_bytes) if message else message


class TooLarge(CallFailed):
    """A message exceeds the receiver's size limit."""

    def __init__(self, sizes: str) -> None:
        super().__init__(StatusCode.RESOURCE_EXHAUSTED, f"Received message larger than max ({sizes})")


class UnknownEncoding(CallFailed):
    """A message uses an unsupported compression."""

    def __init__(self, encoding: bytes) -> None:
        details = f"messages compressed with {encoding.decode('latin-1')!r} are not supported"
        super().__init__(StatusCode.UNIMPLEMENTED, details)


class TooManyMessages(CallFailed):
    """A method that expects one request message received several."""

    def __init__(self) -> None:
        super().__init__(StatusCode.UNIMPLEMENTED, "the method accepts one message, but more were sent")


def gunzip(compressed: bytes, max_message_bytes: int) -> bytes:
    """Decompress a message. Raise `CallFailed` if it is corrupt or exceeds the limit."""
    unpacker = zlib.decompressobj(_GZIP_WINDOW_BITS)
    try:
        message = unpacker.decompress(compressed, max_message_bytes + 1)
    except zlib.error as error:
        raise CallFailed(StatusCode.INTERNAL, f"Decompression failed: {error}") from None
    if len(message) > max_message_bytes:
        raise TooLarge(f"more than {max_message_bytes} when decompressed")
    if not unpacker.eof or unpacker.unused_data:
        raise CallFailed(StatusCode.INTERNAL, "Decompression failed: not one complete gzip stream")
    return message


def _truncated() -> CallFailed:
    return CallFailed(StatusCode.INTERNAL, "the stream ended before its message was complete")
