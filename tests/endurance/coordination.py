"""Workers that count, lead, lock, work off jobs and follow settings, while leaders of the cluster are killed.

The workers are processes, and stopped from time to time for longer than their leases last. Each change of the store has
a revision, so its history shows who wrote under which lock, and whether anything was lost or done twice.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from meteora.client import AsyncClient, Change
from tests.endurance.nodes import KilledNodes
from tests.endurance.programs import Programs
from tests.endurance.worker import LAST, REQUEST_SECONDS

WORKERS = 3
SETTINGS = 10
PAUSE_SECONDS = 0.05
FINISH_SECONDS = 120.0


class Run:
    """One run, and what it has shown."""

    def __init__(self, folder: Path, ports: list[int], seed: int) -> None:
        self._chance = random.Random(seed)
        self._nodes = KilledNodes(folder, ports, self._chance)
        endpoints = ",".join(self._nodes.endpoints)
        self._workers = Programs(*(("tests.endurance.worker", f"worker{each}", endpoints) for each in range(WORKERS)))
        self._is_over = False
        self._jobs = 0
        self._history: list[Change] = []
        self.summary = ""

    async def run(self, seconds: float, kill_every_seconds: float) -> list[str]:
        """Disturb for so long, and then return what is wrong."""
        async with (
            self._nodes.run(),
            AsyncClient(self._nodes.endpoints, timeout_seconds=REQUEST_SECONDS) as client,
            self._workers.run(),
        ):
            observing = asyncio.create_task(self._observe(client))
            disturbing = [
                asyncio.create_task(self._nodes.kill_every(kill_every_seconds, only_leaders=True)),
                asyncio.create_task(self._workers.stop_some(self._chance, WORKERS)),
            ]
            writing = asyncio.create_task(self._write(client))
            tasks = [observing, writing, *disturbing]
            done, _ = await asyncio.wait(tasks, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
            self._is_over = True
            for task in disturbing:
                task.cancel()
            await asyncio.wait([writing, *disturbing])
            for task in done:
                task.result()
            await _wait_for_jobs(client)
            async with asyncio.timeout(FINISH_SECONDS):
                await client.put(f"settings/{LAST}", "")
                records = await self._workers.lines()
                await client.put("end", "")
                await observing
        changes = len(self._history)
        self.summary = (
            f"{changes} changes, {self._nodes.kills} leaders killed, {self._workers.stops} workers stopped,"
            f" {sum(each['visits'] for each in records)} visits, {self._jobs} jobs,"
            f" {sum(each['losses'] for each in records)} locks lost"
        )
        return list(complaints(self._history, records, self._jobs))

    async def _observe(self, client: AsyncClient) -> None:
        """Record all changes up to the last one."""
        async with client.watch(prefix="", after=1) as changes:
            async for change in changes:
                self._history.append(change)
                if change.key == "end":
                    return

    async def _write(self, client: AsyncClient) -> None:
        """Change settings and add jobs."""
        while not self._is_over:
            await client.put(f"settings/{self._chance.randrange(SETTINGS)}", str(self._jobs))
            await client.put(f"jobs/{self._jobs}", "work")
            self._jobs += 1
            await asyncio.sleep(PAUSE_SECONDS)


async def _wait_for_jobs(client: AsyncClient) -> None:
    """Wait until the queue is empty, for as long as it shrinks. On a busy machine the workers are far behind."""
    async with client.mirror("jobs/") as jobs:
        while count := len(jobs.now):
            await jobs.until(lambda state, before=count: len(state) < before, wait_seconds=FINISH_SECONDS)


def complaints(history: Sequence[Change], records: Sequence[Any], jobs: int) -> Iterator[str]:
    """Yield all that breaks a promise."""
    revisions = list(dict.fromkeys(change.revision for change in history))
    if revisions != list(range(2, revisions[-1] + 1)):
        yield "the history has gaps, or is out of order"
    yield from _wrong_counts(history, sum(each["visits"] for each in records))
    yield from _wrong_writers(history, "acts", "scheduler/")
    yield from _wrong_writers(history, "printer/last", "locks/printer/")
    yield from _wrong_jobs(history, jobs)
    held = sorted(tuple(each) for record in records for each in record["held"])
    fences = [fence for _, fence in held]
    if fences != sorted(fences):
        yield "two workers had the lock at one time"
    settings = [change for change in history if change.key.startswith("settings/")]
    state = {change.key.removeprefix("settings/"): change.revision for change in settings}
    for record in records:
        if record["settings"] != [change.revision for change in settings]:
            yield "a watch has missed a change of a setting, or returned one twice"
        if record["mirrored"] != state:
            yield "a mirror ended with another state than the store"


def _wrong_counts(history: Sequence[Change], visits: int) -> Iterator[str]:
    counts = [int(change.entry.text) for change in history if change.key == "visits" and change.entry]
    if counts != list(range(1, visits + 1)):
        yield f"the counter ended at {counts[-1:]} after {visits} visits"


def _wrong_writers(history: Sequence[Change], key: str, queue: str) -> Iterator[str]:
    """Yield the writes to `key` by workers that did not have the lock with this queue."""
    waiting: dict[str, int] = {}
    names: dict[int, str] = {}
    for change in history:
        if change.key.startswith(queue):
            if change.entry is None:
                waiting.pop(change.key)
            else:
                waiting[change.key] = change.entry.created
        elif change.key == key and change.entry is not None:
            name, fence = change.entry.text.split()
            if int(fence) != min(waiting.values(), default=0):
                yield f"revision {change.revision}: {name} wrote to {key} without the lock"
            if names.setdefault(int(fence), name) != name:
                yield f"revision {change.revision}: {name} wrote to {key} under the fence of {names[int(fence)]}"


def _wrong_jobs(history: Sequence[Change], jobs: int) -> Iterator[str]:
    results = Counter(change.key for change in history if change.key.startswith("results/"))
    if results != Counter(f"results/jobs/{number}" for number in range(jobs)):
        yield "a job was not done, or done twice"
