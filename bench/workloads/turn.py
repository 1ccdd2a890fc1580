"""The turns of a workload on one cluster: they run loads, and note their figures."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from itertools import count
from random import Random
from typing import NamedTuple

from bench.plan import Bench
from bench.race import Racer
from bench.results import CPU, DISK, MEMORY, P50, THROUGHPUT, Measure
from bench.systems import memory_mib
from bench.workloads.observers import Latencies
from bench.workloads.store import Access, Store

Work = Callable[[], Awaitable[object]]


class Slice(NamedTuple):
    """A short piece of a load, with a fixed number of requests."""

    load: str
    requests: int
    work: Work


class Turn:
    """A cluster, a client of it, and the figures of the turn under way."""

    def __init__(self, bench: Bench, system: str, racer: Racer) -> None:
        """Call this on the event loop, and close `store` in the end."""
        self.bench, self.plan, self.system, self.racer, self.cluster = bench, bench.plan, system, racer, racer.cluster
        self.store = Store(Access(racer.addresses(), racer.certificates))
        """Its first address is the leader's."""
        self.random = Random(0)
        self.sample: dict[tuple[str, Measure], float] = {}
        self.spans: dict[str, tuple[float, float]] = {}
        """When each load began and ended."""

    @asynccontextmanager
    async def measured(self, name: str) -> AsyncIterator[list[float]]:
        """Note the rate and the CPU time of a block, which appends the seconds of each request to the list."""
        latencies: list[float] = []
        began, cpu_before = time.monotonic(), self.racer.cpu_seconds()
        yield latencies
        self.spans[name] = began, time.monotonic()
        self.sample[name, THROUGHPUT] = len(latencies) / (time.monotonic() - began)
        self.sample[name, CPU] = (self.racer.cpu_seconds() - cpu_before) / len(latencies) * 1e6

    async def load(self, name: str, work: Work, tasks: int, *, seconds: float = 0) -> None:
        """Repeat some work for the plan's seconds, and note its figures. A lone task has its latency among them."""
        async with self.measured(name) as latencies, meanwhile(work, tasks, latencies):
            await asyncio.sleep(seconds or self.plan.seconds)
        if tasks == 1:
            self.sample[name, P50] = milliseconds_at(0.5, latencies)

    def note_latency(self, name: str, measure: Measure, share: float, latencies: Latencies, during: str) -> None:
        """Note a quantile of an observer's latencies during a load."""
        began, ended = self.spans[during]
        overlapping = [seconds for at, seconds in latencies if at <= ended and at + seconds >= began]
        if overlapping:
            self.sample[name, measure] = milliseconds_at(share, overlapping)

    def note_size(self, name: str) -> None:
        """Note the memory and the disk space of a node."""
        sizes = []
        for path in self.racer.folder.rglob("*"):
            try:
                sizes.append(path.stat().st_blocks * 512)
            except FileNotFoundError:
                continue  # A merge has removed it.
        self.sample[name, MEMORY] = memory_mib(self.cluster)
        self.sample[name, DISK] = sum(sizes) / len(self.cluster.nodes) / (1 << 20)


def milliseconds_at(share: float, seconds: Sequence[float]) -> float:
    """Return a quantile of latencies."""
    return sorted(seconds)[min(int(share * len(seconds)), len(seconds) - 1)] * 1000


@asynccontextmanager
async def meanwhile(
    work: Work, tasks: int, latencies: list[float] | None = None, *, per_second: float = 0, pause_seconds: float = 0
) -> AsyncIterator[None]:
    """Repeat some work in several tasks while a block runs: as fast as it goes, at a rate, or with pauses."""
    is_over, began, numbers = False, time.monotonic(), count()

    async def repeat() -> None:
        while not is_over:
            if per_second:
                await asyncio.sleep(began + next(numbers) / per_second - time.monotonic())
            before = time.monotonic()
            await work()
            if latencies is not None:
                latencies.append(time.monotonic() - before)
            if pause_seconds:
                await asyncio.sleep(pause_seconds)

    running = asyncio.gather(*(repeat() for _ in range(tasks)))
    try:
        yield
    except asyncio.CancelledError:
        running.cancel()
        raise
    finally:
        is_over = True
        await running
