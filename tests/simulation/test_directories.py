"""Clusters whose data directories are copied, rolled back and lost."""

import pytest

from meteora.testing.cluster import Cluster
from meteora.testing.faults import Nemesis
from meteora.testing.simulation import Simulation, Story


@pytest.mark.parametrize(
    ("fault", "outcome"),
    [
        ("copy directory", "copy refused"),
        ("roll back", "stale copy stopped"),
        ("roll back", "corrupt state set aside"),
        ("wipe", "replaced"),
    ],
)
def test_cluster_survives(fault: str, outcome: str) -> None:
    async def break_things(cluster: Cluster) -> None:
        while cluster.faults[outcome] < 2:
            await Nemesis(cluster, only=(fault,)).run_for(seconds=2.0)
            assert cluster.loop.now < 120.0

    assert Simulation(seed=1, story=Story(break_things, machines=3)).run().summary == ""
