"""TLS on one connection: a protocol for the socket's transport, and a transport for the protocol inside.

Meteora has its own because the event loop's can't say why a handshake failed, sends no alert then, and keeps one set of
certificates for as long as it listens.

Rules:

- The protocol inside is created only after the handshake.
- A client whose handshake fails gets an alert; a client that does not speak TLS gets a message in its own protocol.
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
"""Seconds for a whole handshake that this end has dialled: some round trips over a slow link."""

ACCEPTED_SECONDS = 20.0
"""Seconds for that of an accepted connection, with the wait for its turn. gRPC's clients wait as long."""

MAX_HELLO_BYTES: Final = 32 << 10
"""Bytes that a client may send before its handshake has its turn. An honest one sends about 2 KiB."""

LAST_WORDS_SECONDS = 1.0
"""Seconds for a rejected client to read the reason. If this end closed at once, data that the client has sent in
between would make the client's system drop the message unread."""

MAX_UNREAD_BYTES: Final = 16 << 10
"""Bytes of TLS's own answers that the other end may leave unread before this end disconnects it. An honest one causes
27 bytes of them, once in millions of records. The layer counts them because the protocol inside never sees them."""

NO_TLS: Final = "this port speaks TLS only"

Inside = Callable[[], asyncio.BaseProtocol]
"""Makes the protocol inside an open connection."""

_PIECE_BYTES: Final = 16 << 10
"""Bytes that pass through OpenSSL's buffers at a time, as many as a record may have. The buffers never shrink, so each
connection keeps the largest size that it has needed."""

_HANDSHAKE_RECORD: Final = 22


class Keeper(Protocol):
    """Decides about connections. Each reports its begin, its success or failure once, and its end."""

    @property
    def is_server(self) -> bool:
        """Return whether this end is the server."""

    def began(self, layer: "TlsLayer") -> None:
        """Take note that a handshake begins."""

    def greeted(self, layer: "TlsLayer") -> None:
        """Take note of a client's first bytes. A server answers them only after `take_turn`."""

    def opened(self, layer: "TlsLayer") -> asyncio.BaseProtocol | None:
        """Return the protocol inside after a handshake. Raise `TlsFailure` to reject the connection.

        None puts the decision off: the layer reads nothing more, and asks again after `ask_again`.
        """

    def failed(self, layer: "TlsLayer", failure: TlsFailure) -> None:
        """Take note that the handshake failed or the connection was rejected."""

    def gone(self, layer: "TlsLayer") -> None:
        """Take note that the connection has ended."""

    def farewell(self, said: bytes, reason: str) -> bytes:
        """Return the reason of a rejection in the protocol of the client, known by `said`, its first bytes."""


