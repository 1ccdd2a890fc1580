"""Programs with the client of an earlier release, beside programs with this one."""

import os
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, suppress

import pytest

from meteora import Node
from tests.cluster.earlier_release import RELEASE_0_4_0, RELEASE_0_5_0, unpacked

ROUNDS = 10
PATIENT_SECONDS = 120

WORKER = f"""
import asyncio, os, sys
from meteora.client import AsyncClient, Delete, LockBusy, Put

async def count(client, kind, *limit):
    done = 0
    while done < {ROUNDS}:
        try:
            async with getattr(client, kind)(kind, *limit, ttl_seconds=600, wait_seconds=0 if done % 2 else None):
                await client.put(f"count/{{kind}}", str(int(await client.get(f"count/{{kind}}") or 0) + 1))
                done += 1
        except LockBusy:
            await asyncio.sleep(0.01)

async def share(client):
    async with client.shared("state/") as shared:
        for _ in range({ROUNDS}):
            await shared.run(lambda state: state.update({{str(len(state)): 1}}))

async def work(client):
    for _ in range({ROUNDS}):
        async with client.take("jobs/", ttl_seconds=600) as job:
            await job.transaction(Put(f"done/{{os.getpid()}}/{{job.fence}}", job.item.value), Delete(job.item.key))

async def main():
    async with AsyncClient(sys.argv[1], timeout_seconds={PATIENT_SECONDS}) as client:
        await client.put(f"ready/{{os.getpid()}}", "")
        async with client.mirror("ready/") as ready:
            await ready.until(lambda all: len(all) == 2)
        await asyncio.gather(count(client, "lock"), count(client, "semaphore", 1), share(client), work(client))

asyncio.run(main())
"""


@pytest.fixture(scope="module", params=[RELEASE_0_4_0, RELEASE_0_5_0])
def client(request, tmp_path_factory):
    """A client of a node on which one worker of each release has run, after a job was set aside and another paused."""
    earlier = unpacked(tmp_path_factory.mktemp("earlier"), request.param)
    with Node() as node, ExitStack() as running:
        client = node.client(timeout_seconds=PATIENT_SECONDS)
        for value, max_attempts in (("set aside", 1), ("0", 2)):
            client.enqueue("jobs/", value)
            with suppress(ZeroDivisionError), client.take("jobs/", max_attempts=max_attempts):
                raise ZeroDivisionError
        for number in range(1, 2 * ROUNDS):
            client.enqueue("jobs/", str(number))
        workers = []
        for environment in (os.environ, os.environ | {"PYTHONPATH": str(earlier)}):
            command = [sys.executable, "-c", WORKER, node.endpoint]
            workers.append(running.enter_context(subprocess.Popen(command, env=environment)))
            running.callback(workers[-1].kill)
        assert [worker.wait(PATIENT_SECONDS) for worker in workers] == [0, 0]
        yield client


@pytest.mark.parametrize("kind", ["lock", "semaphore"])
def test_both_releases_exclude_each_other(client, kind):
    assert int(client.get(f"count/{kind}")) == 2 * ROUNDS


def test_both_releases_share_a_state(client):
    assert len(client.shared("state/")) == 2 * ROUNDS


def test_both_releases_do_each_job_once_and_nothing_else(client):
    assert Counter(entry.text for entry in client.entries("done/")) == Counter(map(str, range(2 * ROUNDS)))
