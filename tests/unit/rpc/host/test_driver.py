"""The driver runs a coroutine as a task does: each story runs on both."""

import asyncio
import gc
import weakref
from collections.abc import Awaitable, Callable

import pytest

from meteora.rpc.host import Driver

Cancel = Callable[[], object]
Start = Callable[[Callable[[], Awaitable[object]]], Awaitable[tuple[Cancel, asyncio.Future[object]]]]


@pytest.fixture(params=["driver", "task"])
def start(request: pytest.FixtureRequest) -> Start:
    """Run work until it waits. Return the function that cancels it, and the future of its result or error."""

    async def begin(work: Callable[[], Awaitable[object]]) -> tuple[Cancel, asyncio.Future[object]]:
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[object] = loop.create_future()

        async def run() -> None:
            try:
                ended.set_result(await work())
            except (KeyError, asyncio.CancelledError) as error:
                ended.set_result(type(error))

        runner = Driver() if request.param == "driver" else loop.create_task(run())
        if isinstance(runner, Driver):
            loop.call_soon(runner.start, run())
        await asyncio.sleep(0)
        return runner.cancel, ended

    return begin


def test_coroutine_resumes_with_each_result_and_error(start: Start) -> None:
    async def story() -> None:
        first, second = asyncio.Future[int](), asyncio.Future[int]()
        results = []

        async def work() -> None:
            results.append(await first)
            await asyncio.sleep(0)
            await second

        _, ended = await start(work)
        first.set_result(1)
        second.set_exception(KeyError())
        assert (await ended, results) == (KeyError, [1])

    asyncio.run(story())


def test_two_coroutines_may_await_one_future(start: Start) -> None:
    async def story() -> None:
        shared = asyncio.Future[int]()
        (_, one), (_, other) = await start(lambda: shared), await start(lambda: shared)
        shared.set_result(1)
        assert (await one, await other) == (1, 1)

    asyncio.run(story())


@pytest.mark.parametrize("is_done", [False, True])
def test_cancellation_is_raised_at_the_await(start: Start, is_done: bool) -> None:
    async def story() -> None:
        awaited = asyncio.Future[int]()
        cancel, ended = await start(lambda: awaited)
        if is_done:
            awaited.set_result(1)
        cancel()
        assert (await ended, awaited.cancelled()) == (asyncio.CancelledError, not is_done)

    asyncio.run(story())


def test_coroutine_that_cancels_itself_ends_at_its_next_await(start: Start) -> None:
    async def story() -> None:
        first, second = asyncio.Future[Cancel](), asyncio.Future[None]()

        async def work() -> None:
            (await first)()
            await second

        cancel, ended = await start(work)
        first.set_result(cancel)
        assert (await ended, second.cancelled()) == (asyncio.CancelledError, True)

    asyncio.run(story())


def test_cancelled_coroutine_may_wait_again(start: Start) -> None:
    async def story() -> None:
        async def work() -> object:
            try:
                return await asyncio.sleep(0)
            except asyncio.CancelledError:
                return await asyncio.sleep(0, "cleaned up")

        cancel, ended = await start(work)
        cancel()
        assert await ended == "cleaned up"

    asyncio.run(story())


def test_error_of_a_future_leaves_no_work_to_the_garbage_collector(start: Start) -> None:
    """From Python 3.12 on, the traceback reaches the frame that has resumed the coroutine."""

    async def story() -> None:
        futures = [asyncio.Future[None]()]
        failed = weakref.ref(futures[0])
        asyncio.get_running_loop().call_later(0, futures[0].set_exception, KeyError())
        _, ended = await start(futures.pop)
        assert (await ended, failed()) == (KeyError, None)

    gc.disable()
    try:
        asyncio.run(story())
    finally:
        gc.enable()
