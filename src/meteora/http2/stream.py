"""An HTTP/2 stream: one request and its response, on the client or the server.

Outgoing data is sent as flow control allows and is otherwise queued here, so bulk senders should await `drained`.
Incoming data is buffered here, up to the window size. Reading it lets the peer send more.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from meteora.http2.frames import ErrorCode

STREAM_WINDOW_BYTES: Final = 4 << 20
"""Per-stream receive window, in bytes. It is sized for large values on high-latency links."""

_RETURN_BYTES: Final = STREAM_WINDOW_BYTES // 4
"""Minimum increment of a WINDOW_UPDATE. One update per read would double the number of frames."""


SHORT_BYTES: Final = 4 << 10
"""Size in bytes below which chunks are coalesced. A chunk has about 40 bytes of overhead, which can exceed its data."""


def add_piece(pieces: "deque[bytes | bytearray]", data: bytes) -> None:
    """Append received data, merging it into the previous chunk if that chunk is small."""
    if not pieces or len(pieces[-1]) >= SHORT_BYTES:
        pieces.append(data)
        return
    last = pieces[-1]
    if isinstance(last, bytes):
        last = pieces[-1] = bytearray(last)
    last += data


class StreamEnded(Exception):
    """The stream was terminated early by the peer, by this side, or by a connection failure."""

    def __init__(self, reason: str, code: int) -> None:
        super().__init__(reason)
        self.code = code
        """An `ErrorCode`, or an unknown code from the peer."""


class StreamReset(StreamEnded):
    """The stream was reset by either side."""


class StreamOwner(asyncio.Protocol):
    """The connection interface used by streams. It is a base class because compiled `Protocol` calls are slow."""

    loop: asyncio.AbstractEventLoop
    max_send_bytes: int
    """Maximum payload bytes per outgoing frame."""

    def write_headers(self, stream_id: int, block: bytes, *, is_end: bool) -> None:
        """Write a header block."""
        raise NotImplementedError

    def pump(self, stream: "Stream") -> None:
        """Schedule the stream's queued data, and send as much as is possible now."""
        raise NotImplementedError

    def try_send(self, stream: "Stream", data: bytes) -> bool:
        """Write one DATA frame to the socket if that is possible immediately. Return whether it was written."""
        raise NotImplementedError

    def flush(self) -> None:
        """Write to the socket now, without waiting for the end of the iteration."""
        raise NotImplementedError

    def finish_local(self, stream: "Stream") -> None:
        """Mark the local side of the stream as closed."""
        raise NotImplementedError

    def reset(self, stream: "Stream", code: ErrorCode, reason: str) -> None:
        """End a stream and send RST_STREAM."""
        raise NotImplementedError

    def return_window(self, count: int) -> None:
        """Return `count` bytes to the connection's receive window."""
        raise NotImplementedError

    def grant(self, stream_id: int, count: int) -> None:
        """Send a WINDOW_UPDATE for `count` bytes."""
        raise NotImplementedError


