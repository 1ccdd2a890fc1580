"""The limits on concurrent requests that a call counts towards, by the way that it came."""

from meteora.http1.connection import MAX_CONNECTIONS
from meteora.http2 import Bounds
from meteora.http2.endpoint_state import RESERVED_REQUESTS
from meteora.http2.server import MAX_STREAMS
from meteora.rpc.host.call import ServerCall
from meteora.rpc.host.json.plain_call import PlainCall


def slots_of(call: ServerCall, bounds: Bounds) -> dict[str, int]:
    """Return each limit by the words for its scope, the narrowest last. `bounds` are those of the call's server."""
    slots = {"on this node": bounds.max_requests}
    if isinstance(call, PlainCall):
        slots["by HTTP"] = min(MAX_CONNECTIONS, bounds.max_connections)
    else:
        if call.stream.known.route.is_reserved:
            slots = {"about health": RESERVED_REQUESTS}
        slots[f"on the connection from {call.peer()}"] = MAX_STREAMS
    return slots
