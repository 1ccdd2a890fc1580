"""Keys that exist for as long as their process does."""

import asyncio

import pytest

from meteora.client import AsyncClient
from meteora.errors import NotApplied
from tests.client.test_lease import revoke


def test_key_is_there_while_the_block_runs(run, no_leaked_tasks):
    async def scenario(client):
        async with no_leaked_tasks():
            async with client.announce("alive/a", "1") as announcement:
                assert await client.get("alive/a") == b"1"
                await announcement.set("2")
                entry = await client.entry("alive/a")
                assert (entry.text, bool(entry.lease_id)) == ("2", True)
            assert await client.get("alive/a") is None

    run(scenario)


@pytest.mark.parametrize("loss", ["lease", "deleted", "overwritten"])
def test_key_that_was_lost_is_put_again(run, loss):
    async def scenario(client):
        async with client.announce("alive/b", "1", ttl_seconds=3) as announcement:
            lease = announcement._lease
            if loss == "lease":
                await revoke(client, lease)
            elif loss == "deleted":
                await client.delete("alive/b")
            else:
                await client.put("alive/b", "by an operator")

            async def is_back():
                entry = await client.entry("alive/b")
                return entry is not None and entry.text == "1" and entry.lease_id

            while not await is_back():
                await asyncio.sleep(0.01)

    run(scenario)


def test_announcement_that_reaches_no_node_raises(free_port):
    async def scenario(endpoint):
        async with AsyncClient(endpoint, timeout_seconds=0.2) as client, client.announce("alive/c"):
            raise AssertionError

    with pytest.raises(NotApplied):
        asyncio.run(scenario(f"127.0.0.1:{free_port()}"))


def test_value_set_while_the_key_is_put_again_stays(run):
    async def scenario(client):
        async def change(key):
            async with client.announce(key) as announcement:
                await client.revoke_lease((await client.entry(key)).lease_id)
                entry, value = None, 0
                while entry is None:
                    value += 1
                    await announcement.set(str(value))
                    entry = await client.entry(key)
                assert entry.text == str(value)

        await asyncio.gather(*(change(f"again/{each}") for each in range(20)))

    run(scenario)