class Stream:
    """One stream of a connection."""

    __slots__ = (
        "_drained",
        "_is_returned",
        "_reader",
        "_received",
        "_unreturned_bytes",
        "connection",
        "ending",
        "has_sent",
        "id",
        "is_holding",
        "is_local_done",
        "is_remote_done",
        "on_drained",
        "on_ended",
        "on_received",
        "queue",
        "queue_ends",
        "queued_trailers",
        "receive_window",
        "send_window",
    )

    def __init__(self, connection: StreamOwner, stream_id: int, send_window: int) -> None:
        self.connection = connection
        self.id = stream_id
        self.send_window = send_window
        self.receive_window = STREAM_WINDOW_BYTES
        self.is_local_done = self.is_remote_done = False
        """Whether the local side and the remote side, respectively, have finished sending."""
        self.has_sent = False
        """Whether `send` has been called on the open stream."""
        self.is_holding = False
        """Whether the stream may have held bytes. See `meteora.http2.bounds`."""
        self.ending: StreamEnded | None = None
        """Set if the stream ended early."""
        self.on_ended: Callable[[], object] | None = None
        """Called when the stream ends early."""
        self.on_received: Callable[[], object] | None = None
        """Callback for `wake_reader`, which signals new data, response headers or the end of the stream."""
        self.queue: deque[bytes | memoryview] | None = None
        """Data waiting to be sent, or None before the first `send`."""
        self.queued_trailers: bytes | None = None
        self.queue_ends = False
        """Whether the local side closes after the queued data."""
        self.on_drained: Callable[[], object] | None = None
        """Called once, when the queue has drained or the stream ends early."""
        self._drained: asyncio.Future[None] | None = None
        self._received: deque[bytes | bytearray] | None = None
        self._reader: asyncio.Future[None] | None = None
        self._unreturned_bytes = 0
        self._is_returned = False

    # Sending

    def send_headers(self, block: bytes, *, is_end: bool = False) -> None:
        """Send headers, or trailers after the queued data. Do nothing if the stream has ended."""
        if self.ending is not None or self.is_local_done:
            return
        if self.queue:
            self.queued_trailers = block
            self.queue_ends = True
            return
        self.connection.write_headers(self.id, block, is_end=is_end)
        if is_end:
            self.connection.finish_local(self)

    def send(self, data: bytes, *, is_end: bool = False) -> None:
        """Send data, queuing any part that can't be sent now. Do nothing if the stream has ended."""
        if self.ending is not None or self.is_local_done:
            return
        self.has_sent = True
        if self.queue is None:
            self.queue = deque()
        if data or is_end:
            self.queue.append(memoryview(data) if len(data) > self.connection.max_send_bytes else data)
        self.queue_ends = is_end
        self.connection.pump(self)

    def send_now(self, data: bytes) -> None:
        """Send data like `send`, and flush the connection."""
        if self.queue or self.ending is not None or self.is_local_done or not self.connection.try_send(self, data):
            self.send(data)
            self.connection.flush()

    @property
    def queued_bytes(self) -> int:
        """The number of bytes waiting to be sent."""
        return sum(map(len, self.queue or ()))

    async def drained(self) -> None:
        """Wait until the queue has drained. Raise `StreamEnded` if the stream ends early."""
        while self.queue and self.ending is None:
            # An earlier waiter may have been cancelled, and its future with it.
            if self._drained is None or self._drained.done():
                self._drained = self.connection.loop.create_future()
            await self._drained
        if self.ending is not None:
            raise StreamEnded(str(self.ending), self.ending.code)

    def note_drained(self) -> None:
        """Notify the waiter and `on_drained` that the queue has drained."""
        waiter, self._drained = self._drained, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)
        callback, self.on_drained = self.on_drained, None
        if callback is not None:
            # Called later, because the stream is still sending its last frame.
            self.connection.loop.call_soon(callback)

    def reset(self, code: ErrorCode, reason: str) -> None:
        """Reset the stream."""
        self.connection.reset(self, code, reason)

    # Receiving

    @property
    def has_received(self) -> bool:
        """Whether data is available to read."""
        return bool(self._received)

    def feed(self, data: bytes) -> None:
        """Buffer received data and wake the reader."""
        if data:
            if self._is_returned:
                # This data closed the stream, so it no longer counts against the connection window.
                self.connection.return_window(len(data))
            if self._received is None:
                self._received = deque()
            add_piece(self._received, data)
        self.wake_reader()

    def wake_reader(self) -> None:
        """Wake a pending `read`, and call `on_received`."""
        reader, self._reader = self._reader, None
        if reader is not None and not reader.done():
            reader.set_result(None)
        if self.on_received is not None:
            self.on_received()

    async def read(self) -> bytes | None:
        """Return the next chunk, or None at the end of the data. Raise `StreamEnded` if the stream ends early."""
        while not self._received:
            if self.is_remote_done:
                return None
            if self.ending is not None:
                raise StreamEnded(str(self.ending), self.ending.code)
            self._reader = self.connection.loop.create_future()
            await self._reader
        return self.take()

    def take(self) -> bytes:
        """Remove and return the next buffered chunk."""
        assert self._received
        data = bytes(self._received.popleft())
        if not self._is_returned:
            self.return_window(len(data))
        return data

    def return_window(self, count: int) -> None:
        """Return `count` consumed bytes to the stream and connection receive windows."""
        self.connection.return_window(count)
        if not self.is_remote_done:
            self._unreturned_bytes += count
            if self._unreturned_bytes >= _RETURN_BYTES:
                self.receive_window += self._unreturned_bytes
                self.connection.grant(self.id, self._unreturned_bytes)
                self._unreturned_bytes = 0

    def return_all(self) -> None:
        """Return a closed stream's unread bytes to the connection window."""
        if self._received and not self._is_returned:
            self.connection.return_window(sum(map(len, self._received)))
        self._is_returned = True

    # Termination

    def end(self, ending: StreamEnded) -> None:
        """End the stream early."""
        self.ending = ending
        if self.queue:
            self.queue.clear()
        self.note_drained()
        self.wake_reader()
        callback, self.on_ended = self.on_ended, None
        if callback is not None:
            callback()
