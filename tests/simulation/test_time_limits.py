"""A program that cancels its calls by a time limit of its own, which is shorter than an attempt of the client."""

import asyncio
from contextlib import suppress

import pytest

from meteora.testing.api import Apis
from meteora.testing.api_clients import SimulatedClient, run_client
from meteora.testing.conditions import Conditions
from meteora.testing.logins import PASSWORD, USER, enable_auth
from tests.simulation.telling import grow, tell

CALLS = {"get": lambda client: client.get("key"), "update": lambda client: client.update("key", lambda _: "")}


async def is_ever_served(call, limit_seconds, pause_seconds):
    for _ in range(8):
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_seconds):
                await call()
            return True
        await asyncio.sleep(pause_seconds)
    return False


@pytest.mark.parametrize("name", CALLS)
@pytest.mark.parametrize("pause_seconds", [1, 15])
@pytest.mark.parametrize("is_silent", [True, False], ids=["silent", "without peers"])
def test_cancelled_calls_leave_a_lost_leader(name, pause_seconds, is_silent):
    async def story(cluster):
        await grow(cluster, 3)
        process = cluster.loop.outside
        async with SimulatedClient(Apis(cluster), process) as client:
            await client.put("key", "")
            await cluster.leader().hand_over()
            await asyncio.sleep(3)
            await client.put("key", "")
            lost = cluster.leader().raft_address
            for other in [*cluster.addresses(), *[process.name] * is_silent]:
                cluster.network.cut |= {(lost, other), (other, lost)}
            assert await is_ever_served(lambda: CALLS[name](client), 0.3, pause_seconds)
        cluster.network.heal()

    tell(story)


def test_cancelled_call_leads_to_a_login():
    async def story(cluster):
        cluster.conditions = Conditions(token_seconds=300.0)
        await grow(cluster, 1)
        apis, process = Apis(cluster), cluster.loop.outside
        await run_client(apis, process, enable_auth)
        async with SimulatedClient(apis, process, username=USER, password=PASSWORD) as client:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0):
                    await client.get("key")
            await asyncio.sleep(3)
            before = apis.requests
            await client.get("key")
            assert apis.requests == before + 1

    tell(story)
