"""The cost of a queue, and its attempts under cancellations and outages, on simulated time."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from meteora.client import Delete, Entry, LockLost, NoRoom, NotApplied, Put
from meteora.client.recipes.backlog import backlog_of
from tests.client.queue_cost import beside_paused_jobs, with_idle_workers
from tests.simulation.test_clients import forever, world  # noqa: F401  a fixture

# ruff: noqa: F811  the tests name that fixture


@pytest.mark.parametrize(("clients", "tasks", "work_seconds"), [(40, 1, 0), (40, 1, 3), (1, 40, 3)])
def test_idle_workers_add_few_writes(world, clients, tasks, work_seconds):
    """A lone worker needs four."""
    process, opened = world.process(), []

    async def use(client):
        if len(opened) < clients:
            opened.append(client)
            return await world.run(use, process)
        return await with_idle_workers(client, opened * tasks, "jobs/", work_seconds)

    async def story():
        assert (await world.run(use, process))["writes"] <= 8

    world.tell(story())


def test_take_reads_no_paused_job(world):
    async def use(client):
        assert (await beside_paused_jobs(client, "jobs/", 1_000))["keys read"] <= 2

    world.tell(world.run(use))


def test_take_that_is_cancelled_before_its_block_costs_no_attempt(world):
    async def use(client):
        await client.enqueue("jobs/", "")
        for step in range(1_000):
            with suppress(TimeoutError):
                async with asyncio.timeout(step / 4_000) as limit, client.take("jobs/", max_attempts=1):
                    if not limit.expired():
                        limit.reschedule(None)
                    return
            assert await client.keys("jobs/.claims/") == []
        pytest.fail("no block has begun")

    world.tell(world.run(use))


def test_outage_before_the_block_costs_no_attempt(world, monkeypatch):
    process, outages = world.process(), [30]

    async def use(client):
        write = client._calls.write

        async def is_cut_off_after_count(method, request, *arguments):
            response = await write(method, request, *arguments)
            if b'"attempts"' in request.SerializeToString() and outages:
                world.cut_off(process)
                asyncio.get_running_loop().call_later(outages.pop(), world.cluster.network.heal)
                await forever()
            return response

        await client.enqueue("jobs/", "")
        monkeypatch.setattr(client._calls, "write", is_cut_off_after_count)
        async with client.take("jobs/", wait_seconds=60, max_attempts=1):
            assert outages == []

    world.tell(world.run(use, process))


def test_job_that_is_always_cancelled_lets_others_pass(world):
    seen = []

    async def use(client):
        for value in ("slow", "quick"):
            await client.enqueue("jobs/", value)
        for _ in range(4):
            with suppress(TimeoutError):
                async with asyncio.timeout(1), client.take("jobs/") as job:
                    seen.append(job.item.text)
                    await forever()

    world.tell(world.run(use))
    assert seen == ["slow", "slow", "slow", "quick"]


@pytest.mark.parametrize("paused", [0, 100])
def test_waiting_tasks_get_jobs_after_an_outage_and_a_compaction(world, paused):
    process = world.process()

    async def take(client):
        async with client.take("jobs/", wait_seconds=100) as job:
            return job.item.text

    async def work(client):
        await beside_paused_jobs(client, "jobs/", paused)
        return await asyncio.gather(take(client), take(client))

    async def produce(client):
        for value in "ab":
            await client.enqueue("jobs/", value)
        await client.compact(await client.put("other", ""))

    async def story():
        working = world.start(work, process)
        await asyncio.sleep(10)
        world.cut_off(process)
        await asyncio.sleep(20)
        await world.run(produce)
        world.cluster.network.heal()
        assert sorted(await working) == ["a", "b"]

    world.tell(story())


@pytest.mark.parametrize("max_attempts", [None, 3])
def test_job_that_is_cancelled_while_it_puts_its_progress_lets_others_pass(world, max_attempts):
    seen = []

    async def use(client):
        for name in ("slow", "quick"):
            await client.put(f"jobs/{name}", "")
        for _ in range(4):
            with suppress(TimeoutError):
                async with asyncio.timeout(0.2), client.take("jobs/", max_attempts=max_attempts) as job:
                    seen.append(job.item.key)
                    for step in range(100_000):
                        await job.put(job.item.key, str(step))

    world.tell(world.run(use))
    assert seen == [*["jobs/slow"] * 3, "jobs/quick"]


async def put_without_answer(client, job):
    """Put the job's key, and cancel that after the cluster has got it."""
    putting = asyncio.create_task(job.put(job.item.key, "running"))
    await asyncio.sleep(1e-6)
    assert putting.cancel()
    while await client.get(job.item.key) != b"running":
        await asyncio.sleep(0.01)


