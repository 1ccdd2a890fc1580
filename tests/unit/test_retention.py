"""The values of `--history`, and durations."""

import pytest

from meteora.durations import parse_duration
from meteora.errors import ConfigurationError
from meteora.retention import Retention, parse_retention


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("0", 0), ("90s", 90), ("1h30m", 5_400), ("1h 30m", 5_400), ("1.5h", 5_400), ("500ms", 0.5), (" 7d\r", 604_800)],
)
def test_duration_is_read(text, seconds):
    assert parse_duration(text) == seconds


@pytest.mark.parametrize("text", ["", "5", "h", "-1s", "1x", "1h30", "1M", "9" * 400 + "s"])
def test_other_text_is_no_duration(text):
    with pytest.raises(ValueError, match="is not a duration"):
        parse_duration(text)


@pytest.mark.parametrize(
    ("text", "retention"),
    [
        ("24h", Retention(seconds=86_400)),
        ("1000rev", Retention(revisions=1_000)),
        ("1000 revisions", Retention(revisions=1_000)),
        ("until-compact", Retention()),
    ],
)
def test_history_is_read(text, retention):
    assert parse_retention(text) == retention


@pytest.mark.parametrize("text", ["1000", "0", "0s", "0rev", "10ms", "forever"])
def test_unclear_history_is_refused_with_the_forms(text):
    with pytest.raises(ConfigurationError, match=r"--history .* 24h.* 1000rev.* until-compact"):
        parse_retention(text)
