"""The limits on concurrent requests that a call counts towards, by the way that it came."""

from meteora.http1.connection import MAX_CONNECTIONS
from meteora.http2 import Bounds, ServerStream
from meteora.http2.endpoint_state import RESERVED_REQUESTS
from meteora.http2.server import MAX_STREAMS
from meteora.rpc.host.remote import Remote

Scope = str | tuple[str, int] | None
"""The words for the calls that share a limit, or the address of their connection."""


def slots_of(remote: Remote, bounds: Bounds) -> list[tuple[Scope, int]]:
    """Return each limit with its scope, the narrowest last. `bounds` are those of the call's server."""
    of_node = "on this node", bounds.max_requests
    if not isinstance(remote, ServerStream):
        return [of_node, ("over HTTP", min(MAX_CONNECTIONS, bounds.max_connections))]
    wide = ("for health checks", RESERVED_REQUESTS) if remote.known.route.is_reserved else of_node
    return [wide, (remote.peer, MAX_STREAMS)]
