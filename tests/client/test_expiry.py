"""Keys with a time to live, on real nodes. `tests/simulation/test_recipes.py` has the times at which they expire."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from meteora.client import Client, Conflict, LockLost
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
