"""The sending half of a connection: framing, flow control and stream scheduling.

Invariants:

- Frames are sent in the order in which they enter the output buffer, which batches them into fewer writes.
- Data never exceeds the peer's windows. Streams with queued data are served round-robin, one frame at a time.
- A peer that triggers too many control frames without reading them is disconnected. See `MAX_CONTROL_FRAMES`.
"""

import asyncio
import socket
import struct
from typing import Final, cast

from meteora.http2 import frames
from meteora.http2.frames import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    HEAD,
    HEADERS,
    MIN_FRAME_BYTES,
)
from meteora.http2.headers import TABLE_EMPTIED
from meteora.http2.stream import Stream, StreamOwner

UNREAD_BYTES: Final = 16 << 10
"""High-water mark of the transport's write buffer, in bytes. Above it, writing pauses."""

MAX_CONTROL_FRAMES: Final = 10_000
"""Maximum header, RST_STREAM and acknowledgement frames to buffer for a peer that is not reading. These frames bypass
the stream queues. Above the limit, the peer is disconnected.
"""

MAX_CONTROL_BYTES: Final = 4 << 20
"""Maximum total bytes of the frames that `MAX_CONTROL_FRAMES` counts."""

_WRITE_BYTES: Final = 512 << 10
"""Batched data bytes that trigger a write. The rest stays in the stream queues, where it can still be discarded."""

_TURN_BYTES: Final = 2 << 20
"""Soft limit on the bytes sent from the stream queues between two flushes. It is sized for the watch events that one
batch of log entries produces.
"""

_TCP_INFO: Final = 11
_ROUND_TRIP: Final = struct.Struct("=68xI")
"""Linux's TCP_INFO socket option, and the layout that extracts `tcpi_rtt` (microseconds)."""

_TAKEN: Final = struct.Struct("=120xQ16xI52xQQ")
"""Layout that extracts the acknowledged, unsent, sent and retransmitted byte counts from TCP_INFO."""


