"""The workers of the examples, when the cluster falls silent in the middle of a write."""

import asyncio
from contextlib import suppress

from meteora import Node
from tests.client.test_examples import Example
from tests.on_etcd.relay import Relay

PATIENT_SECONDS = 120


class FailingRelay(Relay):
    """A relay that loses all replies from the first request with `trigger` on, until `cut`."""

    trigger = b""

    async def _pass(self, reader, writer, direction):
        with suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                if self.trigger and self.trigger in data and direction == "requests":
                    self.trigger, self.loses = b"", "replies"
                if self.loses != direction:
                    # The client must not learn the way around this relay.
                    writer.write(data.replace(self.target.encode(), self.address.encode()))
        writer.close()


def test_workers_survive_an_unknown_outcome_and_an_outage(tmp_path):
    async def survive(node, name, trigger, key):
        client = node.async_client(timeout_seconds=PATIENT_SECONDS)
        async with FailingRelay(node.endpoint) as relay:
            relay.trigger = trigger
            with Example(name, tmp_path, relay.address) as worker:
                errors = 0
                # The first error is that of the write, and the second that of the next start.
                while errors < 2:
                    line = await asyncio.to_thread(worker.next_line)
                    assert line, "the worker has ended"
                    errors += line.startswith("Going on") and relay.loses is not None
                async with client.watch(key) as changes:
                    await client.put(f"jobs/{name}", "")
                    relay.cut()
                    await anext(changes)

    async def scenario():
        async with asyncio.timeout(PATIENT_SECONDS), Node() as node, asyncio.TaskGroup() as group:
            client = node.async_client(timeout_seconds=PATIENT_SECONDS)
            await client.put("jobs/1", "")
            await client.put("ticks", "7000000")
            group.create_task(survive(node, "job_queue.py", b"results/", "results/jobs/job_queue.py"))
            group.create_task(survive(node, "leader_election.py", b"7000001", "ticks"))

    asyncio.run(scenario())
