"""Range responses, encoded directly without a protobuf message per key.

The caller must check that the query's revision is readable in the view. Ranges read from disk may be added to the
cache.
"""

from collections.abc import Container, Iterator
from functools import partial
from typing import Final, NamedTuple

from meteora.state.keyspace.budget import Budget
from meteora.state.keyspace.cache.ranges import Run
from meteora.state.keyspace.cache.recent import RECENT_CHANGES
from meteora.state.keyspace.counts import RangeAt
from meteora.state.keyspace.pairs import encode_inline, encode_pair, varint, without_value
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.reads import Found, Reading, value_of, values_of_page, version_at
from meteora.state.keyspace.records import apart_bytes_in, latest_key, latest_range
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.views import (
    BRIEF_PAIRS,
    BYTES_PER_STEP,
    SMALL_KEYS,
    SORTED_KEYS,
    CachedView,
    DiskView,
    NotCached,
    QueryView,
)

VALUES_BYTES: Final = 256 << 10
"""Soft limit on the bytes of large values fetched in one lookup."""

PART_BYTES: Final = 1 << 20
"""Soft limit on the bytes of pairs in one stream message."""

LONG_KEYS: Final = 4_000
"""Estimated key count above which a full range read is charged its cost in advance, because it is expected to exceed
`BRIEF_STEPS`.
"""

JOINED_PAIRS: Final = 1_000
"""Number of cached pairs joined at a time."""

MAX_CACHED_BYTES: Final = 1 << 20
"""Maximum bytes of encoded pairs that one range read adds to the cache. It also limits responses from cached pairs if
the range has over `BRIEF_PAIRS` keys. A thread builds larger responses one at a time, because building them all at once
would fill memory faster than clients read.
"""


class Answer:
    """A possibly large response without its header. `parts` and `rest` concatenate to one protobuf message."""

    __slots__ = ("parts", "rest", "revision")

    def __init__(self, parts: list[bytes], rest: bytes, revision: int) -> None:
        self.parts = parts
        """The encoded repeated field, in chunks."""
        self.rest = rest
        """The other fields."""
        self.revision = revision
        """The revision for the header."""

    def size_bytes(self) -> int:
        """Return the length of the encoding."""
        size_bytes = len(self.rest)
        for part in self.parts:
            size_bytes += len(part)
        return size_bytes


def range_answer(
    query: Query, budget: Budget, view: QueryView, revisions: Revisions, changed_later: Container[bytes] | None = None
) -> Answer:
    """Return the response to a range request. For `changed_later`, see `Reading`. Raises `TooCostly`."""
    if changed_later is None:
        if query.revision == revisions.latest:
            query = query._replace(revision=0)
        if not query.end and not query.has_filters:
            return _single(query, view, budget, revisions.latest)
    # Only a read that refreshes the estimate may rely on it.
    renews = isinstance(view, DiskView) and changed_later is None
    estimate = view.counts.estimate(revisions, query.key, query.end) if renews else 0
    pairs = cache_if_small(query, view, revisions) if not estimate or estimate <= _small_keys(query) else None
    if query.revision and isinstance(view, CachedView):
        past = view.at(query.revision, frozenset() if changed_later is None else changed_later)
        return _answer(query, Reading(past, query._replace(revision=0)), view, budget, revisions)
    if changed_later is not None:
        return _answer(query, Reading(view, query, changed_later), view, budget, revisions)
    if _is_present(query):
        pairs = view.pairs(*latest_range(query.key, query.end)) if pairs is None else pairs
        if pairs is not None:
            return _selected(query, pairs, budget, revisions.latest)
    if estimate > LONG_KEYS and not query.count_only and (_is_sorted(query) or not query.limit):
        # Charge the cost first, so that a read with a work limit aborts before it does the work.
        view.take_steps(estimate)
    reading = _reading(query, view, revisions)
    answer = _answer(query, reading, view, budget, revisions)
    if max(estimate, reading.count) > SMALL_KEYS:
        view.counts.add(revisions, RangeAt(query.end, query.revision or revisions.latest, query.key), reading.count)
    _count_next_page(query, reading, view, revisions)
    return answer


def _answer(query: Query, reading: Reading, view: QueryView, budget: Budget, revisions: Revisions) -> Answer:
    parts = list(_read(query, reading, view, budget))
    return Answer(parts, _rest(reading.has_more, reading.count), revisions.latest)


def _single(query: Query, view: QueryView, budget: Budget, latest: int) -> Answer:
    key = query.key
    record = view.get(latest_key(key))
    if query.revision:
        record = version_at(view, key, record, query.revision)
    if record is None or query.count_only:
        return Answer([], _rest(False, 0 if record is None else 1), latest)
    pair = encode_pair(key, record, b"" if query.keys_only else value_of(view, key, record))
    budget.spend(len(pair))
    return Answer([pair], _rest(False, 1), latest)


class Chunk(NamedTuple):
    """One message of a streamed range response."""

    answer: Answer
    keys: int
    """Number of keys in this chunk and all earlier ones."""
    following: Query | None
    """The query for the remaining keys at the same revision, or None for the last chunk."""


def range_chunk(query: Query, sent: int, view: QueryView, revisions: Revisions) -> Chunk:
    """Return the next chunk of a range in key order. `sent` is the number of keys in earlier chunks."""
    revision = query.revision or revisions.latest
    now = query._replace(revision=0) if revision == revisions.latest else query
    reading = _reading(now, view, revisions)
    parts: list[bytes] = []
    keys = size_bytes = 0
    for page in reading.pages():
        encoded, first = _encoded(view, page, query.keys_only), keys
        while keys < first + len(page):
            if size_bytes >= PART_BYTES:
                key = page[keys - first][0]
                following = query._replace(key=key, revision=revision, limit=max(query.limit - keys, 0))
                return Chunk(Answer(parts, b"", revisions.latest), sent + keys, following)
            pairs = next(encoded)
            parts.append(b"".join(pairs))
            keys += len(pairs)
            size_bytes += len(parts[-1])
    _count_next_page(query, reading, view, revisions)
    return Chunk(Answer(parts, _rest(reading.has_more, sent + reading.count), revisions.latest), sent + keys, None)


