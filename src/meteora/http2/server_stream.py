"""A server-side request: routing, response and memory accounting.

Buffered body data, incomplete messages and queued response data count as held bytes. `meteora.http2.bounds` selects the
requests to evict when held bytes exceed their limit.
"""

import struct
from collections.abc import Callable
from typing import Final, NamedTuple

from meteora.http2.bounds import HeldBytes, OwnBytes
from meteora.http2.connection import Connection
from meteora.http2.frames import DATA, END_HEADERS, END_STREAM, HEAD, HEADERS, ErrorCode
from meteora.http2.headers import Field, Headers, encode_headers
from meteora.http2.stream import Stream, StreamEnded
from meteora.tls import PeerCertificate


class Route(NamedTuple):
    """The request handlers selected by a request's headers."""

    opened: Callable[["ServerStream"], None]
    """Handler that receives the request's stream. The body may be incomplete."""
    whole: Callable[["ServerStream", bytes], bool] | None = None
    """Fast-path handler that receives the stream and the complete body, unless `opened` was called first. It may return
    False, without side effects, to fall back to `opened`.
    """
    refuse: Callable[["ServerStream", str], None] | None = None
    """Handler that rejects a request that is evicted before it has started. If None, the stream is reset."""
    is_reserved: bool = False
    """Whether the request counts toward a separate limit, which ordinary requests can't exhaust."""


_CONTINUE: Final = encode_headers([(b":status", b"100")])


def inviting(route: Route) -> Route:
    """Wrap a route to handle `Expect: 100-continue` (RFC 9110, section 10.1.1).

    The 100 response is omitted if the route responds immediately.
    """

    def opened(stream: "ServerStream") -> None:
        route.opened(stream)
        stream.invite()

    return route._replace(opened=opened, whole=None)


_STREAM_ID: Final = struct.Struct(">L")
_LAST_FLAGS: Final = END_HEADERS | END_STREAM
_CACHED_HEAD_BYTES: Final = 1024
_HEADS: Final[dict[int, bytes]] = {}


def _head(size: int, kind: int, flags: int) -> bytes:
    """Return a frame header without the stream id."""
    key = (size * 256 + kind) * 256 + flags
    head = _HEADS.get(key)
    if head is None:
        head = HEAD.pack(size >> 16, size & 0xFFFF, kind, flags, 0)[: -_STREAM_ID.size]
        if size < _CACHED_HEAD_BYTES:
            _HEADS[key] = head
    return head


class Known:
    """A parsed header block and its route. Requests with the same cached block share one instance."""

    __slots__ = ("_all", "content_length", "fields", "route")

    def __init__(
        self, route: Route, content_length: int | None, headers: list[Field], fields: dict[bytes, bytes]
    ) -> None:
        self.route = route
        self.content_length = content_length
        self._all = headers
        self.fields = fields
        """The last value of each non-routing header."""

    @property
    def headers(self) -> Headers:
        """All headers, in order."""
        return [(field.name, field.value) for field in self._all]


class Taken(NamedTuple):
    """Counts of the bytes that the client's TCP stack has acknowledged on a connection."""

    before: int = 0
    """The count at the previous sweep that found queued output."""
    now: int = 0
    at_last: int = 0
    """The count that will be reached once all written bytes are acknowledged."""

    def is_progressing_toward(self, position: int) -> bool:
        """Return whether the acknowledged count was below `position` before, and has increased since.

        On a slow link, delivering the bytes already written can take longer than a sweep interval.
        """
        return self.before < min(self.now, position)


class Responder(Connection):
    """The part of a server's connection that its requests use."""

    def __init__(self, held: HeldBytes, own: OwnBytes) -> None:
        super().__init__(own=own)
        self.peer: tuple[str, int] | None = None
        """Host and port of the client."""
        self.certificate: PeerCertificate | None = None
        """The verified client certificate, or None without TLS or if the client presented none."""
        self.held = held

    def respond(self, stream: Stream, response: bytes) -> None:
        """Write the frames of a whole response."""
        self._out.append(response)
        self.finish_local(stream)
        if self.streams:
            self._flush_soon()
        else:
            # There is no other response to batch with this one.
            self.flush()


