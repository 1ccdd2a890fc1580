"""Ranges that the state machine has in memory, against its database."""

import asyncio
from contextlib import suppress
from functools import partial
from random import Random

import pytest

from meteora.server.services.etcd.budget import DEFAULT_BUFFERED_BYTES, Budget
from meteora.server.services.etcd.ranges import range_answer
from meteora.state.command import CommandKind, raise_level
from meteora.state.keyspace import store
from meteora.state.keyspace.cache.view import NotCached
from meteora.state.keyspace.copying import CopiedKeys, CopiedPair
from meteora.state.keyspace.counts import Counts
from meteora.state.keyspace.query import Query
from meteora.state.keyspace.transaction import FROM_KEY
from meteora.state.legacy import conversion
from meteora.state.records import viewed
from meteora.testing.keyspace import Model
from tests.unit.state.keyspace.test_keyspace import KEYS
from tests.unit.state.keyspace.test_store import LEVEL, Replica, command, some_entries
from tests.unit.state.state_machines import entry_of, put


@pytest.fixture
def replica(tmp_path):
    replica = Replica(tmp_path)
    yield replica
    replica.machine.close()


def some_query(random):
    limit = random.choice([0, 0, 1, 3])
    return Query(
        random.choice(KEYS),
        random.choice([*KEYS, FROM_KEY]),
        limit=limit,
        is_descending=random.random() < 0.2,
        count_only=random.random() < 0.1,
        keys_only=random.random() < 0.1,
    )


def answered(query, view, revisions):
    answer = range_answer(query, Counts(), Budget(DEFAULT_BUFFERED_BYTES), view, revisions)
    return b"".join([*answer.parts, answer.rest])


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_ranges_in_memory_are_those_of_the_database(replica, monkeypatch, seed):
    # So some commands are long ones.
    monkeypatch.setattr(store, "LONG_KEYS", 2)
    random, model, index, found = Random(seed), Model(), 1, 0
    replica.apply(entry_of(1, raise_level(LEVEL)))
    for _ in range(60):
        entries = some_entries(random, index, model)
        index += len(entries)
        replica.apply(*entries)
        for query in [some_query(random) for _ in range(4)]:
            answer = partial(answered, query)
            with viewed(replica.machine.database.rocks) as (view, revisions):
                expected = answer(view, revisions)
            with suppress(NotCached):
                assert replica.machine.read_cached(answer) == expected, query
                found += 1
            assert asyncio.run(replica.machine.read_keyspace([answer])) == [expected], query
    assert found > 30


def test_ranges_in_memory_end_with_a_copy(replica):
    replica.apply(entry_of(1, raise_level(LEVEL)))
    answer = partial(answered, Query(b"a", b"z"))
    asyncio.run(replica.machine.read_keyspace([answer]))
    replica.machine.read_cached(answer)
    copied = CopiedKeys(9, (CopiedPair(b"key", b"value", 5, 5, 1, 0),))
    replica.apply(entry_of(2, command(CommandKind.COPY_KEYS, copied.encode())))
    with pytest.raises(NotCached):
        replica.machine.read_cached(answer)


def test_long_answer_comes_from_a_thread(replica):
    replica.apply(entry_of(1, raise_level(LEVEL)))
    for index, letter in enumerate((b"a", b"b"), start=2):
        replica.apply(entry_of(index, *(put(letter + b"%d" % number, b"x" * 1_000) for number in range(600))))
    halves = [partial(answered, Query(*places)) for places in ((b"a", b"b"), (b"b", b"c"))]
    asyncio.run(replica.machine.read_keyspace(halves))
    for half in halves:
        replica.machine.read_cached(half)
    with pytest.raises(NotCached):
        replica.machine.read_cached(partial(answered, Query(b"a", b"c")))
    counted = partial(answered, Query(b"a", b"c", count_only=True))
    assert asyncio.run(replica.machine.read_keyspace([counted])) == [replica.machine.read_cached(counted)]


def test_small_range_of_long_keys_is_answered(replica):
    replica.apply(entry_of(1, raise_level(LEVEL)))
    replica.apply(entry_of(2, *(put(b"a%03d" % number + bytes(6_000), b"") for number in range(200))))
    answer = partial(answered, Query(b"a", b"b", keys_only=True))
    with viewed(replica.machine.database.rocks) as (view, revisions):
        expected = answer(view, revisions)
    assert asyncio.run(replica.machine.read_keyspace([answer])) == [expected]


def test_query_of_many_bytes_is_not_brief(replica):
    replica.apply(entry_of(1, raise_level(LEVEL)))
    replica.apply(entry_of(2, *(put(b"%d" % number, bytes(100_000)) for number in range(30))))

    def are_answered(*places):
        return len(asyncio.run(replica.machine.read_keyspace([partial(answered, Query(*place)) for place in places])))

    assert are_answered((b"0", b"2"), (b"0", b"9"), (b"0", b"1")) == 1


def test_no_range_is_in_memory_before_all_keys_are_converted(replica, monkeypatch):
    monkeypatch.setattr(conversion, "PAGE_KEYS", 1)
    replica.apply(entry_of(1, put(b"a", b"1"), put(b"b", b"2"), put(b"c", b"3")), entry_of(2, raise_level(LEVEL)))
    answer = partial(answered, Query(b"a", b"z"))
    are_in_memory = []
    for index in range(3, 9):
        replica.apply(entry_of(index, put(b"d", b"4")))
        (expected,) = asyncio.run(replica.machine.read_keyspace([answer]))
        are_in_memory.append(False)
        with suppress(NotCached):
            assert replica.machine.read_cached(answer) == expected
            are_in_memory[-1] = True
    assert are_in_memory == [False] * 3 + [True] * 3
