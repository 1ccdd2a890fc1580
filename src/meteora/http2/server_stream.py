"""One request at the server: its route, its response, and its held bytes.

Every byte that only the client can free is counted: an unread body, an incomplete message, an unread response.
`meteora.http2.bounds` selects the requests to drop at the limit.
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
    """The route of a request, by its headers."""

    opened: Callable[["ServerStream"], None]
    """Takes the stream of a request, whose body may be incomplete."""
    whole: Callable[["ServerStream", bytes], bool] | None = None
    """Takes the stream and the whole body, if the body is short and arrives soon. Returns False, without any effect, to
    let `opened` take the request."""
    refuse: Callable[["ServerStream", str], None] | None = None
    """Rejects a request beyond a limit, with the reason. Without it, the stream is reset."""
    is_reserved: bool = False
    """Whether the request has a limit of its own, so that it is served although there are too many others."""


_CONTINUE: Final = encode_headers([(b":status", b"100")])


def inviting(route: Route) -> Route:
    """Return the route for a client that sends no body before the server asks for it (RFC 9110, section 10.1.1).

    The server does not ask if it answers the request at once.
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
    """Return the head of a frame without its stream's id."""
    key = (size * 256 + kind) * 256 + flags
    head = _HEADS.get(key)
    if head is None:
        head = HEAD.pack(size >> 16, size & 0xFFFF, kind, flags, 0)[: -_STREAM_ID.size]
        if size < _CACHED_HEAD_BYTES:
            _HEADS[key] = head
    return head


class Known:
    """The meaning of a block of headers. Requests with the same block share it."""

    __slots__ = ("_all", "content_length", "fields", "route")

    def __init__(
        self, route: Route, content_length: int | None, headers: list[Field], fields: dict[bytes, bytes]
    ) -> None:
        self.route = route
        self.content_length = content_length
        self._all = headers
        self.fields = fields
        """The last value of each header that does not select the route."""

    @property
    def headers(self) -> Headers:
        """All headers, in their order."""
        return [(field.name, field.value) for field in self._all]


class Taken(NamedTuple):
    """Bytes that a client's system has acknowledged on its connection."""

    before: int = 0
    """The number at the check before the last one."""
    now: int = 0
    at_last: int = 0
    """The number when the client has got all written bytes."""

    def goes_on_before(self, position: int) -> bool:
        """Return whether the client read more since the last check, and had not reached `position` then.

        A slow link may need longer than the time between two checks for the bytes that are already written.
        """
        return self.before < min(self.now, position)


class Responder(Connection):
    """The part of a server's connection that its requests use."""

    def __init__(self, held: HeldBytes, own: OwnBytes) -> None:
        super().__init__(own=own)
        self.peer: tuple[str, int] | None = None
        """Host and port of the client."""
        self.certificate: PeerCertificate | None = None
        """The client's certificate, verified; None without TLS, or if the client has shown none."""
        self.held = held

    def respond(self, stream: Stream, response: bytes) -> None:
        """Write the frames of a whole response."""
        self._out.append(response)
        self.finish_local(stream)
        if self.streams:
            self._flush_soon()
        else:
            # No other response can join this one.
            self.flush()


class ServerStream(Stream):
    """One request, and its response."""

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
        """Takes data as they arrive, which then count as read. Set it only when no data wait."""
        self.body_bytes = 0
        """Bytes of the body so far."""
        self._swept: tuple[int, int] | None = None
        """Bytes received, and bytes still to be sent, at the last check; None before the first."""
        self._sent_until = 0
        """Position on the connection where the sent part of this response ends, at most."""
        self._has_begun = False
        """Whether work on the request, or its answer, has begun."""
        self._kept_bytes = self._queued_bytes = 0
        """Held bytes of incomplete messages, and of queued data."""

    @property
    def peer(self) -> tuple[str, int] | None:
        """Host and port of the client."""
        return self.server_connection.peer

    @property
    def certificate(self) -> PeerCertificate | None:
        """The client's certificate, verified; None if it has shown none."""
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
            # A frame's head ends with the stream's id, so the first part of each is nearly always the same.
            stream_id = _STREAM_ID.pack(self.id)
            first, last = _head(len(headers), HEADERS, END_HEADERS), _head(len(trailers), HEADERS, _LAST_FLAGS)
            pieces = [first, stream_id, headers, _head(size, DATA, 0), stream_id, body, last, stream_id, trailers]
            connection.respond(self, b"".join(pieces))
        else:
            self.send_headers(headers)
            self.send(body)
            self.send_headers(trailers, is_end=True)

    # Bytes that are held for the client

    def feed(self, data: bytes) -> None:
        """Pass received data to the sink. Without one, keep them, and hold their bytes."""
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
        """Return received data, and release their bytes."""
        data = super().take()
        self._release(len(data))
        return data

    def keep(self, count: int) -> None:
        """Note that `count` of the read bytes belong to an incomplete message; 0 when it is complete."""
        more, self._kept_bytes = count - self._kept_bytes, count
        if more > 0:
            self._hold(more)
        else:
            self._release(-more)
        if not count:
            # A client that sends message after message has not kept the node waiting since the first.
            self.server_connection.held.renew(self)

    def send_headers(self, block: bytes, *, is_end: bool = False) -> None:
        """Send headers or trailers."""
        self._has_begun = True
        super().send_headers(block, is_end=is_end)

    def send(self, data: bytes, *, is_end: bool = False) -> None:
        """Send data, and hold the bytes of queued ones."""
        super().send(data, is_end=is_end)
        # Data that were sent at once are not held.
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
        """The connection that the held bytes count for."""
        return self.server_connection

    def begin(self) -> None:
        """Note that work on the request begins, so that it can't be rejected as if it had no effect."""
        self._has_begun = True

    def let_go(
        self,
        reason: str = "this node's client buffers are full: try again later",
        code: ErrorCode = ErrorCode.ENHANCE_YOUR_CALM,
    ) -> None:
        """Drop the request at once to free memory, whether or not the client reads the reason."""
        refuse = self.known.route.refuse
        if self._has_begun:
            # gRPC's clients take the other codes for a refusal, and the request may have had its effect.
            code = ErrorCode.INTERNAL_ERROR
        elif refuse is not None:
            refuse(self, reason)
        if self.is_local_done:
            self.end(StreamEnded(reason, code))
        else:
            self.reset(code, reason)

    # Passing the request to its route

    def invite(self) -> None:
        """Ask the client for the body, unless the request is answered, or complete."""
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
        """Check, every few seconds, whether the client makes progress. Return whether the request was dropped.

        A request is dropped if other clients were rejected, and its own client has neither sent nor read data since the
        last check. If the body is incomplete at the second check, the request is passed to its route as it is.
        """
        before = self._swept
        received = self.body_bytes + self.server_connection.partial_frame.bytes_of(self.id)
        self._swept = received, sum(map(len, self.queue or ()))
        if before != self._swept:
            self._sent_until = taken.at_last
        elif is_crowded and self._is_waiting and not (self.queue and taken.goes_on_before(self._sent_until)):
            self.let_go("the server is overloaded, and this request made no progress: try again later")
            return True
        if before is not None and not self.is_opened and not self.is_remote_done:
            self.open()
        return False

    @property
    def _is_waiting(self) -> bool:
        """Whether the request waits for its client, and not for its handler."""
        if self.queue or self._kept_bytes:
            return True
        # A client that has got a response on a stream may send nothing for long, because it waits for more.
        is_answering = self._has_begun and not self.is_local_done
        return not (self.is_remote_done or is_answering or (self.is_opened and self.has_received))
