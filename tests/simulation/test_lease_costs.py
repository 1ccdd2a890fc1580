"""The rounds, waits and reads of the disk that requests about leases take, on simulated time."""

import asyncio
from contextlib import aclosing

import pytest

from meteora.observability.tally import Grouping
from meteora.pb.etcd import rpc_pb2
from meteora.server.activity.sample import Sample
from meteora.server.leases import GATHER_SECONDS, MAX_GATHERED
from meteora.server.services.etcd import keepalives
from meteora.state.keyspace.leases import MAX_PREFIX_BYTES
from meteora.state.keyspace.transaction import Put, alone
from meteora.testing.api import Apis, Context, node_of
from tests.simulation.keyspace_directed import LEASE, deadline
from tests.simulation.telling import grow, tell
from tests.simulation.waiting import ask, until

SERVICE = "/etcdserverpb.Lease/"


def served(use, ttl_seconds=600):
    """Return the result of `use` with the services of a single node, which has `LEASE`."""
    results = []

    async def serve(machine):
        await node_of(machine).keyspace.grant_lease(LEASE, ttl_seconds, deadline())
        results.append(await use(Apis(machine.cluster).of(machine), node_of(machine)))

    async def story(cluster):
        await grow(cluster, 1)
        # A new leader records the times of leases at once, and a renewal then waits for an entry.
        await asyncio.sleep(5.0)
        await ask(cluster, cluster.machines[1], serve)

    tell(story)
    return results[0]


async def keep_alive(api, *pauses):
    """Renew on one stream after each pause. Return the longest wait for a response."""
    now, sent_at = asyncio.get_running_loop().time, []

    async def requests():
        for seconds in pauses:
            await asyncio.sleep(seconds)
            sent_at.append(now())
            yield rpc_pb2.LeaseKeepAliveRequest(ID=LEASE).SerializeToString()

    async with aclosing(api.stream(SERVICE + "LeaseKeepAlive", requests(), Context((), None))) as responses:
        answered_at = [now() async for _ in responses]
    return max(end - start for start, end in zip(sent_at, answered_at, strict=True))


def crowd(api):
    return asyncio.gather(*(keep_alive(api, 0, 0.2 + number / 200) for number in range(100)))


def test_routine_renewals_share_rounds():
    async def use(api, node):
        before = node.load.read_rounds
        await crowd(api)
        return node.load.read_rounds - before

    assert served(use) <= 15


@pytest.mark.parametrize(("ttl_seconds", "wait_seconds"), [(600, GATHER_SECONDS), (2, 0)])
def test_routine_renewal_waits_only_with_time_to_spare(ttl_seconds, wait_seconds):
    assert max(served(lambda api, _: crowd(api), ttl_seconds)) == pytest.approx(wait_seconds, abs=0.01)


@pytest.mark.parametrize("pause_seconds", [0.001, 0.04, 0.11, 1])
def test_lone_owner_never_waits(pause_seconds):
    assert served(lambda api, _: keep_alive(api, *[pause_seconds] * 5)) < 0.001


def test_single_renewals_never_wait():
    async def use(api, _):
        return await asyncio.gather(*(keep_alive(api, 1 + number / 200) for number in range(20)))

    assert max(served(use)) < 0.001


def test_many_routine_renewals_leave_at_once():
    async def use(api, _):
        burst = [keep_alive(api, 0, 1.01) for _ in range(MAX_GATHERED + 1)]
        return await asyncio.gather(keep_alive(api, 1), *burst)

    assert max(served(use)) < 0.001


def test_lease_near_its_end_has_no_time_to_spare():
    async def use(_, node):
        await until(lambda: not node.leases.has_ample_time(LEASE), "the lease is urgent", 6)

    served(use, 10)


def test_closing_answers_gathered_renewals():
    async def use(api, _):
        await api.leases.renew(LEASE, deadline())
        gathered = api.leases.renew(LEASE, deadline(), is_routine=True)
        await api.leases.close()
        return gathered.exception()

    assert "stopping" in str(served(use))


def test_stream_goes_on_after_its_limit(monkeypatch):
    monkeypatch.setattr(keepalives, "MAX_AHEAD", 1)
    served(lambda api, _: keep_alive(api, *[0] * 20))


async def keys_of_lease(api):
    request = rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE, keys=True).SerializeToString()
    response = await api.call(SERVICE + "LeaseTimeToLive", request, Context((), None))
    return list(rpc_pb2.LeaseTimeToLiveResponse.FromString(response).keys)


def test_questions_and_lists_read_no_disk(monkeypatch):
    async def use(api, node):
        await node.keyspace.transact(alone(Put(b"key", b"", LEASE)), deadline())
        monkeypatch.delattr("meteora.state.keyspace.views.DiskView.scan")
        monkeypatch.delattr("meteora.state.keyspace.views.DiskView.get")
        listed = await api.call(SERVICE + "LeaseLeases", b"", Context((), None))
        return [each.ID for each in rpc_pb2.LeaseLeasesResponse.FromString(listed).leases], await keys_of_lease(api)

    assert served(use) == ([LEASE], [b"key"])


def test_question_names_the_keys_after_each_change():
    long = b"a" * (MAX_PREFIX_BYTES + 1)

    async def use(api, node):
        keys, pairs = set(), []
        for key in (b"a", b"ab", b"a", b"ab", long, long, b"c", b"d", b"d"):
            keys ^= {key}
            await node.keyspace.transact(alone(Put(key, b"", LEASE if key in keys else 0)), deadline())
            pairs.append((await keys_of_lease(api), sorted(keys)))
        return zip(*pairs, strict=True)

    found, wanted = served(use)
    assert found == wanted


def test_top_counts_the_bytes_of_a_grant_once():
    path, request = SERVICE + "LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=60).SerializeToString()
    sample = Sample(Grouping(), by_bytes=True)

    async def use(api, _):
        api._fast[path].__self__._policy.journal.samplers.append(sample.take)
        return await api.call(path, request, Context((), None))

    response = served(use)
    assert sample.size_bytes == len(request) + len(response)
