"""Watchers that reconnect and catch up can resume from every header."""

import asyncio

import pytest

from meteora.state.keyspace.transaction import Put
from meteora.testing.api import Apis
from meteora.testing.cluster import Cluster
from meteora.testing.leases import wait_for_all_voters
from meteora.testing.requests import KEYS
from meteora.testing.simulation import Report, Simulation, Story
from meteora.testing.watchers import Watcher
from tests.simulation.keyspace_directed import transact
from tests.simulation.keyspace_mutants import KEYSPACE_MUTANTS
from tests.simulation.waiting import until

pytestmark = pytest.mark.long

SEEDS = range(6)


async def watch_many_writes(cluster: Cluster) -> None:
    await wait_for_all_voters(cluster)
    apis = Apis(cluster)
    watchers = [Watcher(apis, number) for number in range(6)]
    for watcher in watchers:
        watcher.start()
    for _ in range(60):
        await transact(cluster, *(Put(key, b"." * 3_000) for key in cluster.random.sample(KEYS, 3)))
        await asyncio.sleep(0.05)
    for watcher in watchers:
        watcher.hurry()
    await until(lambda: all(each.is_complete() for each in watchers), "the watchers have all events")
    await asyncio.gather(*(each.stop() for each in watchers))


def run(seed: int) -> Report:
    return Simulation(seed, story=Story(watch_many_writes, machines=1)).run()


@pytest.mark.parametrize("seed", SEEDS)
def test_no_header_is_ahead_of_its_events(seed: int) -> None:
    assert run(seed).summary == ""


def test_header_that_is_ahead_is_found() -> None:
    with KEYSPACE_MUTANTS["names the latest revision while a watch catches up"]():
        assert any("was reported too early" in run(seed).summary for seed in SEEDS)
