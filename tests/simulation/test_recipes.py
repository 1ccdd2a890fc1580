"""Keys that expire and jobs that fail, on simulated time."""

import asyncio
from contextlib import suppress
from itertools import pairwise

import pytest

from meteora.client import OutcomeUnknown, Put
from meteora.client.core.etcd_methods import LEASE_KEEP_ALIVE, TRANSACTION
from tests.simulation.test_clients import world  # noqa: F401  a fixture

# ruff: noqa: F811  the tests name that fixture

SERVER_SECONDS = 0.5
"""For the leader to notice the end of a lease, and for the event to arrive."""


async def lifetime(world, client, key, ttl_seconds):
    """Put a key, and return the seconds from the return of the put to the key's end."""
    revision = await client.put(key, "", ttl_seconds=ttl_seconds)
    put_at = world.loop.now
    async with client.watch(key, after=revision) as changes:
        assert (await anext(changes)).entry is None
    return world.loop.now - put_at


@pytest.mark.parametrize("ttl_seconds", [0.2, 5, 7.5, 130])
def test_key_expires_neither_early_nor_much_later(world, monkeypatch, ttl_seconds):
    async def use(client):
        call = client._calls.call

        async def never_renews(method, *arguments, **options):
            assert method is not LEASE_KEEP_ALIVE
            return await call(method, *arguments, **options)

        monkeypatch.setattr(client._calls, "call", never_renews)
        lives = []
        for number in range(20):
            lives.append(asyncio.create_task(lifetime(world, client, f"key/{number}", ttl_seconds)))
            await asyncio.sleep(0.17)
        seconds = await asyncio.gather(*lives)
        assert ttl_seconds <= min(seconds)
        assert max(seconds) < ttl_seconds + max(2, ttl_seconds / 16) + SERVER_SECONDS

    world.tell(world.run(use))


@pytest.mark.parametrize("delay_seconds", [3, 8], ids=["lease runs low", "lease has ended"])
def test_slow_put_does_not_shorten_the_life_of_its_key(world, monkeypatch, delay_seconds):
    async def use(client):
        write, delays = client._calls.write, [delay_seconds]

        async def slow(method, *arguments):
            if method is TRANSACTION and delays:
                await asyncio.sleep(delays.pop())
            return await write(method, *arguments)

        monkeypatch.setattr(client._calls, "write", slow)
        assert await lifetime(world, client, "slow", 5) >= 5

    world.tell(world.run(use))


def test_slow_transaction_puts_only_its_unchanged_expiring_keys_again(world, monkeypatch):
    async def use(client):
        write, delays = client._calls.write, [3]

        async def answers_late(method, *arguments):
            response = await write(method, *arguments)
            if method is TRANSACTION and delays:
                await asyncio.sleep(delays.pop())
                await client.put("changed", "other")
                await client.delete("job")
            return response

        monkeypatch.setattr(client._calls, "write", answers_late)
        await client.transaction(Put("job", ""), Put("changed", "", ttl_seconds=5), Put("seen", "", ttl_seconds=5))
        await asyncio.sleep(4.9)
        assert {each.key: each.text for each in await client.entries("")} == {"changed": "other", "seen": ""}

    world.tell(world.run(use))


def test_put_does_not_succeed_if_its_key_has_expired_before_the_answer(world, monkeypatch):
    async def use(client):
        write, delays = client._calls.write, [8]

        async def answers_late(method, *arguments):
            response = await write(method, *arguments)
            if method is TRANSACTION and delays:
                await asyncio.sleep(delays.pop())
            return response

        monkeypatch.setattr(client._calls, "write", answers_late)
        with pytest.raises(OutcomeUnknown, match="expired"):
            await client.put("once", "", if_absent=True, ttl_seconds=5)

    world.tell(world.run(use))


def test_pause_of_a_failing_job_doubles_for_all_workers(world):
    begun_at = []

    async def work(client):
        with suppress(TimeoutError):
            while True:
                with suppress(ZeroDivisionError):
                    async with client.take("jobs/", wait_seconds=40, max_attempts=5):
                        begun_at.append(world.loop.now)
                        raise ZeroDivisionError

    async def story():
        key = await world.run(lambda client: client.enqueue("jobs/", "poison"))
        await asyncio.gather(*(world.start(work) for _ in range(3)))
        (left,) = await world.run(lambda client: client.entries("jobs/"))
        assert left.key.startswith(f"jobs/.claims/#failed/{key.removeprefix('jobs/')}@")
        assert left.text == "poison"

    world.tell(story())
    assert [int(later - earlier) for earlier, later in pairwise(begun_at)] == [2, 4, 8, 16]


def test_job_that_kills_its_workers_is_set_aside(world):
    attempts = []

    async def die(client, process):
        async with client.take("deadly/", ttl_seconds=2, max_attempts=2):
            attempts.append(process)
            world.cut_off(process)
            await asyncio.Event().wait()

    async def find_none(client):
        with pytest.raises(TimeoutError):
            async with client.take("deadly/", wait_seconds=20, max_attempts=2):
                pass
        assert [("#failed" in entry.key, entry.text) for entry in await client.entries("deadly/")] == [(True, "deadly")]

    async def story():
        await world.run(lambda client: client.put("deadly/1", "deadly"))
        for process in (world.process(), world.process()):
            await asyncio.gather(
                world.start(lambda client, it=process: die(client, it), process), return_exceptions=True
            )
        await world.run(find_none)

    world.tell(story())
    assert len(attempts) == 2


def test_lost_answer_to_the_count_of_attempts_costs_no_attempt(world, monkeypatch):
    async def use(client):
        write, errors = client._calls.write, [OutcomeUnknown("as if the leader of an etcd had failed")]

        async def loses_answer(method, request, *arguments):
            response = await write(method, request, *arguments)
            if method is TRANSACTION and b"#attempts/" in request.success[0].request_put.key and errors:
                raise errors.pop()
            return response

        await client.enqueue("jobs/", "only once")
        monkeypatch.setattr(client._calls, "write", loses_answer)
        async with client.take("jobs/", wait_seconds=20, max_attempts=1) as job:
            assert (job.item.text, errors) == ("only once", [])

    world.tell(world.run(use))


def test_waiting_lead_stops_during_an_outage(world):
    process = world.process()

    async def use(client):
        stop = asyncio.Event()
        world.cut_off(process)
        asyncio.get_running_loop().call_later(1, stop.set)
        assert await client.lead("outage", pytest.fail, stop=stop) is None

    world.tell(world.run(use, process))
