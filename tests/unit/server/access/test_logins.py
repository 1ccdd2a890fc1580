import pytest

from meteora.errors import Overloaded
from meteora.server.access.logins import FORGOTTEN_SECONDS, FREE_FAILURES, MAX_WAIT_SECONDS, Logins


class Clock:
    now = 100.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def logins(clock: Clock) -> Logins:
    return Logins(clock)


def fail(logins: Logins, clock: Clock, count: int, user: str = "a", address: str = "home") -> None:
    """So often in a row, each time as soon as it may."""
    for _ in range(count):
        clock.now += MAX_WAIT_SECONDS
        logins.note_failure(user, address)


def waits(logins: Logins, user: str, address: str) -> bool:
    try:
        logins.check(user, address)
    except Overloaded:
        return True
    return False


def test_who_mistypes_now_and_then_does_not_wait(logins: Logins, clock: Clock) -> None:
    fail(logins, clock, FREE_FAILURES)
    logins.check("a", "home")


def test_each_failure_more_doubles_the_wait_up_to_a_bound(logins: Logins, clock: Clock) -> None:
    fail(logins, clock, FREE_FAILURES + 1)
    with pytest.raises(Overloaded, match=r"0\.2 s|0\.3 s"):
        logins.check("a", "home")
    fail(logins, clock, 2)
    with pytest.raises(Overloaded, match=r"1\.0 s"):
        logins.check("a", "home")
    fail(logins, clock, 100)
    clock.now += MAX_WAIT_SECONDS - 0.1
    assert waits(logins, "a", "home")
    clock.now += 0.2
    assert not waits(logins, "a", "home")


def test_who_is_at_an_address_that_failed_waits_under_any_name(logins: Logins, clock: Clock) -> None:
    for number in range(FREE_FAILURES + 1):
        fail(logins, clock, 1, f"user {number}")
    assert waits(logins, "new", "home")
    assert not waits(logins, "new", "elsewhere")


def test_a_name_that_is_tried_from_everywhere_waits_at_each_new_address(logins: Logins, clock: Clock) -> None:
    for number in range(FREE_FAILURES + 1):
        fail(logins, clock, 1, "root", f"address {number}")
    assert waits(logins, "root", "new")
    assert not waits(logins, "alice", "new")


def test_nobody_keeps_a_user_out_where_it_has_logged_in_by_failing_elsewhere_or_as_another(
    logins: Logins, clock: Clock
) -> None:
    logins.note_success("root", "home")
    fail(logins, clock, 100, "root", "elsewhere")
    assert waits(logins, "root", "new")
    assert not waits(logins, "root", "home")
    fail(logins, clock, 100, "alice", "home")
    assert waits(logins, "bob", "home")
    assert not waits(logins, "root", "home")
    fail(logins, clock, FREE_FAILURES + 1, "root", "home")
    assert waits(logins, "root", "home")


def test_a_login_ends_the_count_of_its_own_failures_only(logins: Logins, clock: Clock) -> None:
    fail(logins, clock, FREE_FAILURES, "root", "home")
    logins.note_success("root", "home")
    fail(logins, clock, FREE_FAILURES, "root", "home")
    assert not waits(logins, "root", "home")
    assert waits(logins, "root", "elsewhere")
    assert waits(logins, "alice", "home")


def test_failures_that_were_long_ago_are_forgotten(logins: Logins, clock: Clock) -> None:
    fail(logins, clock, FREE_FAILURES)
    clock.now += FORGOTTEN_SECONDS
    fail(logins, clock, FREE_FAILURES)
    assert not waits(logins, "a", "home")


def test_who_logs_in_meanwhile_does_not_keep_others_waiting_for_failures_that_have_ended(
    logins: Logins, clock: Clock
) -> None:
    logins.note_success("root", "home")
    fail(logins, clock, 100, "root", "elsewhere")
    fail(logins, clock, 100, "alice", "home")
    for _ in range(4):
        clock.now += MAX_WAIT_SECONDS / 3
        logins.note_success("root", "home")
    assert not waits(logins, "root", "new")
    assert not waits(logins, "bob", "home")


def test_what_came_of_them_is_counted(logins: Logins, clock: Clock) -> None:
    fail(logins, clock, FREE_FAILURES + 1)
    assert waits(logins, "a", "home")
    clock.now += MAX_WAIT_SECONDS
    logins.note_success("a", "home")
    assert (logins.succeeded, logins.failed, logins.refused) == (1, FREE_FAILURES + 1, 1)


def test_fleet_with_one_stale_password_is_one_guess(logins: Logins) -> None:
    for number in range(100):
        logins.note_failure("a", f"address {number}", b"stale")
    assert not waits(logins, "a", "new")


def test_delayed_name_does_not_show_what_others_have_tried(logins: Logins, clock: Clock) -> None:
    fail(logins, clock, FREE_FAILURES + 2)
    for _ in range(100):
        logins.note_failure("a", "home", b"stale")
    for guess in (b"stale", b"other"):
        with pytest.raises(Overloaded, match=r"in 1\.0 s"):
            logins.check("a", "home", guess)


def test_old_guess_is_forgotten(logins: Logins, clock: Clock) -> None:
    logins.note_failure("a", "home", b"stale")
    clock.now += FORGOTTEN_SECONDS + 1
    logins.check("b", "elsewhere")
    assert not logins._guesses


def test_the_tables_are_bounded(logins: Logins, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meteora.server.access.logins.MAX_REMEMBERED", 6)
    for user in "abc":
        for _ in range(FREE_FAILURES + 1):
            logins.note_failure(user, f"home of {user}")
    assert not waits(logins, "a", "elsewhere")
    assert waits(logins, "b", "elsewhere")
    for user in "abcdefgh":
        clock.now += MAX_WAIT_SECONDS
        logins.note_success(user, "office")
    fail(logins, clock, FREE_FAILURES + 1, "new", "office")
    assert waits(logins, "a", "office")
    assert not waits(logins, "h", "office")
