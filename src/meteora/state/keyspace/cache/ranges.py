"""Ranges of keys in memory, encoded for responses, so that to read one again takes a search and a join.

Without this cache, a range takes 4 times the CPU.

A run has all keys from its lower bound up to its upper one, in their order. A thread has read them for a request,
and the run follows the changes since. Runs do not overlap. Bounds and keys are record keys: they begin with `LATEST`.

Invariants:

- Changes that are noted, and not made yet, are made before a run is read.
- The changes since a reading began are made in what it has read, because the database may have had them or not.
- A put of a long value removes the run of its key: changes do not have these values.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from meteora.state.keyspace.pairs import encode_pair
from meteora.state.keyspace.records import LATEST, inline_value, is_deletion, is_inline

MAX_BYTES: Final = 32 << 20
"""Bytes of all runs."""

PAIR_BYTES: Final = 200
"""Bytes that a pair takes beside its encoding and its key."""

MAX_RANGES: Final = 16_384

MAX_BOUNDS_BYTES: Final = 1_024
"""Bytes of the two bounds of a run. Longer ones are not worth their memory."""

JOINED_KEYS: Final = 1_000
"""Keys of two neighbouring runs that become one. A run that grows to twice as many is split."""

MAX_PARTS: Final = 3_000
"""Parts of changes, three of each, that wait to be made: one or two milliseconds' work. Beyond, runs are forgotten."""

MAX_KEYS: Final = 10_000
"""Keys that are read at once: a thread reads longer ranges."""


class Run:
    """All keys from `lower` up to, not including, `upper`."""

    __slots__ = ("keys", "lower", "pairs", "records", "upper")

    def __init__(self, lower: bytes, upper: bytes, keys: list[bytes], records: list[bytes], pairs: list[bytes]) -> None:
        self.lower = lower
        self.upper = upper
        self.keys = keys
        self.records = records
        self.pairs = pairs
        """Each key as `encode_pair` returns it."""

    def size_bytes(self) -> int:
        """Return about the memory that the run takes."""
        return sum([_size_bytes(key, pair) for key, pair in zip(self.keys, self.pairs, strict=True)])


def _size_bytes(key: bytes, pair: bytes) -> int:
    """Return the memory of a key. Its record is about as long as its pair."""
    return PAIR_BYTES + len(key) + 2 * len(pair)


