"""No write is applied that begins after the end of its right, whichever member is late."""

from functools import partial

import pytest

from meteora.testing.rights import ENDS, TURN_SECONDS, rights_story
from meteora.testing.simulation import Simulation
from tests.simulation.late_directed import crash_restores_no_right
from tests.simulation.telling import tell


@pytest.mark.parametrize("seed", [3, 4])
def test_rights_end_at_late_members(seed: int) -> None:
    report = Simulation(seed, story=rights_story(2 * TURN_SECONDS)).run()
    assert report.summary == ""
    assert report.faults["lagging member"] == 2


@pytest.mark.long
@pytest.mark.parametrize("end", ENDS)
def test_ended_right_stays_ended_after_a_crash(end: str) -> None:
    tell(partial(crash_restores_no_right, end=end))
