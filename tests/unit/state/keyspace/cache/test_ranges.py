"""Ranges in memory, against a dictionary of all keys."""

from functools import partial
from random import Random

import pytest

from meteora.state.keyspace.cache import ranges as runs
from meteora.state.keyspace.cache.ranges import RangeCache, Run
from meteora.state.keyspace.pairs import encode_pair
from meteora.state.keyspace.records import Version, deletion, latest_key, latest_range
from meteora.state.keyspace.transaction import FROM_KEY
from tests.unit.node.requests.test_reads import lines_run

KEYS = [first + second for first in (b"a", b"b", b"c", b"\xff") for second in (b"", b"\x00", b"1", b"2", b"\xff")]


class Store:
    """All keys, and the ranges that are in memory."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.revision = 1
        self.keys = {}
        """The record of each key, and the key as it is encoded."""
        self.runs = RangeCache()
        self.begun = []
        """Readings under way, with what they have found."""

    def change(self):
        """Change some keys by one write."""
        parts = []
        for _ in range(self.random.choice([1, 1, 2, 5])):
            self.revision += 1
            key, value = self.random.choice(KEYS), self.random.choice([b"", b"x" * 10, b"long" * 300])
            old = b"old" if key in self.keys else b""
            if self.random.random() < 0.4:
                self.keys.pop(key, None)
                parts += key, deletion(self.revision), old
                continue
            version = Version(self.revision, self.revision, 1, 0, 0)
            record = version.encode(value)
            self.keys[key] = record, encode_pair(key, record, value)
            apart = version._replace(apart_bytes=len(value)).encode()
            parts += key, apart if len(value) > 1024 else record, old
        self.runs.note([parts[:3], parts[3:]])

    def some_range(self):
        key, end = self.random.choice(KEYS), self.random.choice([*KEYS, FROM_KEY])
        return latest_range(key, end)

    def pairs(self, lower, upper):
        keys = sorted(key for key in self.keys if lower <= latest_key(key) < upper)
        return [latest_key(key) for key in keys], *([self.keys[key][part] for key in keys] for part in (0, 1))

    def begin(self):
        """Begin to read a range. The thread sees the keys as they are a little later."""
        reading = self.runs.begin()
        if self.random.random() < 0.5:
            self.change()
        lower, upper = self.some_range()
        self.begun.append((reading, Run(lower, upper, *self.pairs(lower, upper))))

    def end(self):
        """Remember what a reading has found."""
        reading, run = self.begun.pop(self.random.randrange(len(self.begun)))
        self.runs.end(reading, [run])

    def check(self):
        """Compare a range, if it is in memory, and return whether it is."""
        lower, upper = self.some_range()
        found = self.runs.read(lower, upper)
        keys, records, pairs = self.pairs(lower, upper)
        assert found in (None, pairs)
        assert self.runs.records(lower, upper, 100, 100) in (None, list(zip(keys, records, strict=True)))
        assert self.runs._size_bytes == sum(run.size_bytes() for run in self.runs._runs)
        return found is not None


@pytest.mark.parametrize("seed", range(30))
def test_ranges_in_memory_follow_every_change(monkeypatch, seed):
    monkeypatch.setattr(runs, "JOINED_KEYS", 4)
    monkeypatch.setattr(runs, "MAX_PARTS", 40)
    monkeypatch.setattr(runs, "MAX_BYTES", seed % 3 * 2_000 + 2_000)
    store = Store(seed)
    found = 0
    for _ in range(2_000):
        action = store.random.choice([store.change, store.begin, store.end, *[store.check] * 6])
        if action == store.end and not store.begun:
            continue
        found += bool(action())
    assert found > 10


def test_a_range_is_forgotten_with_changes_that_are_unknown():
    store = Store(0)
    reading = store.runs.begin()
    store.runs.end(reading, [Run(b"va", b"vb", [], [], [])])
    late = store.runs.begin()
    assert store.runs.read(b"va", b"vb") == []
    store.runs.forget()
    store.runs.end(late, [Run(b"va", b"vb", [], [], [])])
    assert store.runs.read(b"va", b"vb") is None


def test_number_of_ranges_in_memory_is_bounded():
    ranges = RangeCache()
    places = [(b"v%06d" % number, b"v%06d" % (number + 1)) for number in range(0, 2 * runs.MAX_RANGES + 100, 2)]
    ranges.end(ranges.begin(), [Run(*place, [], [], []) for place in places])
    assert sum(ranges.read(*place) is not None for place in places) == runs.MAX_RANGES


def test_ranges_in_memory_stay_bounded_as_keys_are_added():
    ranges = RangeCache()
    ranges.end(ranges.begin(), [Run(b"va", b"vb", [], [], [])])
    record = Version(2, 2, 1, 0, 0).encode(b"x" * 1_000)
    for write in range(50):
        ranges.note([[b"a%02d%03d" % (write, number), record, b""] for number in range(900)])
        # Each of these needs no thread, so no reading ends.
        ranges.read(b"va", b"va0")
        assert sum(run.size_bytes() for run in ranges._runs) <= runs.MAX_BYTES


def test_change_takes_no_longer_for_readings_under_way():
    ranges = RangeCache()
    readings = [ranges.begin()]
    change = partial(ranges.note, [[b"a", deletion(2), b""]])
    first = lines_run(change)
    readings += [ranges.begin() for _ in range(100)]
    assert lines_run(change) == first
    first = lines_run(partial(ranges.end, readings.pop(), []))
    assert lines_run(partial(ranges.end, readings.pop(), [])) == first
