"""The reader: its three attempts, and its caches against the database."""

import asyncio
import threading
from contextlib import suppress
from functools import partial
from random import Random

import pytest

from meteora.errors import InvalidRequest, NotApplied
from meteora.state.command import CommandKind, raise_level
from meteora.state.keyspace import reader as reader_module
from meteora.state.keyspace import store
from meteora.state.keyspace.budget import DEFAULT_BUFFERED_BYTES, Budget
from meteora.state.keyspace.copying import CopiedKeys, CopiedPair
from meteora.state.keyspace.counts import Counts
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.ranges import LONG_KEYS, Answer, range_answer
from meteora.state.keyspace.reader import BRIEF_STEPS, PendingRead
from meteora.state.keyspace.records import encode_revision
from meteora.state.keyspace.transaction import FROM_KEY
from meteora.state.keyspace.views import MAX_CACHED_RANGES, SORTED_KEYS, DiskView, NotCached
from meteora.state.legacy import conversion
from meteora.state.records import viewed
from meteora.testing.keyspace import Model
from tests.polling import until
from tests.unit.state.keyspace.test_keyspace import KEYS
from tests.unit.state.keyspace.test_store import LEVEL, Replica, command, some_entries
from tests.unit.state.state_machines import delete, entry_of, put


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
    answer = range_answer(query, Budget(DEFAULT_BUFFERED_BYTES), view, revisions)
    return b"".join([*answer.parts, answer.rest])


def from_disk(replica, query):
    with viewed(replica.machine.database.rocks) as (view, revisions):
        return query(DiskView(view, Counts(), lambda _: None), revisions)


def pending(what):
    """Return a read of a key or of a query."""
    key, query = (what, None) if isinstance(what, bytes) else (b"", what)
    return PendingRead(key, query, 0.0, asyncio.get_running_loop().create_future())


def outcomes(replica, *keys_and_queries, at_once=100, then=lambda reads: None):
    """Return the result or error of each read. `then` is called once the reader has them."""
    reader = replica.machine.reader

    async def story():
        reads = left = [pending(each) for each in keys_and_queries]
        async with asyncio.TaskGroup() as tasks:
            while left:
                left = reader.answer(left, at_once, tasks.create_task)
            then(reads)
        assert not reader.running
        return await asyncio.gather(*[read.result for read in reads], return_exceptions=True)

    return asyncio.run(story())


@pytest.fixture
def filled(replica):
    replica.apply(entry_of(1, raise_level(LEVEL)))
    replica.apply(entry_of(2, put(b"a", b"1"), put(b"b", b"2")))
    return replica


def thread_after(steps, view, _):
    """Return the name of the thread on which a query of so many steps ends."""
    for _ in range(steps):
        view.get(b"not cached")
    return threading.current_thread().name


def test_query_ends_in_the_first_attempt_that_suffices(filled):
    queries = [partial(thread_after, steps) for steps in (0, BRIEF_STEPS + 1, BRIEF_STEPS, BRIEF_STEPS)]
    assert outcomes(filled, *queries) == ["MainThread", "kv long reads", "kv reads", "kv reads"]


def test_keys_are_looked_up_in_batches(filled):
    filled.restart()
    assert outcomes(filled, b"a", b"none", b"b", at_once=2) == [b"1", None, b"2"]


@pytest.mark.parametrize("steps", [0, BRIEF_STEPS + 1])
def test_error_of_a_query_is_for_its_caller_alone(filled, steps):
    def refuse(view, revisions):
        thread_after(steps, view, revisions)
        raise InvalidRequest("compacted")

    error, other = outcomes(filled, refuse, partial(thread_after, 1))
    assert (type(error), other) == (InvalidRequest, "kv reads")


def test_caller_may_go_while_its_read_runs(filled):
    gone, kept = outcomes(filled, b"x", b"y", then=lambda reads: reads[0].result.cancel())
    assert (type(gone), kept) == (asyncio.CancelledError, None)


def test_abandoned_long_read_is_not_applied(filled):
    def endless(view, _):
        while True:
            view.get(b"not cached")
            filled.machine.database.abandon()

    (error,) = outcomes(filled, endless)
    assert isinstance(error, NotApplied)


def test_slow_queries_leave_the_others_for_the_next_step(filled, monkeypatch):
    monkeypatch.setattr(reader_module, "CACHED_READ_SLICE_SECONDS", 0)

    async def story():
        reads = [pending(lambda *_: None) for _ in range(3)]
        assert filled.machine.reader.answer(reads, 100, asyncio.create_task) == reads[1:]
        assert [read.result.done() for read in reads] == [True, False, False]

    asyncio.run(story())


