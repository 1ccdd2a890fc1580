"""TLS for one connection: a protocol to the socket's transport, and a transport to the inner protocol.

This layer replaces the event loop's built-in TLS, so that a server can report why a handshake failed, send the alert,
and change certificates while listening.

Rules:

- The inner protocol is attached only after the handshake.
- If OpenSSL rejects a handshake with an alert, the alert is sent to the remote side. A plaintext client gets the error
  from `Keeper.encode_rejection`.
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, Protocol, cast

from meteora.tls.counters import Refusal
from meteora.tls.failure import TlsFailure, failure_of
from meteora.tls.peer_certificate import PeerCertificate, peer_certificate

HANDSHAKE_SECONDS = 5.0
"""Timeout for an outgoing handshake: a few round trips over a slow link."""

ACCEPTED_SECONDS = 20.0
"""Timeout for an incoming handshake, including time in the queue. It matches gRPC's connect timeout."""

MAX_HELLO_BYTES: Final = 32 << 10
"""Maximum bytes that a client may send while its handshake is queued. A normal client sends about 2 KiB."""

LAST_WORDS_SECONDS = 1.0
"""Seconds to linger so that a rejected client can read the reason. Closing with unread input would reset the
connection, and the client's OS could discard the message.
"""

MAX_UNREAD_BYTES: Final = 16 << 10
"""Bytes of TLS control messages, written while the transport is paused, above which the connection is aborted. A normal
peer rarely triggers any. This layer counts them because the inner protocol never sees them.
"""

NO_TLS: Final = "this port speaks TLS only"

Inside = Callable[[], asyncio.BaseProtocol]
"""Factory for the inner protocol of an established connection."""

_PIECE_BYTES: Final = 16 << 10
"""Chunk size in bytes for passing data through OpenSSL, equal to a record's maximum plaintext. OpenSSL's buffers never
shrink, so each connection keeps its peak allocation.
"""

_HANDSHAKE_RECORD: Final = 22


class Keeper(Protocol):
    """A connection's admission policy. The layer reports the handshake's start and outcome, and the close."""

    @property
    def is_server(self) -> bool:
        """Whether this side is the server."""

    def began(self, layer: "TlsLayer") -> None:
        """Handle the start of a handshake."""

    def greeted(self, layer: "TlsLayer") -> None:
        """Handle the first bytes of a ClientHello. The handshake continues after `take_turn`."""

    def opened(self, layer: "TlsLayer") -> asyncio.BaseProtocol | None:
        """Return the inner protocol after the handshake. Raise `TlsFailure` to reject the connection.

        Return None to defer the decision. The layer then pauses reading until `ask_again` repeats this call.
        """

    def failed(self, layer: "TlsLayer", failure: TlsFailure) -> None:
        """Handle a failed handshake or a rejected connection."""

    def gone(self, layer: "TlsLayer") -> None:
        """Clean up after the connection has closed."""

    def encode_rejection(self, said: bytes, reason: str) -> bytes:
        """Encode a rejection in the client's protocol, which is detected from its first bytes, `said`."""


