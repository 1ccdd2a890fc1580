"""HTTP/2 on asyncio, for both ends of a connection (RFC 9113): it carries all traffic between nodes, and with clients.

`frames` is the form on the wire; `headers` and `header_decoder` are the headers in it. `stream` is one request with its
response; `connection` is what both ends have in common. `client` and `server` are the two ends, `server_stream` is a
request at the server, and `endpoint` is the listener. Its connections share an `endpoint_state`. `bounds` limits what
all clients together may make a node keep; `unfinished` and `known_headers` are what one connection keeps. `turns`
keeps a busy connection from holding up the others.

Rules of this package:

- It knows nothing of gRPC, nor of anything else that travels in its streams.
- Imports point one way, also those for types.
- Each kind of memory that a peer can occupy has a limit, which is a constant with a name. A peer that exceeds it gets
  the reason, and is disconnected.
- Work that is done for each frame is written for speed, and begins in one place: `Connection._take_frames`.
- `tests/unit/http2/test_rfc9113.py` has the protocol's rules, one case for each.

There are faster ways than a library: a server in native code passes each request to a task of the event loop. This
package processes frames as they arrive, which serves several times as many requests, and wakes no thread for any.
"""

from meteora.http2.bounds import Bounds
from meteora.http2.client import ClientConnection, ClientStream, connect
from meteora.http2.endpoint import Endpoint
from meteora.http2.endpoint_state import OtherConnection, Protocols
from meteora.http2.headers import Header, Headers, encode_headers
from meteora.http2.server_stream import Route, ServerStream
from meteora.http2.stream import StreamEnded, StreamReset

__all__ = [
    "Bounds",
    "ClientConnection",
    "ClientStream",
    "Endpoint",
    "Header",
    "Headers",
    "OtherConnection",
    "Protocols",
    "Route",
    "ServerStream",
    "StreamEnded",
    "StreamReset",
    "connect",
    "encode_headers",
]