def _rest(has_more: bool, count: int) -> bytes:
    """Encode the `more` and `count` fields of a `RangeResponse`."""
    counted = b"\x20" + varint(count) if count else b""
    return b"\x18\x01" + counted if has_more else counted


def _reading(query: Query, view: QueryView, revisions: Revisions) -> Reading:
    counted = RangeAt(query.end, query.revision or revisions.latest, query.key)
    return Reading(view, query, count_all=partial(view.counts.count, view, revisions, counted) if query.end else None)


def _count_next_page(query: Query, reading: Reading, view: QueryView, revisions: Revisions) -> None:
    """Cache the number of keys that remain after this page, for the client's next request."""
    if reading.has_more and reading.next_key is not None:
        counted = RangeAt(query.end, query.revision or revisions.latest, reading.next_key)
        view.counts.add(revisions, counted, reading.count - query.limit)


def _is_present(query: Query) -> bool:
    """Return whether a query reads a range at the latest revision, sorted by key and unfiltered."""
    return bool(query.end) and not (query.revision or query.order is not Order.KEY or query.has_filters)


def _is_sorted(query: Query) -> bool:
    """Return whether a query has filters, or any order other than ascending by key."""
    return query.order is not Order.KEY or query.is_descending or query.has_filters


def _small_keys(query: Query) -> int:
    return SORTED_KEYS if _is_sorted(query) else SMALL_KEYS


def cache_if_small(query: Query, view: QueryView, revisions: Revisions) -> list[bytes] | None:
    """Load a small range for the cache, even though the query needs only part of it or another order or revision.

    Return the range's current pairs, or None if the range or the query does not qualify.
    """
    if view.runs is None or not query.end or 0 < query.revision <= revisions.latest - RECENT_CHANGES:
        return None
    is_partial = query.limit or query.keys_only or query.count_only or query.is_descending or not _is_present(query)
    if not is_partial or query.limit > SMALL_KEYS:
        return None
    lower, upper = latest_range(query.key, query.end)
    max_keys = _small_keys(query)
    found = view.page(lower, upper, max_keys + 1)
    small = encode_inline([(key[1:], record) for key, record in found]) if len(found) <= max_keys else None
    if small is None or sum(map(len, small)) > MAX_CACHED_BYTES:
        return None
    view.runs.append(Run(lower, upper, [key for key, _ in found], [record for _, record in found], list(small)))
    return small


def _selected(query: Query, pairs: list[bytes], budget: Budget, latest: int) -> Answer:
    """Build a response from all pairs in the range. Raises `NotCached` if that is too slow for the event loop."""
    count = len(pairs)
    if query.count_only:
        return Answer([], _rest(False, count), latest)
    if query.is_descending:
        pairs.reverse()
    if query.limit:
        del pairs[query.limit :]
    if query.keys_only:
        if len(pairs) > JOINED_PAIRS:
            raise NotCached
        pairs = [without_value(pair) for pair in pairs]
    parts: list[bytes] = []
    size_bytes = 0
    for first in range(0, len(pairs), JOINED_PAIRS):
        parts.append(b"".join(pairs[first : first + JOINED_PAIRS]))
        size_bytes += len(parts[-1])
        if size_bytes > MAX_CACHED_BYTES and count > BRIEF_PAIRS:
            raise NotCached
    budget.spend(size_bytes)
    return Answer(parts, _rest(len(pairs) < count, count), latest)


def _read(query: Query, reading: Reading, view: QueryView, budget: Budget) -> Iterator[bytes]:
    """Yield the encoded results in chunks, and collect the range for the cache if it qualifies."""
    is_cached = _is_present(query) and not (query.keys_only or query.is_descending or query.count_only)
    runs = view.runs if is_cached else None
    keys: list[bytes] = []
    records: list[bytes] = []
    pairs: list[bytes] = []
    size_bytes = 0
    for page in reading.pages():
        if runs is not None:
            keys += [latest_key(key) for key, _ in page]
            records += [record for _, record in page]
        for some in _encoded(view, page, query.keys_only):
            part = b"".join(some)
            budget.spend(len(part))
            if runs is not None:
                pairs += some
                size_bytes += len(part)
                if size_bytes > MAX_CACHED_BYTES:
                    runs = None
            yield part
    if runs is not None:
        lower, upper = latest_range(query.key, query.end)
        upper = upper if reading.next_key is None else latest_key(reading.next_key)
        runs.append(Run(lower, upper, keys, records, pairs))


def _encoded(view: QueryView, page: list[Found], keys_only: bool) -> Iterator[list[bytes]]:
    """Encode a page of keys in chunks. A chunk ends once it holds `VALUES_BYTES` of large values."""
    if keys_only:
        yield [encode_pair(key, record, b"") for key, record in page]
        return
    sizes = [apart_bytes_in(record) for _, record in page]
    # Charge the cost first, so that a read with a work limit aborts before it does the work.
    view.take_steps(sum(sizes) // BYTES_PER_STEP)
    first = size_bytes = 0
    for end, apart_bytes in enumerate(sizes, start=1):
        size_bytes += apart_bytes
        if size_bytes >= VALUES_BYTES or end == len(page):
            part = page[first:end]
            values = values_of_page(view, part)
            yield [encode_pair(key, record, values[index]) for index, (key, record) in enumerate(part)]
            first, size_bytes = end, 0
