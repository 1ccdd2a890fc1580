"""Buffers for partial frames and for header blocks that span several frames.

A server counts these bytes in `OwnBytes`, except for small frames. A client does not count them.
"""

from collections import deque
from typing import Final

from meteora.http2.bounds import OwnBytes
from meteora.http2.frames import HEAD, HEAD_BYTES, ConnectionFault, ErrorCode
from meteora.http2.headers import MAX_HEADERS_BYTES
from meteora.http2.stream import add_piece

LONG_FRAME_BYTES: Final = 16 << 10
"""Frame size in bytes above which a partial frame counts as held bytes."""


class PartialFrame:
    """A buffer for a partially received frame."""

    __slots__ = ("_own", "_size_bytes", "_wanted_bytes", "pieces")

    def __init__(self, own: OwnBytes | None) -> None:
        self._own = own
        self.pieces: deque[bytes | bytearray] = deque()
        """The chunks received so far. Empty between frames."""
        self._size_bytes = self._wanted_bytes = 0

    def begin(self, data: bytes) -> None:
        """Buffer the start of a frame."""
        self.pieces.append(data)
        self._size_bytes = len(data)
        self._wanted_bytes = HEAD_BYTES
        if len(data) >= HEAD_BYTES:
            self._wanted_bytes += int.from_bytes(data[:3])
            if self._wanted_bytes > LONG_FRAME_BYTES and self._own is not None:
                self._own.note_frame(self._wanted_bytes)

    def complete(self, data: bytes) -> bytes:
        """Append data. Return all buffered data once enough has arrived to parse further, else empty bytes."""
        add_piece(self.pieces, data)
        self._size_bytes += len(data)
        if self._size_bytes < self._wanted_bytes:
            return b""
        whole = b"".join(self.pieces)
        self.pieces.clear()
        if self._wanted_bytes > LONG_FRAME_BYTES and self._own is not None:
            self._own.note_frame(0)
        return whole

    def bytes_of(self, stream_id: int) -> int:
        """Return the buffered size of the partial frame if it belongs to `stream_id`, otherwise 0."""
        if not self.pieces or len(self.pieces[0]) < HEAD_BYTES or HEAD.unpack_from(self.pieces[0])[-1] != stream_id:
            return 0
        return self._size_bytes


class PartialHeaders:
    """A partial header block that continues in CONTINUATION frames."""

    __slots__ = ("_own", "_parts", "flags", "size_bytes", "stream_id")

    def __init__(self, own: OwnBytes | None, flags: int, stream_id: int, part: bytes) -> None:
        self._own = own
        self._parts = [part]
        self.flags = flags
        """Flags of the first frame."""
        self.stream_id = stream_id
        self.size_bytes = len(part)
        if own is not None:
            own.note_block(HEAD_BYTES + len(part))

    def add(self, part: bytes) -> None:
        """Append a fragment. Raise `ConnectionFault` if the header block is too large."""
        # Count the frame header too, so that the number of empty frames is bounded.
        self.size_bytes += HEAD_BYTES + len(part)
        if self.size_bytes > MAX_HEADERS_BYTES:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, f"headers exceed {MAX_HEADERS_BYTES} bytes")
        self._parts.append(part)
        if self._own is not None:
            self._own.note_block(HEAD_BYTES + len(part))

    def finish(self) -> bytes:
        """Return the whole block."""
        if self._own is not None:
            self._own.note_block(0)
        return b"".join(self._parts)
