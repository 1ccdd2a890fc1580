"""Blocks of the asyncio client that stay open after the loss of their lease, on simulated time."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest

from meteora.client import LockLost
from tests.simulation.test_clients import TTL, suspend, world

__all__ = ["world"]

WARNING = "block is still running after losing its lease"


async def swallow(cancellations):
    """Ignore some cancellations, and return their times."""
    times = []
    for _ in range(cancellations):
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(2 * TTL)
            pytest.fail("the block was not cancelled")
        times.append(asyncio.get_running_loop().time())
    return times


def lose(world, body, locks=1, error=LockLost):
    """Run `body` under locks that get lost. Return the task's cancellation count, long after the blocks."""
    process, counts = world.process(), []

    async def hold(client):
        async with AsyncExitStack() as held:
            for number in range(locks):
                await held.enter_async_context(client.lock(f"lost-{number}", ttl_seconds=TTL))
            world.cut_off(process)
            await body(client, process)
            await asyncio.sleep(2 * TTL)

    async def use(client):
        with pytest.raises(error):
            await hold(client)
        await asyncio.sleep(2 * TTL)
        counts.append(asyncio.current_task().cancelling())

    world.tell(world.run(use, process))
    return counts[0]


def test_lost_block_is_cancelled_every_five_seconds(world):
    times = []

    async def body(*_):
        times.extend(await swallow(3))

    lose(world, body)
    assert [each - times[0] for each in times] == pytest.approx([0, 5, 10], abs=0.01)


@pytest.mark.parametrize("locks", [1, 2])
def test_cancellation_count_is_balanced_after_the_block(world, locks):
    assert lose(world, lambda *_: swallow(4), locks) == 0


def test_cancellation_by_the_program_passes_a_lost_block(world):
    async def body(*_):
        await swallow(3)
        asyncio.current_task().cancel()

    assert lose(world, body, error=asyncio.CancelledError) == 1


def test_block_that_closed_its_client_is_cancelled_again(world):
    async def body(client, _):
        await client.close()
        await swallow(3)

    assert lose(world, body) == 0


def test_stall_does_not_shorten_the_time_for_cleanup(world, caplog):
    cleaned = []

    async def body(_, process):
        world.loop.call_in(world.loop.outside, 0.0, process.pause)
        world.loop.call_in(world.loop.outside, 2 * TTL, process.resume)
        try:
            await asyncio.sleep(3 * TTL)
        finally:
            cleaned.append(await asyncio.sleep(4.9, True))

    lose(world, body)
    assert cleaned
    assert WARNING not in caplog.text


def test_shielded_cleanup_outlasts_a_lost_block(world):
    cleanups = []

    async def body(*_):
        await swallow(1)
        cleanups.append(asyncio.create_task(asyncio.sleep(TTL, "done")))
        await asyncio.shield(cleanups[0])

    lose(world, body)
    assert cleanups[0].result() == "done"


def test_suspend_during_a_renewal_cancels_the_block(world):
    async def body(_, process):
        await asyncio.sleep(0.4 * TTL)
        await suspend(world, process, TTL)
        await asyncio.sleep(0.3)
        pytest.fail("the block goes on")

    lose(world, body)
