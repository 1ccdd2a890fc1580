"""The state shared by all connections of an endpoint: routes, limits and counters."""

import asyncio
from collections.abc import Callable
from typing import Final, Generic, Protocol, TypeVar

from meteora.http2.bounds import Bounds, HeldBytes
from meteora.http2.headers import Headers
from meteora.http2.known_headers import RouteCache
from meteora.http2.server_stream import Route
from meteora.http2.turns import Turns
from meteora.observability.logs import OnceLog, get_logger
from meteora.tls import PeerCertificate

RESERVED_REQUESTS: Final = 4096
"""Soft limit on concurrent requests to reserved routes, such as health checks, across all connections. The separate
limit keeps ordinary requests from starving them.
"""

LOG_REPEAT_SECONDS: Final = 60.0
"""Minimum seconds between repeats of a warning about rejected clients."""

ConnectionT = TypeVar("ConnectionT")

_log = get_logger("http2")


class OtherConnection(Protocol):
    """A connection that uses a protocol other than HTTP/2."""

    def data_received(self, data: bytes) -> None:
        """Process data, like `asyncio.Protocol.data_received`."""

    def eof_received(self) -> bool | None:
        """Return whether to keep the connection open, like `asyncio.Protocol.eof_received`."""

    def connection_lost(self) -> None:
        """Clean up after the connection has closed."""

    def pause_writing(self) -> None:
        """Pause writing, like `asyncio.Protocol.pause_writing`."""

    def resume_writing(self) -> None:
        """Resume writing, like `asyncio.Protocol.resume_writing`."""

    def sweep(self, now: float) -> None:
        """Disconnect the client if it has timed out. Called every few seconds."""

    def is_idle_again(self) -> bool:
        """Return whether no request has arrived since the last call and none is in progress."""

    def drain(self) -> None:
        """Close the connection after the current response, or after the next one if there is none."""

    def leave(self) -> None:
        """Stop accepting requests, and close the transport after the last response."""


OpenOther = Callable[[asyncio.Transport, tuple[str, int] | None, PeerCertificate | None], OtherConnection]
"""A connection factory, called with the transport, the client's host and port, and the client certificate."""


class Protocols:
    """The routes and protocols that a group of listeners serves."""

    def __init__(self, route: Callable[[Headers], Route], open_other: OpenOther | None = None) -> None:
        self.routes = RouteCache(route)
        self.open_other = open_other
        """Factory for connections that don't use HTTP/2. If None, such connections are rejected."""
        self.speaks_http2 = True
        """Whether HTTP/2 is served. If not, HTTP/2 clients are disconnected before SETTINGS is sent."""


class EndpointState(Protocols, Generic[ConnectionT]):
    """The part of an endpoint that its connections use, including the listeners' default protocols."""

    def __init__(self, route: Callable[[Headers], Route], bounds: Bounds) -> None:
        super().__init__(route)
        self.bounds = bounds
        self.held = HeldBytes(self.bounds.max_held_bytes)
        self.turns = Turns()
        self.requests = [0, 0]
        """Counts of ordinary and of reserved requests in progress across all connections."""
        self.max_requests = (self.bounds.max_requests, RESERVED_REQUESTS)
        self.is_crowded = False
        """Whether `refused_connections` or `refused_requests` increased between the last two sweeps."""
        self.refused_connections = self.refused_requests = 0
        """Total connections rejected because of `max_connections`, and requests because of `max_requests`."""
        self.once_log = OnceLog(_log, again_after_seconds=LOG_REPEAT_SECONDS)
        self.connections: set[ConnectionT] = set()
        self.is_stopping = False