class ServerStream(Stream):
    """A server-side request and its response."""

    __slots__ = (
        "_has_begun",
        "_kept_bytes",
        "_queued_bytes",
        "_sent_until",
        "_swept",
        "body_bytes",
        "is_opened",
        "known",
        "server_connection",
        "sink",
    )

    def __init__(self, connection: Responder, stream_id: int, send_window: int, known: Known) -> None:
        super().__init__(connection, stream_id, send_window)
        self.server_connection = connection
        self.known = known
        self.is_opened = False
        """Whether the request was passed to its route."""
        self.sink: Callable[[bytes], None] | None = None
        """Callback that consumes data as it arrives. It must be set only when no data is buffered."""
        self.body_bytes = 0
        """Body bytes received so far."""
        self._swept: tuple[int, int] | None = None
        """Received and queued byte counts at the last sweep, or None before the first sweep."""
        self._sent_until = 0
        """Total bytes written to the connection, as sampled when a sweep last saw this stream make progress."""
        self._has_begun = False
        """Whether request processing or the response has started."""
        self._kept_bytes = self._queued_bytes = 0
        """Held bytes of incomplete messages, and of queued data."""

    @property
    def peer(self) -> tuple[str, int] | None:
        """Host and port of the client."""
        return self.server_connection.peer

    @property
    def certificate(self) -> PeerCertificate | None:
        """The verified client certificate, or None if the client presented none."""
        return self.server_connection.certificate

    def respond(self, headers: bytes, body: bytes, trailers: bytes) -> None:
        """Send a whole response, with encoded headers and trailers. Queue the part that exceeds the windows."""
        connection, size = self.server_connection, len(body)
        if (
            connection.is_clear
            and size <= connection.send_window
            and size <= self.send_window
            and size <= connection.max_send_bytes
            and self.ending is None
            and not self.is_local_done
        ):
            connection.send_window -= size
            # The stream id comes last in a frame header, so the preceding bytes can be cached.
            stream_id = _STREAM_ID.pack(self.id)
            first, last = _head(len(headers), HEADERS, END_HEADERS), _head(len(trailers), HEADERS, _LAST_FLAGS)
            pieces = [first, stream_id, headers, _head(size, DATA, 0), stream_id, body, last, stream_id, trailers]
            connection.respond(self, b"".join(pieces))
        else:
            self.send_headers(headers)
            self.send(body)
            self.send_headers(trailers, is_end=True)

    # Memory accounting

    def feed(self, data: bytes) -> None:
        """Pass received data to the sink. If there is no sink, buffer the data and count it as held."""
        sink = self.sink
        if sink is not None:
            self.return_window(len(data))
            sink(data)
            if self.is_remote_done:
                self.wake_reader()
            return
        if data:
            self._hold(len(data))
        super().feed(data)

    def take(self) -> bytes:
        """Return the next received chunk and release its held bytes."""
        data = super().take()
        self._release(len(data))
        return data

    def keep(self, count: int) -> None:
        """Set the bytes held for an incomplete message to `count`, which is 0 once the message is complete."""
        more, self._kept_bytes = count - self._kept_bytes, count
        if more > 0:
            self._hold(more)
        else:
            self._release(-more)
        if not count:
            # Restart the stall timer: a client that keeps completing messages is not stalled.
            self.server_connection.held.renew(self)

    def send_headers(self, block: bytes, *, is_end: bool = False) -> None:
        """Send headers or trailers."""
        self._has_begun = True
        super().send_headers(block, is_end=is_end)

    def send(self, data: bytes, *, is_end: bool = False) -> None:
        """Send data, and count it as held if it has to be queued."""
        super().send(data, is_end=is_end)
        # Data that was sent immediately is not held.
        if data and self.queue:
            self._queued_bytes += len(data)
            self._hold(len(data))

    def note_drained(self) -> None:
        """Release the bytes of queued data."""
        if self._queued_bytes:
            count, self._queued_bytes = self._queued_bytes, 0
            self._release(count)
        super().note_drained()

    def _hold(self, count: int) -> None:
        if self.server_connection.streams.get(self.id) is self:
            self.is_holding = True
            self.server_connection.held.hold(self, count)

    def _release(self, count: int) -> None:
        if self.is_holding:
            self.server_connection.held.release(self, count)

    @property
    def owner(self) -> Responder:
        """The connection that the held bytes are charged to."""
        return self.server_connection

    def begin(self) -> None:
        """Mark the request as started, so that it can no longer be rejected as having had no effect."""
        self._has_begun = True

    def evict(
        self,
        reason: str = "this node's client buffers are full: try again later",
        code: ErrorCode = ErrorCode.ENHANCE_YOUR_CALM,
    ) -> None:
        """Drop the request immediately to free memory, whether or not the client reads the reason."""
        refuse = self.known.route.refuse
        if self._has_begun:
            # gRPC clients treat the other codes as a rejection, but the request may have taken effect.
            code = ErrorCode.INTERNAL_ERROR
        elif refuse is not None:
            refuse(self, reason)
        if self.is_local_done:
            self.end(StreamEnded(reason, code))
        else:
            self.reset(code, reason)

    # Dispatch

    def invite(self) -> None:
        """Send 100 Continue, unless handling has started, the body is complete, or the stream has ended."""
        if not (self._has_begun or self.is_remote_done or self.ending):
            self.connection.write_headers(self.id, _CONTINUE, is_end=False)

    def open(self) -> None:
        """Pass the request to its route, with the part of the body that has arrived."""
        self.is_opened = True
        self.known.route.opened(self)

    def collect(self) -> bool:
        """Pass the request to its route with the whole body. Return False if the route declines."""
        assert self.known.route.whole is not None
        body = b"".join(self._received or ())
        if not self.known.route.whole(self, body):
            return False
        self.is_opened = True
        if not self._is_returned:
            self.connection.return_window(len(body))
        self._received = None
        self._release(len(body))
        return True

    def abandon(self) -> None:
        """Reset the stream of a response that can't be finished."""
        self.reset(ErrorCode.INTERNAL_ERROR, "the response can't be finished")

    def sweep(self, taken: Taken, *, is_crowded: bool) -> bool:
        """Check whether the client is making progress. Return whether the request was dropped.

        Under overload, a request that is waiting for its client is dropped if it has made no progress since the last
        sweep. Otherwise, a request whose body is still incomplete at its second sweep is dispatched, if it has not been
        already.
        """
        before = self._swept
        received = self.body_bytes + self.server_connection.partial_frame.bytes_of(self.id)
        self._swept = received, sum(map(len, self.queue or ()))
        if before != self._swept:
            self._sent_until = taken.at_last
        elif is_crowded and self._is_waiting and not (self.queue and taken.is_progressing_toward(self._sent_until)):
            self.evict("the server is overloaded, and this request made no progress: try again later")
            return True
        if before is not None and not self.is_opened and not self.is_remote_done:
            self.open()
        return False

    @property
    def _is_waiting(self) -> bool:
        """Whether the request is waiting for its client rather than its handler."""
        if self.queue or self._kept_bytes:
            return True
        # A client of a streaming response may stay silent for a long time while it waits for more.
        is_answering = self._has_begun and not self.is_local_done
        return not (self.is_remote_done or is_answering or (self.is_opened and self.has_received))
