"""Answers to ranges, which are encoded in one loop, against the responses that are made key by key."""

import sys
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from meteora.pb.etcd import rpc_pb2
from meteora.server.services.etcd import answers, ranges
from meteora.server.services.etcd.budget import Budget
from meteora.server.services.etcd.page_counts import PageCounts, Place
from meteora.state.keyspace import reads
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.records import Version, apart_bytes_of, large_key, latest_key
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import FROM_KEY
from meteora.storage.rocks import KEY_VALUE, Rocks, WriteBatch

REVISIONS = Revisions(1 << 40, 0)


def some_key(random):
    return bytes(random.choices(b"\x00ab\xff", k=random.randrange(1, 4)))


def some_keys(random):
    """Versions of all kinds: with numbers of any length, with a lease, and with a value in a record of its own."""
    batch = WriteBatch()
    for key in {some_key(random) for _ in range(40)}:
        value = random.randbytes(random.choice([0, 1, 200, 1024, 1025, 3000]))
        revision = random.randrange(1, 1 << random.randrange(1, 41))
        version = Version(revision, revision, random.randrange(1, 300), 0, random.choice([0, 0, -7, 5]))
        batch.put(latest_key(key), version._replace(apart_bytes=apart_bytes_of(value)).encode(value))
        batch.put(large_key(revision, key), value)
    return batch


def some_query(random):
    is_plain = random.random() < 0.7
    return Query(
        some_key(random),
        random.choice([b"", FROM_KEY, some_key(random), b"\xff"]),
        limit=random.choice([0, 0, 1, 3, 10]),
        order=Order.KEY if is_plain else random.choice(list(Order)),
        is_descending=not is_plain and random.random() < 0.5,
        keys_only=random.random() < 0.2,
        count_only=random.random() < 0.1,
        min_mod_revision=0 if is_plain else random.randrange(1 << 20),
    )


def decoded(*answers):
    return rpc_pb2.RangeResponse.FromString(b"".join(b"".join([*each.parts, each.rest]) for each in answers))


def key_by_key(view, query):
    response = rpc_pb2.RangeResponse()
    pairs, response.count, response.more = reads.read_range(view, query)
    for pair in pairs:
        answers.fill(response.kvs.add(), pair)
    return response


@pytest.fixture
def rocks(tmp_path):
    rocks = Rocks(tmp_path / "state", KEY_VALUE)
    yield rocks
    rocks.close()


@pytest.mark.parametrize("seed", range(8))
def test_answer_to_a_range_is_the_response_key_by_key(rocks, monkeypatch, seed):
    monkeypatch.setattr(reads, "PAGE_KEYS", 4)
    monkeypatch.setattr(ranges, "PART_BYTES", 4000)
    random, counts = Random(seed), PageCounts()
    rocks.write(some_keys(random))
    view = rocks.view()
    for _ in range(100):
        query = some_query(random)
        while query is not None:
            answer = decoded(ranges.range_answer(query, counts, Budget(1 << 20), view, REVISIONS))
            assert answer == key_by_key(view, query), query
            # The count of the next page is remembered.
            is_page = answer.more and query.order is Order.KEY and not query.is_descending
            query = query._replace(key=answer.kvs[-1].key + b"\x00") if is_page else None


@pytest.mark.parametrize("seed", range(4))
def test_chunks_of_a_range_add_up_to_its_response(rocks, monkeypatch, seed):
    monkeypatch.setattr(reads, "PAGE_KEYS", 4)
    monkeypatch.setattr(ranges, "PART_BYTES", 2000)
    random, counts = Random(seed), PageCounts()
    rocks.write(some_keys(random))
    view = rocks.view()
    for _ in range(100):
        query = some_query(random)._replace(order=Order.KEY, is_descending=False, min_mod_revision=0)
        while query is not None:
            chunks = [ranges.range_chunk(query, counts, 0, view, REVISIONS)]
            while chunks[-1].following is not None:
                chunks.append(ranges.range_chunk(chunks[-1].following, counts, chunks[-1].keys, view, REVISIONS))
                assert chunks[-1].keys > chunks[-2].keys
            whole = decoded(*(each.answer for each in chunks))
            assert whole == key_by_key(view, query), query
            query = query._replace(key=whole.kvs[-1].key + b"\x00") if whole.more else None


def test_lists_at_one_revision_keep_their_own_counts() -> None:
    counts = PageCounts()
    counts.add(Place(b"c", b"z", 7), 30)
    counts.add(Place(b"m", b"z", 7), 10)
    found = [counts.before(Place(key, b"z", 7)) for key in (b"a", b"c", b"d", b"n")]
    assert found == [None, (b"c", 30), (b"c", 30), (b"m", 10)]
    assert counts.before(Place(b"n", b"z", 8)) is counts.before(Place(b"n", b"zz", 7)) is None


def test_several_threads_remember_counts() -> None:
    counts = PageCounts()

    def add(name: int) -> None:
        for number in range(20_000):
            counts.add(Place(b"%d/%d" % (name, number), b"x", 1), number)

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(add, range(2)))
    finally:
        sys.setswitchinterval(interval)
