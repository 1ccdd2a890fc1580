"""An asyncio HTTP/2 client and server (RFC 9113) for peer and client traffic.

`frames` defines the wire format, and `headers` and `header_decoder` handle header fields. `stream` is one request and
its response. `connection` and `sending` are shared by `client` and `server`. `server_stream` is a server-side request.
`endpoint` is the listener, whose connections share an `endpoint_state`. `bounds` limits resource use across all
clients. `unfinished` buffers partial frames, and `known_headers` caches decoded headers. `turns` keeps a busy
connection from starving other connections.

Rules of this package:

- The package is independent of gRPC and of any other protocol carried in its streams.
- There are no import cycles, not even for type annotations.
- Every buffer that a peer can fill has a named limit. At the limit, the request or the connection is dropped, with a
  reason where possible.
- Per-frame code is optimized for speed and has one entry point: `Connection._take_frames`.
- `tests/unit/http2/test_rfc9113.py` has one test case per protocol rule.

A native server library has to hand each request over to an event loop task. This package processes frames as they
arrive and wakes no other thread, so it serves several times as many requests.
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
