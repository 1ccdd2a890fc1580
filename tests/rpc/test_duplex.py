"""Streams whose handlers run without a task."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import grpc
import pytest

from meteora.rpc.host import Duplex, RpcServer, responses_of
from meteora.rpc.host.duplex_call import FLUSH_BYTES
from meteora.rpc.host.request_stream import REQUESTS_IN_TURN
from meteora.rpc.wire.status import CallFailed, StatusCode
from tests.polling import until
from tests.rpc.http2_client import framed, http2_client
from tests.rpc.probe import MAX_MESSAGE_BYTES, METHOD, NAME, SERVICE, channel_to, register, run, running


class Echo(Duplex):
    """Answers each request with itself, so many times."""

    def __init__(self, times=1, capacity=2):
        super().__init__()
        self.times, self.capacity = times, capacity
        self.taken, self.waiting, self.closes = 0, [], []

    def is_full(self):
        return len(self.waiting) >= self.capacity

    def take(self, message):
        self.taken += 1
        self.waiting.append(message)

    def respond(self):
        if not self.waiting:
            return None
        message = self.waiting.pop(0)
        if message == b"fail":
            raise CallFailed(StatusCode.DATA_LOSS, "all bent")
        self.is_over = message is None
        return message and message * self.times

    def close(self, error):
        self.closes.append(type(error))


@pytest.fixture(params=["without a task", "in a task"])
def serving(request):
    @asynccontextmanager
    async def serve(echo):
        server = RpcServer("127.0.0.1", 0, max_message_bytes=MAX_MESSAGE_BYTES)
        register(server, grpc.stream_stream_rpc_method_handler(partial(responses_of, lambda call: echo)))
        if request.param == "without a task":
            server.add_duplex_methods(SERVICE, {NAME: lambda call: echo})
        async with running(server) as address:
            yield address
        assert len(echo.closes) == 1

    return serve


@pytest.mark.parametrize(
    ("last", "status"),
    [
        (b"", 0),
        (framed(b"fail"), StatusCode.DATA_LOSS),
        (framed(b"cut")[:-1], StatusCode.INTERNAL),
        (framed(b"", length=MAX_MESSAGE_BYTES + 1), StatusCode.RESOURCE_EXHAUSTED),
    ],
)
@pytest.mark.parametrize("count", [0, REQUESTS_IN_TURN, 200])
def test_responses_come_in_order_before_the_status(serving, count, last, status):
    async def story():
        body = b"".join(framed(b"%d" % each) for each in range(count))
        async with serving(Echo(capacity=1)) as address, http2_client(address) as client:
            response = await client.request(body + last)
            assert (response.body, response.grpc_status) == (body, status)

    run(story())


def test_long_and_compressed_messages_pass(serving):
    async def story():
        async with serving(Echo(3_000)) as address, channel_to(address) as channel:
            call = channel.stream_stream(METHOD)(iter([bytes(1_000)] * 5), compression=grpc.Compression.Gzip)
            assert [len(each) async for each in call] == [3_000_000] * 5

    run(story())


def test_client_that_reads_nothing_fills_no_memory(serving):
    async def story():
        echo = Echo(1 << 20)
        async with serving(echo) as address, http2_client(address) as client:
            client.send(framed(b"x") * 100, is_whole=False)
            await until(lambda: echo.taken)
            for _ in range(100):
                await asyncio.sleep(0)
            assert echo.taken <= 1 + echo.capacity

    run(story())


def test_deadline_ends_an_idle_stream(serving):
    async def story():
        async with serving(Echo()) as address, http2_client(address) as client:
            stream = client.send(framed(b"x"), is_whole=False, **{"grpc-timeout": "20m"})
            assert (await client.response(stream)).grpc_status == StatusCode.DEADLINE_EXCEEDED

    run(story())


def test_cancel_closes_the_handler(serving):
    async def story():
        echo = Echo()
        async with serving(echo) as address, http2_client(address) as client:
            stream = client.send(framed(b"x"), is_whole=False)
            await until(lambda: echo.taken)
            client.give_up(stream)
            await until(lambda: echo.closes == [asyncio.CancelledError])

    run(story())


def test_stop_ends_an_idle_stream(serving):
    async def story():
        async with AsyncExitStack() as channels:
            async with serving(Echo()) as address:
                call = (await channels.enter_async_context(channel_to(address))).stream_stream(METHOD)()
                await call.write(b"x")
                await call.read()
            assert await call.details() == "the server is stopping"

    run(story())


def test_long_response_leaves_within_its_turn():
    class Counting(Echo):
        def take(self, message):
            super().take(message)
            # This callback runs before the flush that the response plans.
            asyncio.get_running_loop().call_soon(lambda: unsent.append(len(calls[0].stream.connection._out)))

    async def story():
        server = RpcServer("127.0.0.1", 0, max_message_bytes=MAX_MESSAGE_BYTES)
        register(server, grpc.stream_stream_rpc_method_handler(responses_of))
        server.add_duplex_methods(SERVICE, {NAME: lambda call: calls.append(call) or Counting(FLUSH_BYTES)})
        async with running(server) as address, http2_client(address) as client:
            stream = client.send(is_whole=False)
            await until(lambda: calls)
            client.send_more(stream, framed(b"x"))
            await until(lambda: unsent)

    calls, unsent = [], []
    run(story())
    assert unsent == [0]
