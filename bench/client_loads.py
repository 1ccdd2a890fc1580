"""One turn of `bench.clients`, as a program: `python -m bench.client_loads asyncio|blocking|aetcd ADDRESS SECONDS`.

It prints a line of JSON, with the calls a second and the microseconds of CPU for one, by the load.
"""

import asyncio
import json
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from itertools import count
from time import perf_counter, process_time
from typing import Final

from bench.requests import Request, by_aetcd, by_meteora
from meteora.client import AsyncClient, Client, Put

VALUE: Final = bytes(64)
KEYS: Final = [b"key/%d" % number for number in range(100)]
EVENTS: Final = 20_000

Figures = dict[str, tuple[float, float]]


@contextmanager
def _measured(figures: Figures, load: str) -> Iterator[Iterator[int]]:
    """Measure a block, which draws a number for each of its calls."""
    calls, began, began_cpu = count(), perf_counter(), process_time()
    yield calls
    number = next(calls)
    figures[load] = number / (perf_counter() - began), (process_time() - began_cpu) * 1e6 / number


async def _repeat(request: Request, calls: Iterator[int], end: float) -> None:
    while perf_counter() < end:
        await request(KEYS[next(calls) % len(KEYS)], VALUE)


@asynccontextmanager
async def _events(way: str, address: str, after: int) -> AsyncIterator[AsyncIterator[object]]:
    if way == "aetcd":
        import aetcd  # noqa: PLC0415 - only the comparison with it needs it

        host, port = address.split(":")
        async with aetcd.Client(host, int(port)) as other:
            yield aiter(await other.watch_prefix(b"key/", start_revision=after + 1))
    else:
        async with AsyncClient(address) as client, client.watch(prefix="key/", after=after) as changes:
            yield changes


async def _with_asyncio(way: str, address: str, seconds: float) -> Figures:
    figures: Figures = {}
    async with (by_aetcd if way == "aetcd" else by_meteora)(address) as requests:
        for operation in ("put", "get", "transaction"):
            await requests[operation](KEYS[0], VALUE)
            for tasks in (1, 64):
                with _measured(figures, f"{operation}, {tasks} at a time") as calls:
                    end = perf_counter() + seconds
                    await asyncio.gather(*(_repeat(requests[operation], calls, end) for _ in range(tasks)))
    async with AsyncClient(address) as client:
        puts = [Put(key, VALUE) for key in KEYS]
        revisions = [await client.transaction(*puts) for _ in range(EVENTS // len(KEYS))]
    with _measured(figures, "watch events from the history") as calls:
        async with _events(way, address, revisions[0] - 1) as events:
            for _ in zip(range(EVENTS), calls, strict=False):
                await anext(events)
    return figures


def _blocking(address: str, seconds: float) -> Figures:
    figures: Figures = {}
    with Client(address) as client:
        for load, request in (
            ("put", lambda key: client.put(key, VALUE)),
            ("get", client.get),
            ("entry", client.entry),
        ):
            request(KEYS[0])
            with _measured(figures, f"{load}, blocking") as calls:
                end = perf_counter() + seconds
                while perf_counter() < end:
                    request(KEYS[next(calls) % len(KEYS)])
    return figures


def main() -> None:
    """Print the figures."""
    way, address, seconds = sys.argv[1], sys.argv[2], float(sys.argv[3])
    figures = _blocking(address, seconds) if way == "blocking" else asyncio.run(_with_asyncio(way, address, seconds))
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
