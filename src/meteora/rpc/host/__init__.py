"""The gRPC host: serves grpcio's servicers on Meteora's own HTTP/2, many times as fast as grpcio's server.

`application` finds the method of a call. `serving` runs its handler, or `fast_path` its function if the method has
one. `running` has the calls in progress, and `admission` limits their memory. `call` is one call, and `context` the
handler's view of it. `server` connects all this with `meteora.http2`. `json` serves calls by plain HTTP requests.
"""

from meteora.http2 import Bounds
from meteora.http2.bounds import HeldBytes
from meteora.rpc.host.context import called_host, each_request, interrupt
from meteora.rpc.host.fast_path import FastMethod, Step, Wait, finished
from meteora.rpc.host.json.connect import longest_body_bytes
from meteora.rpc.host.json.plain_call import described
from meteora.rpc.host.places import places_of
from meteora.rpc.host.remote import Remote, remote_of
from meteora.rpc.host.server import Pressure, RpcServer
from meteora.rpc.wire.framing import frame
from meteora.rpc.wire.parts import Messages, Parts, each_message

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
