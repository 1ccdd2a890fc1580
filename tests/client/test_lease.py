"""Leases on a real cluster. tests/simulation/test_clients.py tests them over time."""

import asyncio

import pytest

from meteora.client import AsyncClient, LeaseLost
from meteora.client.core.etcd_methods import LEASE_REVOKE
from meteora.pb.etcd import rpc_pb2


async def revoke(client, lease):
    """End a lease that another process holds."""
    await client._calls.write(LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease.lease_id))


def test_key_ends_with_the_block_of_its_lease(run, no_leaked_tasks):
    async def scenario(client):
        async with no_leaked_tasks():
            async with client.lease() as lease:
                await client.put("leased", "", lease=lease)
                assert (await client.entry("leased")).lease_id == lease.lease_id
                lease.check()
            assert await client.get("leased") is None

    run(scenario)


def test_block_is_cancelled_when_its_lease_ends(run):
    async def scenario(client):
        async def hold():
            async with client.lease(ttl_seconds=10) as lease:
                await revoke(client, lease)
                await asyncio.Event().wait()

        with pytest.raises(LeaseLost, match="it has expired or was revoked"):
            await hold()

    run(scenario)


def test_error_of_the_block_gives_the_lease_back(run):
    async def scenario(client):
        async def fail():
            async with client.lease() as lease:
                await client.put("failed", "", lease=lease)
                raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            await fail()
        assert await client.get("failed") is None

    run(scenario)


def test_cancelled_task_gives_its_lease_back(run):
    async def scenario(client):
        held = asyncio.Event()

        async def hold():
            async with client.lease() as lease:
                await client.put("cancelled", "", lease=lease)
                held.set()
                await asyncio.Event().wait()

        task = asyncio.create_task(hold())
        await held.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert await client.get("cancelled") is None

    run(scenario)


def test_put_with_a_lease_that_ended_is_refused(run):
    async def scenario(client):
        async with client.lease() as lease:
            pass
        with pytest.raises(LeaseLost, match="requested lease not found"):
            await client.put("late", "", lease=lease)

    run(scenario)


def test_block_is_cancelled_when_its_client_is_closed(endpoints):
    async def scenario():
        client = AsyncClient(endpoints)

        async def hold():
            async with client.lease(ttl_seconds=10):
                await client.close()
                await asyncio.Event().wait()

        with pytest.raises(LeaseLost, match="the client was closed"):
            await hold()

    asyncio.run(scenario())
