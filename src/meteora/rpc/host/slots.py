"""The concurrency limits that apply to a call, depending on its protocol and route."""

from meteora.http1.connection import MAX_CONNECTIONS
from meteora.http2 import Bounds, ServerStream
from meteora.http2.endpoint_state import RESERVED_REQUESTS
from meteora.http2.server import MAX_STREAMS
from meteora.rpc.host.remote import Remote

Scope = str | tuple[str, int] | None
"""The key of a concurrency limit: a label such as "on this node", or a connection's address."""


def slots_of(remote: Remote, bounds: Bounds) -> list[tuple[Scope, int]]:
    """Return the (scope, limit) pairs for a call, widest scope first. `bounds` are the server's limits."""
    of_node = "on this node", bounds.max_requests
    if not isinstance(remote, ServerStream):
        return [of_node, ("over HTTP", min(MAX_CONNECTIONS, bounds.max_connections))]
    wide = ("for health checks", RESERVED_REQUESTS) if remote.known.route.is_reserved else of_node
    return [wide, (remote.peer, MAX_STREAMS)]
