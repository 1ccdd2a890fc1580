import asyncio

import grpc
import pytest

from meteora.http2 import Headers, Route, ServerStream
from meteora.http2.server_stream import Known
from meteora.rpc.host.admission import Admission
from meteora.rpc.host.call import ServerCall
from meteora.rpc.host.method import method_of


async def answer(request: bytes, call: object) -> bytes:
    return request


class Connection:
    """Knows nothing but who is at its other end."""

    def __init__(self, peer: tuple[str, int] | None) -> None:
        self.peer = peer


def call_of(peer: tuple[str, int] | None = None, headers: Headers | None = None) -> ServerCall:
    """A call that has not begun."""
    method = method_of("/path", grpc.unary_unary_rpc_method_handler(answer))
    loop = asyncio.new_event_loop()
    loop.close()
    known = Known(Route(lambda _: None), content_length=None, headers=[], fields={})
    stream = ServerStream(Connection(peer), 1, 0, known)  # type: ignore[arg-type]  all that the call asks it for
    return ServerCall(
        method, stream, headers or [], max_message_bytes=100, running=set(), admission=Admission([]), loop=loop
    )


@pytest.mark.parametrize(
    ("client", "peer"),
    [
        (("127.0.0.1", 5000), "ipv4:127.0.0.1:5000"),
        (("::1", 5000), "ipv6:%5B::1%5D:5000"),
        (None, "unknown:"),
    ],
)
def test_a_peer_is_written_as_grpcio_does(client: tuple[str, int] | None, peer: str) -> None:
    assert call_of(client).peer() == peer


def test_last_value_of_a_header_counts_as_on_the_fast_path() -> None:
    headers = [(b"authorization", b"a"), (b"x", b"1"), (b"authorization", b"b")]
    assert call_of(headers=headers).metadata[b"authorization"] == b"b"
