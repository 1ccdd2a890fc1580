"""The state that all connections of one endpoint share: routes, limits and counts."""

import asyncio
from collections.abc import Callable
from typing import Final, Generic, Protocol, TypeVar

from meteora.http2.bounds import Bounds, HeldBytes
from meteora.http2.headers import Headers
from meteora.http2.known_headers import KnownRoutes
from meteora.http2.server_stream import Route
from meteora.http2.turns import Turns
from meteora.observability.logs import OnceLog, get_logger
from meteora.tls import PeerCertificate

RESERVED_REQUESTS: Final = 4096
"""Requests of reserved routes at a time on all connections: probes, health and status. They have their own limit, so
ordinary requests can't displace them."""

TOLD_AGAIN_SECONDS: Final = 60.0
"""Seconds between log lines about rejected clients."""

ConnectionT = TypeVar("ConnectionT")

_log = get_logger("http2")


class OtherConnection(Protocol):
    """A connection whose client speaks another protocol than HTTP/2."""

    def data_received(self, data: bytes) -> None:
        """Take data, as `asyncio.Protocol.data_received`."""

    def eof_received(self) -> bool | None:
        """Return whether to keep the connection open, as `asyncio.Protocol.eof_received`."""

    def connection_lost(self) -> None:
        """Note that the client has disconnected."""

    def pause_writing(self) -> None:
        """Pause, as `asyncio.Protocol.pause_writing`."""

    def resume_writing(self) -> None:
        """Resume, as `asyncio.Protocol.resume_writing`."""

    def sweep(self, now: float) -> None:
        """Drop a client that has stopped in the middle of a request. Called every few seconds."""

    def is_idle_again(self) -> bool:
        """Return whether no request came since the last call, and none is in progress."""

    def drain(self) -> None:
        """Serve one more request at most, and tell its client that the connection closes then."""

    def leave(self) -> None:
        """Take no more requests, and close the transport when the last one is answered."""


OpenOther = Callable[[asyncio.Transport, tuple[str, int] | None, PeerCertificate | None], OtherConnection]
"""Takes a transport, the client's host and port, and its certificate."""


class Protocols:
    """The service of some listeners."""

    def __init__(self, route: Callable[[Headers], Route], open_other: OpenOther | None = None) -> None:
        self.routes = KnownRoutes(route)
        self.open_other = open_other
        """Takes over connections whose clients speak another protocol. Without it, they are rejected."""
        self.speaks_http2 = True
        """Otherwise a client of HTTP/2 loses its connection before it gets the settings."""


class EndpointState(Protocols, Generic[ConnectionT]):
    """The part of an endpoint that its connections use. Its protocols serve the listeners without their own."""

    def __init__(self, route: Callable[[Headers], Route], bounds: Bounds) -> None:
        super().__init__(route)
        self.bounds = bounds
        self.held = HeldBytes(self.bounds.max_held_bytes)
        self.turns = Turns()
        self.requests = [0, 0]
        """Requests in progress on all connections: ordinary ones, and those of reserved routes."""
        self.max_requests = (self.bounds.max_requests, RESERVED_REQUESTS)
        self.is_crowded = False
        """Whether a client was rejected between the last two checks."""
        self.refused_connections = self.refused_requests = 0
        """Connections and requests beyond the limits since the endpoint was made."""
        self.told = OnceLog(_log, again_after_seconds=TOLD_AGAIN_SECONDS)
        self.connections: set[ConnectionT] = set()
        self.is_stopping = False
