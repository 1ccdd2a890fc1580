"""The gRPC host: serves grpcio's servicers on Meteora's own HTTP/2, many times as fast as grpcio's server.

`application` finds the method of a call. `serving` runs its handler, or `fast_path` its function if the method has
one. `running` has the calls in progress, and `admission` limits their memory. `call` is one call, and `context` the
handler's view of it. `http2_host` connects all this with `meteora.http2`. `grpcio_host` serves the same servicers by
grpcio itself, and `grpcio_requests` rejects unreadable requests there. `server` is the interface of both. `json`
serves calls by plain HTTP requests.

Rule: servicers can't distinguish the hosts, and neither can clients that follow the protocol.
"""

from collections.abc import Collection, Sequence

from meteora.addresses import Url
from meteora.config import RpcServerKind
from meteora.http2 import Bounds
from meteora.http2.bounds import HeldBytes
from meteora.rpc.host.context import called_host, each_request, interrupt
from meteora.rpc.host.fast_path import FastMethod, Step, Wait, finished
from meteora.rpc.host.grpcio_host import GrpcioServer
from meteora.rpc.host.http2_host import Http2Server
from meteora.rpc.host.json.connect import longest_body_bytes
from meteora.rpc.host.json.plain_call import described
from meteora.rpc.host.places import places_of
from meteora.rpc.host.remote import Remote, remote_of
from meteora.rpc.host.server import Pressure, RpcServer
from meteora.rpc.wire.framing import frame
from meteora.rpc.wire.parts import Messages, Parts, each_message
from meteora.tls import IncomingTls

__all__ = [
    "Bounds",
    "FastMethod",
    "HeldBytes",
    "Messages",
    "Parts",
    "Pressure",
    "Remote",
    "RpcServer",
    "Step",
    "Wait",
    "called_host",
    "create_rpc_server",
    "described",
    "each_message",
    "each_request",
    "finished",
    "frame",
    "interrupt",
    "longest_body_bytes",
    "places_of",
    "remote_of",
]


def create_rpc_server(
    kind: RpcServerKind,
    host: str,
    port: int,
    *,
    max_message_bytes: int,
    tls: IncomingTls | None = None,
    bounds: Bounds | None = None,
    reserved_services: Collection[str] = (),
    refusal_metadata: Sequence[tuple[str, str]] = (),
    more: Sequence[Url] = (),
) -> RpcServer:
    """Return a server for one address, of the chosen kind, with requests up to `max_message_bytes`.

    Clients can also connect to the URLs in `more`. Those without TLS are exempt from `tls`.

    With `tls`, it accepts only clients that `tls` admits. Beyond `bounds`, it rejects all requests, except a few for
    `reserved_services`; the response has `refusal_metadata`. grpcio limits only the number of requests.
    """
    if kind == "grpcio":
        return GrpcioServer(host, port, max_message_bytes, tls, bounds, more=more)
    return Http2Server(
        host,
        port,
        max_message_bytes,
        tls,
        bounds,
        reserved_services=reserved_services,
        refusal_metadata=refusal_metadata,
        more=more,
    )