@pytest.mark.parametrize("max_attempts", [None, 1])
@pytest.mark.parametrize("deletes_itself", [False, True])
def test_job_ends_after_its_put_was_cancelled(world, deletes_itself, max_attempts):
    async def use(client):
        await client.put("jobs/1", "")
        async with client.take("jobs/", max_attempts=max_attempts) as job:
            await put_without_answer(client, job)
            if deletes_itself:
                await job.transaction(Put("result", ""), Delete(job.item.key))
        assert await client.keys("jobs/") == []

    world.tell(world.run(use))


def test_job_keeps_its_count_if_a_put_follows_a_cancelled_one(world):
    async def use(client):
        await client.put("jobs/1", "")
        with suppress(ZeroDivisionError, LockLost):
            async with client.take("jobs/", max_attempts=1) as job:
                await put_without_answer(client, job)
                await job.put(job.item.key, "failed")
                raise ZeroDivisionError
        assert [each.text for each in await client.entries("jobs/")] == ["failed"]

    world.tell(world.run(use))


def test_same_value_from_another_writer_is_a_new_job(world):
    async def use(client):
        await client.put("jobs/1", "")
        with suppress(ZeroDivisionError):
            async with client.take("jobs/", max_attempts=1) as job:
                await put_without_answer(client, job)
                await client.put("jobs/1", "running")
                raise ZeroDivisionError
        assert await client.keys("jobs/") == ["jobs/1"]

    world.tell(world.run(use))


def test_jobs_that_find_no_room_let_others_pass(world):
    async def use(client):
        for value in [*["large"] * 5, "small"]:
            await client.enqueue("jobs/", value)
        for _ in range(40):
            with suppress(NoRoom):
                async with client.take("jobs/", max_attempts=1) as job:
                    if job.item.text == "small":
                        return
                    raise NoRoom("the store is full")
            await asyncio.sleep(1)
        pytest.fail("the small job has starved")

    world.tell(world.run(use))


def test_take_gives_up_a_job_that_has_vanished_without_an_event(world):
    """A restored etcd keeps its cluster id. Once it has passed its old revision, no watch can tell."""

    async def use(client):
        await beside_paused_jobs(client, "jobs/", 100)
        backlog_of(client._calls, b"jobs/").follower.state.add(Entry("jobs/gone", b"", 1, 1, 0))
        async with asyncio.timeout(2):
            with pytest.raises(TimeoutError):
                async with client.take("jobs/", wait_seconds=0):
                    pass

    world.tell(world.run(use))


def test_take_gives_up_if_rounding_leaves_its_clock_short(world):
    async def use(client):
        for step in range(1, 20):
            with pytest.raises(TimeoutError):
                async with client.take("jobs/", wait_seconds=step / 70):
                    pass

    world.tell(world.run(use))


@pytest.mark.parametrize("has_acquired", [False, True])
def test_no_job_begins_while_its_client_closes(world, has_acquired):
    begun = []

    async def close_after(seconds, client):
        async def hold():
            with suppress(LockLost):
                async with client.lock("running"):
                    entered.set()
                    await forever()

        async def work():
            with suppress(LockLost, NotApplied):
                async with client.take("jobs/", max_attempts=1):
                    begun.append("late" if closing.is_set() else "early")
                    await forever()

        await client.put("jobs/1", "")
        if has_acquired:
            await client.lock("acquired").acquire()
        entered, closing, holding = asyncio.Event(), asyncio.Event(), asyncio.create_task(hold())
        await entered.wait()
        working = asyncio.create_task(work())
        await asyncio.sleep(seconds)
        closing.set()
        await client.close()
        # A simulated client sends requests even after `close`.
        working.cancel()
        await asyncio.wait([holding, working])

    seconds = 1e-4
    while not begun:
        world.tell(world.run(partial(close_after, seconds)))
        seconds *= 1.1
    assert begun == ["early"]
