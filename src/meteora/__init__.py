"""Meteora: a distributed key-value store. Raft for agreement, RocksDB on disk, gRPC on the wire.

Programs use it by `Client`, or by `AsyncClient` on asyncio. More of the client's names are in `meteora.client`.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from meteora.client import AsyncClient, Client

__version__ = "0.4.0"

__all__ = ["AsyncClient", "Client", "__version__"]

if not TYPE_CHECKING:

    def __getattr__(name: str) -> type:
        """Load the clients when they are first asked for: nodes have no need of them."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from meteora import client  # noqa: PLC0415  see above

        return getattr(client, name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
