"""Workers at a store that their queue has filled."""

import asyncio
from contextlib import suppress

import pytest

from meteora import Node
from meteora.client import AsyncClient, Delete, NoRoom, Put
from meteora.client.core.reserve import using_reserve
from tests.cluster.filling import PREFIX, QUOTA_BYTES, WAIT_SECONDS, fill, wait_until_free, wait_until_full


@pytest.fixture
def node():
    with Node(quota_bytes=QUOTA_BYTES) as node:
        client = node.client(timeout_seconds=WAIT_SECONDS)
        client.put("small/1", "")
        # The node may refuse puts early for a moment, and this store must stay full.
        with using_reserve():
            fill(client, 2 * QUOTA_BYTES, 100_000)
        wait_until_full(client)
        yield node


@pytest.fixture
def client(node):
    return node.client(timeout_seconds=WAIT_SECONDS)


def test_workers_with_small_results_drain_a_full_store(client):
    jobs = len(client.keys(PREFIX))
    for number in range(jobs):
        with client.take(PREFIX, wait_seconds=0, max_attempts=1) as job:
            job.transaction(Put(f"done/{number}", "ok"), Delete(job.item.key))
    wait_until_free(client)
    assert (client.keys(PREFIX), len(client.keys("done/"))) == ([], jobs)


def test_refused_result_costs_its_job_no_attempt(client):
    with suppress(NoRoom), client.take("small/", max_attempts=1) as job:
        job.transaction(Put("done/1", "long" * 10_000), Delete(job.item.key))
    with client.take("small/", wait_seconds=WAIT_SECONDS, max_attempts=1):
        assert client.get("done/1") is None


def test_result_can_be_a_put_of_its_own_that_expires(client):
    with client.take(PREFIX) as job:
        job.put("done/1", "ok", ttl_seconds=600)
    assert client.get("done/1") == b"ok"


def test_result_can_be_a_little_longer_than_its_job(node):
    async def work():
        async with AsyncClient(node.endpoint, timeout_seconds=WAIT_SECONDS) as client, client.take("small/") as job:
            await job.transaction(Put(f"results/{job.item.key}", "ok"), Delete(job.item.key))
            return await client.get("results/small/1")

    assert asyncio.run(work()) == b"ok"
