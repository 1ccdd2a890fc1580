"""The listening sockets of one host, their connections, and the limits that they share."""

import asyncio
import socket
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Final

from meteora.http2 import frames
from meteora.http2.accepting import Acceptor
from meteora.http2.bounds import Bounds
from meteora.http2.endpoint_state import EndpointState, Protocols
from meteora.http2.frames import PREFACE, ErrorCode
from meteora.http2.headers import Headers
from meteora.http2.server import ServerConnection
from meteora.http2.server_stream import Route
from meteora.tls import IncomingTls

SWEEP_SECONDS: Final = 2.0
"""Seconds between checks for stalled clients. See `ServerStream.sweep`."""

IDLE_SHARE: Final = 8
"""After connections were rejected, a sweep closes idle connections up to about an eighth of the connection limit."""

_BAD_REQUEST: Final = (
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\nconnection: close\r\n\r\n"
)


class Endpoint(EndpointState[ServerConnection]):
    """The listeners on the addresses of one host, with all their connections.

    `route` receives the routing headers (see `Field`), and returns a route or raises `StreamFault`. The result may be
    cached, so it must depend only on those headers. `tls` applies to all listeners except those that `start` receives
    in `plain`.
    """

    def __init__(
        self, route: Callable[[Headers], Route], tls: IncomingTls | None = None, bounds: Bounds | None = None
    ) -> None:
        super().__init__(route, bounds or Bounds())
        self._tls = tls
        self._refused = (0, 0)
        """Counts of rejected connections and requests at the last sweep."""
        self._acceptor = Acceptor(self._free_connections, self._warn_of_exhaustion)
        self._sweeper: asyncio.TimerHandle | None = None

    async def start(
        self,
        *listeners: socket.socket,
        backlog: int = 100,
        plain: Collection[socket.socket] = (),
        protocols: Mapping[socket.socket, Protocols] | None = None,
    ) -> None:
        """Start accepting connections on `listeners`, each with the given `backlog`. `stop` closes them.

        Listeners in `plain` don't use TLS. `protocols` overrides the endpoint's protocols for individual listeners.
        """
        loop = asyncio.get_running_loop()
        for listener in listeners:
            accept = partial(self._accept, None if listener in plain else self._tls, (protocols or {}).get(listener))
            self._acceptor.add(listener, backlog, accept)
        self._sweeper = loop.call_later(SWEEP_SECONDS, self._sweep, loop)

    def _accept(self, tls: IncomingTls | None, protocols: Protocols | None) -> asyncio.Protocol:
        reason = f"more than {self.bounds.max_connections} concurrent connections"
        if not self._admit_connection(reason):
            self.refused_connections += 1
            self.once_log.warning("rejecting connections", "connections", reason=reason)
            return _RejectedConnection()
        if tls is None:
            return ServerConnection(self, protocols)
        return tls.new_layer(lambda: ServerConnection(self, protocols), _encode_rejection)

    def _admit_connection(self, reason: str) -> bool:
        """Return whether another connection fits. At the limit, first evict the oldest pending handshake."""
        if self._tls is not None and self._tls.handshakes and self._free_connections() <= 0:
            self._tls.drop_oldest(reason)
        return self._free_connections() > 0

    def _free_connections(self) -> int:
        return self.bounds.max_connections - len(self.connections) - (0 if self._tls is None else self._tls.handshakes)

    def _warn_of_exhaustion(self, error: OSError) -> None:
        self.once_log.warning("the node can't accept connections", "accept", cause=error.strerror)

    def _sweep(self, loop: asyncio.AbstractEventLoop) -> None:
        self._sweeper = loop.call_later(SWEEP_SECONDS, self._sweep, loop)
        before, self._refused = self._refused, (self.refused_connections, self.refused_requests)
        self.is_crowded = self._refused != before
        to_end = self.bounds.max_connections // IDLE_SHARE + 1 if self._refused[0] > before[0] else 0
        now = loop.time()
        for connection in tuple(self.connections):
            connection.sweep(now)
            if connection.is_idle_again() and to_end:
                to_end -= 1
                connection.leave()

    def drain(self) -> None:
        """Stop listening, and start a graceful shutdown of each connection."""
        self._stop_listening()
        for connection in tuple(self.connections):
            connection.drain()

    async def drained(self) -> None:
        """Wait until every HTTP/2 client has acknowledged the GOAWAY from `drain`, disconnected or timed out."""
        heard = [connection.heard for connection in self.connections if connection.heard is not None]
        if heard:
            await asyncio.wait(heard)

    def leave(self) -> None:
        """Stop accepting requests and notify clients. Each connection closes after its last response."""
        self._stop_listening()
        for connection in tuple(self.connections):
            connection.leave()

    def _stop_listening(self) -> None:
        self.is_stopping = True
        self._acceptor.close()

    async def stop(self, seconds: float) -> None:
        """Stop accepting requests, and abort connections that are still open after `seconds`."""
        if self._sweeper is not None:
            self._sweeper.cancel()
        self._stop_listening()
        await self._acceptor.wait_closed()
        if self._tls is not None:
            self._tls.stop()
        self.leave()
        await self._wait_for_end(seconds)
        for connection in tuple(self.connections):
            connection.abort()
        await self._wait_for_end(seconds)

    async def _wait_for_end(self, seconds: float) -> None:
        if self.connections:
            await asyncio.wait([connection.closed for connection in self.connections], timeout=seconds)


class _RejectedConnection(asyncio.Protocol):
    """A rejected connection. It closes without a response, because the client's protocol is unknown."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Close the connection."""
        transport.close()


def _encode_rejection(said: bytes, reason: str) -> bytes:
    """Encode a rejection as GOAWAY, or as HTTP/1.1 if the client's first bytes are not the HTTP/2 preface.

    No SETTINGS frame precedes the GOAWAY. Otherwise the client would treat the connection as successful and reconnect
    without backoff.
    """
    if said and not PREFACE.startswith(said[: len(PREFACE)]):
        return _BAD_REQUEST + reason.encode() + b"\n"
    return frames.goaway_frame(0, ErrorCode.INADEQUATE_SECURITY, reason)
