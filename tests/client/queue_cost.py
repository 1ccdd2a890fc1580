"""Counts the writes and the read keys that a job costs.

`python -m tests.client.queue_cost` prints them for this client and for that of release 0.5.0.
"""

# ruff: noqa: T201  it prints a report

import asyncio
import os
import subprocess
import sys
import time
from collections import Counter
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import meteora
from meteora.client import AsyncClient, Put

PATIENT_SECONDS = 60
JOBS = 20


def count_requests(client, counts):
    """Count the writes of a client, and the keys that a node passes over for its reads."""
    write, ask = client._calls.write, client._calls.ask

    async def counted_write(*arguments, **options):
        counts["writes"] += 1
        return await write(*arguments, **options)

    async def counted_ask(*arguments):
        response = await ask(*arguments)
        ranges = [each.response_range for each in getattr(response, "responses", ())] or [response]
        counts["keys read"] += sum(max(getattr(each, "count", 0), 1) for each in ranges)
        return response

    client._calls.write, client._calls.ask = counted_write, counted_ask


async def with_idle_workers(producer, clients, prefix, work_seconds=0):
    """Return the workers' cost of a job, if jobs come one by one."""
    counts, begun = Counter(), asyncio.Queue()

    async def work(client):
        while True:
            async with client.take(prefix, ttl_seconds=PATIENT_SECONDS):
                begun.put_nowait(None)
                await asyncio.sleep(work_seconds)

    for client in dict.fromkeys(clients):
        count_requests(client, counts)
    async with asyncio.TaskGroup() as group:
        workers = [group.create_task(work(client)) for client in clients]
        await asyncio.sleep(2)
        counts.clear()
        for _ in range(JOBS):
            await producer.enqueue(prefix, "")
            await begun.get()
            await asyncio.sleep(0.5)
        cost = {name: total / JOBS for name, total in counts.items()}
        for worker in workers:
            worker.cancel()
    return cost


async def with_busy_workers(producer, clients, prefix):
    """Return the workers' cost of a job, if all of them race through a queue of jobs that take no time."""
    counts, batches = Counter(), 3

    async def work(client):
        count_requests(client, counts)
        with suppress(TimeoutError):
            while True:
                async with client.take(prefix, ttl_seconds=PATIENT_SECONDS, wait_seconds=10):
                    pass

    for batch in range(batches):
        await producer.transaction(*(Put(f"{prefix}{batch}-{number}", "") for number in range(100)))
    await asyncio.gather(*map(work, clients))
    return {name: round(total / batches / 100, 2) for name, total in counts.items()}


async def beside_paused_jobs(client, prefix, paused):
    """Return the worker's cost of a job, after the client's first job."""
    counts = Counter()
    for first in range(0, paused, 50):
        names = range(first, first + 50)
        pauses = (Put(f"{prefix}.claims/{name}/1", "paused after a failure") for name in names)
        await client.transaction(*(Put(f"{prefix}{name}", "") for name in names), *pauses)
    count_requests(client, counts)
    for number in range(JOBS + 1):
        key, began_at = await client.enqueue(prefix, ""), time.monotonic()
        counts["writes"] -= 1  # That of the producer.
        async with client.take(prefix, ttl_seconds=PATIENT_SECONDS) as job:
            counts["ms"] += round(1000 * (time.monotonic() - began_at))
            assert job.item.key == key
        if number == 0:
            counts.clear()
    return {name: total / JOBS for name, total in counts.items()}


async def report(endpoints):
    async with AsyncExitStack() as stack:

        async def connect():
            return await stack.enter_async_context(AsyncClient(endpoints, timeout_seconds=PATIENT_SECONDS))

        for count, seconds in ((1, 0), (40, 0), (40, 3)):
            clients = [await connect() for _ in range(count)]
            cost = await with_idle_workers(await connect(), clients, f"idle{count}-{seconds}/", seconds)
            print(f"  {count} workers, jobs of {seconds} s:", cost)
        clients = [await connect() for _ in range(40)]
        print("  40 busy workers:", await with_busy_workers(await connect(), clients, "busy/"))
        for count in (0, 10_000):
            print(f"  {count} paused jobs:", await beside_paused_jobs(await connect(), f"paused{count}/", count))


def main():
    from tests.cluster.earlier_release import RELEASE_0_5_0, unpacked  # noqa: PLC0415  a child has no `tests`

    with TemporaryDirectory() as folder:
        for name, path in (("0.5.0", unpacked(Path(folder), RELEASE_0_5_0)), ("this client", "")):
            print(name, flush=True)
            with meteora.Node() as node:
                command = [sys.executable, __file__, node.endpoint]
                subprocess.run(command, env=os.environ | {"PYTHONPATH": str(path)}, check=True)


if __name__ == "__main__":
    asyncio.run(report(sys.argv[1])) if sys.argv[1:] else main()
