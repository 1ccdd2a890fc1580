"""How one of several addresses of a name is connected to. The addresses are of this machine's loopback network."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

import pytest
import uvloop

from meteora.http2 import dialling
from meteora.http2.dialling import connect_protocol, first_to_connect, interleave_families

HOSTS = ("127.0.0.1", "127.0.0.2", "127.0.0.3")

V4, V6 = socket.AF_INET, socket.AF_INET6

Loops = Callable[[Coroutine[Any, Any, None]], None]


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Loops:
    def run_in_loop(story: Coroutine[Any, Any, None]) -> None:
        with asyncio.Runner(loop_factory=request.param) as runner:
            runner.run(story)

    return run_in_loop


def all_hosts(port: int) -> list[tuple[int, Any]]:
    return [(V4, (host, port)) for host in HOSTS]


@asynccontextmanager
async def deaf(host: str, port: int) -> AsyncIterator[None]:
    """An address that answers no attempt to connect: the queue of its listener is full."""
    with socket.create_server((host, port), backlog=0) as listener:
        waiting = [socket.socket() for _ in range(3)]
        for each in waiting:
            each.setblocking(False)
            each.connect_ex(listener.getsockname())
        try:
            yield
        finally:
            for each in waiting:
                each.close()


def port_of(listener: socket.socket) -> int:
    port: int = listener.getsockname()[1]
    return port


async def ensure_connected_to(listener: socket.socket) -> None:
    """Of all hosts, at the port of `listener`, it is this one that is connected to."""
    with await first_to_connect(all_hosts(port_of(listener))) as connected:
        assert connected.getpeername() == listener.getsockname()


def test_an_address_that_refuses_is_followed_by_the_next_one(run: Loops) -> None:
    async def story() -> None:
        with (
            socket.create_server((HOSTS[2], 0)) as listener,
            await first_to_connect(all_hosts(port_of(listener))) as connected,
        ):
            assert connected.getpeername() == listener.getsockname()

    run(story())


def test_an_address_that_is_silent_holds_up_no_other(
    run: Loops, no_leaked_tasks: Callable[[], AbstractAsyncContextManager[None]]
) -> None:
    async def story() -> None:
        with socket.create_server((HOSTS[1], 0)) as listener:
            async with deaf(HOSTS[0], port_of(listener)), no_leaked_tasks():
                await ensure_connected_to(listener)

    run(story())


def test_a_slow_address_is_still_taken_if_no_other_connects(run: Loops, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dialling, "ATTEMPT_DELAY_SECONDS", 0.0)

    async def story() -> None:
        with (
            socket.create_server((HOSTS[0], 0)) as listener,
            await first_to_connect(all_hosts(port_of(listener))) as connected,
        ):
            assert connected.getpeername() == listener.getsockname()

    run(story())


def test_a_name_none_of_whose_addresses_answers_is_an_error(run: Loops) -> None:
    async def story() -> None:
        with socket.create_server((HOSTS[0], 0)) as listener:
            port = port_of(listener)
        with pytest.raises(ConnectionRefusedError):
            await first_to_connect(all_hosts(port))

    run(story())


def test_a_given_up_attempt_leaves_nothing(
    run: Loops, no_leaked_tasks: Callable[[], AbstractAsyncContextManager[None]]
) -> None:
    async def story() -> None:
        with socket.create_server((HOSTS[1], 0)) as listener:
            port = port_of(listener)
        async with deaf(HOSTS[0], port), deaf(HOSTS[1], port), deaf(HOSTS[2], port), no_leaked_tasks():
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.1):
                    await first_to_connect(all_hosts(port))

    run(story())


def test_all_reasons_are_told_if_they_differ() -> None:
    refused, unreachable = ConnectionRefusedError(111, "Connection refused"), OSError(101, "Network is unreachable")
    assert str(dialling.cause_of([unreachable, refused, refused])) == "Network is unreachable; Connection refused"


def test_families_take_turns_and_no_address_comes_twice() -> None:
    found = [(V6, "a"), (V6, "b"), (V6, "a"), (V6, "c"), (V4, "d"), (V4, "e")]
    assert interleave_families(found) == [(V6, "a"), (V4, "d"), (V6, "b"), (V4, "e"), (V6, "c")]


def test_protocol_hears_of_the_end_if_its_dialler_is_cancelled(run: Loops) -> None:
    class Cancelled(asyncio.Protocol):
        is_lost = False

        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            attempt.cancel()

        def connection_lost(self, exc: Exception | None) -> None:
            self.is_lost = True

    protocol = Cancelled()

    async def story() -> None:
        nonlocal attempt
        with socket.create_server((HOSTS[0], 0)) as listener:
            connected = await first_to_connect([(V4, listener.getsockname())])
            attempt = asyncio.create_task(connect_protocol(protocol, connected))
            await asyncio.wait([attempt])
            assert attempt.cancelled()
            assert protocol.is_lost

    attempt: asyncio.Task[None]
    run(story())


def test_socket_forgets_its_descriptor_if_its_dialler_is_cancelled(run: Loops) -> None:
    """Else it closes that number again when it is collected, and another file may have the number by then."""

    async def story() -> None:
        with socket.create_server((HOSTS[0], 0)) as listener:
            connected = await first_to_connect([(V4, listener.getsockname())])
            attempt = asyncio.create_task(connect_protocol(asyncio.Protocol(), connected))
            asyncio.get_running_loop().call_soon(attempt.cancel)
            await asyncio.wait([attempt])
            assert attempt.cancelled()
            assert connected.detach() == -1

    run(story())
