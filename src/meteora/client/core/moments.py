"""Parsing and validation of the revisions and times that identify a past state."""

import re
from datetime import UTC, datetime, time, timedelta
from typing import Final

from meteora.client.core.arguments import checked_int
from meteora.client.entries import Count
from meteora.durations import parse_duration
from meteora.errors import ConfigurationError

MAX_REVISION: Final = (1 << 63) - 1

CLOCK_ERROR: Final = timedelta(minutes=1)
"""Tolerated clock skew. A time further in the future is rejected; the likely cause is a wrong time zone."""

Time = datetime | timedelta | str
"""A time, an age, or either as text: `15m ago`, `2026-03-01 14:30`, `14:30`. Without a zone, a time is local."""

_AGO: Final = re.compile(r"(.+?)\s*ago", re.IGNORECASE)
_UNIT_WORD: Final = re.compile(r"(?:sec(?:ond)?|min(?:ute)?|hour|day|week)s?")
_TIME_OF_DAY: Final = re.compile(r"\d\d?:")


def checked_revision(name: str, revision: int, *, first: int = 1) -> int:
    """Return `revision`. Raise `TypeError` if it has the wrong type, and `ConfigurationError` if it is out of range."""
    if isinstance(revision, bool | Count):
        raise TypeError(f"{name} is {revision}: expected a revision, not a boolean or a number of keys")
    if not first <= checked_int(name, revision) <= MAX_REVISION:
        raise ConfigurationError(f"{name} is {revision}: expected a revision, starting at {first}")
    return revision


def past_time(at: Time, now: datetime) -> datetime:
    """Convert `at` to a UTC datetime.

    Raise `ConfigurationError` if it is malformed, ambiguous, or more than `CLOCK_ERROR` in the future.
    """
    if not isinstance(at, Time):
        raise TypeError(f"the time is {at!r}: expected a datetime, a timedelta, or text such as '15m ago'")
    try:
        given = _parsed(at.strip(), now) if isinstance(at, str) else at
        found = (now - given if isinstance(given, timedelta) else given).astimezone(UTC)
        # Unlike a datetime, a string has no `fold` to disambiguate a daylight saving time transition.
        other = given.replace(fold=1).astimezone(UTC) if isinstance(at, str) and isinstance(given, datetime) else found
    except (ValueError, OverflowError):
        examples = "'15m ago', '1h30m ago', 14:30, '2026-03-01 14:30' or 2026-03-01T14:30:00Z"
        raise ConfigurationError(f"{at!r} is not a time: expected a value such as {examples}") from None
    if found > now + CLOCK_ERROR:
        raise ConfigurationError(f"{time_text(found)} is in the future: it is {time_text(now)} now")
    if other != found and other <= now:
        raise ConfigurationError(
            f"{at!r} is ambiguous because of a clock change: write {time_text(found)} or {time_text(other)}"
        )
    return found


def _parsed(text: str, now: datetime) -> datetime | timedelta:
    if ago := _AGO.fullmatch(text):
        return timedelta(seconds=parse_duration(_UNIT_WORD.sub(lambda word: word[0][0], ago[1].lower())))
    if _TIME_OF_DAY.match(text):
        of_day = time.fromisoformat(text if text[1] != ":" else f"0{text}")
        return datetime.combine(now.astimezone(of_day.tzinfo).date(), of_day)
    return datetime.fromisoformat(text)


def time_text(moment: datetime) -> str:
    """Format a local time for `past_time`. Round up to a second, so that a write's timestamp includes the write."""
    return (moment + timedelta(microseconds=-moment.microsecond % 1_000_000)).astimezone().isoformat()
