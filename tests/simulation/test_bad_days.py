"""A cluster keeps its promises with auth, a small store and a short history, through restores and lost disks."""

import asyncio

from meteora.features import LEVEL_OF_REVISIONS, Release
from meteora.testing.api import Apis
from meteora.testing.api_clients import SimulatedClient, run_client
from meteora.testing.cluster import Cluster
from meteora.testing.conditions import Conditions, Disaster
from meteora.testing.leases import wait_for_all_voters
from meteora.testing.logins import PASSWORD, USER, enable_auth
from meteora.testing.simulation import Simulation, Story
from tests.simulation.telling import grow, tell


def test_all_conditions_at_once_repeat_with_their_seed() -> None:
    conditions = Conditions(
        token_seconds=2.0,
        quota_bytes=150_000,
        history_seconds=1.0,
        value_bytes=30_000,
        disasters=(Disaster.RECOVER, Disaster.RESTORE),
        bootstraps_again=True,
    )
    story = Story(
        wait_for_all_voters, 3, first_release=Release(LEVEL_OF_REVISIONS), has_etcd_users=True, conditions=conditions
    )
    traces: list[list[str]] = [[], []]
    for trace in traces:
        report = Simulation(1, write_trace=trace.append, story=story).run()
        assert report.summary == ""
        assert {"recover", "restore", "second bootstrap", "full store"} <= report.faults.keys()
    assert traces[0] == traces[1]


def test_request_survives_the_failed_login_of_another() -> None:
    async def story(cluster: Cluster) -> None:
        cluster.conditions = Conditions(token_seconds=2.0)
        await grow(cluster, 1)
        apis, (machine,) = Apis(cluster), cluster.running()
        await run_client(apis, cluster.loop.outside, enable_auth)
        async with SimulatedClient(apis, cluster.loop.outside, 60.0, username=USER, password=PASSWORD) as client:
            await client.put("key", "value")
            await asyncio.sleep(3.0)
            # The node rejects the expired token at once, and can't store a new one.
            machine.disk.change_speed(1e9)
            cluster.loop.call_later(20.0, machine.disk.mend)
            assert await asyncio.gather(client.get("key"), client.get("key")) == [b"value", b"value"]

    tell(story)
