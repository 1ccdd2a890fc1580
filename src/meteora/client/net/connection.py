"""An HTTP/2 connection to a node, for both clients."""

import asyncio
import ssl
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from meteora.client.core.etcd import Status, etcd_id_of
from meteora.client.core.methods import Method
from meteora.client.net.uploads import MIN_UPLOAD_BYTES, Uploads
from meteora.clocks import monotonic
from meteora.http2 import ClientConnection
from meteora.http2.frames import MAX_STREAM_ID, PING, ErrorCode, frame
from meteora.http2.header_decoder import HeaderDecoder
from meteora.http2.headers import Headers, encode_headers
from meteora.http2.keepalive import Keepalive
from meteora.rpc.client.call import NO_ANSWER, STILL_ARRIVING, ClientCall, request_headers
from meteora.rpc.wire.deadline import FROM_ARRIVAL
from meteora.rpc.wire.status import CallFailed

KEEPALIVE_SECONDS: Final = 1.5
"""Seconds without data after which a connection is pinged. It ends if the answer takes as long again.

The whole check takes three times as long at most, less than the default deadline. So a peer that vanished costs a
request some time, but does not make it fail. A ping behind uploads gets their time, too."""

STALL_SECONDS: Final = 1.0
"""Seconds without data after which a response has stalled. TCP can repeat a lost packet twice in this time."""

RECHECK_SECONDS: Final = 0.25
"""Seconds between checks of a late call during a transfer."""

CONNECTION_WINDOW_BYTES: Final = 1 << 30
"""The program decides how many streams it reads slowly. Each has its own window, so none blocks other calls."""

MAX_CACHED_BLOCKS: Final = 64
"""Blocks of headers that a connection caches. A node sends a few of them repeatedly."""

_HEALTH_CHECK: Final = "/grpc.health.v1.Health/Check"

_FROM_ARRIVAL: Final = encode_headers([(FROM_ARRIVAL, b"1")])

NO_HTTP2: Final = "the server does not speak HTTP/2: expected the KV address of a node"


class CachingDecoder(HeaderDecoder):
    """Decodes equal blocks of headers only once."""

    def __init__(self) -> None:
        super().__init__()
        self._known: dict[tuple[int, bytes], Headers] = {}

    def decode(self, block: bytes) -> Headers:
        """Return the headers in a block, which callers must not change. Raise `ConnectionFault`."""
        before = self.generation
        headers = self._known.get((before, block))
        if headers is None:
            headers = super().decode(block)
            if self.generation == before:
                if len(self._known) >= MAX_CACHED_BLOCKS:
                    self._known.clear()
                self._known[before, block] = headers
        return headers