class Sender(StreamOwner):
    """The sending half of a connection."""

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        """Create a sender on `loop`, which defaults to the running loop."""
        self.loop = loop or asyncio.get_running_loop()
        self.streams: dict[int, Stream] = {}
        """Open and half-closed streams, by id."""
        self.max_send_bytes = MIN_FRAME_BYTES
        self.is_clear = True
        """Whether data can be written immediately, provided that it fits the flow-control windows."""
        self.send_window = frames.DEFAULT_WINDOW_BYTES
        self._transport: asyncio.Transport
        self._out: list[bytes | memoryview] = []
        self._out_bytes = self._turn_bytes = 0
        self._control_frames = self._control_bytes = 0
        """Number and total bytes of the control frames written since the transport was paused."""
        self._is_flush_due = self._is_paused = self._is_table_emptied = self._is_closing = False
        self._waiting: dict[int, Stream] = {}
        """Streams that are scheduled to send queued data, in round-robin order."""

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport and set its write buffer limit."""
        # uvloop's transports don't inherit from asyncio's.
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=UNREAD_BYTES)

    def pause_writing(self) -> None:
        """Pause sending, because the transport's buffer is full."""
        self._is_paused = True
        self.is_clear = False

    def resume_writing(self) -> None:
        """Resume sending."""
        self._is_paused = False
        self._control_frames = self._control_bytes = 0
        self._pump_waiting()

    @property
    def is_closing(self) -> bool:
        """Whether the connection is closing or closed."""
        return self._is_closing

    def close(self) -> None:
        """Close the connection after flushing buffered frames."""
        if not self._is_closing:
            self._is_closing = True
            self.flush()
            self._transport.close()

    def abort(self) -> None:
        """Close the connection immediately."""
        self._is_closing = True
        self._transport.abort()

    # TCP statistics

    def round_trip_seconds(self) -> float | None:
        """Return the smoothed round-trip time to the peer; None if the system doesn't report it."""
        try:
            sock = self._transport.get_extra_info("socket")
            information = sock.getsockopt(socket.IPPROTO_TCP, _TCP_INFO, _ROUND_TRIP.size)
            return float(_ROUND_TRIP.unpack(information)[0]) * 1e-6
        except (AttributeError, OSError, struct.error):
            return None

    def acknowledged_and_written_bytes(self) -> tuple[int, int] | None:
        """Return the bytes that the peer's TCP stack has acknowledged, and the total bytes written.

        Both counts include TLS overhead. Return None if the OS doesn't report them.
        """
        try:
            sock = self._transport.get_extra_info("socket")
            information = sock.getsockopt(socket.IPPROTO_TCP, _TCP_INFO, _TAKEN.size)
            taken, unsent, sent, sent_again = _TAKEN.unpack(information)
        except (AttributeError, OSError, struct.error):
            return None
        return taken, sent - sent_again + unsent + self._transport.get_write_buffer_size()

    # Frames

    def _write(self, data: bytes) -> None:
        self._out.append(data)
        self._flush_soon()

    def _flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self.loop.call_soon(self._flush_due)

    def _write_control(self, data: bytes) -> None:
        """Write a frame that bypasses flow control. Abort the connection if too many such frames are unread."""
        if self._is_paused:
            self._control_frames += 1
            self._control_bytes += len(data)
            if self._control_frames > MAX_CONTROL_FRAMES or self._control_bytes > MAX_CONTROL_BYTES:
                self.abort()
                return
        self._write(data)

    def _flush_due(self) -> None:
        self._is_flush_due = False
        self.flush()

    def flush(self) -> None:
        """Write to the socket now, without waiting for the end of the iteration."""
        self._write_out()
        self._turn_bytes = 0
        if self._waiting and not self._is_paused:
            self._pump_waiting()

    def _write_out(self) -> None:
        if self._out:
            data = b"".join(self._out)
            self._out.clear()
            self._turn_bytes, self._out_bytes = self._turn_bytes + self._out_bytes, 0
            if not self._transport.is_closing():
                self._transport.write(data)

    def write_headers(self, stream_id: int, block: bytes, *, is_end: bool) -> None:
        """Write a header block, with CONTINUATION frames if necessary."""
        if self._is_table_emptied:
            self._is_table_emptied = False
            self.is_clear = not (self._is_paused or self._waiting)
            block = TABLE_EMPTIED + block
        flags = END_STREAM if is_end else 0
        if len(block) <= self.max_send_bytes:
            self._write_control(frames.frame(HEADERS, flags | END_HEADERS, stream_id, block))
            return
        parts = [block[at : at + self.max_send_bytes] for at in range(0, len(block), self.max_send_bytes)]
        self._write_control(frames.frame(HEADERS, flags, stream_id, parts[0]))
        for part in parts[1:-1]:
            self._write_control(frames.frame(CONTINUATION, 0, stream_id, part))
        self._write_control(frames.frame(CONTINUATION, END_HEADERS, stream_id, parts[-1]))

    def try_send(self, stream: Stream, data: bytes) -> bool:
        """Write one DATA frame to the socket if that is possible immediately. Return whether it was written."""
        size = len(data)
        if not self.is_clear or size > self.send_window or size > stream.send_window or size > self.max_send_bytes:
            return False
        self.send_window -= size
        stream.send_window -= size
        self._out.append(HEAD.pack(size >> 16, size & 0xFFFF, DATA, 0, stream.id))
        self._out.append(data)
        self.flush()
        return True

    def pump(self, stream: Stream) -> None:
        """Schedule the stream's queued data, and send as much as is possible now."""
        self._waiting[stream.id] = stream
        self._pump_waiting()

    def _pump_waiting(self) -> None:
        """Send queued data round-robin, one frame per stream, until a limit is reached."""
        waiting = self._waiting
        while waiting and not self._is_paused and self._turn_bytes + self._out_bytes < _TURN_BYTES:
            if self._out_bytes >= _WRITE_BYTES:
                self._write_out()
                continue
            stream_id, stream = next(iter(waiting.items()))
            if self.send_window <= 0 and stream.queue and stream.queue[0]:
                break
            del waiting[stream_id]
            if self._send_frame(stream):
                waiting[stream_id] = stream
        self.is_clear = not (self._is_paused or waiting or self._is_table_emptied)

    def _send_frame(self, stream: Stream) -> bool:
        """Send the stream's next DATA frame, if possible. Return whether the stream should stay scheduled."""
        queue = stream.queue
        if not queue:
            self._finish_queue(stream)
            return False
        data = queue[0]
        # A stream's window can be negative after the peer reduces INITIAL_WINDOW_SIZE.
        window = max(0, min(self.send_window, stream.send_window, self.max_send_bytes))
        count = min(window, len(data))
        if count == 0 and data:
            return False  # Sending resumes when the peer increases the stream's window.
        if count == len(data):
            queue.popleft()
        else:
            data, queue[0] = data[:count], data[count:]
        self.send_window -= count
        stream.send_window -= count
        is_end = not queue and stream.queue_ends and stream.queued_trailers is None
        head = HEAD.pack(count >> 16, count & 0xFFFF, DATA, END_STREAM if is_end else 0, stream.id)
        self._out_bytes += count
        self._write(head)
        self._out.append(data)
        if queue:
            return True
        self._finish_queue(stream)
        return False

    def _finish_queue(self, stream: Stream) -> None:
        stream.note_drained()
        if stream.queue_ends:
            if stream.queued_trailers is not None:
                self.write_headers(stream.id, stream.queued_trailers, is_end=True)
            self.finish_local(stream)

    def finish_local(self, stream: Stream) -> None:
        """Mark the local side of the stream as closed."""
        stream.is_local_done = True
        if stream.is_remote_done:
            self._forget(stream)

    def finish_remote(self, stream: Stream) -> None:
        """Mark the remote side of the stream as closed."""
        stream.is_remote_done = True
        if stream.is_local_done:
            self._forget(stream)

    def _forget(self, stream: Stream) -> None:
        self.streams.pop(stream.id, None)
        self._waiting.pop(stream.id, None)
        stream.return_all()
