"""Rounds on simulated time: what a node does with tickets, and what shared state makes of them."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest

from meteora.client import OutcomeUnknown, Put
from meteora.client.core.etcd_methods import ENTER_ROUND, LEAVE_ROUND, ROUND_TRANSACTION, TRANSACTION
from meteora.client.entries import transaction_of
from meteora.pb.etcd import round_pb2
from meteora.server.services.meteora.rounds import ROUND_BYTES, TICKET_SECONDS
from tests.client.test_shared import add
from tests.simulation.test_clients import before_each, world

__all__ = ["world"]

ARRIVAL_SECONDS = TICKET_SECONDS / 4
"""Enough for a request to arrive, and too little for a ticket to end."""


@pytest.fixture
def prefix(request):
    return f"{request.node.name}/"


@pytest.fixture
def tell(world):
    """A function that runs a story with one client, which can be any number of programs."""
    return lambda use: world.tell(world.run(use))


def enter(client, prefix, timeout_seconds=None, **fields):
    request = round_pb2.EnterReq(prefix=prefix.encode(), **fields)
    return asyncio.ensure_future(client._calls.ask(ENTER_ROUND, request, timeout_seconds))


def commit(client, entered, *writes, when=()):
    transaction = transaction_of(writes, when)
    request = round_pb2.CommitReq(ticket=entered.ticket, transaction=transaction)
    return asyncio.ensure_future(client._calls.write(ROUND_TRANSACTION, request))


async def with_a_waiter(client, prefix, **fields):
    """Return the ticket, and the wait of the next program."""
    first = await enter(client, prefix, **fields)
    second = enter(client, prefix)
    await asyncio.sleep(ARRIVAL_SECONDS)
    assert not second.done()
    return first, second


def test_round_shows_its_transactions_and_applies_them_in_one_entry(world, tell, prefix):
    async def use(client):
        first, waiting = await with_a_waiter(client, prefix)
        committing = commit(client, first, Put(prefix, "1"))
        second = await waiting
        assert list(second.earlier) == [transaction_of([Put(prefix, "1")], [])]
        assert not committing.done()
        node = world.cluster.leader().node
        before = node.status().applied_index
        last = (await commit(client, second, Put(prefix, "2"))).header.revision
        assert ((await committing).header.revision, node.status().applied_index) == (last - 1, before + 1)
        third = await enter(client, prefix)
        assert (third.revision, list(third.earlier)) == (last, [])

    tell(use)


def test_stalled_holder_delays_no_commit_and_loses_its_ticket(tell, prefix):
    async def use(client):
        first, waiting = await with_a_waiter(client, prefix)
        committing = commit(client, first, Put(prefix, "1"))
        stalled, third = await waiting, enter(client, prefix)
        await committing
        assert not third.done()
        await third
        assert (await commit(client, stalled, Put(prefix, "late"))).succeeded

    tell(use)


@pytest.mark.parametrize("reason", ["first is alone", "second is alone", "long"])
def test_round_ends_early(tell, prefix, reason):
    async def use(client):
        first = await enter(client, prefix, alone=reason == "first is alone")
        waiting = enter(client, prefix, alone=reason == "second is alone")
        await asyncio.sleep(ARRIVAL_SECONDS)
        response = await commit(client, first, Put(prefix, bytes(ROUND_BYTES if reason == "long" else 1)))
        second = await waiting
        assert (second.revision, list(second.earlier)) == (response.header.revision, [])

    tell(use)


def test_only_the_holder_passes_the_ticket_on(tell, prefix):
    async def use(client):
        first, waiting = await with_a_waiter(client, prefix)
        await client._calls.ask(LEAVE_ROUND, round_pb2.Ticket(prefix=prefix.encode(), number=first.ticket.number + 1))
        await asyncio.sleep(ARRIVAL_SECONDS)
        assert not waiting.done()
        await client._calls.ask(LEAVE_ROUND, first.ticket)
        await asyncio.wait_for(waiting, ARRIVAL_SECONDS)

    tell(use)


def test_wait_for_a_ticket_ends_at_its_deadline(world, tell, prefix):
    async def use(client):
        await client.entry(prefix)
        ahead = [enter(client, prefix) for _ in range(5)]
        await asyncio.sleep(ARRIVAL_SECONDS)
        request = round_pb2.EnterReq(prefix=prefix.encode())
        reply = await client._calls.pool.send(world.cluster.leader().kv_address, ENTER_ROUND, lambda: request, 0.6)
        assert reply == round_pb2.EnterReply()
        await asyncio.gather(*ahead)

    tell(use)


def test_node_forgets_a_prefix_without_programs(tell, prefix):
    async def use(client):
        await commit(client, await enter(client, prefix), Put(prefix, "1"))
        assert (await enter(client, prefix)).revision
        await asyncio.sleep(3 * TICKET_SECONDS)
        assert not (await enter(client, prefix)).revision

    tell(use)


def test_refused_transaction_leaves_the_rest_of_its_round_alone(tell, prefix):
    async def use(client):
        first, waiting = await with_a_waiter(client, prefix)
        refused = commit(client, first, Put(prefix, "1"), Put(prefix, "2"))
        assert (await commit(client, await waiting, Put(prefix, "3"))).succeeded
        assert "duplicate key" in str(*await asyncio.gather(refused, return_exceptions=True))

    tell(use)


# Shared state


@asynccontextmanager
async def second_in_a_round(client, prefix, function, *writes, when=(), meanwhile=None):
    """Call a function after another program's transaction. Yield the state and the call."""
    async with client.shared(prefix) as shared:
        first = await enter(client, prefix)
        shared._committer._rounds.contention_seen_at = client._calls.clock()
        calling = asyncio.ensure_future(shared.run(function))
        await asyncio.sleep(ARRIVAL_SECONDS)
        if meanwhile is not None:
            await meanwhile(shared)
        committing = commit(client, first, *writes, when=when)
        yield shared, calling
        await asyncio.gather(committing, return_exceptions=True)


