"""The server side of an HTTP/2 connection, which routes each request by its headers.

Cached header blocks are looked up by their bytes instead of being decoded. `Route.whole` can handle a small request
synchronously, without a task.
"""

import asyncio
from collections import deque
from collections.abc import Collection
from typing import Final, cast

from meteora.fairness import is_admitted
from meteora.http2 import frames
from meteora.http2.bounds import OwnBytes
from meteora.http2.connection import opening_frames
from meteora.http2.endpoint_state import EndpointState, OtherConnection, Protocols
from meteora.http2.frames import MAX_STREAM_ID, PING, PREFACE, ConnectionFault, ErrorCode, Setting, StreamFault
from meteora.http2.headers import Field, check_trailers
from meteora.http2.known_headers import HeaderCache
from meteora.http2.peers import peer_of
from meteora.http2.server_stream import Responder, ServerStream, Taken
from meteora.http2.stream import Stream, StreamEnded

MAX_STREAMS: Final = 2048
"""Maximum concurrent streams per connection, as announced in SETTINGS. Further streams are refused."""

MAX_RESETS: Final = 2 * MAX_STREAMS
RESETS_SECONDS: Final = 10.0
"""Length in seconds of the fixed window in which a connection may cause `MAX_RESETS` resets. Client resets of
unanswered requests count, as do protocol violations that reset an open stream, and empty DATA frames without
END_STREAM. A client that exceeds the limit is disconnected ("rapid reset", CVE-2023-44487; "MadeYouReset",
CVE-2025-8671; "empty frames", CVE-2019-9518).
"""

OPENING_SECONDS: Final = 10.0
"""Timeout for receiving the client's preface and SETTINGS."""

DRAIN_SECONDS: Final = 0.5
"""Seconds to wait for a client to acknowledge the GOAWAY from `drain`: a few intercontinental round trips."""

WHOLE_BYTES: Final = 256 << 10
"""Body size in bytes above which a request is dispatched before it is complete."""

_MAX_REMEMBERED_RESETS: Final = MAX_RESETS
"""Number of locally reset streams to remember. Older streams are assumed to have no frames in flight."""

_MAX_SKIPPED: Final = 64
"""Number of gaps in a client's stream ids to remember. Clients normally leave no gaps."""

_DRAINED: Final = b"drained?"
"""Payload of the PING whose acknowledgement confirms that the client received the GOAWAY from `drain`."""

_NO_HTTP_2: Final = (
    b"HTTP/1.1 505 HTTP Version Not Supported\r\ncontent-type: text/plain; charset=utf-8\r\nconnection: close\r\n\r\n"
    b"This port speaks gRPC, which is HTTP/2.\n"
)


