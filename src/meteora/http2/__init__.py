"""An asyncio HTTP/2 client and server (RFC 9113) for peer and client traffic.

`frames` defines the wire format, and `headers` and `header_decoder` handle header fields. `stream` is one request and
its response. `connection` and `sending` are shared by `client` and `server`. `server_stream` is a server-side request.
`endpoint` is the listener, whose connections share an `endpoint_state`. `bounds` limits resource use across all
clients. `unfinished` buffers partial frames, and `known_headers` caches decoded headers. `turns` keeps a busy
connection from starving other connections.

Rules of this package:

- The package must not import the protocols carried in its streams, such as gRPC.
- Import cycles are not allowed, even for type annotations.
- Every buffer that a peer can fill must have a named limit. A peer that exceeds it should get a reason.
- Code that runs per received frame is optimized for speed. It starts at `Connection._take_frames`.
- Tests of protocol rules belong in `tests/unit/http2/test_rfc9113.py`.

This package processes frames on the event loop. That avoids the thread handoff that a native server library needs for
each request.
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
