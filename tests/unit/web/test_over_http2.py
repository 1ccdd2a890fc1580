"""The same application over HTTP/2, with frames of a client's own."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager

import pytest

from meteora.http2.bounds import Bounds
from meteora.rpc.host import RpcServer
from meteora.web import Request, Response, WebApplication, application, over_http2, text_response
from tests.rpc.http2_client import Http2Client, http2_client
from tests.rpc.http2_client import Response as Answer
from tests.rpc.probe import run
from tests.unit.client.remote import Cable

MAX_BODY_BYTES = 40_000
LARGE_BYTES = 100_000
"""More than there is room for at first."""
PLAIN = {"content_type": "text/plain", "te": None}


class Served:
    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.ended = asyncio.Event()
        self.application = WebApplication(MAX_BODY_BYTES)
        self.application.add("GET", "/", self.hello)
        self.application.add("POST", "/echo", self.echo)
        self.application.add("GET", "/held", self.hold)
        self.application.add("GET", "/large", self.large)
        self.application.add("GET", "/stream", self.stream, is_stream=True)

    async def hello(self, request: Request) -> Response:
        self.requests.append(request)
        return text_response(200, "hello")

    async def echo(self, request: Request) -> Response:
        return Response(200, [], request.body)

    async def hold(self, request: Request) -> Response:
        self.requests.append(request)
        try:
            return await asyncio.Future()
        finally:
            self.ended.set()

    async def large(self, request: Request) -> Response:
        return Response(200, [], bytes(LARGE_BYTES))

    async def stream(self, request: Request) -> Response:
        async def pieces() -> AsyncGenerator[bytes, None]:
            try:
                yield b"b"
                yield bytes(LARGE_BYTES)
                if "held" in request.query:
                    await asyncio.Future()
            finally:
                self.ended.set()

        return Response(200, [], b"a", pieces())


@asynccontextmanager
async def serving(bounds: Bounds | None = None) -> AsyncIterator[tuple[Served, str]]:
    served = Served()
    server = RpcServer("127.0.0.1", 0, max_message_bytes=1000, bounds=bounds)
    server.serve_web(served.application)
    try:
        await server.start()
        yield served, f"127.0.0.1:{server.port}"
    finally:
        await server.stop(0)


@asynccontextmanager
async def slow_client(address: str, bytes_per_second: int) -> AsyncIterator[Http2Client]:
    with Cable(int(address.rpartition(":")[2])) as cable:
        cable.bytes_per_second = bytes_per_second
        async with http2_client(cable.endpoint) as client:
            yield client


async def asked(client: Http2Client, method: str, path: str, body: bytes = b"") -> Answer:
    return await client.request(body, method=method, path=path, **PLAIN)


def test_rejected_head_request_gets_no_body() -> None:
    async def story() -> None:
        async with serving(Bounds(max_requests=0)) as (_, address), http2_client(address) as client:
            response = await asked(client, "HEAD", "/")
            assert (response.status, response.body) == (503, b"")

    run(story())


def test_a_request_is_answered_with_its_host_as_a_header() -> None:
    async def story() -> None:
        async with serving() as (served, address), http2_client(address) as client:
            response = await asked(client, "GET", "/?a=1")
            assert (response.status, response.body) == (200, b"hello\n")
            (request,) = served.requests
            assert (request.query, request.header(b"host")) == ({"a": ["1"]}, b"test")

    run(story())


@pytest.mark.parametrize("size", [0, MAX_BODY_BYTES])
def test_a_body_arrives(size: int) -> None:
    async def story() -> None:
        async with serving() as (_, address), http2_client(address) as client:
            assert (await asked(client, "POST", "/echo", bytes(size))).body == bytes(size)

    run(story())


@pytest.mark.parametrize(
    ("method", "path", "size", "status"),
    [
        ("POST", "/echo", MAX_BODY_BYTES + 1, 413),
        ("GET", "/no", 0, 404),
        ("POST", "/no", 10, 404),
        ("PUT", "/", 0, 405),
        ("HEAD", "/", 0, 200),
    ],
)
def test_what_is_not_served_is_answered_so(method: str, path: str, size: int, status: int) -> None:
    async def story() -> None:
        async with serving() as (_, address), http2_client(address) as client:
            response = await asked(client, method, path, bytes(size))
            assert response.status == status
            assert (response.body == b"") is (method == "HEAD")
            # The connection lives on.
            assert (await asked(client, "GET", "/")).status == 200

    run(story())


def test_a_body_that_is_said_to_be_too_long_is_not_waited_for() -> None:
    async def story() -> None:
        async with serving() as (_, address), http2_client(address) as client:
            stated = {"content_length": str(MAX_BODY_BYTES + 1), "expect": "100-continue"}
            response = await client.request(method="POST", path="/echo", is_whole=False, **PLAIN, **stated)
            assert response.status == 413

    run(story())


def test_a_body_that_does_not_come_is_not_waited_for_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(over_http2, "BODY_SECONDS", 0.01)

    async def story() -> None:
        async with serving() as (_, address), http2_client(address) as client:
            response = await client.request(b"abc", method="POST", path="/echo", is_whole=False, **PLAIN)
            assert response.status == 408

    run(story())


def test_a_request_is_given_up_when_its_client_goes() -> None:
    async def story() -> None:
        async with serving() as (served, address):
            async with http2_client(address) as client:
                client.send(method="GET", path="/held", **PLAIN)
                while not served.requests:
                    await asyncio.sleep(0.001)
            await served.ended.wait()

    run(story())


def test_a_large_answer_comes_as_there_is_room_for_it() -> None:
    async def story() -> None:
        async with serving() as (_, address), http2_client(address) as client:
            assert (await asked(client, "GET", "/large")).body == bytes(LARGE_BYTES)

    run(story())


def test_an_answer_that_is_not_read_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(over_http2, "WRITE_SECONDS", 0.01)

    async def story() -> None:
        async with serving() as (_, address), http2_client(address) as client:
            stream = client.send(method="GET", path="/large", **PLAIN)
            monkeypatch.setattr(client._connection, "acknowledge_received_data", lambda *_: None)
            with pytest.raises(AssertionError, match="reset with"):
                await client._response(stream)

    run(story())


@pytest.mark.long
def test_slow_body_is_awaited_while_it_arrives(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(over_http2, "BODY_SECONDS", 1.5)
    monkeypatch.setattr(over_http2, "BODY_STEP_BYTES", 100)

    async def story() -> None:
        async with serving() as (_, address), slow_client(address, 20_000) as client:
            assert (await asked(client, "POST", "/echo", bytes(MAX_BODY_BYTES))).status == 200

    run(story())


@pytest.mark.long
def test_slow_reader_gets_the_whole_response(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(over_http2, "WRITE_SECONDS", 1.0)
    monkeypatch.setattr(over_http2, "BODY_STEP_BYTES", 100)
    monkeypatch.setitem(globals(), "LARGE_BYTES", 1_000_000)

    async def story() -> None:
        async with serving() as (_, address), slow_client(address, 600_000) as client:
            assert (await asked(client, "GET", "/large")).body == bytes(LARGE_BYTES)

    run(story())


def test_trickling_reader_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(over_http2, "WRITE_SECONDS", 0.2)

    async def story() -> None:
        async with serving() as (_, address), http2_client(address) as client:
            stream, connection = client.send(method="GET", path="/large", **PLAIN), client._connection
            connection.increment_flow_control_window(LARGE_BYTES, stream)
            monkeypatch.setattr(
                connection, "acknowledge_received_data", lambda *_: connection.increment_flow_control_window(1)
            )
            with pytest.raises(AssertionError, match="reset with"):
                await client._response(stream)

    run(story())


def test_bodies_together_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(application, "MAX_BODIES_BYTES", 10)

    async def story() -> None:
        async with serving() as (served, address), http2_client(address) as client:
            assert (await asked(client, "POST", "/echo", bytes(11))).status == 503
            assert (await asked(client, "POST", "/echo", bytes(10))).status == 200
            assert served.application.bodies_bytes == 0

    run(story())


def test_body_that_streams_arrives_whole() -> None:
    async def story() -> None:
        async with serving() as (_, address), http2_client(address) as client:
            response = await asked(client, "GET", "/stream")
            assert (response.status, response.body) == (200, b"ab" + bytes(LARGE_BYTES))

    run(story())


def test_stream_ends_with_its_client() -> None:
    async def story() -> None:
        async with serving() as (served, address):
            async with http2_client(address) as client:
                asking = asyncio.create_task(asked(client, "GET", "/stream?held="))
                while not served.application._tasks:
                    await asyncio.sleep(0)
            await served.ended.wait()
            asking.cancel()
            await asyncio.wait([asking])

    run(story())