@pytest.mark.parametrize(("ranges", "thread"), [(MAX_CACHED_RANGES, "MainThread"), (MAX_CACHED_RANGES + 1, "kv reads")])
def test_query_of_many_cached_ranges_leaves_the_loop(filled, ranges, thread):
    def read(view, revisions):
        for _ in range(ranges):
            answered(Query(b"a", b"z"), view, revisions)
        return threading.current_thread().name

    outcomes(filled, read)
    assert outcomes(filled, read, read) == [thread] * 2


def test_waiting_queries_use_the_range_of_the_first(filled):
    def read(view, revisions):
        answered(Query(b"a", b"z"), view, revisions)
        return threading.current_thread().name

    assert outcomes(filled, read, read, read, at_once=1) == ["kv reads", "MainThread", "MainThread"]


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
            expected = from_disk(replica, answer)
            with suppress(NotCached):
                assert replica.machine.reader.read_cached(answer) == expected, query
                found += 1
            assert asyncio.run(replica.machine.reader.read_brief([answer])) == [expected], query
    assert found > 30


@pytest.mark.parametrize("seed", range(3))
def test_recent_past_in_memory_is_that_of_the_database(replica, monkeypatch, seed):
    monkeypatch.setattr(store, "LONG_KEYS", 4)
    random, model, index, found = Random(seed), Model(), 1, 0
    replica.apply(entry_of(1, raise_level(LEVEL)))

    def answer(query, changed_later, view, revisions):
        answer = range_answer(query, Budget(DEFAULT_BUFFERED_BYTES), view, revisions, changed_later)
        return b"".join([*answer.parts, answer.rest])

    for _ in range(30):
        entries = some_entries(random, index, model)
        index += len(entries)
        replica.apply(*entries)
        latest, compacted = replica.machine.revisions()
        for revision in range(max(latest - 4, compacted + 1, 2), latest + 1):
            highest = random.choice([0, revision - 1])
            query = some_query(random)._replace(revision=revision, max_create_revision=highest)
            changed_later = random.choice([None, frozenset(random.sample(KEYS, 3))])
            read = partial(answer, query._replace(order=random.choice(list(Order))), changed_later)
            (expected,) = asyncio.run(replica.machine.reader.read_brief([read]))
            with suppress(NotCached):
                assert replica.machine.reader.read_cached(read) == expected, query
                found += revision < latest
    assert found > 5


def test_ranges_in_memory_end_with_a_copy(replica):
    replica.apply(entry_of(1, raise_level(LEVEL)))
    answer = partial(answered, Query(b"a", b"z"))
    asyncio.run(replica.machine.reader.read_brief([answer]))
    replica.machine.reader.read_cached(answer)
    copied = CopiedKeys(9, (CopiedPair(b"key", b"value", 5, 5, 1, 0),))
    replica.apply(entry_of(2, command(CommandKind.COPY_KEYS, copied.encode())))
    with pytest.raises(NotCached):
        replica.machine.reader.read_cached(answer)


def test_long_answer_comes_from_a_thread(replica):
    replica.apply(entry_of(1, raise_level(LEVEL)))
    for index, letter in enumerate((b"a", b"b"), start=2):
        replica.apply(entry_of(index, *(put(letter + b"%d" % number, b"x" * 1_000) for number in range(600))))
    halves = [partial(answered, Query(*places)) for places in ((b"a", b"b"), (b"b", b"c"))]
    asyncio.run(replica.machine.reader.read_brief(halves))
    for half in halves:
        replica.machine.reader.read_cached(half)
    with pytest.raises(NotCached):
        replica.machine.reader.read_cached(partial(answered, Query(b"a", b"c")))
    counted = partial(answered, Query(b"a", b"c", count_only=True))
    assert asyncio.run(replica.machine.reader.read_brief([counted])) == [replica.machine.reader.read_cached(counted)]


OLDEST_JOB = Query(b"j", b"k", limit=1, order=Order.MOD_REVISION)


def add_jobs(replica, count):
    replica.apply(entry_of(3, *(put(b"j%d" % number, b"") for number in reversed(range(count)))))


@pytest.mark.parametrize("revisions_ago", [0, 2])
def test_queue_that_has_shrunk_is_sorted_from_memory(filled, revisions_ago):
    add_jobs(filled, SORTED_KEYS + 1)
    outcomes(filled, partial(answered, OLDEST_JOB))
    filled.apply(entry_of(4, delete(b"j0"), delete(b"j%d" % SORTED_KEYS), put(b"j", b"")))
    answer = partial(answered, OLDEST_JOB._replace(revision=filled.machine.revisions().latest - revisions_ago))
    outcomes(filled, answer, answer)
    assert filled.machine.reader.read_cached(answer) == from_disk(filled, answer)