def recording(seen):
    def count(state):
        seen.append(state.get("count"))
        return add(state)

    return count


def test_function_builds_on_an_uncommitted_write_and_keeps_the_lease(tell, prefix):
    seen = []

    async def use(client):
        async with client.lease() as lease:
            async with second_in_a_round(client, prefix, recording(seen), Put(prefix + "count", "5", lease)) as (
                _,
                call,
            ):
                assert await call == 6
            assert (seen, (await client.entry(prefix + "count")).lease_id) == ([None, 5], lease.lease_id)

    tell(use)


def add_below_five(state):
    return add(state) if state["count"] < 5 else "full"


def add_and_list_at_five(state):
    return (state["count"] == 5 and len(state), add(state))[1]


@pytest.mark.parametrize("has_lost", [False, True])
@pytest.mark.parametrize("function", [add, add_below_five, add_and_list_at_five])
def test_no_result_comes_from_a_write_that_failed(tell, prefix, function, has_lost):
    async def as_after_a_conflict(shared):
        for call in shared._committer._waiting:
            call.is_fresh = has_lost

    async def use(client):
        await client.put(prefix + "count", "1")
        refused = [Put(prefix + "count", "5")] * 2
        async with second_in_a_round(client, prefix, function, *refused, meanwhile=as_after_a_conflict) as (
            state,
            call,
        ):
            assert (await call, state["count"]) == (2, 2)

    tell(use)


def test_function_sees_no_write_that_its_mirror_rules_out(tell, prefix):
    seen = []

    async def overtake(shared):
        await shared._committer.mirror.reach(await shared._committer._calls.put(f"{prefix}count".encode(), b"10"))

    async def use(client):
        await client.put(prefix + "count", "1")
        old = await client.entry(prefix + "count")
        options = {"when": [old.unchanged], "meanwhile": overtake}
        async with second_in_a_round(client, prefix, recording(seen), Put(old.key, "2"), **options) as (_, call):
            assert (await call, seen) == (11, [1, 10])

    tell(use)


async def delay_events(seconds, shared):
    mirror = shared._committer.mirror
    changed_by = mirror._changed_by

    async def late(*arguments):
        await asyncio.sleep(seconds)
        return await changed_by(*arguments)

    mirror._changed_by = late


def test_local_read_shows_no_write_without_those_before_it(tell, prefix):
    async def use(client):
        writes = Put(prefix + "count", "5"), Put(prefix + "other", "-5")
        async with second_in_a_round(client, prefix, add, *writes, meanwhile=partial(delay_events, 1)) as (state, call):
            await call
            assert dict(state) == {"count": 6, "other": -5}

    tell(use)


def test_call_says_that_its_writes_were_applied_if_the_mirror_stalls(tell, prefix):
    async def use(client):
        write = Put(prefix + "count", "5")
        async with second_in_a_round(client, prefix, add, write, meanwhile=partial(delay_events, 60)) as (_, call):
            with pytest.raises(OutcomeUnknown, match="writes were applied"):
                await call

    tell(use)


def test_longest_call_fits_after_another_transaction(tell, prefix):
    def grow(state):
        state.update(text="x" * 1_570_000, more=1)

    async def use(client):
        earlier = Put(prefix + "text", '"' + "y" * (ROUND_BYTES - 1000) + '"')
        async with second_in_a_round(client, prefix, grow, earlier) as (shared, call):
            await call
            assert len(shared["text"]) == 1_570_000

    tell(use)


def count_together(world, prefix, function, *, programs=4, calls=50):
    """Let programs count at once. Return the numbers of their plain transactions, and of those in rounds."""
    sent = {TRANSACTION: [], ROUND_TRANSACTION: []}

    async def work(client):
        for method, each in sent.items():
            before_each(client, method, lambda each=each: asyncio.sleep(0, each.append(1)))
        async with client.shared(prefix) as shared:
            return [await shared.run(function) for _ in range(calls)]

    async def story():
        results = await asyncio.gather(*(world.start(work) for _ in range(programs)))
        assert sorted(each for own in results for each in own) == list(range(1, programs * calls + 1))

    world.tell(story())
    return len(sent[TRANSACTION]), len(sent[ROUND_TRANSACTION])


def test_rivals_share_entries_and_rarely_conflict(world, prefix):
    node = world.cluster.leader().node
    before = node.status().applied_index
    assert sum(count_together(world, prefix, add)) < 250
    assert node.status().applied_index - before < 125


def test_rivals_that_list_the_keys_rarely_conflict(world, prefix):
    assert sum(count_together(world, prefix, lambda state: (len(state), add(state))[1])) < 250


def test_lone_program_needs_no_round(world, prefix):
    assert count_together(world, prefix, add, programs=1) == (50, 0)


def test_rivals_get_on_at_a_cluster_without_rounds(world, prefix, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.shared_rounds.LEVEL_OF_ROUNDS", 99)
    assert count_together(world, prefix, add)[1] == 0
