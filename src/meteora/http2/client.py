"""The client side of an HTTP/2 connection and its streams."""

import asyncio
from collections.abc import Callable
from time import perf_counter
from typing import Final

from meteora.http2.connection import Connection, opening_frames
from meteora.http2.dialling import connect_protocol, open_socket
from meteora.http2.frames import MAX_STREAM_ID, PING, PREFACE, ConnectionFault, ErrorCode, Setting, StreamFault, frame
from meteora.http2.headers import Headers, check_response, check_trailers, encode_headers
from meteora.http2.stream import Stream, StreamEnded
from meteora.tls import OutgoingTls

_DEFAULT_MAX_STREAMS: Final = 100
"""Concurrent stream limit until the server sends its own. Section 6.5.2 recommends this minimum."""

_TIMED_PING: Final = b"measured"


class ClientStream(Stream):
    """A client-side request and its response."""

    __slots__ = ("body_bytes", "headers", "trailers")

    def __init__(self, connection: "ClientConnection", stream_id: int, send_window: int) -> None:
        super().__init__(connection, stream_id, send_window)
        self.body_bytes = 0
        """Response body bytes received so far, counting only complete frames."""
        self.headers: Headers | None = None
        """Response headers, or None until they arrive."""
        self.trailers: Headers | None = None
        """Response trailers, or None if none have arrived."""


class ClientConnection(Connection):
    """A connection to one server."""

    def __init__(self, scheme: bytes = b"http", loop: asyncio.AbstractEventLoop | None = None) -> None:
        super().__init__(loop)
        self.scheme = scheme
        """Request scheme: https over TLS, otherwise http."""
        self.last_seen_id = MAX_STREAM_ID
        """The last stream id from the server's GOAWAY. The server does not process later streams."""
        self._next_id = 1
        self._max_streams = _DEFAULT_MAX_STREAMS
        self._is_refusing = False
        self._pinged: tuple[float, Callable[[float], None]] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the preface and the settings."""
        super().connection_made(transport)
        self._write(PREFACE + opening_frames({Setting.ENABLE_PUSH: 0}, self.window_bytes))

    @property
    def has_stream_capacity(self) -> bool:
        """Whether another stream can be opened now."""
        return not self._is_closing and not self._is_refusing and len(self.streams) < self._max_streams

    def request(self, headers: Headers) -> ClientStream:
        """Start a request and return its stream. Raise `StreamEnded` if no stream can be opened."""
        return self.request_encoded(encode_headers(headers))

    def request_encoded(self, block: bytes) -> ClientStream:
        """Start a request with encoded headers. Raise `StreamEnded` if no stream can be opened."""
        if not self.has_stream_capacity:
            raise StreamEnded("the connection is not accepting new requests", ErrorCode.REFUSED_STREAM)
        stream = ClientStream(self, self._next_id, self._peer_stream_window)
        self._next_id += 2
        self._is_refusing = self._next_id > MAX_STREAM_ID
        self.streams[stream.id] = stream
        stream.send_headers(block)
        return stream

    def time_ping(self, take: Callable[[float], None]) -> None:
        """Ping the server and call `take` with the round-trip seconds.

        Do nothing if a timed ping is in flight or the connection is closing.
        """
        if self._pinged is None and not self._is_closing:
            self._pinged = perf_counter(), take
            self._write(frame(PING, 0, 0, _TIMED_PING))

    def _on_pong(self, payload: bytes) -> None:
        pinged = self._pinged
        if payload == _TIMED_PING and pinged is not None:
            self._pinged = None
            pinged[1](perf_counter() - pinged[0])

    def _is_known(self, stream_id: int) -> bool:
        return 0 < stream_id < self._next_id and stream_id % 2 == 1

    def _on_headers(self, stream_id: int, block: bytes, *, is_end: bool) -> None:
        headers = self._decoder.decode(block)
        stream = self.streams.get(stream_id)
        if stream is None:
            if not self._is_known(stream_id):
                raise ConnectionFault(
                    ErrorCode.PROTOCOL_ERROR, f"headers on stream {stream_id}, which was never opened"
                )
            return  # The headers were in flight when this side reset the stream.
        assert isinstance(stream, ClientStream)
        if stream.is_remote_done:
            raise StreamFault(ErrorCode.STREAM_CLOSED, "headers after the end of the stream")
        if stream.headers is None:
            check_response(headers)
            if dict(headers)[b":status"].startswith(b"1"):
                if is_end:
                    raise StreamFault(ErrorCode.PROTOCOL_ERROR, "an interim response must not end the stream")
                return  # The final response follows.
            stream.headers = headers
        elif is_end:
            check_trailers(headers)
            stream.trailers = headers
        else:
            raise StreamFault(ErrorCode.PROTOCOL_ERROR, "headers in the middle of a stream")
        if is_end:
            self.finish_remote(stream)
        stream.wake_reader()

    def _on_data(self, stream: Stream, data: bytes, *, is_end: bool) -> None:
        assert isinstance(stream, ClientStream)
        if stream.headers is None:
            self.return_window(len(data))
            self._refuse(stream, ErrorCode.PROTOCOL_ERROR, "data before the headers")
            return
        if is_end:
            self.finish_remote(stream)
        stream.body_bytes += len(data)
        stream.feed(data)

    def _on_goaway(self, last_stream_id: int, code: int, reason: bytes) -> None:
        self._is_refusing = True
        self.last_seen_id = last_stream_id
        ending = StreamEnded(reason.decode(errors="replace") or "the server is closing the connection", code)
        for stream in [each for each in self.streams.values() if each.id > last_stream_id]:
            self._forget(stream)
            stream.end(ending)

    def _on_setting(self, key: int, value: int) -> None:
        if key == Setting.MAX_CONCURRENT_STREAMS:
            self._max_streams = value
        elif key == Setting.ENABLE_PUSH and value:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "a server must not set ENABLE_PUSH to 1")


async def connect(
    host: str, port: int, tls: OutgoingTls | None = None, source_host: str | None = None
) -> ClientConnection:
    """Connect to a server, using the first address of `host` that accepts the connection.

    Raise `OSError` or its subclass `TlsFailure` on failure. A malformed host may cause `ValueError`.
    """
    if tls is None:
        connection = ClientConnection()
        await connect_protocol(connection, await open_socket(host, port, source_host))
        return connection
    connection = ClientConnection(b"https")
    layer, done = tls.new_layer(host, lambda: connection)
    try:
        await connect_protocol(layer, await open_socket(host, port, source_host))
        try:
            await done
        except BaseException:
            layer.abort()
            raise
    finally:
        # After an error, no caller awaits this future.
        done.cancel()
    return connection
