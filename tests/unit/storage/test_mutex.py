"""Whose mutex it is."""

import asyncio
from collections.abc import Awaitable, Callable

from meteora.storage.mutex import Mutex


def with_mutex(story: Callable[[Mutex], Awaitable[None]]) -> None:
    async def run() -> None:
        await story(Mutex())

    asyncio.run(asyncio.wait_for(run(), 10))


def test_free_mutex_is_taken_at_once_and_only_once() -> None:
    mutex = Mutex()
    assert (mutex.try_take(), mutex.try_take()) == (True, False)
    mutex.release()
    assert mutex.try_take()


def test_waiters_get_the_mutex_in_their_order() -> None:
    async def story(mutex: Mutex) -> None:
        order: list[int] = []

        async def take(number: int) -> None:
            async with mutex:
                order.append(number)
                await asyncio.sleep(0)

        await asyncio.gather(*(take(number) for number in range(5)))
        assert order == list(range(5))

    with_mutex(story)


def test_later_caller_cannot_overtake_a_waiter() -> None:
    async def story(mutex: Mutex) -> None:
        mutex.try_take()
        waiting = asyncio.ensure_future(mutex.__aenter__())
        await asyncio.sleep(0)
        mutex.release()
        assert not mutex.try_take()
        await waiting

    with_mutex(story)


def test_cancelled_waiter_is_skipped() -> None:
    async def story(mutex: Mutex) -> None:
        mutex.try_take()
        waiting = [asyncio.ensure_future(mutex.__aenter__()) for _ in range(2)]
        await asyncio.sleep(0)
        waiting[0].cancel()
        mutex.release()
        await waiting[1]

    with_mutex(story)


def test_waiter_cancelled_at_the_release_passes_the_mutex_on() -> None:
    async def story(mutex: Mutex) -> None:
        mutex.try_take()
        waiting = [asyncio.ensure_future(mutex.__aenter__()) for _ in range(2)]
        await asyncio.sleep(0)
        mutex.release()
        waiting[0].cancel()
        await waiting[1]
        mutex.release()
        assert mutex.try_take()

    with_mutex(story)
