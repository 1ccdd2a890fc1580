"""No lease ends early, and none lives for ever, whatever breaks."""

from unittest.mock import patch

import pytest

from meteora.server.leases import LeaseRequests
from meteora.testing.leases import lease_story
from meteora.testing.simulation import Simulation
from tests.simulation.mutants import MUTANTS

SEEDS = 2
VIRTUAL_SECONDS = 10.0


@pytest.mark.parametrize("seed", range(SEEDS))
def test_leases_live_as_promised_under_faults(seed: int) -> None:
    report = Simulation(seed, story=lease_story(VIRTUAL_SECONDS)).run()
    assert report.summary == ""


def test_leases_live_as_promised_while_passes_run_out_of_time() -> None:
    with patch("meteora.node.loop.APPLYING_SECONDS", 0.0):
        assert Simulation(SEEDS, story=lease_story(VIRTUAL_SECONDS)).run().summary == ""


def test_lease_story_finds_a_deposed_leader_that_renews() -> None:
    with MUTANTS["renews leases as a leader that is deposed"]():
        runs = (Simulation(seed, story=lease_story(VIRTUAL_SECONDS)).run() for seed in range(1, 10))
        assert any(report.invariant == "leases last their TTL" for report in runs)


def test_lease_story_gathers_renewals() -> None:
    with patch.object(LeaseRequests, "_gather", autospec=True, side_effect=LeaseRequests._gather) as gather:
        Simulation(1, story=lease_story(VIRTUAL_SECONDS)).run()
    assert gather.called


def test_lease_story_finds_revokes_that_share_an_entry() -> None:
    with MUTANTS["puts all writes of an fsync into one entry"]():
        assert any(Simulation(seed, story=lease_story(VIRTUAL_SECONDS)).run().failure for seed in range(1, 10))
