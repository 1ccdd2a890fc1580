"""The gRPC server, which runs coroutines on Meteora's own HTTP/2 implementation.

`application` routes a call to its method. `serving` runs the handler in a task, with a `ServerCall`. `fast_path` and
`duplex_call` use a `driver` to run frequent unary and streaming calls without a task. `running` tracks the calls in
progress, and `admission` limits the memory of large unary requests. `server` connects these modules to `meteora.http2`.
`json` serves calls over plain HTTP.

Rule: a handler fails its call by raising `CallFailed`.
"""

from meteora.http2 import Bounds
from meteora.http2.bounds import HeldBytes
from meteora.rpc.host.call import ServerCall, aborted, peer_text
from meteora.rpc.host.driver import Driver
from meteora.rpc.host.duplex import Call, Duplex
from meteora.rpc.host.fast_path import FastHandler
from meteora.rpc.host.handover import each_request
from meteora.rpc.host.json.connect import longest_body_bytes
from meteora.rpc.host.json.plain_call import described
from meteora.rpc.host.remote import Remote
from meteora.rpc.host.server import Pressure, RpcServer
from meteora.rpc.host.serving import responses_of
from meteora.rpc.host.slots import slots_of
from meteora.rpc.wire.framing import frame
from meteora.rpc.wire.parts import Messages, Parts, each_message

__all__ = [
    "Bounds",
    "Call",
    "Driver",
    "Duplex",
    "FastHandler",
    "HeldBytes",
    "Messages",
    "Parts",
    "Pressure",
    "Remote",
    "RpcServer",
    "ServerCall",
    "aborted",
    "described",
    "each_message",
    "each_request",
    "frame",
    "longest_body_bytes",
    "peer_text",
    "responses_of",
    "slots_of",
]
