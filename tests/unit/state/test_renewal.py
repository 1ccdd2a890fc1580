import pytest

from meteora.errors import ConfigurationError
from meteora.state.command import decode_batch, raise_revision
from meteora.state.renewal import Bump

NOW = 1_800_000_000
CLOCK = NOW * 10**6
LATEST = [0, 10**9, CLOCK - 3 * 10**9, CLOCK - 10**9, CLOCK - 1, CLOCK + 10**9, 2**52]


@pytest.mark.parametrize("latest", LATEST)
@pytest.mark.parametrize("now", [0, NOW])
def test_revision_rises_by_a_billion_whatever_the_clock_says(latest: int, now: int) -> None:
    assert latest + 10**9 <= Bump(now).above(latest) < 2**53


@pytest.mark.parametrize("latest", LATEST)
def test_later_restore_passes_a_busy_earlier_one(latest: int) -> None:
    earlier = Bump(NOW, age_seconds=5).above(latest)
    assert Bump(NOW + 2, age_seconds=7).above(latest) > earlier + 2 * 499_000


def test_second_recovery_of_a_young_history_passes_the_first() -> None:
    assert Bump(NOW + 61).above(CLOCK) > Bump(NOW + 60).above(CLOCK) + 499_000


def test_older_backup_passes_the_history_of_a_newer_one() -> None:
    newer = Bump(NOW + 3600, age_seconds=3600).above(CLOCK)
    assert Bump(NOW + 3601, age_seconds=10**6).above(5) > newer + 499_000


def test_distance_overrides_the_clock() -> None:
    assert Bump(100 * NOW, distance=7).above(5) == 12


@pytest.mark.parametrize("bump", [Bump(100 * NOW), Bump(NOW, distance=2**53 - 5)])
def test_revision_that_no_double_holds_is_rejected(bump: Bump) -> None:
    with pytest.raises(ConfigurationError, match=r"below 2\^53"):
        bump.above(5)


def test_data_beyond_the_limit_can_still_be_restored() -> None:
    assert Bump(NOW).above(2**60) == 2**60 + 10**9


def test_stored_command_keeps_its_form() -> None:
    stored = "010f0000000000000000000000000000000000000000000000000000000000000000080006651728988000"
    assert decode_batch(bytes.fromhex(stored)) == [raise_revision(CLOCK)]
