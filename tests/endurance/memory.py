"""Clients that come and go, each for a few puts and gets: the memory of their node must not grow with their number."""

import asyncio
import random
import time
from pathlib import Path
from typing import NamedTuple

from meteora.client import AsyncClient
from tests.cluster.processes import ClusterProcesses

CLIENTS = 64
"""At a time."""

REQUESTS = 100
"""Of one client, half of them puts."""

KEYS = 10_000
VALUE = "v" * 64

SAMPLE_SECONDS = 0.5

MIN_REQUESTS = 1_500_000
"""A run goes on beyond its time until it has made so many. About 330,000 fill the memtable, at any speed."""

WARM_UP = 0.4
"""The part of the requests in which the memory may grow: the data that is not in tables yet, and caches."""

GROWTH = 1.15
"""The highest ratio of the peak in the second half of the requests after the warm-up to that in the first. The memory
rises until the memtable is full, and then falls: a half has to be longer than that takes."""


class Sample(NamedTuple):
    """The memory of the node at one moment."""

    requests: int
    mebibytes: float


class Run:
    """One run, and what it has shown."""

    def __init__(self, folder: Path, ports: list[int], seed: int) -> None:
        self._cluster = ClusterProcesses(folder, ports[:2])
        self._chance = random.Random(seed)
        self._requests = self._clients = 0
        self.summary = ""

    async def run(self, seconds: float, _kill_every_seconds: float) -> list[str]:
        """Let clients come and go for so long at least, and then return what is wrong."""
        try:
            await asyncio.to_thread(self._cluster.start)
            ends_at = time.monotonic() + seconds
            observing = asyncio.create_task(self._observe(ends_at))
            await asyncio.gather(*(self._come_and_go(ends_at) for _ in range(CLIENTS)))
            samples = await observing
        finally:
            self._cluster.end()
        before, after = peaks(samples)
        self.summary = (
            f"{self._requests} puts and gets by {self._clients} clients: at most {before:.0f} MiB after the warm-up,"
            f" and {after:.0f} MiB towards the end"
        )
        return growth_of(before, after)

    def _goes_on(self, ends_at: float) -> bool:
        return time.monotonic() < ends_at or self._requests < MIN_REQUESTS

    async def _come_and_go(self, ends_at: float) -> None:
        while self._goes_on(ends_at):
            async with AsyncClient(self._cluster.endpoints) as client:
                self._clients += 1
                for _ in range(REQUESTS // 2):
                    key = f"key/{self._chance.randrange(KEYS)}"
                    await client.put(key, VALUE)
                    assert await client.get(key) == VALUE.encode()
                    self._requests += 2

    async def _observe(self, ends_at: float) -> list[Sample]:
        samples = []
        while self._goes_on(ends_at):
            samples.append(Sample(self._requests, resident_mebibytes(self._cluster.nodes[0].process.pid)))
            await asyncio.sleep(SAMPLE_SECONDS)
        return samples


def growth_of(before: float, after: float) -> list[str]:
    """Return the growth between these peaks, if it is one."""
    return [f"the memory grows from {before:.0f} to {after:.0f} MiB"] if after > before * GROWTH else []


def peaks(samples: list[Sample]) -> tuple[float, float]:
    """Return the highest memory in the first and in the second half of the requests after the warm-up."""
    requests = samples[-1].requests
    middle = requests * (1 + WARM_UP) / 2
    first = max(each.mebibytes for each in samples if requests * WARM_UP <= each.requests < middle)
    return first, max(each.mebibytes for each in samples if each.requests >= middle)


def resident_mebibytes(pid: int) -> float:
    """Return the memory of a process."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(next(line.split()[1] for line in status.splitlines() if line.startswith("VmRSS:"))) / 1024
