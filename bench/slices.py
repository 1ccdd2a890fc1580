"""Compares this build with a baseline in many short slices of equal work.

The speed of a shared machine drifts within seconds, so the long runs of two equal builds can differ by more than a
tenth. Two slices that follow each other meet nearly the same speed. Nothing settles between them, so one build's
background work can slow the other's slice; the server CPU of a slice is its build's alone.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Mapping
from contextlib import AsyncExitStack, aclosing
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

from bench import flood, latency
from bench.calls import Call, Caller
from bench.plan import LONE, PEAK, Bench
from bench.race import Racer, racers, settle
from bench.recipes import PUT
from bench.results import CPU, OURS, THROUGHPUT, Sample
from bench.workloads import bursts, kubernetes
from bench.workloads.turn import Slice, Turn
from meteora.pb.etcd.rpc_pb2 import PutRequest

PART: Final = "in short slices"
SLICES_A_ROUND: Final = 8


def run(bench: Bench) -> None:
    """Measure Kubernetes' requests, bursts, lone puts and a flood of small puts."""
    if bench.plan.baseline is None:
        bench.say(f"{PART}: skipped, because it needs --baseline")
        return
    with racers(replace(bench, plan=replace(bench.plan, systems=(OURS,)))) as systems:
        asyncio.run(_race(bench, systems))


async def _race(bench: Bench, systems: Mapping[str, Racer]) -> None:
    count, random = SLICES_A_ROUND * bench.plan.rounds, Random(0)
    async with AsyncExitStack() as stack:
        loads = {}
        for system, racer in systems.items():
            turn = Turn(bench, system, racer)
            stack.push_async_callback(turn.store.aclose)
            loads[system] = await stack.enter_async_context(aclosing(_loads(turn, count)))

        async def next_load() -> dict[str, Slice]:
            """Check the replies of the last load, and return each system's slice of the next."""
            # At once, so that both have data of the same age: a host may drop the older files from its cache.
            try:
                async with asyncio.TaskGroup() as tasks:
                    coming = {system: tasks.create_task(_next(each)) for system, each in loads.items()}
            except ExceptionGroup as errors:
                raise errors.exceptions[0] from None
            return {system: found for system, task in coming.items() if (found := task.result())}

        slices = await next_load()
        while slices:
            settle((each.cluster for each in systems.values()), quiet_samples=1)
            samples: dict[str, list[Sample]] = {system: [] for system in systems}
            for _ in range(count):
                for system in random.sample([*systems], len(systems)):
                    samples[system].append(await _measured(slices[system], systems[system]))
            slices = await next_load()
            bench.record(PART, samples)


async def _next(slices: AsyncGenerator[Slice, None]) -> Slice | None:
    return await anext(slices, None)


async def _measured(each: Slice, racer: Racer) -> Sample:
    began_at, cpu_before = time.monotonic(), racer.cpu_seconds()
    await each.work()
    return {
        (each.load, THROUGHPUT): each.requests / (time.monotonic() - began_at),
        (each.load, CPU): (racer.cpu_seconds() - cpu_before) / each.requests * 1e6,
    }


async def _make(caller: Caller, count: int) -> None:
    caller.make(count)  # This blocks, but nothing else runs beside a slice.


async def _loads(turn: Turn, count: int) -> AsyncGenerator[Slice, None]:
    """Yield a slice of each load, which can run `count` times."""
    async with aclosing(kubernetes.slices(turn)) as slices:
        async for each in slices:
            yield each

    def puts(number: int, value_bytes: int = 64) -> list[Call]:
        return [
            Call(PUT, PutRequest(key=b"one", value=turn.random.randbytes(value_bytes)).SerializeToString())
        ] * number

    leader, *followers = turn.racer.addresses()
    loads = [(name, leader, PEAK, calls) for name, calls in bursts.calls_of_each_kind(turn, 2_048 * count)]
    loads.append((latency.LEADER_PUT, leader, LONE, puts(50 * count)))
    if followers:
        loads.append((latency.FOLLOWER_PUT, followers[-1], LONE, puts(50 * count)))
    # The flood of long values would fill the quota.
    name, (shape, value_bytes) = next(iter(flood.FLOODS.items()))
    loads.append((name, leader, shape, puts(shape.connections * shape.streams * count, value_bytes)))
    for name, address, shape, calls in loads:
        with Caller(address, shape, calls, turn.racer.certificates.context("h2")) as caller:
            yield Slice(name, len(calls) // count, partial(_make, caller, len(calls) // count))
            caller.replies()
