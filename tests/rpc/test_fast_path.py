"""Methods that are on the fast path: their handlers run without a task."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc
import pytest

from meteora.fairness import RESERVE_SHARE
from meteora.rpc.host import Parts, RpcServer, admission
from meteora.rpc.wire.status import CallFailed, StatusCode
from tests.polling import until
from tests.rpc.http2_client import framed, http2_client
from tests.rpc.probe import (
    MAX_MESSAGE_BYTES,
    METHOD,
    NAME,
    SERVICE,
    Context,
    channel_to,
    failure_of,
    register,
    run,
    running,
    unary_unary,
)

SHORT_SECONDS = 0.2
LONG_SECONDS = 3600.0


def bent() -> CallFailed:
    return CallFailed(StatusCode.DATA_LOSS, "all bent", (("what", "bent"),))


async def handle(request: bytes, context: Context) -> bytes:
    return b"handled"


class Probe:
    """A method that leaves its calls waiting, and answers them as the test wants."""

    def __init__(self) -> None:
        self.waiting: list[asyncio.Future[bytes]] = []
        self.timeouts: list[float | None] = []
        self.refuses: Exception | None = None

    async def serve(self, message: bytes, headers: object, timeout_seconds: float | None, _: object) -> bytes | Parts:
        if self.refuses is not None:
            raise self.refuses
        self.timeouts.append(timeout_seconds)
        self.waiting.append(asyncio.get_running_loop().create_future())
        return await self.finish(await self.waiting[-1])

    async def finish(self, outcome: bytes) -> bytes | Parts:
        return b"direct " + outcome

    def server(self) -> RpcServer:
        server = RpcServer("127.0.0.1", 0, max_message_bytes=MAX_MESSAGE_BYTES)
        register(server, unary_unary(handle))
        server.add_fast_methods(SERVICE, {NAME: self.serve})
        return server


@asynccontextmanager
async def calling(probe: Probe) -> AsyncIterator[grpc.aio.Channel]:
    async with running(probe.server()) as address, channel_to(address) as channel:
        yield channel


def called(channel: grpc.aio.Channel, **options: Any) -> asyncio.Future[bytes]:
    return asyncio.ensure_future(channel.unary_unary(METHOD)(b"request", **options))


def test_the_answer_is_what_comes_of_the_future() -> None:
    async def story() -> None:
        probe = Probe()
        async with calling(probe) as channel:
            call = called(channel)
            await until(lambda: probe.waiting)
            probe.waiting[0].set_result(b"answer")
            assert await call == b"direct answer"

    run(story())


def test_long_answer_arrives_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story() -> None:
        probe = Probe()
        monkeypatch.setattr(probe, "finish", lambda outcome: asyncio.sleep(0, Parts((outcome, b"", outcome))))
        async with calling(probe) as channel:
            call = called(channel)
            await until(lambda: probe.waiting)
            probe.waiting[0].set_result(b"part" * 5_000)
            assert await call == b"part" * 10_000

    run(story())


def test_response_may_need_several_futures() -> None:
    async def story() -> None:
        probe = Probe()
        second: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        server = probe.server()

        async def finish(first: bytes) -> bytes:
            return first + await second

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(probe, "finish", finish)
            async with running(server) as address, channel_to(address) as channel:
                call = called(channel)
                await until(lambda: probe.waiting)
                probe.waiting[0].set_result(b"one ")
                await until(lambda: server.call_counts)
                # A server that stops waits for the second one as well.
                stopping = asyncio.create_task(server.stop(LONG_SECONDS))
                assert (await failure_of(called(channel))).code() is grpc.StatusCode.UNAVAILABLE
                second.set_result(b"two")
                assert await call == b"one two"
                await stopping

    run(story())


def test_method_gets_its_headers_and_may_answer_at_once() -> None:
    async def story() -> None:
        server = RpcServer("127.0.0.1", 0, max_message_bytes=MAX_MESSAGE_BYTES)
        register(server, unary_unary(handle))

        async def method(message: bytes, headers: dict[bytes, bytes], *_: object) -> bytes:
            return message + headers.get(b"id", b"")

        server.add_fast_methods(SERVICE, {NAME: method})
        async with running(server) as address, channel_to(address) as channel:
            answers = [await called(channel, metadata=each) for each in ([("id", "1")], [("id", "2")], [])]
        assert answers == [b"request1", b"request2", b"request"]

    run(story())


def test_the_method_is_told_how_long_the_client_waits() -> None:
    async def story() -> None:
        probe = Probe()
        async with calling(probe) as channel:
            calls = [called(channel), called(channel, timeout=LONG_SECONDS)]
            await until(lambda: len(probe.waiting) == len(calls))
            for waiting in probe.waiting:
                waiting.set_result(b"")
            await asyncio.gather(*calls)
            without, with_one = sorted(probe.timeouts, key=bool)
            assert without is None
            assert with_one is not None
            assert LONG_SECONDS / 2 < with_one < LONG_SECONDS * 1.01

    run(story())


def test_compressed_request_goes_to_the_handler() -> None:
    async def story() -> None:
        probe = Probe()
        async with calling(probe) as channel:
            call = channel.unary_unary(METHOD)(b"request" * 100, compression=grpc.Compression.Gzip)
            assert (await call, probe.waiting) == (b"handled", [])

    run(story())


def test_long_requests_count_until_they_are_answered() -> None:
    async def story() -> None:
        probe = Probe()
        server = probe.server()
        most_bytes = admission.MAX_BYTES + admission.MAX_BYTES // RESERVE_SHARE
        server._application.running.admission.enter(most_bytes - 3 * admission.LONG_BYTES)
        async with running(server) as address, channel_to(address) as channel:
            for _ in range(2):
                first = asyncio.ensure_future(channel.unary_unary(METHOD)(bytes(2 * admission.LONG_BYTES)))
                await until(lambda: probe.waiting)
                error = await failure_of(channel.unary_unary(METHOD)(bytes(2 * admission.LONG_BYTES)))
                assert error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
                probe.waiting.pop().set_result(b"")
                await first

    run(story())


def test_failed_call_that_its_client_gives_up_is_not_kept() -> None:
    async def story() -> None:
        probe = Probe()
        probe.refuses = bent()
        server = probe.server()
        async with running(server) as address, http2_client(address) as client:
            client.give_up(client.send(framed(b"request")))
            assert (await client.request(framed(b"request"))).grpc_status == 15
            (counts,) = server.call_counts.values()
            await until(lambda: not server.pressure.requests)
            assert counts.measured == {}

    run(story())


def test_a_deadline_that_has_passed_is_answered_without_the_method() -> None:
    async def story() -> None:
        probe = Probe()
        async with running(probe.server()) as address, http2_client(address) as client:
            assert (await client.request(framed(b""), grpc_timeout="0n")).grpc_status == 4
            assert probe.waiting == []

    run(story())


def test_short_deadline_ends_the_call_and_its_future() -> None:
    async def story() -> None:
        probe = Probe()
        async with running(probe.server()) as address, http2_client(address) as client:
            assert (await client.request(framed(b""), grpc_timeout="5m")).grpc_status == 4
            assert probe.timeouts == [0.005]
            assert probe.waiting[0].cancelled()

    run(story())


def test_a_deadline_that_makes_no_sense_is_an_error() -> None:
    async def story() -> None:
        probe = Probe()
        async with running(probe.server()) as address, http2_client(address) as client:
            assert (await client.request(framed(b""), grpc_timeout="soon")).grpc_status == 13
            assert probe.waiting == []

    run(story())


@pytest.mark.parametrize("is_late", [False, True], ids=["at once", "by the future"])
def test_status_that_the_handler_raises_ends_the_call(is_late: bool) -> None:
    async def story() -> None:
        probe = Probe()
        probe.refuses = None if is_late else bent()
        async with calling(probe) as channel:
            call = called(channel)
            if is_late:
                await until(lambda: probe.waiting)
                probe.waiting[0].set_exception(bent())
            error = await failure_of(call)
            assert (error.code(), error.details()) == (grpc.StatusCode.DATA_LOSS, "all bent")
            assert error.trailing_metadata()["what"] == "bent"

    run(story())


def test_other_error_of_the_handler_is_unknown() -> None:
    async def story() -> None:
        probe = Probe()
        probe.refuses = ZeroDivisionError("so what")
        async with calling(probe) as channel:
            error = await failure_of(called(channel))
            assert error.code() is grpc.StatusCode.UNKNOWN
            assert error.details() == "Unexpected <class 'ZeroDivisionError'>: so what"

    run(story())


def test_the_future_is_cancelled_when_the_client_cancels() -> None:
    async def story() -> None:
        probe = Probe()
        async with calling(probe) as channel:
            call = called(channel)
            await until(lambda: probe.waiting)
            call.cancel()
            await until(probe.waiting[0].cancelled)

    run(story())


def test_a_future_that_somebody_else_cancelled_ends_the_call_too() -> None:
    async def story() -> None:
        probe = Probe()
        async with calling(probe) as channel:
            call = channel.unary_unary(METHOD)(b"")
            await until(lambda: probe.waiting)
            probe.waiting[0].cancel()
            assert await call.code() is grpc.StatusCode.CANCELLED

    run(story())


def test_calls_may_end_within_the_grace_of_a_server_that_stops() -> None:
    async def story() -> None:
        probe = Probe()
        server = probe.server()
        async with running(server) as address, channel_to(address) as channel:
            call = called(channel)
            await until(lambda: probe.waiting)
            stopping = asyncio.create_task(server.stop(LONG_SECONDS))
            assert (await failure_of(called(channel))).code() is grpc.StatusCode.UNAVAILABLE
            assert not stopping.done()
            probe.waiting[0].set_result(b"answer")
            await stopping
            assert await call == b"direct answer"

    run(story())


def test_calls_end_after_the_grace_of_a_server_that_stops() -> None:
    async def story() -> None:
        probe = Probe()
        server = probe.server()
        async with running(server) as address, channel_to(address) as channel:
            call = called(channel)
            await until(lambda: probe.waiting)
            await server.stop(SHORT_SECONDS)
            assert probe.waiting[0].cancelled()
            error = await failure_of(call)
            assert (error.code(), error.details()) == (grpc.StatusCode.UNAVAILABLE, "the server is stopping")

    run(story())


@pytest.mark.parametrize("ending", ["answer", "error", "cancellation"])
def test_call_that_has_ended_is_kept_nowhere(ending: str) -> None:
    async def story() -> None:
        probe = Probe()
        server = probe.server()
        async with running(server) as address, channel_to(address) as channel:
            call = called(channel)
            await until(lambda: probe.waiting)
            assert len(server._application.running.fast_calls) == 1
            if ending == "answer":
                probe.waiting[0].set_result(b"")
            elif ending == "error":
                probe.waiting[0].set_exception(bent())
            else:
                call.cancel()
            await asyncio.gather(call, return_exceptions=True)
            await until(lambda: not server._application.running.fast_calls)

    run(story())


def test_handler_that_needs_a_task_fails_and_is_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def finish(outcome: bytes) -> bytes:
        async with asyncio.timeout(LONG_SECONDS):
            return await asyncio.sleep(0, outcome)

    async def story() -> None:
        probe = Probe()
        monkeypatch.setattr(probe, "finish", finish)
        async with calling(probe) as channel:
            call = called(channel)
            await until(lambda: probe.waiting)
            probe.waiting[0].set_result(b"")
            assert "inside a task" in str((await failure_of(call)).details())

    run(story())
    assert "handler failed" in caplog.text