class NodeConnection(ClientConnection):
    """A connection to a node."""

    window_bytes = CONNECTION_WINDOW_BYTES

    def __init__(self, scheme: bytes, loop: asyncio.AbstractEventLoop | None = None) -> None:
        super().__init__(scheme, loop)
        self._decoder = CachingDecoder()
        self.heard_seconds = monotonic()
        """Time at which data arrived last."""
        self.ready: asyncio.Future[None] = self.loop.create_future()
        """Done when the node has shown that it speaks HTTP/2, or the connection has ended."""
        self.why_lost: OSError | str = "the node has closed the connection"
        """The reason why the connection has ended, if it has."""
        self._is_retired = False
        # No call begins before the settings, and an etcd names no limit in them.
        self._max_streams = MAX_STREAM_ID
        self._etcd_id: int | None = None
        """The server that has answered the last status request; None before the first."""
        self._authority = ""
        self._health_check: ClientCall | None = None
        self._uploads = Uploads()
        self._pinged_seconds = self.heard_seconds
        """Time of the ping that went ahead of the uploads."""
        self._unary: dict[ClientCall, float] = {}
        """The calls with one response, and the extra seconds for their uploads."""
        self._in_transit: dict[int, tuple[ClientCall, float]] = {}
        """Those with extra seconds that the node may not have yet, and when they began, by their streams."""
        self._receipts: dict[ClientCall, ClientCall] = {}
        """The health checks behind uploads to an etcd."""

    def may_carry(self, method: Method[Any, Any], etcd_id: int) -> bool:
        """Return whether a request can't reach another server than the one that it is for."""
        return self._etcd_id == etcd_id or not (method.is_etcds and method.names_cluster)

    def note_status(self, status: Status, authority: str) -> None:
        """Learn the server from its status."""
        self._etcd_id, self._authority = etcd_id_of(status), authority

    @property
    def is_open(self) -> bool:
        """Return whether the node speaks HTTP/2, and will take more requests after others have ended."""
        return self._has_settings and not self._is_closing and not self._is_refusing

    def begin_call(self, headers: bytes, message: bytes, spare_seconds: float) -> ClientCall:
        """Begin a call with one response, which `end_call` must end. Raise `StreamEnded`."""
        if spare_seconds and len(message) >= MIN_UPLOAD_BYTES:
            headers += _FROM_ARRIVAL
        call = ClientCall(self, headers, None)
        self._unary[call] = seconds = self.send_on(call, message, has_more=False)
        if seconds:
            self._in_transit[call.stream.id] = call, monotonic()
            if call.stream.queue:
                call.stream.on_drained = partial(self._ping_behind, call)
            else:
                self._ping_behind(call)
        return call

    def _ping_behind(self, call: ClientCall) -> None:
        """Ask for an answer that proves the arrival of an upload."""
        if call.is_over:
            return
        if not self._etcd_id:
            self._write(frame(PING, 0, 0, call.stream.id.to_bytes(8, "big")))
        elif self.has_stream_capacity:
            self._receipts[call] = check = self._check_health()
            check.tell(partial(self._note_arrival, call.stream.id))

    def _on_pong(self, payload: bytes) -> None:
        super()._on_pong(payload)
        self._note_arrival(int.from_bytes(payload, "big"))

    def _note_arrival(self, stream_id: int) -> None:
        """Replace the extra time for an upload by the time that it took."""
        if stream_id in self._in_transit:
            call, began_seconds = self._in_transit.pop(stream_id)
            self._unary[call] = monotonic() - began_seconds
            self._uploads.remove(stream_id)

    def send_on(self, call: ClientCall, message: bytes, *, has_more: bool) -> float:
        """Send a message of a call. Return the extra seconds for its upload."""
        seconds = 0.0
        if len(message) >= MIN_UPLOAD_BYTES:
            seconds = self._uploads.seconds(len(message))
            if seconds and not self._uploads.seconds():
                # The answer tells a slow link from a dead node.
                self._pinged_seconds = monotonic()
                self.ping()
            self._uploads.add(call.stream.id, len(message))
        call.send(message, has_more=has_more)
        return seconds

    def note_reply(self, call: ClientCall) -> None:
        """Stop counting the uploads of a call that continues after a reply."""
        self._uploads.remove(call.stream.id)

    def end_call(self, call: ClientCall) -> None:
        """Cancel a call unless it is over, and forget it."""
        self._unary.pop(call, None)
        self._in_transit.pop(call.stream.id, None)
        if call in self._receipts:
            self._receipts.pop(call).cancel()
        self._uploads.remove(call.stream.id)
        call.cancel()

    def extension(self, call: ClientCall, end_seconds: float, spare_seconds: float) -> float | CallFailed:
        """Return the seconds until the next check of a call that was due at `end_seconds`, or else cancel it.

        A call gets up to `spare_seconds` more: for its upload, and while responses arrive, which its own may follow.
        The events of a watch don't count, because they may never end.
        """
        late_seconds = max(monotonic() - end_seconds, 0.0)
        is_unheard = call.stream.id in self._in_transit and not self._has_answered_ping
        seconds = 0.0 if is_unheard else min(self._unary[call], spare_seconds) - late_seconds
        if seconds > 0:
            return min(seconds, RECHECK_SECONDS)
        is_arriving = not self._has_stalled and any(each.stream.headers for each in self._unary)
        if is_arriving and late_seconds < spare_seconds:
            return min(spare_seconds - late_seconds, RECHECK_SECONDS)
        if call.stream.headers and len(self.streams) == len(self._unary):
            self._is_refusing = True  # Later calls would wait behind the rest of this response.
        return call.give_up(STILL_ARRIVING if is_arriving else NO_ANSWER)

    def is_arriving(self, call: ClientCall) -> bool:
        """Return whether a part of a call's next message is here, and data still arrive."""
        return bool(call.announced_bytes or self.partial_frame.bytes_of(call.stream.id)) and not self._has_stalled

    @property
    def _has_stalled(self) -> bool:
        return monotonic() - self.heard_seconds > STALL_SECONDS

    @property
    def _has_answered_ping(self) -> bool:
        return self.heard_seconds >= self._pinged_seconds

    def _ping_delay(self) -> float:
        return self._uploads.seconds() if self._has_answered_ping else 0.0

    def ending_error(self) -> OSError:
        """Return why the connection has ended, as an error."""
        return self.why_lost if isinstance(self.why_lost, OSError) else ConnectionError(self.why_lost)

    def retire(self) -> None:
        """End the connection when its calls have ended. The client starts no more on it."""
        self._is_retired = True
        self.cancel_ping()
        self.end_if_retired()

    def end_if_retired(self) -> None:
        """End a retired connection without calls."""
        if self._is_retired and not self.streams and not self._is_closing:
            self.abort()

    def ping(self) -> None:
        """Ask the node for an answer. An etcd gets a health check, as it ends connections that ping it this often."""
        self.cancel_ping()
        if self._etcd_id and self.has_stream_capacity and not self._is_retired:
            check = self._health_check = self._check_health()
            check.tell(check.gather)
        else:
            self._write(frame(PING, 0, 0, bytes(8)))

    def _check_health(self) -> ClientCall:
        return ClientCall(self, request_headers(self.scheme, self._authority, _HEALTH_CHECK), b"")

    def cancel_ping(self) -> None:
        """End a health check, which would keep a retired connection open."""
        if self._health_check is not None:
            self._health_check.cancel()
            self._health_check = None

    def ping_after(self, seconds: float, delay: Callable[[], float] | None = None) -> None:
        """Ping a node after `seconds` of silence. Disconnect it unless it answers in the same time, plus `delay()`."""
        self._keepalive = Keepalive(self.loop, seconds, self.ping, self._drop_silent_peer, delay or self._ping_delay)

    def data_received(self, data: bytes) -> None:
        """Note the time, and whether the node speaks HTTP/2."""
        self.heard_seconds = monotonic()
        super().data_received(data)
        if self._has_settings and not self.ready.done():
            self.ready.set_result(None)

    def fail(self, code: ErrorCode, reason: str) -> None:
        """End the connection, and send the node the reason."""
        self.why_lost = reason if self._has_settings else NO_HTTP2
        super().fail(code, reason)

    def connection_lost(self, exc: Exception | None) -> None:
        """Keep an error of TLS as the reason."""
        if isinstance(exc, ssl.SSLError):
            self.why_lost = exc
        super().connection_lost(exc)
        if not self.ready.done():
            self.ready.set_result(None)

    def _on_goaway(self, last_stream_id: int, code: int, reason: bytes) -> None:
        if reason:
            self.why_lost = reason.decode(errors="replace")
        super()._on_goaway(last_stream_id, code, reason)