def test_emptied_and_compacted_range_is_read_from_memory(filled):
    add_jobs(filled, LONG_KEYS + 1)
    answer = partial(answered, Query(b"j", b"k"))
    outcomes(filled, answer)
    filled.apply(entry_of(4, *(delete(b"j%d" % number) for number in range(LONG_KEYS))))
    filled.apply(entry_of(5, command(CommandKind.COMPACT, encode_revision(filled.machine.revisions().latest))))
    outcomes(filled, answer)
    outcomes(filled, answer)
    assert filled.machine.reader.read_cached(answer) == from_disk(filled, answer)


def steps_of_second_read(replica, query):
    counts, steps = Counts(), []
    with viewed(replica.machine.database.rocks) as (view, revisions):
        answered(query, DiskView(view, counts, lambda _: None, []), revisions)
        answered(query, DiskView(view, counts, steps.append, []), revisions)
    return steps


@pytest.mark.parametrize("query", [OLDEST_JOB, Query(b"j", b"k")])
def test_brief_read_of_a_known_long_range_ends_at_once(filled, query):
    add_jobs(filled, LONG_KEYS + 1)
    assert steps_of_second_read(filled, query)[0] > BRIEF_STEPS


@pytest.mark.parametrize(("spare_bytes", "readings"), [(1 << 20, 3), (-1, 10)])
def test_equal_long_reads_share_a_later_reading(filled, spare_bytes, readings):
    reader, begun, may_end = filled.machine.reader, [], threading.Event()
    reader.limit_sharing(lambda: spare_bytes)

    def long(name, view, _):
        view.get(b"not in the caches")
        view.take_steps(BRIEF_STEPS + 1)
        begun.append(name)
        may_end.wait(60)
        return Answer([], name, len(begun))

    async def story():
        first, *later = reads = [pending(partial(long, name)) for name in [b"a", b"b"] * 5]
        async with asyncio.TaskGroup() as tasks:
            reader.answer([first], 100, tasks.create_task)
            await until(lambda: begun)
            left = later
            while left:
                left = reader.answer(left, 100, tasks.create_task)
            await until(lambda: all(each.is_long for each in later))
            may_end.set()
        assert [each.result.result().rest for each in reads] == [b"a", b"b"] * 5
        assert all(each.result.result().revision > 1 for each in later)
        assert (len(begun), reader.running) == (readings, {})

    asyncio.run(story())


def test_head_of_a_known_long_range_costs_one_step(filled):
    add_jobs(filled, LONG_KEYS + 1)
    assert sum(steps_of_second_read(filled, Query(b"j", b"k", limit=1))) == 1


def test_small_range_of_long_keys_is_answered(replica):
    replica.apply(entry_of(1, raise_level(LEVEL)))
    replica.apply(entry_of(2, *(put(b"a%03d" % number + bytes(6_000), b"") for number in range(200))))
    answer = partial(answered, Query(b"a", b"b", keys_only=True))
    expected = from_disk(replica, answer)
    assert asyncio.run(replica.machine.reader.read_brief([answer])) == [expected]


def test_query_of_many_bytes_is_not_brief(replica):
    replica.apply(entry_of(1, raise_level(LEVEL)))
    replica.apply(entry_of(2, *(put(b"%d" % number, bytes(100_000)) for number in range(30))))

    queries = [partial(answered, Query(b"0", end)) for end in (b"2", b"9", b"1")]
    assert len(asyncio.run(replica.machine.reader.read_brief(queries))) == 1


def test_no_range_is_in_memory_before_all_keys_are_converted(replica, monkeypatch):
    monkeypatch.setattr(conversion, "PAGE_KEYS", 1)
    replica.apply(entry_of(1, put(b"a", b"1"), put(b"b", b"2"), put(b"c", b"3")), entry_of(2, raise_level(LEVEL)))
    answer = partial(answered, Query(b"a", b"z"))
    are_in_memory = []
    for index in range(3, 9):
        replica.apply(entry_of(index, put(b"d", b"4")))
        (expected,) = asyncio.run(replica.machine.reader.read_brief([answer]))
        are_in_memory.append(False)
        with suppress(NotCached):
            assert replica.machine.reader.read_cached(answer) == expected
            are_in_memory[-1] = True
    assert are_in_memory == [False] * 3 + [True] * 3
