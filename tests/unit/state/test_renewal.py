import pytest

from meteora.errors import ConfigurationError
from meteora.state.command import decode_batch, raise_revision
from meteora.state.renewal import Bump, seconds_until

NOW = 1_800_000_000
YEAR = 365 * 86_400
SHORT = (NOW - 1_767_225_600) * 10**5
LONG = NOW * 10**6
AROUND = [-3 * 10**9, -(10**9), -(10**8), -1, 10**9]
SHORT_LATEST = [0, 10**9, *(SHORT + each for each in AROUND), 9 * 10**13]
LONG_LATEST = [10**14 - 1, 10**14, *(LONG + each for each in AROUND), 2**52]


@pytest.mark.parametrize("latest", SHORT_LATEST)
@pytest.mark.parametrize("now", [NOW, NOW + 30 * YEAR])
def test_short_revision_rises_and_stays_short(latest: int, now: int) -> None:
    assert latest < Bump(now).above(latest) < 10**14


@pytest.mark.parametrize("now", [0, NOW - 2 * YEAR, 1_767_225_600 + 60])
def test_revision_rises_by_a_billion_if_the_clock_is_not_set(now: int) -> None:
    assert Bump(now).above(5) == 5 + 10**9


@pytest.mark.parametrize("latest", LONG_LATEST)
@pytest.mark.parametrize("now", [0, NOW])
def test_long_revision_rises_to_the_microsecond(latest: int, now: int) -> None:
    assert max(latest + 1, now * 10**6) <= Bump(now).above(latest) < 2**53


@pytest.mark.parametrize(
    ("latest", "rate"), [*((each, 49_900) for each in SHORT_LATEST), *((each, 499_000) for each in LONG_LATEST)]
)
def test_later_restore_passes_a_busy_earlier_one(latest: int, rate: int) -> None:
    earlier = Bump(NOW, age_seconds=5).above(latest)
    assert Bump(NOW + 2, age_seconds=7).above(latest) > earlier + 2 * rate


@pytest.mark.parametrize(("latest", "rate"), [(SHORT, 49_900), (LONG, 499_000)])
def test_second_recovery_of_a_young_history_passes_the_first(latest: int, rate: int) -> None:
    assert Bump(NOW + 61).above(latest) > Bump(NOW + 60).above(latest) + rate


@pytest.mark.parametrize("seconds", [1, 60, 999, 2_040])
@pytest.mark.parametrize("is_recovery", [False, True])
def test_older_backup_passes_the_history_of_a_newer_one(seconds: int, is_recovery: bool) -> None:
    newer = Bump(NOW + seconds, age_seconds=0 if is_recovery else seconds).above(SHORT + 7)
    assert Bump(NOW + seconds + 1, age_seconds=10**6).above(5) > newer + 49_900


@pytest.mark.parametrize("age_seconds", [-60, 0, 60])
def test_data_ahead_of_the_clock_rise_by_the_minimum(age_seconds: int) -> None:
    assert Bump(NOW, age_seconds=age_seconds).above(SHORT + 1) > SHORT + 10**8


def test_long_data_ahead_of_the_clock_rise_by_a_billion() -> None:
    assert Bump(NOW).above(LONG + 1) > LONG + 10**9


def test_restores_of_one_backup_rise_while_the_clock_overtakes_it() -> None:
    revisions = [Bump(NOW + age, age_seconds=age).above(SHORT + 10**8) for age in range(0, 9_000, 10)]
    assert revisions == sorted(set(revisions))


def test_backup_by_a_slow_clock_just_after_a_restore_begins_at_the_clock() -> None:
    assert Bump(NOW + 300, age_seconds=330).above(SHORT) == Bump(NOW + 300).above(5)


def test_backup_dated_1970_begins_at_the_clock() -> None:
    assert Bump(NOW, age_seconds=NOW).above(5) == SHORT


@pytest.mark.parametrize("distance", [7, LONG])
def test_distance_overrides_the_clock(distance: int) -> None:
    assert Bump(100 * NOW, distance=distance).above(5) == 5 + distance


def test_clock_that_makes_revisions_long_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"below 10\^14"):
        Bump(NOW + 31 * YEAR).above(5)


@pytest.mark.parametrize("bump", [Bump(100 * NOW), Bump(NOW, distance=2**53 - LONG)])
def test_revision_that_no_double_holds_is_rejected(bump: Bump) -> None:
    with pytest.raises(ConfigurationError, match=r"below 2\^53"):
        bump.above(LONG)


@pytest.mark.parametrize(("revision", "seconds"), [(SHORT + 10**9, 10_000), (LONG + 10**9, 1_000), (SHORT - 10**5, -1)])
def test_revision_is_ahead_of_its_own_clock(revision: int, seconds: int) -> None:
    assert seconds_until(revision, NOW) == seconds


def test_data_beyond_the_limit_can_still_be_restored() -> None:
    assert Bump(NOW).above(2**60) == 2**60 + 10**9


def test_stored_command_keeps_its_form() -> None:
    stored = "010f0000000000000000000000000000000000000000000000000000000000000000080006651728988000"
    assert decode_batch(bytes.fromhex(stored)) == [raise_revision(LONG)]
