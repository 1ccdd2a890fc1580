"""Queues of jobs."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, suppress
from functools import partial
from random import Random

import pytest

from meteora.client import AsyncClient, Client, Conflict, Delete, LockLost, Put, absent
from tests.client.conftest import PATIENT_SECONDS
from tests.client.queue_cost import beside_paused_jobs


def test_each_job_is_done_once(run, endpoints, no_leaked_tasks):
    async def scenario(client):
        # The names contain one another, and could not be the names of locks.
        jobs = {f"jobs/{name}": name for number in range(10) for name in (str(number), f"{number}/x")}
        done = Counter()

        async def work(worker):
            while True:
                async with worker.take("jobs/") as job:
                    done[job.item.key, job.item.text] += 1

        async with no_leaked_tasks(), AsyncClient(endpoints) as other:
            workers = [asyncio.create_task(work(each)) for each in (client, client, other)]
            for key, name in jobs.items():
                await client.put(key, name)
            while await client.entries("jobs/"):
                await asyncio.sleep(0.01)
            for worker in workers:
                worker.cancel()
            await asyncio.wait(workers)
        assert done == dict.fromkeys(jobs.items(), 1)

    run(scenario)


def test_job_that_failed_is_left_to_others(run):
    async def scenario(client):
        await client.put("failed/1", "x")

        async def fail():
            async with client.take("failed/"):
                raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            await fail()
        async with client.take("failed/") as job:
            assert job.item.key == "failed/1"

    run(scenario)


def test_job_that_has_changed_its_entry_is_deleted(run):
    async def scenario(client):
        await client.put("changed/1", "x")
        async with client.take("changed/") as job:
            await job.put(job.item.key, "half done")
        assert await client.entries("changed/") == []

    run(scenario)


def test_job_that_was_put_anew_meanwhile_is_done_again(run):
    async def scenario(client):
        await client.put("anew/1", "first")
        for expected in ("first", "second"):
            async with client.take("anew/") as job:
                assert job.item.text == expected
                if expected == "first":
                    await client.put("anew/1", "second")
        assert await client.entries("anew/") == []

    run(scenario)


async def drain(client, prefix, **options):
    """Do all free jobs, and return their values."""
    done = []
    with suppress(TimeoutError):
        while True:
            async with client.take(prefix, wait_seconds=0, **options) as job:
                done.append(job.item.text)
    return done


@pytest.mark.parametrize("page_keys", [500, 3])
def test_jobs_come_in_the_order_of_their_creation(endpoints, monkeypatch, page_keys):
    monkeypatch.setattr("meteora.client.recipes.queue_listing.PAGE_KEYS", page_keys)
    prefix, random = f"order{page_keys}/", Random(1)

    # Each request has a time limit. One for all hundred would depend on the machine's load.
    connect = partial(Client, endpoints, timeout_seconds=PATIENT_SECONDS)
    with connect() as client, connect() as other:
        for number in range(20):
            if number % 4:
                # Some names sort before the claims, and some after them.
                client.put(f"{prefix}{random.choice('!az')}{random.random()}", str(number))
            else:
                client.enqueue(prefix, str(number))
        done = []
        for _ in range(20):
            with random.choice([client, other]).take(prefix, ttl_seconds=600, wait_seconds=0) as job:
                done.append(int(job.item.text))
    assert done == list(range(20))


def test_queue_that_is_too_long_to_sort_goes_by_name(run, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.queue_listing.PAGE_KEYS", 1)
    monkeypatch.setattr("meteora.client.recipes.queue_listing.MAX_SORTED_KEYS", 2)

    async def scenario(client):
        for name in "dcba":
            await client.put(f"long/{name}", name)
        assert await drain(client, "long/") == list("abdc")

    run(scenario)


def test_take_finds_a_job_behind_a_page_of_claimed_ones(run, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.queue_listing.PAGE_KEYS", 1)

    async def scenario(client):
        for number in range(3):
            await client.enqueue("behind/", str(number))
        async with client.take("behind/"), client.take("behind/"):
            assert await drain(client, "behind/") == ["2"]

    run(scenario)


@pytest.mark.parametrize("page_keys", [500, 1])
def test_take_tells_the_keys_of_locks_from_jobs_with_such_names(run, monkeypatch, page_keys):
    """etcd 3.7 lists keys without their leases."""
    monkeypatch.setattr("meteora.client.recipes.queue_listing.PAGE_KEYS", page_keys)
    prefix = f"locked{page_keys}/"

    async def scenario(client):
        async with AsyncExitStack() as held:
            await client.put(f"{prefix}plain/1f", "plain")
            locks = [await held.enter_async_context(client.lock(f"{prefix}lock{number}")) for number in range(10)]
            await client.put(f"{prefix}leased/1f", "leased", lease=locks[0])
            assert await drain(client, prefix) == ["plain", "leased"]
            assert await client.keys(prefix) == [lock.key for lock in locks]

    run(scenario)


@pytest.mark.parametrize("wait_seconds", [0, 0.05])
def test_take_gives_up_on_an_empty_queue(run, wait_seconds):
    async def scenario(client):
        with pytest.raises(TimeoutError):
            async with client.take("empty/", wait_seconds=wait_seconds):
                pass

    run(scenario)


def test_job_that_succeeds_at_last_leaves_no_key(run):
    async def scenario(client):
        await client.enqueue("last/", "x")
        with suppress(ZeroDivisionError):
            async with client.take("last/", max_attempts=2):
                raise ZeroDivisionError
        async with client.take("last/", max_attempts=2):
            pass
        assert [entry for entry in await client.entries("last/") if entry.value] == []

    run(scenario)


def test_jobs_of_one_name_are_all_set_aside_and_can_be_taken(run):
    async def scenario(client):
        for value in ("first", "second"):
            await client.put("aside/1", value)
            with suppress(ZeroDivisionError):
                async with client.take("aside/", max_attempts=1):
                    raise ZeroDivisionError
        assert await drain(client, "aside/") == []
        assert await drain(client, "aside/.claims/#failed/") == ["first", "second"]

    run(scenario)


def test_job_that_was_put_anew_is_not_set_aside(run):
    async def scenario(client):
        await client.put("repaired/1", "broken")
        with suppress(ZeroDivisionError):
            async with client.take("repaired/", max_attempts=1):
                await client.put("repaired/1", "repaired")
                raise ZeroDivisionError
        async with client.take("repaired/", max_attempts=1) as job:
            assert job.item.text == "repaired"

    run(scenario)


def test_no_recipe_takes_the_keys_of_another_for_data(run):
    async def scenario(client):
        async with client.lease() as lease, client.mirror("mixed/") as mirror, client.shared("mixed/") as shared:
            # The second is no claim, although it looks like one.
            await client.transaction(Put("mixed/inner/1", "1"), Put("mixed/user.claims/7", "2"))
            await client.put(f"mixed/.meteora-turn/{lease.lease_id:x}", "true", lease=lease)
            async with client.take("mixed/inner/", max_attempts=1):
                await client.put("elsewhere", "")
                assert sorted(await mirror.reach(None)) == ["inner/1", "user.claims/7"]
                async with client.lock("mixed/lock"):
                    assert await shared.run(dict) == {"inner/1": 1, "user.claims/7": 2}
                    assert len(shared) == 2
                    assert await drain(client, "mixed/") == ["1", "2"]
                    assert await shared.run(len) == 0

    run(scenario)


def test_job_that_was_put_again_stores_no_result(run):
    async def scenario(client):
        await client.put("replaced/1", "first")
        async with client.take("replaced/") as job:
            await client.put("replaced/1", "second")
            with pytest.raises(LockLost, match="overwritten"):
                await job.transaction(Put("replaced-result", ""), Delete(job.item.key))
        assert (await client.get("replaced-result"), await drain(client, "replaced/")) == (None, ["second"])

    run(scenario)


def test_condition_of_the_program_still_raises_conflict(run):
    async def scenario(client):
        await client.put("compared/1", "first")
        async with client.take("compared/") as job:
            await client.put("compared/1", "second")
            with pytest.raises(Conflict):
                await job.transaction(Delete(job.item.key), when=[job.item.unchanged])

    run(scenario)


def test_writes_of_one_job_do_not_conflict(run):
    async def scenario(client):
        await client.put("together/1", "")
        async with client.take("together/", max_attempts=1) as job:
            await asyncio.gather(job.put(job.item.key, "a"), job.put(job.item.key, "b", ttl_seconds=600))
        assert await drain(client, "together/") == []

    run(scenario)


def test_progress_in_its_key_gives_a_job_no_new_attempts(run):
    async def scenario(client):
        await client.put("progress/1", "")
        with suppress(SystemExit):
            async with client.take("progress/", max_attempts=1) as job:
                await job.put(job.item.key, "half done")
                raise SystemExit
        assert await drain(client, "progress/", max_attempts=1) == []

    run(scenario)


def test_paused_jobs_are_not_read_for_each_take(endpoints):
    """On a slow machine, the watch may fall behind a short history now and then."""

    async def scenario():
        async with AsyncClient(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
            assert (await beside_paused_jobs(client, "paused/", 200))["keys read"] < 200

    asyncio.run(scenario())


def test_unread_changes_of_a_long_queue_hold_up_no_request(run, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.queue_follower.SHORT_KEYS", 0)

    async def scenario(client):
        await client.transaction(Put("unread/a", ""), Put("unread/b", ""))
        async with client.take("unread/"), client.take("unread/"):
            for _ in range(8):
                await client.put("unread/c", "x" * 1_000_000)
        assert len(await drain(client, "unread/")) == 1

    run(scenario)


def test_conflict_is_raised_beside_the_condition_that_the_job_is_held(run):
    async def scenario(client):
        await client.put("held/1", "")
        async with client.take("held/") as job:
            with pytest.raises(Conflict):
                await job.transaction(Delete(job.item.key), when=[job.held, absent("held/1")])

    run(scenario)


@pytest.mark.parametrize("prefix", ["mail", b"worker/1", "café", ""])
def test_prefix_that_covers_longer_names_warns_the_program(run, endpoints, prefix):
    async def scenario(client):
        with pytest.raises(RuntimeWarning, match="also takes and deletes"):
            async with client.take(prefix, wait_seconds=0):
                pass

    run(scenario)
    with (
        Client(endpoints) as client,
        pytest.raises(RuntimeWarning, match="also takes and deletes"),
        client.take(prefix, wait_seconds=0),
    ):
        pass
