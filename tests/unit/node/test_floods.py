"""The entries and bytes of a flood that go before the calls of a quiet client."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from meteora.features import OWN_RELEASE, SUPPORTED_LEVEL
from meteora.node.requests import writes
from meteora.server.leases import MAX_IN_MESSAGE, LeaseRequests
from meteora.state.keyspace import reader
from meteora.state.keyspace.reader import BRIEF_STEPS
from tests.polling import until
from tests.unit.node.nodes import Network, running, soon, three

pytestmark = pytest.mark.long

BATCH_BYTES, HANDED_ON_BYTES, LARGE = 10_000, 40_000, bytes(4_000)


@pytest.fixture(autouse=True)
def short_entries(monkeypatch):
    monkeypatch.setattr(writes, "MAX_BATCH_BYTES", BATCH_BYTES)
    monkeypatch.setattr(writes, "MAX_IN_FLIGHT_BYTES", HANDED_ON_BYTES)


@asynccontextmanager
async def alone(folder, **options):
    async with running(folder, Network(), release=OWN_RELEASE, **options) as one:
        await until(lambda: one.node.feature_level.current == SUPPORTED_LEVEL)
        yield one.node


@pytest.mark.parametrize(("flooded", "asked"), [(0, 0), (1, 1), (1, 0)], ids=["leader", "follower", "both"])
def test_quiet_put_waits_for_a_few_entries_of_large_puts(tmp_path, flooded, asked):
    async def story():
        async with three(tmp_path) as trio:
            nodes = [each.node for each in (trio.leader, *trio.followers)]
            flood = [nodes[flooded].put(b"flood", LARGE, soon(), number % 4) for number in range(60)]
            await flood[0]
            logged = nodes[0].status().last_index
            quiet = await nodes[asked].put(b"quiet", b"1", soon(), "quiet")
            ahead = [each for each in await asyncio.gather(*flood) if logged < each.index <= quiet.index]
            assert len(ahead) * len(LARGE) <= HANDED_ON_BYTES + 3 * BATCH_BYTES

    asyncio.run(story())


def test_follower_forwards_a_few_entries_while_none_is_applied(tmp_path):
    async def story():
        async with three(tmp_path) as trio:
            follower = trio.followers[0].node
            trio.network.cut_off.add(follower.node_id)
            flood = [follower.put(b"flood", LARGE, soon()) for _ in range(30)]
            for _ in range(30):
                follower._lifecycle.wake()
                await asyncio.sleep(0)
            assert follower._writes._in_flight_bytes < HANDED_ON_BYTES + BATCH_BYTES
            trio.network.cut_off.clear()
            await asyncio.gather(*flood)
            assert follower._writes._in_flight_bytes == 0

    asyncio.run(story())


@pytest.mark.parametrize("steps", [0, BRIEF_STEPS, BRIEF_STEPS + 1], ids=["loop", "shared thread", "long thread"])
def test_quiet_query_waits_for_a_few_queries_of_a_flood(tmp_path, monkeypatch, steps):
    monkeypatch.setattr(reader, "CACHED_READ_SLICE_SECONDS", 1e9 if steps else 0)

    def query(view, _):
        for _ in range(steps):
            view.get(b"not cached")

    async def story():
        async with alone(tmp_path) as node:
            flood = [node.read_keyspace(query, soon(), client="flood") for _ in range(20)]
            await flood[0]
            await node.read_keyspace(query, soon(), client="quiet")
            assert sum(each.done() for each in flood) < 10
            await asyncio.gather(*flood)

    asyncio.run(story())


def test_quiet_get_waits_for_a_few_lookups_of_a_flood(tmp_path):
    async def story():
        async with alone(tmp_path, reads_at_once=1) as node:
            flood = [node.get(b"not cached %d" % number, soon(), "flood") for number in range(400)]
            await flood[0]
            await node.get(b"not cached", soon(), "quiet")
            assert sum(each.done() for each in flood) < 200
            await asyncio.gather(*flood)

    asyncio.run(story())


def test_quiet_renewal_goes_in_the_next_message(tmp_path):
    async def story():
        async with alone(tmp_path) as node:
            await node.keyspace.grant_lease(7, 600, soon())
            requests = LeaseRequests(node, None)
            flood = [requests.renew(7, soon(), "flood") for _ in range(5 * MAX_IN_MESSAGE)]
            await flood[0]
            assert await requests.renew(7, soon(), "quiet") == 600
            assert sum(each.done() for each in flood) < 3 * MAX_IN_MESSAGE
            await asyncio.gather(*flood)

    asyncio.run(story())
