"""A cache of key ranges, pre-encoded for responses, so that a repeated read costs only a search and a join.

Without this cache, a range read takes 4 times the CPU.

A cached range (`Run`) holds all keys between its lower and upper bounds, in order. A reader thread loads it for a
request, and later changes keep it up to date. Cached ranges do not overlap. Bounds and keys are record keys, which have
the prefix `LATEST`.

Invariants:

- Pending changes are applied before the cache is read.
- Changes made since a database read started are replayed on its result, because the read may have missed them.
- A put of a large value evicts the cached range that covers its key, because changes do not include large values.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from meteora.state.keyspace.pairs import encode_pair
from meteora.state.keyspace.records import LATEST, inline_value, is_deletion, is_inline

MAX_BYTES: Final = 32 << 20
"""Maximum estimated memory use of all cached ranges, in bytes."""

PAIR_BYTES: Final = 200
"""Memory overhead in bytes per cached pair."""

MAX_RANGES: Final = 16_384

MAX_BOUNDS_BYTES: Final = 1_024
"""Maximum combined bytes of the two bounds of a range that is added. Longer bounds are not worth the memory."""

JOINED_KEYS: Final = 1_000
"""Maximum total keys for merging two adjacent cached ranges. A range is split when a put brings it to at least twice
this size.
"""

MAX_PARTS: Final = 3_000
"""Maximum length of the pending change list, which has three items per change: 1 to 2 ms of work. The cache is cleared
if the list grows longer.
"""

MAX_KEYS: Final = 10_000
"""Approximate limit on the keys in a read that spans several cached ranges. Beyond it, the read is a cache miss."""


class Run:
    """A cached range: all keys with lower <= record key < upper."""

    __slots__ = ("keys", "lower", "pairs", "records", "upper")

    def __init__(self, lower: bytes, upper: bytes, keys: list[bytes], records: list[bytes], pairs: list[bytes]) -> None:
        self.lower = lower
        self.upper = upper
        self.keys = keys
        self.records = records
        self.pairs = pairs
        """The pairs, encoded by `encode_pair`."""

    def size_bytes(self) -> int:
        """Estimate the memory use of this cached range."""
        return sum([_size_bytes(key, pair) for key, pair in zip(self.keys, self.pairs, strict=True)])


def _size_bytes(key: bytes, pair: bytes) -> int:
    """Estimate the memory use of one key. Its record is about as large as its pair."""
    return PAIR_BYTES + len(key) + 2 * len(pair)


class RangeCache:
    """The cached key ranges of one keyspace."""

    def __init__(self) -> None:
        self._lowers: list[bytes] = []
        self._runs: list[Run] = []
        """The cached ranges in key order. `_lowers` holds their lower bounds."""
        self._size_bytes = 0
        self._next_evicted = 0
        self._changes: list[bytes] = []
        """Pending changes as a flat list of (key, new version, old version) triples."""
        self._readings = 0
        """Number of database reads in progress."""
        self._latest: list[bytes] = []
        """The latest changes made during database reads, in the format of `_changes`. At most `MAX_PARTS` items."""
        self._latest_begin = 0
        """Logical offset of the first item in `_latest`. A read whose token is lower has missed changes."""

    def note(self, changes: Sequence[Sequence[bytes]]) -> None:
        """Queue the changes of a write, given as flat lists of (key, new version, old version) triples."""
        if self._runs:
            for parts in changes:
                self._changes += parts
            if len(self._changes) > MAX_PARTS:
                # Range reads are too rare to justify maintaining the cache.
                self._drop_runs()
        if self._readings:
            for parts in changes:
                self._latest += parts
            self._drop_latest(len(self._latest) - MAX_PARTS)

    def forget(self) -> None:
        """Clear the cache after a write whose individual changes are unavailable."""
        self._drop_runs()
        self._drop_latest(len(self._latest))
        # Invalidate all reads in progress.
        self._latest_begin += 1

    def _drop_latest(self, count: int) -> None:
        if count > 0:
            del self._latest[:count]
            self._latest_begin += count

    def _drop_runs(self) -> None:
        self._lowers, self._runs, self._changes, self._size_bytes = [], [], [], 0

    def begin(self) -> int:
        """Register a database read before its thread starts. Return a token for `end`."""
        self._readings += 1
        return self._latest_begin + len(self._latest)

    def end(self, reading: int, found: Sequence[Run]) -> None:
        """Finish a database read, and cache its eligible ranges if the changes since `begin` can be replayed."""
        self._readings -= 1
        if found and reading >= self._latest_begin:
            self._catch_up()
            for run in found:
                self._add(run)
            self._change(self._latest[reading - self._latest_begin :])
        if not self._readings:
            self._drop_latest(len(self._latest))

    def read(self, lower: bytes, upper: bytes) -> list[bytes] | None:
        """Return the pairs with lower <= record key < upper, or None if the range is too large or not fully cached."""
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
        """Return the first `count` records of a range.

        Return None if the range has more than `max_count` records, or if no single cached range covers it.
        """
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
        """Apply changes in order to the cached ranges. Then evict ranges until the cache is within its limits."""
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
        """Split the cached range that covers the record key `at`, so that a range starts there."""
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
        """Merge the cached range at `position` with the next one if they are adjacent and small enough."""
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
        """Evict one cached range, round-robin in key order."""
        position = self._next_evicted % len(self._runs)
        self._remove(position, position + 1)
        self._next_evicted = position
