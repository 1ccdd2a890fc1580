"""Answers to ranges, which are encoded in one loop, against the responses that are made key by key."""

from random import Random

import pytest

from meteora.pb.etcd import rpc_pb2
from meteora.server.services.etcd import answers
from meteora.state.keyspace import ranges, reads
from meteora.state.keyspace.budget import Budget
from meteora.state.keyspace.counts import Counts
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.records import Version, apart_bytes_of, large_key, latest_key
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import FROM_KEY
from meteora.state.keyspace.views import DiskView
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
    random, counts = Random(seed), Counts()
    rocks.write(some_keys(random))
    records = rocks.view()
    view = DiskView(records, counts, lambda _: None)
    for _ in range(100):
        query = some_query(random)
        while query is not None:
            answer = decoded(ranges.range_answer(query, Budget(1 << 20), view, REVISIONS))
            assert answer == key_by_key(view, query), query
            # The count of the next page is remembered.
            is_page = answer.more and query.order is Order.KEY and not query.is_descending
            query = query._replace(key=answer.kvs[-1].key + b"\x00") if is_page else None


@pytest.mark.parametrize("seed", range(4))
def test_chunks_of_a_range_add_up_to_its_response(rocks, monkeypatch, seed):
    monkeypatch.setattr(reads, "PAGE_KEYS", 4)
    monkeypatch.setattr(ranges, "PART_BYTES", 2000)
    random, counts = Random(seed), Counts()
    rocks.write(some_keys(random))
    records = rocks.view()
    view = DiskView(records, counts, lambda _: None)
    for _ in range(100):
        query = some_query(random)._replace(order=Order.KEY, is_descending=False, min_mod_revision=0)
        while query is not None:
            chunks = [ranges.range_chunk(query, 0, view, REVISIONS)]
            while chunks[-1].following is not None:
                chunks.append(ranges.range_chunk(chunks[-1].following, chunks[-1].keys, view, REVISIONS))
                assert chunks[-1].keys > chunks[-2].keys
            whole = decoded(*(each.answer for each in chunks))
            assert whole == key_by_key(view, query), query
            query = query._replace(key=whole.kvs[-1].key + b"\x00") if whole.more else None
