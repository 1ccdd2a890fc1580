"""Keys with a time to live, on real nodes. `tests/simulation/test_recipes.py` has the times at which they expire."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest

from meteora.client import Client, Conflict, LeaseLost, LockLost, Put, absent
from meteora.errors import ConfigurationError
from tests.client.conftest import PATIENT_SECONDS
from tests.client.test_blocking import run_apart

DAY = 86_400


async def leases_of(client, prefix):
    return Counter(entry.lease_id for entry in await client.entries(prefix))


def test_key_is_absent_again_once_it_has_expired(run):
    async def scenario(client):
        async with client.watch("once") as changes:
            await client.put("once", "first", if_absent=True, ttl_seconds=0.5)
            while (await anext(changes)).entry is not None:
                pass
        await client.put("once", "second", if_absent=True, ttl_seconds=DAY)
        with pytest.raises(Conflict):
            await client.put("once", "third", if_absent=True, ttl_seconds=DAY)

    run(scenario)


def test_puts_share_leases_with_a_bounded_number_of_keys(run, monkeypatch):
    monkeypatch.setattr("meteora.client.core.expiry.MAX_KEYS", 40)

    async def scenario(client):
        # Caches add a little to each time, so that their keys don't expire together.
        await asyncio.gather(*(client.put(f"cache/{key}", "", ttl_seconds=DAY + key) for key in range(100)))
        keys = (await leases_of(client, "cache/")).values()
        assert (sum(keys), max(keys)) == (100, 40)
        assert len(keys) < 50

    run(scenario)


def test_threads_share_a_lease(endpoints):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client, ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda key: client.put(f"threads/{key}", "", ttl_seconds=DAY), range(20)))
        assert 1 <= len({entry.lease_id for entry in client.entries("threads/")} - {0}) <= 4


def test_child_process_has_leases_of_its_own(endpoints):
    program = """
client.put("forked/parent", "", ttl_seconds=86400)
if (child := os.fork()) == 0:
    client.put("forked/child", "", ttl_seconds=86400)
    os._exit(0)
os.waitpid(child, 0)
print(len({entry.lease_id for entry in client.entries("forked/")}))
"""
    assert run_apart(program, endpoints) == "2\n"


def test_put_replaces_a_lease_that_was_revoked(run):
    async def scenario(client):
        await client.put("revoked/a", "", ttl_seconds=DAY)
        await client.revoke_lease((await client.entry("revoked/a")).lease_id)
        await client.put("revoked/b", "", ttl_seconds=DAY)
        assert [entry.key for entry in await client.entries("revoked/")] == ["revoked/b"]

    run(scenario)


def test_expiring_put_of_a_lock_is_fenced(run):
    async def scenario(client):
        async with client.lock("expiring/lock") as lock:
            await lock.put("expiring/a", "", ttl_seconds=DAY)
        assert await client.get("expiring/a") == b""
        with pytest.raises(LockLost):
            await lock.put("expiring/b", "", ttl_seconds=DAY)

    run(scenario)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"ttl_seconds": 0}, ConfigurationError),
        ({"ttl_seconds": float("inf")}, ConfigurationError),
        ({"ttl_seconds": "5"}, TypeError),
        ({"ttl_seconds": 5, "lease": object()}, ValueError),
    ],
)
def test_wrong_time_to_live_is_refused(endpoints, options, error):
    with Client(endpoints) as client, pytest.raises(error, match="ttl_seconds"):
        client.put("wrong", "", **options)


def test_transaction_writes_an_expiring_key_and_a_lasting_one(run):
    async def scenario(client):
        writes = Put("order/job", ""), Put("order/seen", "", ttl_seconds=DAY), Put("order/x", "", ttl_seconds=9 * DAY)
        revision = await client.transaction(*writes, when=[absent("order/seen")])
        with pytest.raises(Conflict):
            await client.transaction(*writes, when=[absent("order/seen")])
        days = {0: 0} | {each.lease_id: each.ttl_seconds // DAY for each in await client.leases()}
        found = [(each.revision, days[each.lease_id]) for each in await client.entries("order/")]
        assert found == [(revision, 0), (revision, 1), (revision, 9)]

    run(scenario)


def test_transaction_with_a_lost_lease_of_the_program_says_so(run):
    async def scenario(client):
        async with client.lease() as lease:
            pass
        with pytest.raises(LeaseLost):
            await client.transaction(Put("lost/a", "", lease), Put("lost/b", "", ttl_seconds=DAY))

    run(scenario)


@pytest.mark.parametrize("exists", [False, True])
def test_update_gives_a_time_only_to_a_key_without_one(endpoints, exists):
    key = f"window/{exists}"
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        if exists:
            client.put(key, "")
        client.update(key, lambda _: "1", ttl_seconds=DAY)
        first = client.entry(key).lease_id
        client.update(key, lambda _: "2", ttl_seconds=2 * DAY)
        assert client.entry(key).lease_id == first != 0


@pytest.mark.parametrize("ttl_seconds", [DAY, None])
def test_key_that_expires_during_an_update_gets_a_time_or_a_warning(endpoints, ttl_seconds):
    def count(old):
        if old is not None:
            client.revoke_lease(client.entry("tries").lease_id)
        return "1"

    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        client.put("tries", "0", ttl_seconds=DAY)
        with nullcontext() if ttl_seconds else pytest.warns(RuntimeWarning, match="ttl_seconds"):
            client.update("tries", count, ttl_seconds=ttl_seconds)
        assert bool(client.entry("tries").lease_id) == bool(ttl_seconds)
