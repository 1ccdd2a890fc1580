"""On a fast link, a large request leaves a node that can't serve it as soon as a small one does."""

import asyncio

import pytest

from meteora.client import AsyncClient, Client
from meteora.client.core.methods import PUT
from meteora.client.core.outcome import AttemptOutcome
from meteora.pb import kv_pb2
from tests.polling import wait_until
from tests.server.served import served_cluster
from tests.unit.client.remote import hangs, remotes

pytestmark = pytest.mark.long

VALUE = bytes(1_000_000)
"""Its time at 1 Mbit/s exceeds the client's timeout."""


def put_blocking(endpoints):
    with Client(endpoints) as client:
        client.put("key", VALUE)


def put_async(endpoints):
    async def put():
        async with AsyncClient(endpoints) as client:
            await client.put("key", VALUE)

    asyncio.run(put())


@pytest.mark.parametrize("put", [put_blocking, put_async])
def test_large_put_leaves_a_node_that_hangs(put):
    with remotes(3, leader_id=1) as nodes:
        nodes[0].always = hangs
        put([each.endpoint for each in nodes])


def test_leaderless_node_reports_within_the_attempt(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 2, request_timeout_seconds=60.0) as cluster:
        [node] = cluster.followers
        cluster.leader.end()
        wait_until(lambda: not node.node.leader_id, "the node has no leader")
        address, request = node.config.kv_address, kv_pb2.PutReq(key=b"key", value=VALUE)
        with Client(address) as client:
            failure = client._calls.pool.send(address, PUT, lambda: request, 3.0, spare_seconds=30.0)
    assert failure.outcome is AttemptOutcome.NOT_APPLIED
