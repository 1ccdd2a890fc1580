"""No write is applied that begins after the end of its right, whichever member is late."""

import pytest

from meteora.testing.rights import TURN_SECONDS, rights_story
from meteora.testing.simulation import Simulation


@pytest.mark.parametrize("seed", [3, 4])
def test_rights_end_at_late_members(seed: int) -> None:
    report = Simulation(seed, story=rights_story(2 * TURN_SECONDS)).run()
    assert report.summary == ""
    assert report.faults["late member"] == 2