class RangeCache:
    """The runs of one keyspace."""

    def __init__(self) -> None:
        self._lowers: list[bytes] = []
        self._runs: list[Run] = []
        """Ascending, and beside them where they begin."""
        self._size_bytes = 0
        self._next_evicted = 0
        self._changes: list[bytes] = []
        """Parts of the changes that the runs lack: key, new version, old version, and so on."""
        self._readings = 0
        """Readings under way."""
        self._latest: list[bytes] = []
        """Parts of the latest changes while there are readings, as many as are kept."""
        self._latest_begin = 0
        """How many parts there were before these."""

    def note(self, changes: Sequence[Sequence[bytes]]) -> None:
        """Take the changes of a write, as lists of their parts."""
        if self._runs:
            for parts in changes:
                self._changes += parts
            if len(self._changes) > MAX_PARTS:
                # Hardly anybody reads ranges.
                self._drop_runs()
        if self._readings:
            for parts in changes:
                self._latest += parts
            self._drop_latest(len(self._latest) - MAX_PARTS)

    def forget(self) -> None:
        """Forget everything, because the changes of a write are not known one by one."""
        self._drop_runs()
        self._drop_latest(len(self._latest))
        # So all readings under way began earlier.
        self._latest_begin += 1

    def _drop_latest(self, count: int) -> None:
        if count > 0:
            del self._latest[:count]
            self._latest_begin += count

    def _drop_runs(self) -> None:
        self._lowers, self._runs, self._changes, self._size_bytes = [], [], [], 0

    def begin(self) -> int:
        """Begin a reading, before the thread does. Return what `end` needs."""
        self._readings += 1
        return self._latest_begin + len(self._latest)

    def end(self, reading: int, found: Sequence[Run]) -> None:
        """Cache what a reading has found, unless it is outdated by more changes than are kept."""
        self._readings -= 1
        if found and reading >= self._latest_begin:
            self._catch_up()
            for run in found:
                self._add(run)
            self._change(self._latest[reading - self._latest_begin :])
        if not self._readings:
            self._drop_latest(len(self._latest))

    def read(self, lower: bytes, upper: bytes) -> list[bytes] | None:
        """Return the pairs with lower <= record key < upper; None if not all are in memory."""
        if self._changes:
            self._catch_up()
        position = bisect_right(self._lowers, lower) - 1
        if position < 0:
            return None
        run = self._runs[position]
        begin = bisect_left(run.keys, lower)
        if lower < upper <= run.upper:
            return run.pairs[begin : bisect_left(run.keys, upper, begin)]
        found: list[bytes] = []
        at = lower
        while run.lower <= at < run.upper and len(found) <= MAX_KEYS:
            if upper <= run.upper:
                return found + run.pairs[begin : bisect_left(run.keys, upper)]
            found += run.pairs[begin:]
            at, begin, position = run.upper, 0, position + 1
            if position == len(self._runs):
                break
            run = self._runs[position]
        return None

    def records(self, lower: bytes, upper: bytes, count: int, max_count: int) -> list[tuple[bytes, bytes]] | None:
        """Return the first `count` records of a range; None if it has over `max_count`, or is not within one run."""
        if self._changes:
            self._catch_up()
        position = bisect_right(self._lowers, lower) - 1
        if position < 0 or upper > self._runs[position].upper:
            return None
        run = self._runs[position]
        begin, end = bisect_left(run.keys, lower), bisect_left(run.keys, upper)
        if end - begin > max_count:
            return None
        end = min(end, begin + count)
        return list(zip(run.keys[begin:end], run.records[begin:end], strict=True))

    def _catch_up(self) -> None:
        changes, self._changes = self._changes, []
        self._change(changes)

    def _change(self, parts: list[bytes]) -> None:
        """Make changes in their order, in the runs that have their keys. Then evict runs beyond the limits."""
        for part in range(0, len(parts), 3):
            key, new = LATEST + parts[part], parts[part + 1]
            position = bisect_right(self._lowers, key) - 1
            if position < 0 or key >= self._runs[position].upper:
                continue
            run = self._runs[position]
            at = bisect_left(run.keys, key)
            is_there = at < len(run.keys) and run.keys[at] == key
            if is_deletion(new):
                if is_there:
                    self._size_bytes -= _size_bytes(key, run.pairs[at])
                    del run.keys[at], run.records[at], run.pairs[at]
            elif not is_inline(new):
                self._remove(position, position + 1)
            else:
                pair = encode_pair(parts[part], new, inline_value(new))
                if is_there:
                    self._size_bytes += _size_bytes(key, pair) - _size_bytes(key, run.pairs[at])
                    run.records[at], run.pairs[at] = new, pair
                else:
                    run.keys.insert(at, key)
                    run.records.insert(at, new)
                    run.pairs.insert(at, pair)
                    self._size_bytes += _size_bytes(key, pair)
                    if len(run.keys) >= 2 * JOINED_KEYS:
                        self._split(run.keys[JOINED_KEYS])
        while self._size_bytes > MAX_BYTES or len(self._runs) > MAX_RANGES:
            self._evict()

    def _split(self, at: bytes) -> None:
        """Split the run that has a record key, so that a run begins there."""
        position = bisect_right(self._lowers, at) - 1
        if position < 0:
            return
        run = self._runs[position]
        if run.lower < at < run.upper:
            begin = bisect_left(run.keys, at)
            self._lowers.insert(position + 1, at)
            rest = Run(at, run.upper, run.keys[begin:], run.records[begin:], run.pairs[begin:])
            self._runs.insert(position + 1, rest)
            run.upper = at
            del run.keys[begin:], run.records[begin:], run.pairs[begin:]

    def _remove(self, first: int, end: int) -> None:
        for run in self._runs[first:end]:
            self._size_bytes -= run.size_bytes()
        del self._lowers[first:end], self._runs[first:end]

    def _add(self, run: Run) -> None:
        if run.lower >= run.upper or len(run.lower) + len(run.upper) > MAX_BOUNDS_BYTES:
            return
        self._split(run.lower)
        self._split(run.upper)
        position = bisect_left(self._lowers, run.lower)
        self._remove(position, bisect_left(self._lowers, run.upper))
        self._lowers.insert(position, run.lower)
        self._runs.insert(position, run)
        self._size_bytes += run.size_bytes()
        self._join(position)
        self._join(position - 1)

    def _join(self, position: int) -> None:
        """Make one run of two short ones without a gap between them."""
        if not 0 <= position < len(self._runs) - 1:
            return
        run, following = self._runs[position], self._runs[position + 1]
        if run.upper == following.lower and len(run.keys) + len(following.keys) <= JOINED_KEYS:
            run.keys += following.keys
            run.records += following.records
            run.pairs += following.pairs
            run.upper = following.upper
            del self._lowers[position + 1], self._runs[position + 1]

    def _evict(self) -> None:
        """Remove one run: their turns come in the order of the keys, round and round."""
        position = self._next_evicted % len(self._runs)
        self._remove(position, position + 1)
        self._next_evicted = position
