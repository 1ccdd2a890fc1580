"""Outgoing peer connections, with or without TLS, for Raft streams and other calls between nodes."""

import asyncio
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final, cast

from meteora.addresses import parse_address
from meteora.errors import ConfigurationError
from meteora.http2 import ClientConnection, connect
from meteora.rpc.client.channel import Http2Channel
from meteora.tls import OutgoingTls
from meteora.transport.channel import KEEPALIVE_SECONDS, MAX_MESSAGE_BYTES, why_unreachable

if TYPE_CHECKING:
    import grpc

CONNECT_SECONDS: Final = 10.0
"""Timeout for the DNS lookup, connection and handshake together. Callers may set a shorter deadline."""


class Dialler:
    """A factory for connections to other nodes' Raft addresses. They use TLS if `tls` is given."""

    def __init__(
        self, tls: OutgoingTls | None = None, routes: Iterable[tuple[str, str]] = (), source_host: str | None = None
    ) -> None:
        """Create a dialler. `routes` maps node addresses to the addresses to dial instead.

        For `source_host`, see `open_socket`.
        """
        self._tls = tls
        self._routes = dict(routes)
        self._source_host = source_host

    async def connect(self, address: str, ping_delay: Callable[[], float] | None = None) -> ClientConnection:
        """Connect to `address` (host:port). Raise `ConnectionError` on failure.

        `ping_delay` returns extra seconds to allow for a keepalive ping queued behind data.
        """
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                host, port = parse_address(self._routes.get(address, address))
                connection = await connect(host, port, self._tls, self._source_host)
        except TimeoutError as error:
            raise ConnectionError(f"can't connect: no answer within {CONNECT_SECONDS:g} s") from error
        except ConfigurationError as error:
            raise ConnectionError(f"can't connect: {error}") from error
        except (OSError, ValueError) as error:  # A malformed name raises `ValueError`.
            raise ConnectionError(why_unreachable(error)) from error
        connection.ping_after(KEEPALIVE_SECONDS, ping_delay)
        return connection

    def open_channel(self, address: str) -> "grpc.aio.Channel":
        """Return a new channel to the node at `address`, for use with generated stubs."""
        channel = Http2Channel(lambda: self.connect(address), address, max_message_bytes=MAX_MESSAGE_BYTES)
        # `Http2Channel` implements the methods that Meteora's stubs use.
        return cast("grpc.aio.Channel", channel)
