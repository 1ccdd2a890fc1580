"""The limits on concurrent requests that a call counts towards, by the way that it came."""

from meteora.http1.connection import MAX_CONNECTIONS
from meteora.http2 import Bounds
from meteora.http2.endpoint_state import RESERVED_REQUESTS
from meteora.http2.server import MAX_STREAMS
from meteora.rpc.host.context import CallContext
from meteora.rpc.host.json.plain_call import PlainCall


def places_of(context: object, bounds: Bounds) -> dict[str, int]:
    """Return each limit by the words for its scope. `bounds` are those of the call's server."""
    places = {"on this node": bounds.max_requests}
    if isinstance(context, PlainCall):
        places["by HTTP"] = min(MAX_CONNECTIONS, bounds.max_connections)
    elif isinstance(context, CallContext):
        if context.stream.known.route.is_reserved:
            places = {"about health": RESERVED_REQUESTS}
        places[f"on the connection from {context.peer()}"] = MAX_STREAMS
    return places
