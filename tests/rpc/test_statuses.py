"""How calls end that don't end well."""

import asyncio
import logging
from collections.abc import AsyncIterator

import grpc
import pytest

from meteora.pb import kv_pb2
from meteora.pb.kv_pb2_grpc import KvServiceServicer, KvServiceStub, add_KvServiceServicer_to_server
from meteora.rpc.host import RpcServer
from tests.rpc.probe import METHOD, Context, calling, channel_to, failure_of, run, running, unary_stream, unary_unary

NOT_ASCII = "Schlüssel „Ö“ 100 % ☃\n\x00"


async def fail(request: bytes, context: Context) -> bytes:
    raise ValueError("boom")


async def abort(request: bytes, context: Context) -> bytes:
    await context.abort(grpc.StatusCode.FAILED_PRECONDITION, NOT_ASCII)


def test_an_aborted_call_ends_with_code_and_details() -> None:
    async def story() -> None:
        async with calling(unary_unary(abort)) as channel:
            error = await failure_of(channel.unary_unary(METHOD)(b""))
            assert (error.code(), error.details()) == (grpc.StatusCode.FAILED_PRECONDITION, NOT_ASCII)

    run(story())


def test_a_stream_may_end_with_an_error_after_responses() -> None:
    async def one_and_abort(request: bytes, context: Context) -> AsyncIterator[bytes]:
        yield b"one"
        await context.abort(grpc.StatusCode.DATA_LOSS, "no more")

    async def story() -> None:
        async with calling(unary_stream(one_and_abort)) as channel:
            call = channel.unary_stream(METHOD)(b"")
            assert await call.read() == b"one"
            assert (await failure_of(call.read())).code() is grpc.StatusCode.DATA_LOSS

    run(story())


def test_an_exception_is_told_to_the_client() -> None:
    async def story() -> None:
        async with calling(unary_unary(fail)) as channel:
            error = await failure_of(channel.unary_unary(METHOD)(b""))
            assert (error.code(), error.details()) == (
                grpc.StatusCode.UNKNOWN,
                "Unexpected <class 'ValueError'>: boom",
            )

    run(story())


def test_an_exception_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    async def story() -> None:
        async with calling(unary_unary(fail)) as channel:
            await failure_of(channel.unary_unary(METHOD)(b""))

    run(story())
    assert [record.levelno for record in caplog.records] == [logging.ERROR]
    assert METHOD in caplog.text
    assert "ValueError: boom" in caplog.text.replace("\\n", "\n")


def test_a_response_that_is_none_is_an_error() -> None:
    async def forget(request: bytes, context: Context) -> None:
        pass

    handler = unary_unary(forget, response_serializer=kv_pb2.PutReply.SerializeToString)

    async def story() -> None:
        async with calling(handler) as channel:
            assert (await failure_of(channel.unary_unary(METHOD)(b""))).code() is grpc.StatusCode.UNKNOWN

    run(story())


def test_the_connection_lives_on_after_an_exception() -> None:
    async def fail_on_demand(request: bytes, context: Context) -> bytes:
        if request == b"fail":
            raise ValueError("boom")
        return context.peer().encode()

    async def story() -> None:
        async with calling(unary_unary(fail_on_demand)) as channel:
            call = channel.unary_unary(METHOD)
            before = await call(b"")
            await failure_of(call(b"fail"))
            assert await call(b"") == before

    run(story())


def test_a_method_that_a_servicer_leaves_out_is_unimplemented() -> None:
    async def story() -> None:
        server = RpcServer("127.0.0.1", 0, max_message_bytes=100)
        add_KvServiceServicer_to_server(KvServiceServicer(), server)
        async with running(server) as address, channel_to(address) as channel:
            error = await failure_of(KvServiceStub(channel).Get(kv_pb2.GetReq()))
            assert error.code() is grpc.StatusCode.UNIMPLEMENTED

    run(story())


def test_details_of_any_length_arrive() -> None:
    async def abort_at_length(request: bytes, context: Context) -> bytes:
        await context.abort(grpc.StatusCode.ABORTED, "ö" * 100_000)

    async def story() -> None:
        async with calling(unary_unary(abort_at_length)) as channel:
            error = await failure_of(channel.unary_unary(METHOD)(b""))
            assert error.code() is grpc.StatusCode.ABORTED
            assert str(error.details()).startswith("ööö")

    run(story())


def test_a_handler_that_awaits_what_somebody_else_cancelled_still_answers() -> None:
    async def await_cancelled(request: bytes, context: Context) -> bytes:
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        future.cancel()
        return await future

    async def story() -> None:
        async with calling(unary_unary(await_cancelled)) as channel:
            assert (await failure_of(channel.unary_unary(METHOD)(b""))).code() is grpc.StatusCode.CANCELLED

    run(story())
