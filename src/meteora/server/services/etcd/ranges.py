"""Answers to range requests, encoded key by key without a message of protobuf for each.

Ranges that were read before are in memory (`meteora.state.keyspace.runs`). The others are read by a thread.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from meteora.pb.etcd import rpc_pb2
from meteora.server.services.etcd.answers import PART_BYTES, Answer, ensure_kept
from meteora.server.services.etcd.budget import Budget
from meteora.server.services.etcd.page_counts import PageCounts, Place
from meteora.state.keyspace.pairs import encode_inline, encode_pair
from meteora.state.keyspace.reads import Found, Order, Query, Reading, SteppedView, View, value_of
from meteora.state.keyspace.records import decode_version, latest_key, latest_range
from meteora.state.keyspace.remembered import NotRemembered, RememberedView
from meteora.state.keyspace.runs import Run
from meteora.state.keyspace.store import Revisions

JOINED_PAIRS: Final = 1_000
"""Pairs from memory that are joined at once."""

MAX_RUN_BYTES: Final = 1 << 20
"""Bytes of a range that is remembered, or answered from memory. Longer answers come from a thread, one by one: made
all at once, they would fill the memory faster than clients read."""


def range_answer(
    query: Query, counts: PageCounts, buffered_bytes: int, view: View, revisions: Revisions
) -> Answer[rpc_pb2.RangeResponse]:
    """Return the answer to a range request. Raises `EtcdError` or `TooCostly`."""
    ensure_kept(query.revision, revisions)
    if query.revision == revisions.latest:
        query = query._replace(revision=0)
    if isinstance(view, RememberedView) and _is_plain(query):
        return _remembered(query, view)
    place = Place(query.key, query.end, query.revision or revisions.latest)
    reading = Reading(view, query, known_count=counts.get(place))
    parts = list(_read(query, reading, view, Budget(buffered_bytes)))
    return Answer(parts, _rest(query, reading, counts, revisions))


class Chunk(NamedTuple):
    """The first keys of a range, for one message of a stream."""

    answer: Answer[rpc_pb2.RangeResponse]
    keys: int
    following: Query | None
    """The query for the other keys, at the same revision; None if the chunk has the last key."""


def range_chunk(query: Query, counts: PageCounts, view: View, revisions: Revisions) -> Chunk:
    """Return some `PART_BYTES` of a range in the order of its keys. Raises `EtcdError`."""
    ensure_kept(query.revision, revisions)
    revision = query.revision or revisions.latest
    known_count = counts.get(Place(query.key, query.end, revision))
    now = query._replace(revision=0) if revision == revisions.latest else query
    reading = Reading(view, now, known_count=known_count)
    parts: list[bytes] = []
    keys = size_bytes = 0
    for page in reading.pages():
        encoded, first = _encoded(view, page, query.keys_only), keys
        while keys < first + len(page):
            if size_bytes >= PART_BYTES:
                key = page[keys - first][0]
                if known_count is not None:
                    counts.add(Place(key, query.end, revision), known_count - keys)
                following = query._replace(key=key, revision=revision, limit=max(query.limit - keys, 0))
                return Chunk(Answer(parts, rpc_pb2.RangeResponse()), keys, following)
            pairs = next(encoded)
            parts.append(b"".join(pairs))
            keys += len(pairs)
            size_bytes += len(parts[-1])
    return Chunk(Answer(parts, _rest(query, reading, counts, revisions)), keys, None)


def _rest(query: Query, reading: Reading, counts: PageCounts, revisions: Revisions) -> rpc_pb2.RangeResponse:
    """Return the fields beside the keys of a finished reading, and remember the count for the next page."""
    # While another store is copied, keys come without a new revision.
    if reading.has_more and reading.next_key is not None and revisions.latest > revisions.compacted:
        counts.add(Place(reading.next_key, query.end, query.revision or revisions.latest), reading.count - query.limit)
    return rpc_pb2.RangeResponse(more=reading.has_more, count=reading.count)


def _is_plain(query: Query) -> bool:
    """Return whether a query reads a range as it is, by its keys."""
    is_selected = query.order is not Order.KEY or query.has_filters
    return bool(query.end) and not (query.revision or query.keys_only or is_selected)


def _remembered(query: Query, view: RememberedView) -> Answer[rpc_pb2.RangeResponse]:
    pairs = view.pairs(*latest_range(query.key, query.end))
    count = len(pairs)
    if query.count_only:
        return Answer([], rpc_pb2.RangeResponse(count=count))
    if query.is_descending:
        pairs.reverse()
    if query.limit:
        del pairs[query.limit :]
    parts: list[bytes] = []
    size_bytes = 0
    for first in range(0, len(pairs), JOINED_PAIRS):
        parts.append(b"".join(pairs[first : first + JOINED_PAIRS]))
        size_bytes += len(parts[-1])
        if size_bytes > MAX_RUN_BYTES:
            raise NotRemembered
    return Answer(parts, rpc_pb2.RangeResponse(more=len(pairs) < count, count=count))


def _read(query: Query, reading: Reading, view: View, budget: Budget) -> Iterator[bytes]:
    """Encode what a reading finds, in parts, and have the view remember a plain range."""
    is_remembered = _is_plain(query) and not (query.is_descending or query.count_only)
    runs = view.runs if is_remembered and isinstance(view, SteppedView) else None
    keys: list[bytes] = []
    pairs: list[bytes] = []
    size_bytes = 0
    for page in reading.pages():
        if runs is not None:
            keys += [latest_key(key) for key, _ in page]
        for some in _encoded(view, page, query.keys_only):
            part = b"".join(some)
            budget.spend(len(part))
            if runs is not None:
                pairs += some
                size_bytes += len(part)
                if size_bytes > MAX_RUN_BYTES:
                    runs = None
            yield part
    if runs is not None:
        lower, upper = latest_range(query.key, query.end)
        runs.append(Run(lower, upper if reading.next_key is None else latest_key(reading.next_key), keys, pairs))


def _encoded(view: View, page: list[Found], keys_only: bool) -> Iterator[list[bytes]]:
    """Encode keys: long values in several parts."""
    inline = None if keys_only else encode_inline(page)
    if inline is not None:
        yield inline
        return
    pairs: list[bytes] = []
    size_bytes = 0
    for key, record in page:
        form = record[0]
        if keys_only:
            value = b""
        elif form & 1:
            value = record[form:]
        else:
            value = value_of(view, key, record, decode_version(record))
            size_bytes += len(value)
        pairs.append(encode_pair(key, record, value))
        if size_bytes >= PART_BYTES:
            yield pairs
            pairs, size_bytes = [], 0
    yield pairs
