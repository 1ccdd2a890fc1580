"""Calls from this end."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import grpc
import pytest

from meteora.http2 import ClientConnection, Headers, connect, encode_headers
from meteora.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM, ErrorCode, frame
from meteora.rpc.client.call import ClientCall, request_headers
from meteora.rpc.wire.metadata import encode_metadata
from meteora.rpc.wire.status import CallFailed, StatusCode
from tests.polling import until
from tests.rpc.http2_client import framed
from tests.rpc.probe import (
    MAX_MESSAGE_BYTES,
    METHOD,
    Context,
    Handler,
    Hanging,
    run,
    serving,
    stream_stream,
    unary_unary,
)
from tests.unit.http2.peers import client_of_peer

LARGE = bytes(range(256)) * 4000
"""More than any window that a server opens at first."""


def begin(connection: ClientConnection, path: str = METHOD, **metadata: str) -> ClientCall:
    headers = request_headers(connection.scheme, "test", path) + encode_headers(encode_metadata(metadata.items()))
    return ClientCall(connection, headers, None, max_message_bytes=MAX_MESSAGE_BYTES)


@asynccontextmanager
async def calling(handler: Handler, path: str = METHOD, **metadata: str) -> AsyncIterator[ClientCall]:
    async with serving(handler) as address:
        host, _, port = address.rpartition(":")
        connection = await connect(host, int(port))
        try:
            yield begin(connection, path, **metadata)
        finally:
            connection.abort()
            await connection.closed


async def echo_each(requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
    async for request in requests:
        yield request


async def ended(call: ClientCall) -> CallFailed:
    while await call.read() is not None:
        pass
    failure = call.failure()
    assert failure is not None
    return failure


def test_messages_come_back_in_order_whatever_their_length() -> None:
    async def story() -> None:
        sent = [b"", b"short", LARGE, b"short again", LARGE]
        async with calling(stream_stream(echo_each)) as call:
            for message in sent:
                call.send(message, has_more=True)
            assert [await call.read() for _ in sent] == sent

    run(story())


def test_the_end_of_the_requests_ends_a_call_that_was_waiting_for_more() -> None:
    async def story() -> None:
        async with calling(stream_stream(echo_each)) as call:
            call.send(b"one", has_more=True)
            call.stream.send(b"", is_end=True)
            assert [await call.read(), await call.read(), call.failure()] == [b"one", None, None]
            assert call.is_over

    run(story())


def test_a_status_comes_with_its_details_and_metadata() -> None:
    async def refuse(requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "100 % zu spät", (("why", "because"),))
        yield b""

    async def story() -> None:
        async with calling(stream_stream(refuse)) as call:
            ending = await ended(call)
            assert (ending.code, ending.details) == (StatusCode.FAILED_PRECONDITION, "100 % zu spät")
            assert ("why", "because") in ending.metadata

    run(story())


def test_the_metadata_of_a_call_arrives() -> None:
    async def tell(request: bytes, context: Context) -> bytes:
        return str(dict(context.invocation_metadata())["who"]).encode()

    async def story() -> None:
        async with calling(unary_unary(tell), who="n1") as call:
            call.stream.send(framed(b""), is_end=True)
            assert await call.read() == b"n1"

    run(story())


def test_a_method_that_is_not_there_is_unimplemented() -> None:
    async def story() -> None:
        async with calling(unary_unary(Hanging().handle), path="/no.Such/Method") as call:
            call.stream.send(framed(b""), is_end=True)
            assert (await ended(call)).code is StatusCode.UNIMPLEMENTED

    run(story())


def test_a_connection_that_breaks_is_told_as_unavailable() -> None:
    handler = Hanging()

    async def story() -> None:
        async with calling(stream_stream(handler.handle)) as call:
            await until(lambda: handler.started)
            call.connection.abort()
            assert await call.read() is None
            assert (await ended(call)).code is StatusCode.UNAVAILABLE

    run(story())


def test_an_answer_of_another_protocol_is_told_as_unavailable() -> None:
    is_asked = asyncio.Event()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await is_asked.wait()
        writer.write(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n")
        await reader.read()
        writer.close()

    async def story() -> None:
        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        host, port = server.sockets[0].getsockname()
        connection = await connect(host, port)
        call = begin(connection)
        is_asked.set()
        assert await call.read() is None
        assert (await ended(call)).code is StatusCode.UNAVAILABLE
        await connection.closed
        server.close()
        await server.wait_closed()

    run(story())


def ending_after(
    headers: Headers | None, reset_code: int | None = None, *, trailers: Headers | None = None
) -> CallFailed:
    """How a call ends whose server says just this."""
    endings: list[CallFailed] = []

    async def story() -> None:
        async with client_of_peer() as (connection, peer):
            call = begin(connection)
            if headers is not None:
                is_end = reset_code is None and trailers is None
                peer.send(frame(HEADERS, END_HEADERS | (END_STREAM if is_end else 0), 1, encode_headers(headers)))
            if trailers is not None:
                peer.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, encode_headers(trailers)))
            if reset_code is not None:
                peer.send(frame(RST_STREAM, 0, 1, reset_code.to_bytes(4)))
            await peer.answered()
            endings.append(await ended(call))

    run(story())
    return endings[0]


@pytest.mark.parametrize(
    ("status", "code"),
    [
        (b"200", StatusCode.UNKNOWN),
        (b"400", StatusCode.INTERNAL),
        (b"401", StatusCode.UNAUTHENTICATED),
        (b"403", StatusCode.PERMISSION_DENIED),
        (b"404", StatusCode.UNIMPLEMENTED),
        (b"418", StatusCode.UNKNOWN),
        (b"429", StatusCode.UNAVAILABLE),
        (b"500", StatusCode.UNKNOWN),
        (b"502", StatusCode.UNAVAILABLE),
        (b"503", StatusCode.UNAVAILABLE),
        (b"504", StatusCode.UNAVAILABLE),
    ],
)
def test_a_status_of_http_becomes_one_of_grpc(status: bytes, code: StatusCode) -> None:
    assert ending_after([(b":status", status), (b"content-type", b"text/html")]).code is code


@pytest.mark.parametrize(
    ("reset_code", "code"),
    [
        (ErrorCode.NO_ERROR, StatusCode.INTERNAL),
        (ErrorCode.PROTOCOL_ERROR, StatusCode.INTERNAL),
        (ErrorCode.INTERNAL_ERROR, StatusCode.INTERNAL),
        (ErrorCode.FLOW_CONTROL_ERROR, StatusCode.INTERNAL),
        (ErrorCode.FRAME_SIZE_ERROR, StatusCode.INTERNAL),
        (ErrorCode.REFUSED_STREAM, StatusCode.UNAVAILABLE),
        (ErrorCode.CANCEL, StatusCode.CANCELLED),
        (ErrorCode.COMPRESSION_ERROR, StatusCode.INTERNAL),
        (ErrorCode.CONNECT_ERROR, StatusCode.INTERNAL),
        (ErrorCode.ENHANCE_YOUR_CALM, StatusCode.RESOURCE_EXHAUSTED),
        (ErrorCode.INADEQUATE_SECURITY, StatusCode.PERMISSION_DENIED),
        (0xFFFF, StatusCode.INTERNAL),
    ],
)
def test_a_reset_becomes_a_status_of_grpc(reset_code: int, code: StatusCode) -> None:
    assert ending_after(None, reset_code).code is code
    assert ending_after([(b":status", b"200")], reset_code).code is code


def test_a_status_of_grpc_counts_before_those_of_http() -> None:
    refused = [(b":status", b"503"), (b"grpc-status", b"7")]
    assert ending_after(refused).code is StatusCode.PERMISSION_DENIED
    assert ending_after([(b":status", b"200")], trailers=[(b"grpc-status", b"5")]).code is StatusCode.NOT_FOUND
    assert ending_after([(b":status", b"200")], trailers=[(b"grpc-status", b"99")]).code is StatusCode.UNKNOWN


def test_a_proxy_that_answers_and_resets_is_told_by_its_answer() -> None:
    assert ending_after([(b":status", b"503")], ErrorCode.NO_ERROR).code is StatusCode.UNAVAILABLE


@pytest.mark.parametrize("body", [framed(b"whole")[:-1], b"\x01" + framed(b"packed")[1:]], ids=["cut", "compressed"])
def test_unreadable_response_fails_despite_status_ok(body: bytes) -> None:
    async def story() -> None:
        async with client_of_peer() as (connection, peer):
            call = begin(connection)
            peer.send(frame(HEADERS, END_HEADERS, 1, encode_headers([(b":status", b"200")])))
            peer.send(frame(DATA, 0, 1, body))
            peer.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, encode_headers([(b"grpc-status", b"0")])))
            assert await call.read() is None
            assert (await ended(call)).code is StatusCode.INTERNAL

    run(story())


def test_error_page_of_a_proxy_does_not_hide_its_status() -> None:
    async def story() -> None:
        async with client_of_peer() as (connection, peer):
            call = begin(connection)
            peer.send(frame(HEADERS, END_HEADERS, 1, encode_headers([(b":status", b"502")])))
            peer.send(frame(DATA, END_STREAM, 1, b"<html>Bad Gateway</html>"))
            await peer.answered()
            assert "HTTP status 502" in (await ended(call)).details

    run(story())
