"""Times as people write them."""

import time
from datetime import UTC, datetime, timedelta

import pytest

from meteora.client.core.moments import past_time, time_text
from meteora.errors import ConfigurationError

NOW = datetime(2026, 3, 1, 13, 45, tzinfo=UTC)


@pytest.fixture(autouse=True)
def one_hour_east():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    "at",
    [
        "15m ago",
        " 15 m  Ago ",
        "15 minutes ago",
        "0.25h ago",
        "14:30",
        "13:30:00Z",
        "2026-03-01 14:30",
        "2026-03-01T13:30:00Z",
        "2026-03-01T15:30:00+02:00",
        timedelta(minutes=15),
        datetime.fromisoformat("2026-03-01 14:30"),
    ],
)
def test_time_is_understood(at):
    assert past_time(at, NOW) == NOW - timedelta(minutes=15)


def test_hour_needs_no_leading_zero():
    assert past_time("9:45", NOW) == NOW - timedelta(hours=5)


@pytest.mark.parametrize("at", ["", "15m", "15 ago", "yesterday", "25:00", "1234", "99999999w ago"])
def test_malformed_time_gets_examples(at):
    with pytest.raises(ConfigurationError, match="'15m ago'"):
        past_time(at, NOW)


def test_future_is_rejected():
    with pytest.raises(ConfigurationError, match="is in the future"):
        past_time("14:30Z", NOW)


@pytest.mark.parametrize("at", ["2025-10-26 02:30", "2025-03-30 02:30"], ids=["repeated", "skipped"])
def test_time_within_a_change_of_the_clocks_needs_its_zone(at):
    with pytest.raises(ConfigurationError, match=r"a clock change.*\+02:00"):
        past_time(at, NOW)


def test_repeated_time_is_clear_until_it_comes_again():
    now = datetime(2025, 10, 26, 0, 45, tzinfo=UTC)
    assert past_time("02:30", now) == now - timedelta(minutes=15)


def test_printed_time_is_never_before_its_moment():
    assert time_text(NOW) == "2026-03-01T14:45:00+01:00"
    assert time_text(NOW + timedelta(milliseconds=1)) == "2026-03-01T14:45:01+01:00"
