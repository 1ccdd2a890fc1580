"""An undo is all of its plan or nothing, on clusters in which things break."""

import asyncio

from meteora.testing.answers import Answers
from meteora.testing.api import Apis
from meteora.testing.cluster import Cluster
from meteora.testing.faults import Nemesis
from meteora.testing.leases import FAULTS, wait_for_all_voters
from meteora.testing.simulation import Report, Simulation, Story
from meteora.testing.undoing import UndoClient, Undos
from tests.simulation.undo_mutants import UNDO_MUTANTS

SEEDS = 2
CLIENTS = 6
VIRTUAL_SECONDS = 10.0


async def undo_under_faults(cluster: Cluster) -> None:
    await wait_for_all_voters(cluster)
    apis, answers, undos = Apis(cluster), Answers(cluster.keyspace), Undos(cluster.keyspace)
    clients = [UndoClient(apis, number, answers, undos) for number in range(CLIENTS)]
    for client in clients:
        client.start()
    await Nemesis(cluster, FAULTS).run_for(VIRTUAL_SECONDS)
    await asyncio.gather(*(client.stop() for client in clients))
    undos.check_revisions()


def run(seed: int) -> tuple[Report, int]:
    """Return the report of a run, and the number of its acknowledged undos."""
    simulation = Simulation(seed, story=Story(undo_under_faults, machines=3, snapshot_catchup_entries=1))
    return simulation.run(), simulation.cluster.keyspace.undos


def test_undo_is_all_of_its_plan_or_nothing() -> None:
    reports, undos = zip(*map(run, range(SEEDS)), strict=True)
    assert [report.summary for report in reports] == [""] * SEEDS
    assert sum(undos) > 0


def test_undo_in_two_writes_is_found() -> None:
    with UNDO_MUTANTS["makes an undo in two writes"]():
        assert any(run(seed)[0].invariant == "an undo applies its plan atomically" for seed in range(20))
