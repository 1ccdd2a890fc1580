"""Meteora: a distributed key-value store built on Raft, RocksDB and gRPC.

Connect with `Client`, or with `AsyncClient` under asyncio. The rest of the client API is in `meteora.client`. `Node`
starts a node as a child process.

PYTEST_DONT_REWRITE: without this marker, pytest warns if a plugin's package was imported before pytest started.
"""

from typing import TYPE_CHECKING

from meteora import installation as _installation

if TYPE_CHECKING:
    from meteora.client import AsyncClient, Client
    from meteora.embedded.node import Node  # type: ignore[import, unused-ignore]  # meteora-kv-client lacks it

__version__ = "0.6.0"

__all__ = ["AsyncClient", "Client", "Node", "__version__"]

if not TYPE_CHECKING:
    _installation.warn_if_both_installed()
    if not _installation.has_server():
        __all__.remove("Node")

    def __getattr__(name: str) -> type:
        """Import the classes on first access, because server processes do not need them."""
        if name == "Node" and name not in __all__:
            raise ImportError(_installation.LACKS_SERVER)
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from importlib import import_module  # noqa: PLC0415  only this function needs it

        return getattr(import_module("meteora.embedded.node" if name == "Node" else "meteora.client"), name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
