"""Counts in bounded memory, and the prefixes of keys."""

import pytest

from meteora.observability.tally import MAX_PREFIX_BYTES, Grouping, Tally


@pytest.mark.parametrize(
    ("grouping", "key", "start", "prefix"),
    [
        (Grouping(), b"/registry/pods/a", 0, b"/registry/"),
        (Grouping(), b"/registry/pods/a", len(b"/registry"), b"/registry/pods/"),
        (Grouping(), b"/registry/pods/a", len(b"/registry/"), b"/registry/pods/"),
        (Grouping(depth=2), b"/registry/pods/a", 0, b"/registry/pods/"),
        (Grouping(depth=2), b"users/1", 0, b"users/"),
        (Grouping(), b"flat", 0, b"flat"),
        (Grouping(b"::"), b"a:b::c", 0, b"a:b::"),
        (Grouping(), b"x" * 1000 + b"/", 0, b"x" * MAX_PREFIX_BYTES),
    ],
)
def test_key_is_counted_under_its_prefix(grouping, key, start, prefix):
    assert grouping.prefix_of(key, start) == prefix


def test_heavy_row_outlasts_many_light_ones():
    tally = Tally(10, sum)
    for number in range(1000):
        tally.add(number if number % 5 else "heavy", 1, 0, 0)
    rows = tally.heaviest(1000)
    assert rows[0] == ("heavy", [200, 0, 0])
    assert len(rows) <= 20
    assert tally.has_dropped
