"""A Python program with many tasks at once, each of which asks one thing after the other: the same for every client.

A process of its own, so that it has an interpreter of its own, as a user's program would. It prints one line of JSON:
`python -m bench.program SYSTEM ADDRESS OPERATION TASKS SECONDS WARM_UP_SECONDS KEYS VALUE_BYTES`
"""

import asyncio
import json
import random
import sys
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Final

from bench.calls import numbered_key
from bench.figures import percentile
from bench.requests import Request, by_aetcd, by_meteora

PIECES: Final = 1024
"""Different values."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Task:
    """The operations of the program."""

    tasks: int
    seconds: float
    warm_up_seconds: float
    keys: int
    value_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Findings:
    """The measurements of the program."""

    requests_per_second: float
    p50_ms: float
    p99_ms: float
    p999_ms: float


async def drive(request: Request, task: Task, now: Callable[[], float] = time.perf_counter) -> Findings:
    """Runs the tasks until the time is over, which `now` tells in seconds. An error of a request ends it."""
    begin = now() + task.warm_up_seconds
    end = begin + task.seconds
    latencies: list[float] = []

    async def ask(random_numbers: random.Random) -> None:
        values = [random_numbers.randbytes(task.value_bytes) for _ in range(PIECES // task.tasks + 1)]
        while (sent := now()) < end:
            await request(numbered_key(random_numbers.randrange(task.keys)), random_numbers.choice(values))
            answered = now()
            if begin <= answered < end:
                latencies.append((answered - sent) * 1000)

    await asyncio.gather(*(ask(random.Random(number)) for number in range(task.tasks)))
    requests_per_second = len(latencies) / task.seconds
    # A program that starved has waited the whole time.
    latencies = sorted(latencies) or [task.seconds * 1000]
    return Findings(
        requests_per_second=requests_per_second,
        p50_ms=percentile(latencies, 50),
        p99_ms=percentile(latencies, 99),
        p999_ms=percentile(latencies, 99.9),
    )


def to_line(findings: Findings) -> str:
    """One line of JSON."""
    return json.dumps(asdict(findings))


async def measure(system: str, address: str, operation: str, task: Task) -> Findings:
    """Ask a cluster."""
    async with _CLIENTS[system](address) as requests:
        return await drive(requests[operation], task)


_CLIENTS: Final = {"meteora": by_meteora, "etcd": by_aetcd}


def main() -> None:
    """Prints the findings."""
    system, address, operation, tasks, seconds, warm_up_seconds, keys, value_bytes = sys.argv[1:]
    task = Task(
        tasks=int(tasks),
        seconds=float(seconds),
        warm_up_seconds=float(warm_up_seconds),
        keys=int(keys),
        value_bytes=int(value_bytes),
    )
    print(to_line(asyncio.run(measure(system, address, operation, task))), flush=True)


if __name__ == "__main__":
    main()
