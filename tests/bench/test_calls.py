"""The benchmark's own gRPC clients: their headers against `hpack`, their calls against a real gRPC server."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
import hpack
import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from bench.calls import Call, Caller, Header, IndexingEncoder, LoadFailed, Shape, call_all, timeout_header
from bench.lean import CallFailed, Client

PATH = "/test.Echo/Echo"
SHAPE = Shape(connections=2, streams=8)


def headers(number: int) -> list[Header]:
    path = b"/test.Echo/Method%d" % (number % 3)
    return [(b":method", b"POST"), (b":path", path), timeout_header(999_999 - number), (b"token", b"~" * 200)]


def echo(message: bytes, context: grpc.ServicerContext) -> bytes:
    if message.endswith(b"fail"):
        context.abort(grpc.StatusCode.PERMISSION_DENIED, "not for you")
    return message


@pytest.fixture
def address() -> Iterator[str]:
    with ThreadPoolExecutor(2) as threads:
        server = grpc.server(threads, options=(("grpc.so_reuseport", 0),))
        handler = grpc.unary_unary_rpc_method_handler(echo)
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Echo", {"Echo": handler})])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            server.stop(grace=None).wait()


def test_hpack_decodes_headers_through_many_evictions() -> None:
    encoder, decoder = IndexingEncoder(), hpack.Decoder()
    sent = [headers(number) for number in range(500)]
    assert [decoder.decode(encoder.encode(each), raw=True) for each in sent] == sent


def test_new_deadline_is_indexed_and_huffman_coded() -> None:
    ours, theirs = IndexingEncoder(), hpack.Encoder()
    sent = [[timeout_header(999_999 - number)] for number in range(100)]
    assert [ours.encode(each) for each in sent] == [theirs.encode(each, huffman=True) for each in sent]


def test_repeated_headers_take_one_byte_each() -> None:
    encoder = IndexingEncoder()
    encoder.encode(headers(0))
    assert len(encoder.encode(headers(0))) == len(headers(0))


def test_replies_keep_the_order_of_calls_beyond_a_window(address: str) -> None:
    messages = [bytes([number]) * 10_000 for number in range(51)]
    assert call_all(address, SHAPE, [Call(PATH, message) for message in messages]) == messages


def test_messages_beyond_frame_and_windows_arrive_whole(address: str) -> None:
    messages = [bytes([number]) * size for number, size in enumerate([16_379, 16_380, 65_536, 300_000] * 5)]
    assert call_all(address, SHAPE, [Call(PATH, message) for message in messages]) == messages


def test_each_call_has_one_latency(address: str) -> None:
    with Caller(address, SHAPE, [Call(PATH, b"a")] * 50) as caller:
        assert [len(caller.make(count)) for count in (3, 47)] == [3, 47]


def test_one_failed_call_fails_the_load(address: str) -> None:
    with pytest.raises(LoadFailed, match="status 7: not for you"):
        call_all(address, SHAPE, [Call(PATH, message) for message in (b"a", b"fail", b"b")])


def test_lean_tasks_get_their_own_replies_beyond_the_windows(address: str) -> None:
    requests = [BytesValue(value=bytes([n]) * size) for n, size in enumerate([0, 16_380, 65_536, 3_000_000] * 3)]
    replies = {}

    async def ask(number: int) -> None:
        replies[number] = BytesValue.FromString(await client.next_channel().call(PATH, requests[number]))

    with Client([address] * 2, None) as client:
        client.run([ask(number) for number in range(len(requests))])
    assert replies == dict(enumerate(requests))


def test_lean_client_goes_on_after_a_failed_call(address: str) -> None:
    with Client([address], None) as client:
        with pytest.raises(CallFailed, match="not for you"):
            client.ask(PATH, BytesValue(value=b"fail"))
        assert BytesValue.FromString(client.ask(PATH, BytesValue(value=b"a"))).value == b"a"
