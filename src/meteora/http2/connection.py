"""The receiving half of a client or server connection: frames, flow control, settings, pings, shutdown.

Invariants:

- Received data is charged to the connection and stream windows before it is delivered to a stream.
- A `StreamFault` causes RST_STREAM. A `ConnectionFault` causes GOAWAY and closes the connection.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from meteora.http2 import frames
from meteora.http2.bounds import OwnBytes
from meteora.http2.frames import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HAS_PRIORITY,
    HEAD,
    HEAD_BYTES,
    HEADERS,
    MAX_FRAME_BYTES,
    MAX_WINDOW_BYTES,
    MIN_FRAME_BYTES,
    PADDED,
    PING,
    PRIORITY,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    ConnectionFault,
    ErrorCode,
    Setting,
    StreamFault,
)
from meteora.http2.header_decoder import HeaderDecoder
from meteora.http2.headers import MAX_HEADERS_BYTES
from meteora.http2.keepalive import Keepalive
from meteora.http2.sending import Sender
from meteora.http2.stream import STREAM_WINDOW_BYTES, Stream, StreamEnded, StreamReset
from meteora.http2.turns import TURN_BYTES, TURN_FRAMES
from meteora.http2.unfinished import PartialFrame, PartialHeaders
from meteora.observability.logs import get_logger
from meteora.tls import TlsFailure

CONNECTION_WINDOW_BYTES: Final = 16 << 20
"""Connection-level receive window, in bytes. One unread stream can fill only a quarter of it."""

_RETURN_BYTES: Final = CONNECTION_WINDOW_BYTES // 4

_log = get_logger("http2")


class Connection(Sender):
    """An HTTP/2 connection. It is not thread-safe."""

    window_bytes = CONNECTION_WINDOW_BYTES
    """Connection-level receive window, in bytes."""

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None, own: OwnBytes | None = None) -> None:
        """Create a connection. `own`, if given, accounts for partial frames and header blocks."""
        super().__init__(loop)
        self.closed: asyncio.Future[None] = self.loop.create_future()
        self._peer_stream_window = frames.DEFAULT_WINDOW_BYTES
        self._receive_window = self.window_bytes
        self._unreturned_bytes = 0
        self._decoder = HeaderDecoder()
        self._own = own
        self.partial_frame = PartialFrame(own)
        self._partial_headers: PartialHeaders | None = None
        self._has_settings = False
        self._keepalive: Keepalive | None = None
        self._takes_turns = False
        """Whether frames that exceed a time slice are deferred with `_wait_for_turn`."""
        self.is_on_application_thread = False
        """Whether an application thread calls `data_received`. If so, unexpected exceptions propagate, because the
        application's signal handlers may have raised them.
        """

    # asyncio.Protocol

    def data_received(self, data: bytes) -> None:
        """Process frames."""
        if self._keepalive is not None:
            self._keepalive.has_heard = True
        try:
            self._receive(data)
        except ConnectionFault as fault:
            self.fail(fault.code, str(fault))
        except Exception:
            if self.is_on_application_thread:
                raise
            # Notify the peer even if the cause is a bug.
            _log.exception("connection closed after an internal error")
            self.fail(ErrorCode.INTERNAL_ERROR, "internal error")
        if self._out:
            self.flush()

    def eof_received(self) -> bool | None:
        """Let asyncio close the connection."""
        return None

    def connection_lost(self, exc: Exception | None) -> None:
        """End all streams."""
        self._is_closing = True
        if self._keepalive is not None:
            self._keepalive.timer.cancel()
            self._keepalive = None  # Break the cycle: the GC rarely scans old objects.
        self._out.clear()
        self._waiting.clear()
        reason = str(exc) if isinstance(exc, TlsFailure) else "the connection was lost"
        self._end_streams(StreamEnded(reason, ErrorCode.CONNECT_ERROR))
        if not self.closed.done():
            self.closed.set_result(None)

    # Closing

    def fail(self, code: ErrorCode, reason: str) -> None:
        """Send GOAWAY with the reason, and close the connection."""
        if not self._is_closing:
            self._write(frames.goaway_frame(self._last_stream_id(), code, reason))
            self.close()
            self._end_streams(StreamEnded(reason, code))

    def _last_stream_id(self) -> int:
        """Return the id of the last peer-initiated stream that was processed, or 0 if there is none."""
        return 0

    def _end_streams(self, ending: StreamEnded) -> None:
        streams, self.streams = list(self.streams.values()), {}
        for stream in streams:
            stream.return_all()
            stream.end(ending)

    def ping_after(self, seconds: float, delay: Callable[[], float] | None = None) -> None:
        """Start keepalive checks every `seconds`. See `Keepalive` for the timing and for `delay`."""
        ping = partial(self._write, frames.frame(PING, 0, 0, bytes(8)))
        self._keepalive = Keepalive(self.loop, seconds, ping, self._drop_silent_peer, delay)

    def _drop_silent_peer(self, reason: str) -> None:
        self.fail(ErrorCode.NO_ERROR, reason)
        # The peer is not reading, so don't wait for the flush.
        self.abort()

    def reset(self, stream: Stream, code: ErrorCode, reason: str) -> None:
        """End a stream and send RST_STREAM, unless the stream is already closed."""
        if self.streams.get(stream.id) is stream:
            self._forget(stream)
            self._record_local_reset(stream.id)
            self._write_control(frames.rst_stream_frame(stream.id, code))
            stream.end(StreamReset(reason, code))

    def _refuse(self, stream: Stream, code: ErrorCode, reason: str) -> None:
        """Reset a stream on which the peer violated the protocol."""
        self._on_reset()
        self.reset(stream, code, reason)

    # Inbound flow control

    def return_window(self, count: int) -> None:
        """Return `count` consumed or discarded bytes to the connection's receive window."""
        self._unreturned_bytes += count
        if self._unreturned_bytes >= _RETURN_BYTES:
            self._receive_window += self._unreturned_bytes
            self.grant(0, self._unreturned_bytes)
            self._unreturned_bytes = 0

    def grant(self, stream_id: int, count: int) -> None:
        """Send a WINDOW_UPDATE for `count` bytes, unless the connection is closing."""
        if not self._is_closing:
            self._write(frames.window_update_frame(stream_id, count))

    # Reading

    def _receive(self, data: bytes) -> None:
        """Process complete frames, and buffer a trailing partial frame."""
        partial_frame = self.partial_frame
        if partial_frame.pieces:
            data = partial_frame.complete(data)
            if not data:
                return
        taken = self._take_frames(data)
        if taken < len(data) and not self._is_closing:
            partial_frame.begin(data[taken:])

    def _take_frames(self, data: bytes) -> int:
        """Process all complete frames, or defer some to a later time slice. Return the bytes consumed."""
        unpack, position, size, count = HEAD.unpack_from, 0, len(data), 0
        while size - position >= HEAD_BYTES and not self._is_closing:
            if self._takes_turns and (count == TURN_FRAMES or position >= TURN_BYTES):
                self._wait_for_turn(data[position:])
                return size
            count += 1
            upper, lower, kind, flags, stream_id = unpack(data, position)
            length = upper << 16 | lower
            if stream_id > MAX_WINDOW_BYTES:
                stream_id &= MAX_WINDOW_BYTES
            if length > MAX_FRAME_BYTES:
                raise ConnectionFault(
                    ErrorCode.FRAME_SIZE_ERROR, f"a frame of {length} bytes exceeds the maximum frame size"
                )
            start = position + HEAD_BYTES
            position_after = start + length
            if position_after > size:
                break
            position = position_after
            payload = data[start:position]
            if kind == DATA and self._has_settings and self._partial_headers is None:
                self._take_data(flags, stream_id, payload)
            elif kind == HEADERS and flags & END_HEADERS and self._has_settings and self._partial_headers is None:
                self._take_headers(flags, stream_id, payload)
            else:
                self._take_other(kind, flags, stream_id, payload)
        return position

    def _take_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        size = len(payload)
        self._receive_window -= size
        if self._receive_window < 0:
            raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "more data than the window allows")
        stream = self.streams.get(stream_id)
        if stream is None or stream.is_remote_done:
            if not self._is_known(stream_id):
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"data on stream {stream_id}, which was never opened")
            self.return_window(size)
            if stream is None:
                self._on_data_of_closed(stream_id)
            else:
                self._refuse(stream, ErrorCode.STREAM_CLOSED, "data after the end of the stream")
            return
        stream.receive_window -= size
        if stream.receive_window < 0:
            self.return_window(size)
            self._refuse(stream, ErrorCode.FLOW_CONTROL_ERROR, "more data than the window allows")
            return
        if flags & PADDED:
            payload = frames.without_padding(payload)
            stream.return_window(size - len(payload))
        if size <= 1 and not payload and not flags & END_STREAM:
            self._on_reset()
        self._on_data(stream, payload, is_end=flags & END_STREAM != 0)

    def _take_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if flags & (PADDED | HAS_PRIORITY):
            payload = _block_in(flags, payload)
        try:
            self._on_headers(stream_id, payload, is_end=flags & END_STREAM != 0)
        except StreamFault as fault:
            stream = self.streams.get(stream_id)
            if stream is None:
                self._record_local_reset(stream_id)
                self._write_control(frames.rst_stream_frame(stream_id, fault.code))
            else:
                self._refuse(stream, fault.code, str(fault))

    def _take_other(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        self._ensure_order(kind, stream_id)
        match kind:
            case frames.HEADERS:
                self._partial_headers = PartialHeaders(self._own, flags, stream_id, _block_in(flags, payload))
            case frames.CONTINUATION:
                self._take_continuation(flags, payload)
            case frames.WINDOW_UPDATE:
                self._take_window_update(stream_id, payload)
            case frames.SETTINGS:
                self._take_settings(flags, stream_id, payload)
            case frames.PING:
                self._take_ping(flags, stream_id, payload)
            case frames.RST_STREAM:
                self._take_rst_stream(stream_id, payload)
            case frames.GOAWAY:
                _ensure_stream(kind, stream_id == 0)
                _ensure_size(kind, len(payload) >= 8)
                self._on_goaway(frames.word_of(payload), frames.code_of(payload, 4), payload[8:])
            case frames.PRIORITY:
                self._take_priority(stream_id, payload)
            case frames.PUSH_PROMISE:
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "unexpected PUSH_PROMISE: push is disabled")
            case _:
                pass  # Section 4.1: unknown frame types are ignored.

    def _ensure_order(self, kind: int, stream_id: int) -> None:
        # A server that rejects a client sends GOAWAY without SETTINGS.
        if not self._has_settings and kind not in (SETTINGS, GOAWAY):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "the first frame is not SETTINGS")
        partial_headers = self._partial_headers
        if partial_headers is not None and (kind != CONTINUATION or stream_id != partial_headers.stream_id):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "incomplete header block: expected CONTINUATION")

    def _take_continuation(self, flags: int, payload: bytes) -> None:
        headers = self._partial_headers
        if headers is None:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without an open header block")
        headers.add(payload)
        if flags & END_HEADERS:
            self._partial_headers = None
            self._take_headers(headers.flags & END_STREAM, headers.stream_id, headers.finish())

    # Control frames

    def _take_priority(self, stream_id: int, payload: bytes) -> None:
        """Validate a PRIORITY frame, which is otherwise ignored (section 5.3.2)."""
        _ensure_stream(PRIORITY, stream_id != 0)
        stream = self.streams.get(stream_id)
        if stream is not None and len(payload) != 5:
            self._refuse(stream, ErrorCode.FRAME_SIZE_ERROR, "invalid PRIORITY frame length")
        else:
            _ensure_size(PRIORITY, len(payload) == 5)

    def _take_window_update(self, stream_id: int, payload: bytes) -> None:
        _ensure_size(WINDOW_UPDATE, len(payload) == 4)
        increment = frames.word_of(payload)
        # Section 6.9 for an increment of 0, section 6.9.1 for an overflow.
        code = ErrorCode.FLOW_CONTROL_ERROR if increment else ErrorCode.PROTOCOL_ERROR
        stream = self.streams.get(stream_id)
        if stream_id == 0:
            self.send_window += increment
            if increment == 0 or self.send_window > MAX_WINDOW_BYTES:
                raise ConnectionFault(code, "invalid window increment")
            self._pump_waiting()
        elif stream is not None:
            stream.send_window += increment
            if increment == 0 or stream.send_window > MAX_WINDOW_BYTES:
                self._refuse(stream, code, "invalid window increment")
            elif stream.queue:
                self.pump(stream)
        elif not self._is_known(stream_id):
            raise ConnectionFault(
                ErrorCode.PROTOCOL_ERROR, f"window update on stream {stream_id}, which was never opened"
            )

    def _take_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        is_answer = flags & frames.ACK != 0
        _ensure_stream(SETTINGS, stream_id == 0)
        _ensure_size(SETTINGS, len(payload) % 6 == 0 and not (is_answer and payload))
        if is_answer:
            return
        self._has_settings = True
        for key, value in frames.settings_of(payload):
            self._apply_setting(key, value)
        self._write_control(frames.frame(SETTINGS, frames.ACK, 0))
        self._pump_waiting()

    def _apply_setting(self, key: int, value: int) -> None:
        match key:
            case Setting.INITIAL_WINDOW_SIZE:
                self._resize_windows(value)
            case Setting.MAX_FRAME_SIZE:
                if not MIN_FRAME_BYTES <= value < 1 << 24:
                    raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"invalid MAX_FRAME_SIZE of {value} bytes")
                self.max_send_bytes = min(value, MAX_FRAME_BYTES)
            case Setting.ENABLE_PUSH if value > 1:
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"ENABLE_PUSH is {value}, but must be 0 or 1")
            case Setting.HEADER_TABLE_SIZE:
                if value < frames.DEFAULT_TABLE_BYTES:
                    # The peer expects a table size update, although this encoder never uses the table.
                    self._is_table_emptied = True
                    self.is_clear = False
            case _:
                self._on_setting(key, value)

    def _resize_windows(self, window_bytes: int) -> None:
        """Apply the peer's new initial window to all streams (section 6.9.2)."""
        if window_bytes > MAX_WINDOW_BYTES:
            raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, f"a window of {window_bytes} bytes exceeds the maximum")
        difference, self._peer_stream_window = window_bytes - self._peer_stream_window, window_bytes
        for stream in self.streams.values():
            stream.send_window += difference
            if stream.send_window > MAX_WINDOW_BYTES:
                raise ConnectionFault(
                    ErrorCode.FLOW_CONTROL_ERROR, f"a window of {stream.send_window} bytes exceeds the maximum"
                )
            if stream.queue:
                self._waiting[stream.id] = stream

    def _take_ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        _ensure_stream(PING, stream_id == 0)
        _ensure_size(PING, len(payload) == 8)
        if flags & frames.ACK:
            self._on_pong(payload)
        else:
            self._write_control(frames.frame(PING, frames.ACK, 0, payload))

    def _take_rst_stream(self, stream_id: int, payload: bytes) -> None:
        _ensure_size(RST_STREAM, len(payload) == 4)
        if not self._is_known(stream_id):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"RST_STREAM on stream {stream_id}, which was never opened")
        stream = self.streams.get(stream_id)
        if stream is not None:
            # Clients routinely reset watches and lease renewals. Count a reset only if it wasted work.
            if stream.queue or not stream.has_sent:
                self._on_reset()
            self._forget(stream)
            stream.end(StreamReset("the peer reset the stream", frames.code_of(payload)))

    # Hooks for the client and server subclasses

    def _is_known(self, stream_id: int) -> bool:
        """Return whether the stream is, or was, open on this connection."""
        raise NotImplementedError

    def _on_headers(self, stream_id: int, block: bytes, *, is_end: bool) -> None:
        """Process headers. May raise `StreamFault`."""
        raise NotImplementedError

    def _on_data(self, stream: Stream, data: bytes, *, is_end: bool) -> None:
        """Process data."""
        raise NotImplementedError

    def _wait_for_turn(self, rest: bytes) -> None:
        """Defer the rest of the received data to a later time slice."""
        raise NotImplementedError

    def _on_data_of_closed(self, stream_id: int) -> None:
        """Handle data on a closed stream. The data may have been in flight when the stream was closed."""

    def _record_local_reset(self, stream_id: int) -> None:
        """Record that this side has reset a stream, for which frames may still be in flight."""

    def _on_reset(self) -> None:
        """Count a reset or an empty DATA frame toward the abuse limit, if any. May raise `ConnectionFault`."""

    def _on_pong(self, payload: bytes) -> None:
        """Handle a PING acknowledgement."""

    def _on_goaway(self, last_stream_id: int, code: int, reason: bytes) -> None:
        """Handle a GOAWAY frame."""

    def _on_setting(self, key: int, value: int) -> None:
        """Apply a client-specific or server-specific setting."""


def opening_frames(extra: dict[Setting, int], window_bytes: int = CONNECTION_WINDOW_BYTES) -> bytes:
    """Return the initial SETTINGS frame and the WINDOW_UPDATE for the connection window."""
    settings = {
        Setting.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
        Setting.MAX_FRAME_SIZE: MAX_FRAME_BYTES,
        Setting.MAX_HEADER_LIST_SIZE: MAX_HEADERS_BYTES,
        **extra,
    }
    increment = window_bytes - frames.DEFAULT_WINDOW_BYTES
    return frames.settings_frame(settings) + frames.window_update_frame(0, increment)


def _block_in(flags: int, payload: bytes) -> bytes:
    """Return the header block fragment of a HEADERS payload."""
    if flags & PADDED:
        payload = frames.without_padding(payload)
    if flags & HAS_PRIORITY:
        _ensure_size(HEADERS, len(payload) >= 5)
        payload = payload[5:]
    return payload


def _ensure_size(kind: int, condition: bool) -> None:
    if not condition:
        raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, f"invalid length for frame type {kind}")


def _ensure_stream(kind: int, condition: bool) -> None:
    if not condition:
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"invalid stream id for frame type {kind}")