class TlsLayer(asyncio.Protocol):
    """A TLS connection that acts as the transport for the inner protocol."""

    def __init__(self, context: ssl.SSLContext, keeper: Keeper, server_name: str | None = None) -> None:
        self._keeper = keeper
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_side=keeper.is_server, server_hostname=server_name
        )
        self._transport: asyncio.Transport
        self._inner: asyncio.Protocol | None = None
        self._is_closing = self._is_settled = self._is_paused = False
        self._has_turn = not keeper.is_server
        self.host = ""
        """The remote address without the port. Empty on a Unix socket."""
        self._unread_bytes = 0
        """Bytes of TLS control messages written since the transport was paused."""
        self._error: Exception | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.certificate: PeerCertificate | None = None
        """The verified remote certificate, or None if there is none or the handshake is incomplete."""

    # asyncio.Protocol, for the socket

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin the handshake."""
        self._transport = cast(asyncio.Transport, transport)
        peer = transport.get_extra_info("peername")
        self.host = peer[0] if isinstance(peer, tuple) else ""
        loop, seconds = asyncio.get_running_loop(), ACCEPTED_SECONDS if self._keeper.is_server else HANDSHAKE_SECONDS
        self._timer = loop.call_later(seconds, self.fail, Refusal.TIMEOUT, "the handshake took too long")
        self._keeper.began(self)
        if not self._keeper.is_server:
            self._perform_handshake()

    def data_received(self, data: bytes) -> None:
        """Process handshake data, or decrypt application data and pass it to the inner protocol."""
        if self._is_closing:
            return
        if not self._has_turn:
            self._keep_hello(data)
            return
        opened: list[bytes] = []
        is_end = False
        for at in range(0, len(data), _PIECE_BYTES):
            self._incoming.write(data[at : at + _PIECE_BYTES])
            if self._inner is None:
                self._perform_handshake()
            is_end = self.is_closing() or (self._inner is not None and self._decrypt(opened))
            if is_end:
                break
        if self._inner is not None:
            self._pass_on(self._inner, opened, is_end=is_end)

    def eof_received(self) -> None:
        """Let asyncio close the connection."""

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify the `Keeper` and the inner protocol that the connection has closed."""
        self._is_closing = True
        self._settle(TlsFailure(Refusal.DISCONNECTED, "the other end disconnected during the handshake"))
        if self._timer is not None:
            self._timer.cancel()
        self._keeper.gone(self)
        # Break the reference cycle with the inner protocol instead of leaving it to the garbage collector.
        inner, self._inner = self._inner, None
        if inner is not None:
            inner.connection_lost(self._error or exc)

    def pause_writing(self) -> None:
        """Pause the inner protocol, because the socket's buffer is full."""
        self._is_paused = True
        if self._inner is not None:
            self._inner.pause_writing()

    def resume_writing(self) -> None:
        """Resume the inner protocol."""
        self._is_paused = False
        self._unread_bytes = 0
        if self._inner is not None:
            self._inner.resume_writing()

    # The handshake

    def _keep_hello(self, data: bytes) -> None:
        """Buffer data while the handshake is queued. Reading continues, so a disconnect is detected early."""
        kept_bytes = self._incoming.pending
        if not kept_bytes and data[0] != _HANDSHAKE_RECORD:
            self._transport.write(self._keeper.encode_rejection(data, NO_TLS))
            self.fail(Refusal.PLAINTEXT, "the client does not speak TLS", lingers=True)
        elif kept_bytes + len(data) > MAX_HELLO_BYTES:
            self.fail(Refusal.OTHER, f"the ClientHello exceeds {MAX_HELLO_BYTES} bytes")
        else:
            self._incoming.write(data)
            if not kept_bytes:
                self._keeper.greeted(self)

    def take_turn(self) -> None:
        """Start the queued handshake by responding to the ClientHello."""
        self._has_turn = True
        if not self.is_closing():
            self._perform_handshake()

    def _perform_handshake(self) -> None:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._reply()
            return
        except ssl.SSLError as error:
            self._reply()
            failure = failure_of(error)
            self.fail(failure.refusal, str(failure), lingers=True)
            return
        self._reply()
        self._open()

    def _open(self) -> None:
        try:
            self.certificate = peer_certificate(self._tls)
            inner = self._keeper.opened(self)
        except TlsFailure as failure:
            self._send(self._keeper.encode_rejection(b"", str(failure)))
            self.fail(failure.refusal, str(failure), lingers=True)
            return
        if inner is None:
            self._transport.pause_reading()
            return
        self._settle()
        self._inner = cast(asyncio.Protocol, inner)
        self._inner.connection_made(cast(asyncio.Transport, self))

    def ask_again(self) -> None:
        """Retry the deferred `Keeper.opened` call, and deliver the data received since the handshake."""
        if self.is_closing():
            return
        self._transport.resume_reading()
        self._open()
        if self._inner is not None:
            opened: list[bytes] = []
            self._pass_on(self._inner, opened, is_end=self._decrypt(opened))

    def fail(self, refusal: Refusal, reason: str, *, lingers: bool = False) -> None:
        """Fail the handshake. With `lingers`, stay open briefly so that the remote side can read the reason."""
        if self._is_closing:
            return
        self._is_closing = True
        self._settle(TlsFailure(refusal, reason))
        if lingers and not self._transport.is_closing():
            self._transport.write_eof()
            self._timer = asyncio.get_running_loop().call_later(LAST_WORDS_SECONDS, self._transport.abort)
        else:
            self._transport.abort()

    def drop(self, refusal: Refusal, reason: str) -> None:
        """Fail the handshake and close immediately, even if the connection is already lingering."""
        self.fail(refusal, reason)
        self.abort()

    def _settle(self, failure: TlsFailure | None = None) -> None:
        """Stop the handshake timer and report any failure. Later calls do nothing."""
        if self._is_settled:
            return
        self._is_settled = True
        if self._timer is not None:
            self._timer.cancel()
        if failure is not None:
            self._keeper.failed(self, failure)

    # Data

    def _decrypt(self, opened: list[bytes]) -> bool:
        """Append decrypted data to `opened`. Return whether the TLS stream has ended or failed."""
        try:
            while part := self._tls.read(_PIECE_BYTES):
                opened.append(part)
                # Each read consumes exactly one record. Another read would only raise an exception, which is slow.
                if not self._incoming.pending:
                    return False
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            self._error = failure_of(error)
        return True

    def _pass_on(self, inner: asyncio.Protocol, opened: list[bytes], *, is_end: bool) -> None:
        if self._outgoing.pending:
            self._ensure_read(self._outgoing.pending)
            self._reply()
        if opened:
            inner.data_received(opened[0] if len(opened) == 1 else b"".join(opened))
        if is_end:
            self.close()

    def _ensure_read(self, count: int) -> None:
        """Count bytes of TLS control messages while writing is paused, and disconnect above `MAX_UNREAD_BYTES`."""
        if self._is_paused:
            self._unread_bytes += count
            if self._unread_bytes > MAX_UNREAD_BYTES:
                self.abort()

    def _send(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt data and send all its records in one write. May raise `ssl.SSLError`."""
        records: list[bytes] = []
        while len(data) > _PIECE_BYTES:
            view = memoryview(data)
            written = self._tls.write(view[:_PIECE_BYTES])
            data = view[written:]
            records.append(self._outgoing.read())
        if data and not self._transport.is_closing():
            self._tls.write(data)
            records.append(self._outgoing.read())
            self._transport.write(b"".join(records))

    def _reply(self) -> None:
        """Send OpenSSL's pending output."""
        data = self._outgoing.read()
        if data and not self._transport.is_closing():
            self._transport.write(data)

    # asyncio.Transport, for the inner protocol

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send data, like `asyncio.Transport.write`."""
        if self._is_closing:
            return
        try:
            self._send(data)
        except ssl.SSLError:
            # Invalid input has broken the TLS session, so responses to earlier data can't be sent.
            self.abort()

    def close(self) -> None:
        """Shut down TLS and close gracefully, like `asyncio.Transport.close`."""
        if not self._is_closing:
            self._is_closing = True
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._reply()
            self._transport.close()

    def abort(self) -> None:
        """Close immediately, like `asyncio.Transport.abort`."""
        self._is_closing = True
        self._transport.abort()

    def pause_reading(self) -> None:
        """Stop reading from the socket until `resume_reading`."""
        self._transport.pause_reading()

    def resume_reading(self) -> None:
        """Read from the socket again."""
        self._transport.resume_reading()

    def can_write_eof(self) -> bool:
        """Return False, because this layer does not support half-close."""
        return False

    def is_closing(self) -> bool:
        """Return whether the connection is closing."""
        return self._is_closing or self._transport.is_closing()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the write buffer limits of the underlying transport."""
        self._transport.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return the number of encrypted bytes in the write buffer."""
        return self._transport.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return transport information. The name `certificate` returns the remote certificate."""
        return self.certificate if name == "certificate" else self._transport.get_extra_info(name, default)
