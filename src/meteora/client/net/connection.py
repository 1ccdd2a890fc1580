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
"""Minimum seconds without data before a keepalive ping, and the timeout for the ping's response.

Detecting a dead peer takes up to three times this long, which leaves time to fail over within the default request
timeout. A ping queued behind uploads also gets their transfer time.
"""

STALL_SECONDS: Final = 1.0
"""Seconds without data after which a response counts as stalled. This leaves time for TCP retransmissions."""

RECHECK_SECONDS: Final = 0.25
"""Longest scheduled interval in seconds between checks of an overdue call."""

CONNECTION_WINDOW_BYTES: Final = 1 << 30
"""The connection's flow-control window in bytes. It is large because the application may read any number of streams
slowly. Each stream has its own window, so a slow stream does not block other calls.
"""

MAX_CACHED_BLOCKS: Final = 64
"""Maximum header blocks cached per connection. A node sends the same few blocks repeatedly."""

_HEALTH_CHECK: Final = "/grpc.health.v1.Health/Check"

_FROM_ARRIVAL: Final = encode_headers([(FROM_ARRIVAL, b"1")])

NO_HTTP2: Final = "the server does not speak HTTP/2: expected the KV address of a node"


class CachingDecoder(HeaderDecoder):
    """A header decoder that caches decoded blocks."""

    def __init__(self) -> None:
        super().__init__()
        self._known: dict[tuple[int, bytes], Headers] = {}

    def decode(self, block: bytes) -> Headers:
        """Decode a header block, or raise `ConnectionFault`. Callers must not modify the result."""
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
        self.last_received_seconds = monotonic()
        """Monotonic time at which data last arrived; initially the creation time."""
        self.ready: asyncio.Future[None] = self.loop.create_future()
        """A future that completes when the HTTP/2 handshake finishes or the connection closes."""
        self.why_lost: OSError | str = "the node has closed the connection"
        """The reason to report once the connection has closed."""
        self._is_retired = False
        # No call starts before the server's SETTINGS frame, and etcd sets no stream limit in that frame.
        self._max_streams = MAX_STREAM_ID
        self._etcd_id: int | None = None
        """The server's `etcd_id` from the last status response; None before the first response."""
        self._authority = ""
        self._health_check: ClientCall | None = None
        self._uploads = Uploads()
        self._pinged_seconds = self.last_received_seconds
        """Time of the last ping that was sent ahead of an upload; initially the creation time."""
        self._unary: dict[ClientCall, float] = {}
        """Active unary calls, with the extra seconds allowed for their uploads."""
        self._in_transit: dict[int, tuple[ClientCall, float]] = {}
        """A map from stream id to call and start time, for unacknowledged uploads that have an extended timeout."""
        self._receipts: dict[ClientCall, ClientCall] = {}
        """Health checks sent after uploads to etcd to confirm their arrival, by call."""

    def may_carry(self, method: Method[Any, Any], etcd_id: int) -> bool:
        """Return whether the server is verified as `etcd_id`, or `method` needs no verification."""
        return self._etcd_id == etcd_id or not (method.is_etcds and method.sends_cluster_id)

    def note_status(self, status: Status, authority: str) -> None:
        """Record the server's identity from its status."""
        self._etcd_id, self._authority = etcd_id_of(status), authority

    @property
    def is_open(self) -> bool:
        """Whether the handshake is complete and the connection accepts new calls, subject to its stream limit."""
        return self._has_settings and not self._is_closing and not self._is_refusing

    def begin_call(self, headers: bytes, message: bytes, spare_seconds: float) -> ClientCall:
        """Start a unary call, or raise `StreamEnded`. The caller must release it with `end_call`."""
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
        """Send a ping or health check after an upload, if possible. Its response confirms that the upload arrived."""
        if call.is_over:
            return
        if not self._etcd_id:
            self._write(frame(PING, 0, 0, call.stream.id.to_bytes(8, "big")))
        elif self.has_stream_capacity:
            self._receipts[call] = check = self._check_health()
            check.set_listener(partial(self._note_arrival, call.stream.id))

    def _on_pong(self, payload: bytes) -> None:
        super()._on_pong(payload)
        self._note_arrival(int.from_bytes(payload, "big"))

    def _note_arrival(self, stream_id: int) -> None:
        """Replace an upload's estimated extra time with its measured duration."""
        if stream_id in self._in_transit:
            call, began_seconds = self._in_transit.pop(stream_id)
            self._unary[call] = monotonic() - began_seconds
            self._uploads.remove(stream_id)

    def send_on(self, call: ClientCall, message: bytes, *, has_more: bool) -> float:
        """Send a message on a call. Return the extra seconds allowed for its upload."""
        seconds = 0.0
        if len(message) >= MIN_UPLOAD_BYTES:
            seconds = self._uploads.seconds(len(message))
            if seconds and not self._uploads.seconds():
                # The ping response distinguishes a slow link from a dead node.
                self._pinged_seconds = monotonic()
                self.ping()
            self._uploads.add(call.stream.id, len(message))
        call.send(message, has_more=has_more)
        return seconds

    def note_reply(self, call: ClientCall) -> None:
        """Stop tracking a streaming call's uploads, because a reply has arrived."""
        self._uploads.remove(call.stream.id)

    def end_call(self, call: ClientCall) -> None:
        """Cancel a call if it is still active, and release its state."""
        self._unary.pop(call, None)
        self._in_transit.pop(call.stream.id, None)
        if call in self._receipts:
            self._receipts.pop(call).cancel()
        self._uploads.remove(call.stream.id)
        call.cancel()

    def extension(self, call: ClientCall, end_seconds: float, spare_seconds: float) -> float | CallFailed:
        """Extend a call that was due at `end_seconds`, and return the seconds until the next check; or fail it.

        A call gets up to `spare_seconds` more for its upload, and while responses are arriving, because its own may be
        queued behind them. Watch events don't count, because they may never stop.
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
        """Return whether a call's next message is partly received and data is still arriving."""
        return bool(call.announced_bytes or self.partial_frame.bytes_of(call.stream.id)) and not self._has_stalled

    @property
    def _has_stalled(self) -> bool:
        return monotonic() - self.last_received_seconds > STALL_SECONDS

    @property
    def _has_answered_ping(self) -> bool:
        return self.last_received_seconds >= self._pinged_seconds

    def _ping_delay(self) -> float:
        return self._uploads.seconds() if self._has_answered_ping else 0.0

    def ending_error(self) -> OSError:
        """Return the reason the connection closed, as an exception."""
        return self.why_lost if isinstance(self.why_lost, OSError) else ConnectionError(self.why_lost)

    def retire(self) -> None:
        """Close the connection once its calls have finished. The client must not start new calls on it."""
        self._is_retired = True
        self.cancel_ping()
        self.end_if_retired()

    def end_if_retired(self) -> None:
        """Close the connection if it is retired and has no calls."""
        if self._is_retired and not self.streams and not self._is_closing:
            self.abort()

    def ping(self) -> None:
        """Ping the node. For etcd, prefer a health check, because etcd closes connections that ping this often."""
        self.cancel_ping()
        if self._etcd_id and self.has_stream_capacity and not self._is_retired:
            check = self._health_check = self._check_health()
            check.set_listener(check.gather)
        else:
            self._write(frame(PING, 0, 0, bytes(8)))

    def _check_health(self) -> ClientCall:
        return ClientCall(self, request_headers(self.scheme, self._authority, _HEALTH_CHECK), b"")

    def cancel_ping(self) -> None:
        """Cancel a pending health check, which would keep a retired connection open."""
        if self._health_check is not None:
            self._health_check.cancel()
            self._health_check = None

    def ping_after(self, seconds: float, delay: Callable[[], float] | None = None) -> None:
        """Enable keepalive: check every `seconds`, and ping if no data has arrived since the last check.

        Disconnect if there is no response within `seconds` plus `delay()`, which defaults to the time allowed for
        uploads.
        """
        self._keepalive = Keepalive(self.loop, seconds, self.ping, self._drop_silent_peer, delay or self._ping_delay)

    def data_received(self, data: bytes) -> None:
        """Process incoming data and record its arrival time. Complete `ready` once the SETTINGS frame has arrived."""
        self.last_received_seconds = monotonic()
        super().data_received(data)
        if self._has_settings and not self.ready.done():
            self.ready.set_result(None)

    def fail(self, code: ErrorCode, reason: str) -> None:
        """Close the connection, and send the reason to the node."""
        self.why_lost = reason if self._has_settings else NO_HTTP2
        super().fail(code, reason)

    def connection_lost(self, exc: Exception | None) -> None:
        """Handle the loss of the connection. Record a TLS error as its reason."""
        if isinstance(exc, ssl.SSLError):
            self.why_lost = exc
        super().connection_lost(exc)
        if not self.ready.done():
            self.ready.set_result(None)

    def _on_goaway(self, last_stream_id: int, code: int, reason: bytes) -> None:
        if reason:
            self.why_lost = reason.decode(errors="replace")
        super()._on_goaway(last_stream_id, code, reason)
