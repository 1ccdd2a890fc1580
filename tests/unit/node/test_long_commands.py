"""Commands and queries that concern many keys, on a node that goes on meanwhile."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest

from meteora.errors import NotRead
from meteora.features import OWN_RELEASE, SUPPORTED_LEVEL
from meteora.node import loop, upkeep
from meteora.node.lease.leases import GONE, UNDECIDED
from meteora.node.watch import backpressure, watches
from meteora.state.keyspace import reader
from meteora.state.keyspace.dry_run import evaluate_read_only
from meteora.state.keyspace.events import Selection
from meteora.state.keyspace.history import Span
from meteora.state.keyspace.query import Query
from meteora.state.keyspace.reads import read_range
from meteora.state.keyspace.records import latest_range
from meteora.state.keyspace.transaction import Compare, Delete, Put, Relation, Target, Transaction
from tests.polling import until
from tests.unit.node.nodes import Network, running, soon

pytestmark = pytest.mark.long

KEYS = 20_000
MANY = (b"many", b"manz")
DELETION = Transaction((), (Delete(*MANY),), ())
COUNT = Query(*MANY, count_only=True)


@asynccontextmanager
async def with_many_keys(folder, keys=KEYS):
    async with running(folder, Network(), release=OWN_RELEASE) as one:
        await until(lambda: one.node.feature_level.current == SUPPORTED_LEVEL)
        for start in range(0, keys, 10_000):
            puts = tuple(Put(b"many%d" % number, b"value") for number in range(start, start + 10_000))
            await one.node.keyspace.transact(Transaction((), puts, ()), soon())
        yield one


def count(one, *, serializable):
    return one.node.read_keyspace(lambda view, _: read_range(view, COUNT).count, soon(), serializable=serializable)


async def begin(one, transaction):
    """Send a transaction, and return its future once the node is at work on it."""
    result = asyncio.ensure_future(one.node.keyspace.transact(transaction, soon(60)))
    await until(lambda: one.state_machine.is_applying_long)
    return result


def test_node_ticks_and_serves_while_it_deletes_many_keys(tmp_path):
    keys = 100_000

    async def story():
        async with with_many_keys(tmp_path, keys) as one:
            result = await begin(one, DELETION)
            put = asyncio.create_task(one.put(b"behind"))
            served = 0
            while one.state_machine.is_applying_long:
                await one.node._lifecycle.next_tick()
                found = await one.node.stale_reads.queue(b"many7", soon())
                if one.state_machine.is_applying_long:
                    assert found is not None
                    assert not put.done()
                    served += 1
            assert served
            assert (await result).effect.changes == keys
            await put
            assert await count(one, serializable=False) == 0

    asyncio.run(story())


@pytest.mark.parametrize(("ranges", "is_brief"), [(3, True), (128, False)])
def test_compares_of_many_empty_ranges_are_no_brief_read(tmp_path, ranges, is_brief):
    """Each of them may pass any number of deleted keys."""
    transaction = Transaction((Compare(Target.VERSION, Relation.EQUAL, *MANY),) * ranges, (), ())

    async def story():
        async with with_many_keys(tmp_path, 0) as one:
            results = await one.state_machine.reader.read_brief(
                [lambda view, at: evaluate_read_only(transaction, view, *at)]
            )
            assert bool(results) == is_brief

    asyncio.run(story())


KEEPING = Transaction((), (Put(b"long", keeps_value=True),), ())
ORDERING = Transaction((Compare(Target.VALUE, Relation.GREATER, b"long"),), (Put(b"other"),), ())


@pytest.mark.parametrize("transaction", [KEEPING, Transaction((), (ORDERING,), ())])
def test_commands_that_read_stored_values_share_no_entry(tmp_path, transaction):
    async def story():
        async with with_many_keys(tmp_path, 0) as one:
            await one.put(b"long", bytes(100_000))
            results = await asyncio.gather(*[one.node.keyspace.transact(transaction, soon()) for _ in range(3)])
            assert len({each.index for each in results}) == 3

    asyncio.run(story())


@pytest.mark.parametrize(("value_bytes", "is_long"), [(100_000, False), (1_500_000, True)])
def test_thread_copies_a_very_long_value(tmp_path, value_bytes, is_long):
    async def story():
        async with with_many_keys(tmp_path, 0) as one:
            await one.put(b"long", bytes(value_bytes))
            threads = []
            one.state_machine.on_changes = lambda changes, _: threads.append(isinstance(changes, Span))
            await one.node.keyspace.transact(KEEPING, soon())
            assert (threads, await one.get(b"long")) == ([is_long], bytes(value_bytes))

    asyncio.run(story())


def test_reads_see_nothing_of_a_long_command_that_is_under_way(tmp_path):
    async def story():
        async with with_many_keys(tmp_path, 100_000) as one:
            result = await begin(one, DELETION)
            # The latest of these keys are in memory, where the command changes them.
            while one.state_machine.is_applying_long:
                value = await one.get(b"many99999")
                if one.state_machine.is_applying_long:
                    assert value == b"value"
            await result
            assert await one.get(b"many99999") is None

    asyncio.run(story())


def test_long_command_counts_as_an_applied_write(tmp_path):
    async def story():
        async with with_many_keys(tmp_path) as one:
            before = one.node.counts.applied_writes
            await (await begin(one, DELETION))
            assert one.node.counts.applied_writes == before + 1

    asyncio.run(story())


def test_writes_behind_a_long_command_are_applied_turn_by_turn(tmp_path, monkeypatch):
    monkeypatch.setattr(loop, "APPLIED_AT_ONCE_BYTES", 1)

    async def story():
        async with with_many_keys(tmp_path) as one:
            result = await begin(one, DELETION)
            last = one.node.status().last_index
            puts = []
            for number in range(5):
                puts.append(asyncio.create_task(one.put(b"behind%d" % number)))
                # Each has an entry of its own.
                await until(lambda number=number: one.node.status().last_index > last + number)
            await asyncio.gather(result, *puts)
            assert await one.get(b"behind4") == b"value"

    asyncio.run(story())


def test_watch_of_many_deletions_gets_them_in_one_response(tmp_path):
    async def story():
        async with with_many_keys(tmp_path) as one:
            stream = one.node.watches.open()
            watch = stream.watch(Selection(lambda event: event.key + b" ", *MANY))
            elsewhere = stream.watch(Selection(lambda event: event.key, b"elsewhere"))
            result = await one.node.keyspace.transact(DELETION, soon(60))
            assert list(stream.behind) == [watch]
            await one.put(b"elsewhere")
            items = {item.watches[0]: item for item in (await stream.next(), await stream.next())}
            assert items.keys() == {watch, elsewhere}
            (told,) = items[watch].responses
            assert (told.revision, len(b"".join(told.events).split())) == (result.revision, KEYS)
            stream.close()

    asyncio.run(story())


def test_node_that_stops_in_a_long_command_does_it_at_the_next_start(tmp_path):
    async def story():
        async with with_many_keys(tmp_path) as one:
            result = await begin(one, DELETION)
        with pytest.raises(Exception, match="may have been applied"):
            await result
        async with running(tmp_path, Network(), release=OWN_RELEASE) as one:
            await one.until_leading()
            assert await count(one, serializable=False) == 0

    asyncio.run(story())


def test_comparison_of_many_keys_decides_beside_the_loop(tmp_path):
    async def story():
        async with with_many_keys(tmp_path) as one:
            compare = Compare(Target.VALUE, Relation.EQUAL, *MANY, value=b"value")
            result = await begin(one, Transaction((compare,), (Put(b"all"),), ()))
            assert (await result).effect.branches == (True,)

    asyncio.run(story())


def test_read_of_one_key_does_not_wait_for_one_of_many(tmp_path):
    async def story():
        async with with_many_keys(tmp_path) as one:
            many = one.node.read_keyspace(lambda view, _: len(read_range(view, Query(*MANY)).pairs), soon())
            assert await one.get(b"many7") == b"value"
            assert not many.done()
            assert await many == KEYS

    asyncio.run(story())


def test_node_goes_on_between_long_reads_from_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(reader, "CACHED_READ_SLICE_SECONDS", 0)
    seen = []

    async def story():
        async with with_many_keys(tmp_path, 0) as one:

            def read(*_):
                seen.append("read")
                asyncio.get_running_loop().call_soon(seen.append, "turn")

            await asyncio.gather(*(one.node.read_keyspace(read, soon(), serializable=True) for _ in range(3)))

    asyncio.run(story())
    assert seen == ["read", "turn"] * 3


def test_long_read_ends_when_its_caller_has_gone(tmp_path):
    async def story():
        async with with_many_keys(tmp_path) as one:
            seen = []

            def read(view, _):
                while True:
                    seen.append(read_range(view, COUNT).count)

            result = one.node.read_keyspace(read, soon())
            await until(lambda: len(seen) > 1)
            result.cancel()
            # The same thread answers the next one.
            assert await count(one, serializable=False) == KEYS

    asyncio.run(story())


async def until_long(one, count=1):
    """Return the reads that take long, once there are as many."""
    running = one.state_machine.reader.running
    await until(lambda: sum(read.is_long for read in running) == count)
    return [read for read in running if read.is_long]


def test_long_reads_outlive_their_deadlines_while_one_goes_on(tmp_path, monkeypatch):
    monkeypatch.setattr(upkeep, "LONG_READ_SECONDS", 1_000.0)

    async def story():
        async with with_many_keys(tmp_path) as one:
            may_end = threading.Event()

            def read(view, _):
                while not may_end.is_set():
                    read_range(view, COUNT)
                return read_range(view, COUNT).count

            deadline = soon(100)
            results = [one.node.read_keyspace(read, deadline, serializable=True) for _ in range(2)]
            long_reads = await until_long(one, 2)
            try:
                await until(lambda: all(each.deadline > deadline for each in long_reads))
            finally:
                may_end.set()
            assert await asyncio.gather(*results) == [KEYS] * 2

    asyncio.run(story())


def test_long_read_that_stands_still_ends_by_its_deadline(tmp_path, monkeypatch):
    monkeypatch.setattr(upkeep, "LONG_READ_SECONDS", 0.0)

    async def story():
        async with with_many_keys(tmp_path) as one:
            may_go_on = threading.Event()

            def read(view, _):
                read_range(view, Query(*MANY))
                may_go_on.wait()

            result = one.node.read_keyspace(read, soon(), serializable=True)
            try:
                (long_read,) = await until_long(one)
                long_read.deadline = 0.0
                with pytest.raises(NotRead):
                    await result
            finally:
                may_go_on.set()

    asyncio.run(story())


@pytest.mark.parametrize("is_one_command", [True, False])
def test_many_deleted_keys_are_soon_out_of_the_way(tmp_path, is_one_command):
    async def story():
        async with with_many_keys(tmp_path, 10_000) as one:
            deletes = [Delete(*MANY)] if is_one_command else [Delete(b"many%d" % each) for each in range(10_000)]
            await one.node.keyspace.transact(Transaction((), tuple(deletes), ()), soon(60))
            await count(one, serializable=False)
            # This read gives up as long as it would have to pass many.
            await until(lambda: one.state_machine.database.rocks.few(*latest_range(*MANY), 1) == [])

    asyncio.run(story())


def test_watch_catches_up_beside_writers_that_never_pause(tmp_path, monkeypatch):
    # One write to the log has more events than a page.
    monkeypatch.setattr(watches, "PAGE_BYTES", 100_000)
    monkeypatch.setattr(watches, "PART_BYTES", 100_000)
    for name in ("PROMPT_SECONDS", "HOLD_SECONDS", "GAP_SECONDS"):
        monkeypatch.setattr(backpressure, name, 30)

    async def story():
        async with with_many_keys(tmp_path, 0) as one:

            async def write(key):
                while True:
                    await one.node.put(key, bytes(2_000), soon(60))

            writers = [asyncio.create_task(write(b"many%d" % number)) for number in range(300)]
            await until(lambda: one.node.revision > 1_000)
            stream = one.node.watches.open()
            stream.watch(Selection(lambda event: event.pair.value, *MANY), 1)
            taken = 0
            while stream.behind and taken < 10_000:
                taken += sum(len(each.events) for each in (await stream.next()).responses)
            assert not stream.behind
            stream.close()
            await one.put(b"writes go on")
            for writer in writers:
                writer.cancel()
            await asyncio.wait(writers)

    asyncio.run(story())


def test_renewal_waits_for_no_long_command_but_a_revocation_behind_it(tmp_path, monkeypatch):
    may_end = threading.Event()

    async def story():
        async with with_many_keys(tmp_path) as one:
            node, build = one.node, one.state_machine._build_long_batch
            monkeypatch.setattr(one.state_machine, "_build_long_batch", lambda *given: may_end.wait() and build(*given))
            for lease in (1, 2):
                await node.keyspace.grant_lease(lease, 600, soon())
            try:
                deletion, before = await begin(one, DELETION), node.status().commit_index
                behind = asyncio.gather(node.keyspace.revoke_lease(2, soon()), node.keyspace.grant_lease(3, 9, soon()))
                await until(lambda: node.status().commit_index >= before + 2)
                answers = await node.leases.answer([1, 2, 3], [2], soon())
                assert answers == ([600, UNDECIDED, UNDECIDED], [UNDECIDED])
            finally:
                may_end.set()
            await asyncio.gather(deletion, behind)
            assert await node.leases.answer([1, 2, 3], [2], soon()) == ([600, 0, 9], [GONE])

    asyncio.run(story())