class ServerConnection(Responder):
    """The server side of one client connection."""

    def __init__(self, endpoint: "EndpointState[ServerConnection]", protocols: Protocols | None = None) -> None:
        own = OwnBytes(endpoint.held, self)
        super().__init__(endpoint.held, own)
        self._own_bytes = own
        self._endpoint = endpoint
        self._protocols = endpoint if protocols is None else protocols
        self._missing_preface = PREFACE
        self._last_id = -1
        """The highest stream id that the client has opened, or -1 before the first stream."""
        self._last_taken_id = 0
        """The id of the last processed stream. Streams opened after the final GOAWAY are ignored."""
        self._skipped: deque[range] = deque(maxlen=_MAX_SKIPPED)
        """The most recent ranges of stream ids that the client skipped."""
        self._given_up: dict[int, None] = {}
        """Streams that this side reset recently, oldest first. Their frames may still be in flight."""
        self._known = HeaderCache(self._protocols.routes, self._decoder)
        self._is_leaving = False
        """Whether `leave` has stopped this connection from accepting HTTP/2 requests."""
        self.heard: asyncio.Future[None] | None = None
        """Future that resolves once `drain` no longer waits for the client's acknowledgement. None before `drain`."""
        self._drainer: asyncio.TimerHandle | None = None
        self._is_swept = False
        """Whether the connection was already closing at the last sweep."""
        self._is_active = False
        """Whether data arrived since the last sweep, or that sweep found queued output or an undispatched request."""
        self._taken = Taken()
        self._swept_id = -2
        """The value of `_last_id` at the last sweep."""
        self._resets = 0
        self._resets_began = 0.0
        self._opening_ends = self.loop.time() + OPENING_SECONDS
        self._other: OtherConnection | None = None
        """The handler that took over the connection, if the client does not use HTTP/2."""
        self._takes_turns = endpoint.bounds.has_turns
        self._rest = b""
        """Received data deferred to a later time slice. Reading is paused until it has been processed."""

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection."""
        super().connection_made(transport)
        self.peer = peer_of(transport.get_extra_info("peername"))
        self.certificate = transport.get_extra_info("certificate")
        self._endpoint.connections.add(self)
        if self._endpoint.is_stopping:
            self.abort()

    def data_received(self, data: bytes) -> None:
        """Check the preface, and process frames."""
        self._is_active = True
        if self._missing_preface:
            if self._other is not None:
                self._other.data_received(data)
                return
            expected = self._missing_preface[: len(data)]
            if not data.startswith(expected):
                self._hand_over(PREFACE[: -len(self._missing_preface)] + data)
                return
            self._missing_preface = self._missing_preface[len(expected) :]
            if self._missing_preface:
                return
            if not self._protocols.speaks_http2:
                self.abort()
                return
            # Send SETTINGS only after the preface, because other clients need a response in their own protocol.
            self._write(opening_frames({Setting.MAX_CONCURRENT_STREAMS: MAX_STREAMS}))
            data = data[len(expected) :]
        super().data_received(data)

    def _wait_for_turn(self, rest: bytes) -> None:
        self._rest = rest
        self._transport.pause_reading()
        self._endpoint.turns.add(self._take_turn)
        self._own_bytes.note_rest(len(rest))

    def _take_turn(self) -> None:
        rest, self._rest = self._rest, b""
        self._own_bytes.note_rest(0)
        self.data_received(rest)
        if not self._rest and not self._transport.is_closing():
            self._transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """Unregister the connection."""
        super().connection_lost(exc)
        self._endpoint.connections.discard(self)
        self._known.forget()
        self._finish_drain()
        self._own_bytes.end()
        if self._other is not None:
            self._other.connection_lost()

    def eof_received(self) -> bool | None:
        """Return whether to keep the connection open."""
        return None if self._other is None else self._other.eof_received()

    def pause_writing(self) -> None:
        """Pause sending, and count the buffered output as held bytes."""
        super().pause_writing()
        self._own_bytes.add_unread(self._transport.get_write_buffer_size())
        if self._other is not None:
            self._other.pause_writing()

    def resume_writing(self) -> None:
        """Release the held output, and resume sending."""
        self._own_bytes.clear_unread()
        super().resume_writing()
        if self._other is not None:
            self._other.resume_writing()

    def _hand_over(self, said: bytes) -> None:
        """Pass the connection and its first bytes to another protocol. Respond with 505 if there is none."""
        if self._is_closing:
            return
        if self._protocols.open_other is None:
            self._write(_NO_HTTP_2)
            self.close()
            return
        self._other = self._protocols.open_other(self._transport, self.peer, self.certificate)
        self._other.data_received(said)

    # Memory accounting

    def _write_control(self, data: bytes) -> None:
        if self._is_paused:
            self._own_bytes.add_unread(len(data))
        super()._write_control(data)

    @property
    def owner(self) -> "ServerConnection":
        """The connection that the held bytes are charged to, which is this connection."""
        return self

    def evict(self) -> None:
        """Disconnect the client to free memory."""
        if self._is_paused:
            self.abort()  # The client would not read the reason.
        else:
            self.fail(ErrorCode.ENHANCE_YOUR_CALM, "this node's client buffers are full")

    # Shutdown

    def drain(self) -> None:
        """Ask the client to send new requests on another connection.

        On an established HTTP/2 connection, the first GOAWAY carries the maximum stream id, so that in-flight requests
        are still accepted. After the client's acknowledgement or `DRAIN_SECONDS`, `leave` sends a second GOAWAY with
        the actual last stream id.
        """
        if self.heard is not None:
            return
        self.heard = self.loop.create_future()
        if self._other is not None:
            self._other.drain()
            self._finish_drain()
        elif self._missing_preface or self._is_leaving or self._is_closing:
            self.leave()
            self._finish_drain()
        else:
            self._write(frames.goaway_frame(MAX_STREAM_ID, ErrorCode.NO_ERROR) + frames.frame(PING, 0, 0, _DRAINED))
            self._drainer = self.loop.call_later(DRAIN_SECONDS, self.leave)

    def _on_pong(self, payload: bytes) -> None:
        if payload == _DRAINED and self._drainer is not None:
            self.leave()

    def _finish_drain(self) -> None:
        if self._drainer is not None:
            self._drainer.cancel()
            self._drainer = None
        if self.heard is not None and not self.heard.done():
            self.heard.set_result(None)

    def leave(self) -> None:
        """Stop accepting requests, and close the connection after the last response."""
        self._finish_drain()
        if self._other is not None:
            self._other.leave()
        elif not self._is_closing and not self._is_leaving:
            self._is_leaving = True
            if self._missing_preface:
                self.close()  # No GOAWAY, because SETTINGS must be sent first.
                return
            self._write(frames.goaway_frame(self._last_taken_id, ErrorCode.NO_ERROR))
            self._end_if_idle()

    def _end_if_idle(self) -> None:
        if self._is_leaving and not self.streams:
            self.close()

    def sweep(self, now: float) -> None:
        """Check for a stalled connection and stalled requests. Called every few seconds."""
        if self._other is not None:
            self._other.sweep(now)
            return
        if (self._is_closing and self._is_swept) or (not self._has_settings and now > self._opening_ends):
            # The client is not reading the final frames, or did not send its SETTINGS in time.
            self.abort()
        self._is_swept = self._is_closing
        # While input is deferred, incomplete requests are waiting for this node and not for the client.
        if not self._rest and (self._is_active or self._endpoint.is_crowded):
            self._sweep_streams(is_crowded=self._endpoint.is_crowded)

    def _sweep_streams(self, *, is_crowded: bool) -> None:
        streams = list(self.streams.values())
        self._is_active = any(stream.queue for stream in streams)
        if self._is_active:
            self._taken = Taken(self._taken.now, *(self.acknowledged_and_written_bytes() or (0, 0)))
        for stream in streams:
            assert isinstance(stream, ServerStream)
            self.held.evictions += stream.sweep(self._taken, is_crowded=is_crowded)
            self._is_active |= not stream.is_opened

    def is_idle_again(self) -> bool:
        """Return whether no request has arrived since the last call and none is in progress."""
        if self._other is not None:
            return self._other.is_idle_again()
        before, self._swept_id = self._swept_id, self._last_id
        return before == self._last_id and not self.streams

    def _forget(self, stream: Stream) -> None:
        if stream.id in self.streams:
            # Every stream here is a `ServerStream`, but `cast` would cost a function call.
            self._endpoint.requests[stream.known.route.is_reserved] -= 1  # type: ignore[attr-defined]
        if stream.is_holding:
            self.held.drop(cast(ServerStream, stream))
        super()._forget(stream)
        if self._is_leaving:
            # Defer the close until this stream's last frames have been written.
            self.loop.call_soon(self._end_if_idle)

    def _end_streams(self, ending: StreamEnded) -> None:
        for stream in cast(Collection[ServerStream], self.streams.values()):
            self._endpoint.requests[stream.known.route.is_reserved] -= 1
            self.held.drop(stream)
        super()._end_streams(ending)

    def _last_stream_id(self) -> int:
        return self._last_taken_id

    # Closed streams

    def _is_known(self, stream_id: int) -> bool:
        return 0 < stream_id <= self._last_id and stream_id % 2 == 1 and not self._was_skipped(stream_id)

    def _was_skipped(self, stream_id: int) -> bool:
        return any(stream_id in gap for gap in self._skipped)

    def _may_get_frames(self, stream_id: int) -> bool:
        """Return whether frames for a closed stream may still be in flight."""
        return stream_id in self._given_up or stream_id > self._last_taken_id

    def _on_data_of_closed(self, stream_id: int) -> None:
        if not self._may_get_frames(stream_id):
            self._on_reset()
            self._record_local_reset(stream_id)
            self._write_control(frames.rst_stream_frame(stream_id, ErrorCode.STREAM_CLOSED))

    def _record_local_reset(self, stream_id: int) -> None:
        self._given_up[stream_id] = None
        if len(self._given_up) > _MAX_REMEMBERED_RESETS:
            del self._given_up[next(iter(self._given_up))]

    def _on_reset(self) -> None:
        now = self.loop.time()
        if now - self._resets_began > RESETS_SECONDS:
            self._resets_began, self._resets = now, 0
        self._resets += 1
        if self._resets > MAX_RESETS:
            raise ConnectionFault(
                ErrorCode.ENHANCE_YOUR_CALM,
                f"more than {MAX_RESETS} stream resets or empty frames in {RESETS_SECONDS:g} s",
            )

    # Requests

    def _on_headers(self, stream_id: int, block: bytes, *, is_end: bool) -> None:
        known = self._known.blocks.get(block)
        headers = None if known is not None else self._known.decode(block)
        if stream_id % 2 == 0:
            raise ConnectionFault(
                ErrorCode.PROTOCOL_ERROR, f"a client opened stream {stream_id}, but client stream ids must be odd"
            )
        if stream_id <= self._last_id:
            self._take_trailers(stream_id, headers, is_end=is_end)
            return
        if stream_id != self._last_id + 2:
            self._skipped.append(range(self._last_id + 2, stream_id, 2))
        self._last_id = stream_id
        if self._is_leaving:
            return  # The GOAWAY shows the client that this request was not processed.
        self._last_taken_id = stream_id
        if known is None:
            assert headers is not None
            known = self._known.learn(block, headers)
        if len(self.streams) >= MAX_STREAMS:
            raise StreamFault(ErrorCode.REFUSED_STREAM, f"more than {MAX_STREAMS} requests at a time")
        endpoint, is_reserved = self._endpoint, known.route.is_reserved
        limit, total = endpoint.max_requests[is_reserved], endpoint.requests[is_reserved] + 1
        if total > limit and not is_admitted(limit, total, len(self.streams)):
            self._reject_request(ServerStream(self, stream_id, self._peer_stream_window, known))
            return
        self._open(ServerStream(self, stream_id, self._peer_stream_window, known), is_end=is_end)

    def _reject_request(self, stream: ServerStream) -> None:
        endpoint = self._endpoint
        endpoint.refused_requests += 1
        is_reserved = stream.known.route.is_reserved
        reason = f"more than {endpoint.max_requests[is_reserved]} requests at a time: try again later"
        endpoint.once_log.warning("rejecting requests", "requests", reason=reason)
        self.streams[stream.id] = stream
        endpoint.requests[is_reserved] += 1
        stream.evict(reason, ErrorCode.REFUSED_STREAM)

    def _open(self, stream: ServerStream, *, is_end: bool) -> None:
        self.streams[stream.id] = stream
        self._endpoint.requests[stream.known.route.is_reserved] += 1
        if is_end:
            if stream.known.content_length:
                raise StreamFault(ErrorCode.PROTOCOL_ERROR, "the body is shorter than its content-length")
            stream.is_remote_done = True
            stream.open()
        elif stream.known.route.whole is None:
            stream.open()

    def _take_trailers(self, stream_id: int, headers: list[Field] | None, *, is_end: bool) -> None:
        stream = self.streams.get(stream_id)
        if stream is None:
            if self._was_skipped(stream_id):
                raise ConnectionFault(
                    ErrorCode.PROTOCOL_ERROR, f"new stream id {stream_id} is lower than an earlier stream id"
                )
            if not self._may_get_frames(stream_id):
                raise ConnectionFault(ErrorCode.STREAM_CLOSED, f"headers on stream {stream_id}, which is closed")
            return
        if stream.is_remote_done:
            raise StreamFault(ErrorCode.STREAM_CLOSED, "headers after the end of the stream")
        if not is_end:
            raise StreamFault(ErrorCode.PROTOCOL_ERROR, "headers in the middle of a stream")
        # A cached block contains request headers, so it is invalid as trailers.
        check_trailers([(b":path", b"")] if headers is None else [(field.name, field.value) for field in headers])
        self._on_data(stream, b"", is_end=True)

    def _on_data(self, stream: Stream, data: bytes, *, is_end: bool) -> None:
        assert isinstance(stream, ServerStream)
        stream.body_bytes += len(data)
        route, content_length = stream.known.route, stream.known.content_length
        if content_length is not None and (
            stream.body_bytes > content_length or (is_end and stream.body_bytes != content_length)
        ):
            self.return_window(len(data))
            self._refuse(stream, ErrorCode.PROTOCOL_ERROR, "the body length does not match its content-length")
            return
        if is_end:
            self.finish_remote(stream)
        if is_end and not stream.is_opened and not stream.has_received:
            # Fast path: the whole body is in one frame.
            assert route.whole is not None
            if route.whole(stream, data):
                stream.is_opened = True
                self.return_window(len(data))
                return
            stream.feed(data)
            if stream.ending is None:
                stream.open()
            return
        stream.feed(data)
        # `feed` may have evicted the stream, which then must not be served. Dispatch early if the window runs low, so
        # that partial bodies can't block their own remaining data.
        is_crowded = self._receive_window < self.window_bytes // 2
        is_due = stream.ending is None and (is_end or is_crowded or stream.body_bytes > WHOLE_BYTES)
        if is_due and not stream.is_opened and not (is_end and stream.collect()):
            stream.open()

    # Responses

    def finish_local(self, stream: Stream) -> None:
        """Mark the response as complete, and reset the stream if the client is still sending."""
        if not stream.is_remote_done:
            self._write_control(frames.rst_stream_frame(stream.id, ErrorCode.NO_ERROR))
            self._record_local_reset(stream.id)
            stream.is_remote_done = True
        super().finish_local(stream)
