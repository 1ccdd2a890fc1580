"""Tracking of the clients that a node or cluster creates, so that it can close them."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

import meteora

if TYPE_CHECKING:
    from meteora.client import AsyncClient, Client


class Clients:
    """Weak references to the clients of a node or cluster."""

    def __init__(self, **defaults: Any) -> None:
        self._defaults = defaults
        self._blocking: WeakSet[Client] = WeakSet()
        self._async: WeakSet[AsyncClient] = WeakSet()

    def new(self, endpoints: str | Sequence[str], options: dict[str, Any]) -> "Client":
        """Return a new blocking client."""
        client = meteora.Client(endpoints, **self._defaults | options)
        self._blocking.add(client)
        return client

    def new_async(self, endpoints: str | Sequence[str], options: dict[str, Any]) -> "AsyncClient":
        """Return a new asyncio client."""
        client = meteora.AsyncClient(endpoints, **self._defaults | options)
        self._async.add(client)
        return client

    def close(self) -> None:
        """Close the blocking clients."""
        for client in list(self._blocking):
            client.close()

    async def close_async(self) -> None:
        """Close the asyncio clients."""
        for client in list(self._async):
            await client.close()
