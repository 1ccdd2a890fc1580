"""No two clients have a lock at a time, whatever breaks; and a watch tells all that they write."""

import pytest

from meteora.testing.locks import Kind, lock_story
from meteora.testing.simulation import Simulation

SEEDS = 2
VIRTUAL_SECONDS = 20.0


@pytest.mark.parametrize("seed", range(SEEDS))
def test_locks_and_watches_keep_their_promises_under_faults(seed: int) -> None:
    report = Simulation(seed, story=lock_story(VIRTUAL_SECONDS)).run()
    assert report.summary == ""


@pytest.mark.parametrize("kind", ["semaphore", "read-write lock"])
def test_shared_locks_keep_their_limits_under_faults(kind: Kind) -> None:
    report = Simulation(1, story=lock_story(10.0, kind)).run()
    assert report.summary == ""
    assert report.faults["concurrent holders"]


def test_lock_service_and_clients_exclude_each_other() -> None:
    assert Simulation(1, story=lock_story(VIRTUAL_SECONDS, "lock service")).run().summary == ""