class TlsLayer(asyncio.Protocol):
    """One connection: a transport for the protocol inside."""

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
        """The other end's address without the port; empty on a Unix socket."""
        self._unread_bytes = 0
        """Bytes of TLS's own answers that the other end has not read."""
        self._error: Exception | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.certificate: PeerCertificate | None = None
        """The verified certificate of the other end; None if it has shown none, or before the end of the handshake."""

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
            self._shake_hands()

    def data_received(self, data: bytes) -> None:
        """Decrypt data from the socket, and pass it to the protocol inside."""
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
                self._shake_hands()
            is_end = self.is_closing() or (self._inner is not None and self._decrypt(opened))
            if is_end:
                break
        if self._inner is not None:
            self._pass_on(self._inner, opened, is_end=is_end)

    def eof_received(self) -> None:
        """Let asyncio close the connection."""

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the end of the connection to its keeper and to the protocol inside."""
        self._is_closing = True
        self._settle(TlsFailure(Refusal.DISCONNECTED, "the other end disconnected during the handshake"))
        if self._timer is not None:
            self._timer.cancel()
        self._keeper.gone(self)
        # The two refer to each other, and a cycle would stay until the garbage collector runs.
        inner, self._inner = self._inner, None
        if inner is not None:
            inner.connection_lost(self._error or exc)

    def pause_writing(self) -> None:
        """Pause the protocol inside, because the socket's buffer is full."""
        self._is_paused = True
        if self._inner is not None:
            self._inner.pause_writing()

    def resume_writing(self) -> None:
        """Resume the protocol inside."""
        self._is_paused = False
        self._unread_bytes = 0
        if self._inner is not None:
            self._inner.resume_writing()

    # The handshake

    def _keep_hello(self, data: bytes) -> None:
        """Keep data until the handshake's turn. The socket is still read, so a client that gives up costs no work."""
        kept_bytes = self._incoming.pending
        if not kept_bytes and data[0] != _HANDSHAKE_RECORD:
            self._transport.write(self._keeper.farewell(data, NO_TLS))
            self.fail(Refusal.PLAINTEXT, "the client does not speak TLS", lingers=True)
        elif kept_bytes + len(data) > MAX_HELLO_BYTES:
            self.fail(Refusal.OTHER, f"the ClientHello exceeds {MAX_HELLO_BYTES} bytes")
        else:
            self._incoming.write(data)
            if not kept_bytes:
                self._keeper.greeted(self)

    def take_turn(self) -> None:
        """Answer the client's first bytes."""
        self._has_turn = True
        if not self.is_closing():
            self._shake_hands()

    def _shake_hands(self) -> None:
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
            self._send(self._keeper.farewell(b"", str(failure)))
            self.fail(failure.refusal, str(failure), lingers=True)
            return
        if inner is None:
            self._transport.pause_reading()
            return
        self._settle()
        self._inner = cast(asyncio.Protocol, inner)
        self._inner.connection_made(cast(asyncio.Transport, self))

    def ask_again(self) -> None:
        """Get the decision that the keeper has put off, and pass on the data that has come since the handshake."""
        if self.is_closing():
            return
        self._transport.resume_reading()
        self._open()
        if self._inner is not None:
            opened: list[bytes] = []
            self._pass_on(self._inner, opened, is_end=self._decrypt(opened))

    def fail(self, refusal: Refusal, reason: str, *, lingers: bool = False) -> None:
        """End the handshake. With `lingers`, the other end has a moment to read the messages that were sent before."""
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
        """End the handshake, and close at once, even if it has failed before and the client may be reading why."""
        self.fail(refusal, reason)
        self.abort()

    def _settle(self, failure: TlsFailure | None = None) -> None:
        """Report the outcome of the handshake, once."""
        if self._is_settled:
            return
        self._is_settled = True
        if self._timer is not None:
            self._timer.cancel()
        if failure is not None:
            self._keeper.failed(self, failure)

    # Data

    def _decrypt(self, opened: list[bytes]) -> bool:
        """Add decrypted data to `opened`, and return whether the other end has sent its last data."""
        try:
            while part := self._tls.read(_PIECE_BYTES):
                opened.append(part)
                # A read takes one whole record, and no byte beyond. One more would only raise an error, which is slow.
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
        """Disconnect the other end if it does not read the answers of TLS itself, which grow by `count` bytes."""
        if self._is_paused:
            self._unread_bytes += count
            if self._unread_bytes > MAX_UNREAD_BYTES:
                self.abort()

    def _send(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt data, and send all its records in one write. Raise `ssl.SSLError`."""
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
        """Send encrypted data and the messages of TLS itself."""
        data = self._outgoing.read()
        if data and not self._transport.is_closing():
            self._transport.write(data)

    # asyncio.Transport, for the protocol inside

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send data, as `asyncio.Transport.write`."""
        if self._is_closing:
            return
        try:
            self._send(data)
        except ssl.SSLError:
            # The other end's last data was not TLS, so the answer to its earlier data can't be sent.
            self.abort()

    def close(self) -> None:
        """Close both ends in order, as `asyncio.Transport.close`."""
        if not self._is_closing:
            self._is_closing = True
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._reply()
            self._transport.close()

    def abort(self) -> None:
        """Close at once, as `asyncio.Transport.abort`."""
        self._is_closing = True
        self._transport.abort()

    def pause_reading(self) -> None:
        """Pass on no more data until `resume_reading`."""
        self._transport.pause_reading()

    def resume_reading(self) -> None:
        """Read from the socket again."""
        self._transport.resume_reading()

    def can_write_eof(self) -> bool:
        """Return False: TLS is closed at both ends or at none."""
        return False

    def is_closing(self) -> bool:
        """Return whether the connection is closing."""
        return self._is_closing or self._transport.is_closing()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the limits of the socket's transport."""
        self._transport.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return the bytes in the buffer, encrypted."""
        return self._transport.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return facts about the socket; `certificate` is the other end's."""
        return self.certificate if name == "certificate" else self._transport.get_extra_info(name, default)
