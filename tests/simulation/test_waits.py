"""The work of locks and watches, by counts: writes, rounds of reads, and ways to a thread."""

import asyncio
from collections import Counter

import pytest

from meteora.client.core.etcd_methods import TRANSACTION
from meteora.client.core.methods import AUTHENTICATE
from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.errors import NotApplied, Unauthenticated
from meteora.node.requests.reads import ReadRounds
from meteora.pb import auth_pb2
from meteora.pb.etcd import lock_pb2
from meteora.server.services.etcd import operations
from meteora.state.database import StateDatabase
from meteora.state.keyspace.reader import Reader
from meteora.testing.locks import LOCK
from tests.simulation.test_clients import TTL, world

__all__ = ["world"]

UNRENEWED_TTL = 600
"""Seconds to live of a lease that needs no renewal in a test: a renewal takes a round of reads."""


@pytest.fixture
def counts(monkeypatch):
    """The queries that wait for a round of reads, and those that go to a thread, on all nodes."""
    counts = Counter()

    def count(owner, method, name, counts_call=lambda **_: True):
        original = getattr(owner, method)

        def counted(*arguments, **options):
            counts[name] += counts_call(**options)
            return original(*arguments, **options)

        monkeypatch.setattr(owner, method, counted)

    count(ReadRounds, "add_query", "rounds", lambda serializable, **_: not serializable)
    count(Reader, "read_brief", "threads")
    count(StateDatabase, "read_history", "threads")
    return counts


def machine_that(world, *, leads):
    return next(each for each in world.cluster.machines.values() if each.node.leads == leads)


def last_index(world):
    return machine_that(world, leads=True).node.status().last_index


async def entries_of_a_lock(world, client, name):
    """Return the fewest entries of the log in some locks: the leader adds one of its own now and then."""
    found = []
    for _ in range(3):
        before = last_index(world)
        async with client.lock(name) as lock:
            assert (await client.leader(name)).key == lock.key
        found.append(last_index(world) - before)
    return min(found)


@pytest.mark.parametrize("leads", [True, False])
def test_lock_service_passes_a_lock_after_one_round(world, counts, leads):
    address, name = machine_that(world, leads=leads).kv_address, b"passed-%d" % leads

    async def use(client):
        def lock(lease):
            request = lock_pb2.LockRequest(name=name, lease=lease.lease_id)
            return asyncio.ensure_future(client._calls.pool.send(address, LOCK, lambda: request, TTL))

        async with client.lease(ttl_seconds=UNRENEWED_TTL) as first, client.lease(ttl_seconds=UNRENEWED_TTL) as second:
            held = await lock(first)
            counts.clear()
            waiting = lock(second)
            await asyncio.sleep(1)
            assert not waiting.done()
            released_in = await client.delete(held.key)
            assert (await waiting).header.revision == released_in
            assert counts == Counter(rounds=1)

    world.tell(world.run(use))


def test_watch_from_a_recent_revision_takes_no_thread(world, counts):
    async def use(client):
        revisions = [await client.put("recent", str(number)) for number in range(3)]
        async with client.watch("recent", after=revisions[0]) as changes:
            await client.put("recent", "3")
            assert [(await anext(changes)).entry.text for _ in range(3)] == ["1", "2", "3"]
        assert counts["threads"] == 0

    world.tell(world.run(use))


def test_lock_of_a_client_passes_after_one_round_and_without_a_thread(world, counts):
    async def use(client):
        async def hold():
            async with client.lock("contended", ttl_seconds=UNRENEWED_TTL):
                await asyncio.sleep(1)

        await hold()
        counts.clear()
        await asyncio.gather(*[hold() for _ in range(4)])
        assert counts == Counter(rounds=3)

    world.tell(world.run(use))


def test_lock_of_a_client_takes_two_writes(world):
    async def use(client):
        assert await entries_of_a_lock(world, client, "two") == 2

    world.tell(world.run(use))


def test_lock_at_a_node_that_ignores_the_grant_is_taken_anyway(world, monkeypatch):
    monkeypatch.setattr(operations, "GRANT_KEY", b"unknown to this release")

    async def use(client):
        for _ in range(2):
            async with client.lock("ignored", wait_seconds=0) as lock:
                assert (await client.leader("ignored")).key == lock.key

    world.tell(world.run(use))


def test_lock_takes_three_writes_where_the_status_offers_no_grant(world):
    async def use(client):
        await client.entry("any")
        client._calls.routes.min_lease_seconds = 0
        assert await entries_of_a_lock(world, client, "three") == 3

    world.tell(world.run(use))


def test_lease_that_came_with_the_key_has_the_shortest_time_at_least(world):
    async def use(client):
        await client.entry("any")
        async with client.lock("short", ttl_seconds=0.1) as lock:
            await client.put("short-lived", "", lease=lock.lease)
            await asyncio.sleep(TTL)
            assert lock.lease.ttl_seconds == machine_that(world, leads=True).node.min_lease_seconds
        assert await client.get("short-lived") is None

    world.tell(world.run(use))


@pytest.mark.parametrize("is_applied", [False, True])
def test_lock_leaves_nothing_behind_if_an_attempt_is_lost(world, is_applied):
    async def use(client):
        await client.entry("any")
        send, losses = client._calls.pool.send, [Failure(AttemptOutcome.UNKNOWN, "lost")]

        async def lose_first(endpoint, method, *arguments):
            if method is not TRANSACTION or not losses:
                return await send(endpoint, method, *arguments)
            if is_applied:
                await send(endpoint, method, *arguments)
            return losses.pop()

        client._calls.pool.send = lose_first
        async with client.lock("lost", wait_seconds=0) as lock:
            assert [each.key for each in await client.entries("lost/")] == [lock.key]
        # A follower can apply the revocation, and answer, before the leader does.
        states = [machine.node._state_machine for machine in world.cluster.machines.values()]
        assert not max(states, key=lambda state: state.applied_index).leases

    world.tell(world.run(use))


def test_lock_is_not_applied_if_a_known_cluster_is_gone(world):
    process = world.process()

    async def use(client):
        await client.entry("any")
        world.cut_off(process)
        with pytest.raises(NotApplied, match="lock gone was not acquired"):
            await client.lock("gone").acquire()

    world.tell(world.run(use, process))


def test_slow_login_and_transfer_end_within_the_timeout(world):
    async def use(client):
        await client.entry("any")
        calls, denial = client._calls, Failure(AttemptOutcome.REFUSED, "expired", Unauthenticated)

        async def send_slowly(_, method, __, seconds, ___=None, spare_seconds=0.0):
            if calls.login.token == "new":
                await asyncio.sleep(seconds + spare_seconds)
                return Failure(AttemptOutcome.UNKNOWN, "lost")
            await asyncio.sleep(0.9 * seconds)
            return auth_pb2.AuthenticateReply(token="new") if method is AUTHENTICATE else denial

        calls.pool.send, calls.login._username, began_at = send_slowly, "user", calls.clock()
        with pytest.raises(NotApplied):
            await client.entry("any")
        assert calls.clock() - began_at == pytest.approx(calls.timeout_seconds, abs=0.1)

    world.tell(world.run(use))
