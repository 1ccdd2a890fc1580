"""Listening on the addresses of one host: all connections there, and the limits that they share."""

import asyncio
import socket
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Final

from meteora.http2 import frames
from meteora.http2.bounds import Bounds
from meteora.http2.endpoint_state import EndpointState, Protocols
from meteora.http2.frames import PREFACE, ErrorCode
from meteora.http2.headers import Headers
from meteora.http2.server import ServerConnection
from meteora.http2.server_stream import Route
from meteora.tls import IncomingTls

SWEEP_SECONDS: Final = 2.0
"""Seconds between checks for clients that keep the node waiting. A body that is incomplete at the second check is
passed on in parts."""

IDLE_SHARE: Final = 8
"""At most an eighth of the allowed connections is closed for being idle at a time."""

_BAD_REQUEST: Final = (
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\nconnection: close\r\n\r\n"
)


class Endpoint(EndpointState[ServerConnection]):
    """The listeners on the addresses of one host, with all their connections.

    `route` gets the headers that select a route (see `Field`), and returns the route or raises `StreamFault`. The
    endpoint caches the route, so it must depend on those headers alone. With `tls`, connections begin with a handshake.
    """

    def __init__(
        self, route: Callable[[Headers], Route], tls: IncomingTls | None = None, bounds: Bounds | None = None
    ) -> None:
        super().__init__(route, bounds or Bounds())
        self._tls = tls
        self._refused = (0, 0)
        """Connections and requests that were rejected before the last check."""
        self._servers: list[asyncio.Server] = []
        self._sweeper: asyncio.TimerHandle | None = None

    async def start(
        self,
        *listeners: socket.socket,
        backlog: int = 100,
        plain: Collection[socket.socket] = (),
        protocols: Mapping[socket.socket, Protocols] | None = None,
    ) -> None:
        """Accept connections on listening sockets, which `stop` closes; up to `backlog` wait on each of them.

        Those that are also in `plain` speak no TLS. Those in `protocols` serve these, and not the endpoint's.
        """
        loop = asyncio.get_running_loop()
        for listener in listeners:
            accept = partial(self._accept, None if listener in plain else self._tls, (protocols or {}).get(listener))
            self._servers.append(await loop.create_server(accept, sock=listener, backlog=backlog))
        self._sweeper = loop.call_later(SWEEP_SECONDS, self._sweep, loop)

    def _accept(self, tls: IncomingTls | None, protocols: Protocols | None) -> asyncio.Protocol:
        reason = f"more than {self.bounds.max_connections} at a time"
        if not self._takes_connection(reason):
            self.refused_connections += 1
            self.told.warning("connections are refused", "connections", reason=reason)
            return _TurnedAway()
        if tls is None:
            return ServerConnection(self, protocols)
        return tls.new_layer(lambda: ServerConnection(self, protocols), _farewell)

    def _takes_connection(self, reason: str) -> bool:
        """Return whether one more connection fits. If none does, an unfinished handshake is dropped for it."""
        free, tls = self.bounds.max_connections - len(self.connections), self._tls
        if tls is not None and free > 0 and tls.handshakes >= free:
            tls.drop_oldest(reason)
        return free > (0 if tls is None else tls.handshakes)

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
        """Stop listening, and ask all clients to make new requests elsewhere. Serve requests in transit."""
        self._stop_listening()
        for connection in tuple(self.connections):
            connection.drain()

    async def drained(self) -> None:
        """Return when each client has got the message of `drain`, or has had time to."""
        heard = [connection.heard for connection in self.connections if connection.heard is not None]
        if heard:
            await asyncio.wait(heard)

    def leave(self) -> None:
        """Take no more requests, and tell clients so; each connection ends when its last request is answered."""
        self._stop_listening()
        for connection in tuple(self.connections):
            connection.leave()

    def _stop_listening(self) -> None:
        self.is_stopping = True
        for server in self._servers:
            server.close()

    async def stop(self, seconds: float) -> None:
        """Take no more requests; cut connections off that have not ended after `seconds`."""
        if self._sweeper is not None:
            self._sweeper.cancel()
        if self._tls is not None:
            self._tls.stop()
        self.leave()
        await self._wait_for_end(seconds)
        for connection in tuple(self.connections):
            connection.abort()
        await self._wait_for_end(seconds)
        for server in self._servers:
            await server.wait_closed()

    async def _wait_for_end(self, seconds: float) -> None:
        if self.connections:
            await asyncio.wait([connection.closed for connection in self.connections], timeout=seconds)


class _TurnedAway(asyncio.Protocol):
    """A connection that is closed as soon as it is made: its protocol is not known then."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Close the connection."""
        transport.close()


def _farewell(said: bytes, reason: str) -> bytes:
    """Return the reason why a client is rejected, as GOAWAY, or in HTTP/1.1 if the client has begun to speak that.

    No settings come before that GOAWAY: a client would take the connection for a good one, and make the next at once.
    """
    if said and not PREFACE.startswith(said[: len(PREFACE)]):
        return _BAD_REQUEST + reason.encode() + b"\n"
    return frames.goaway_frame(0, ErrorCode.INADEQUATE_SECURITY, reason)
