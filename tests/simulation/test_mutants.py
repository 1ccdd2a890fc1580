"""The simulation finds mistakes made on purpose: here those found at once, by `make sim-mutants` all of them."""

import pytest

from meteora.testing.simulation import Simulation
from tests.simulation.mutants import MUTANTS, VIRTUAL_SECONDS, hunt

FOUND_AT_ONCE = {
    "answers a vote request before its vote is durable": "a vote is durable",
    "acknowledges entries before they are durable": "acknowledged means durable",
    "applies a retry twice": "a retry is applied once",
}


@pytest.mark.parametrize("name", FOUND_AT_ONCE)
def test_a_mistake_is_found(name: str) -> None:
    catch = hunt(name, max_seeds=5)
    assert catch is not None
    assert catch.invariant == FOUND_AT_ONCE[name]


def test_node_that_applies_the_log_otherwise_stops() -> None:
    """In some runs the simulation's own comparison comes before that of a majority."""
    with MUTANTS["applies the log otherwise on one node"]():
        assert "no StateDiverged" in (Simulation(seed, VIRTUAL_SECONDS).run().invariant for seed in range(1, 6))
