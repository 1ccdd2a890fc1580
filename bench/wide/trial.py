"""One turn of a wide load: a new cluster, the connections to it, and the figures."""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import cache
from random import Random
from ssl import SSLContext
from time import monotonic
from typing import Final

from bench.race import settle
from bench.results import UNIT_CPU, UNIT_TIME, Measure
from bench.systems import Cluster, cpu_seconds
from bench.wide.link import RANGE, TXN, Link
from bench.workloads.kubernetes import half_compressible
from bench.workloads.store import for_each, prefixed, put_op

PODS: Final = prefixed(b"/pods/")


class Trial:
    """The arguments of a load. `link` leads to the leader."""

    link: Link

    def __init__(self, cluster: Cluster, tls: SSLContext | None, divisor: int) -> None:
        """Connect nothing. `divisor` is the plan's `wide_divisor`."""
        self.cluster, self._tls, self._divisor = cluster, tls, divisor
        self.random = Random(0)
        self.sample: dict[tuple[str, Measure], float] = {}
        self._leader = cluster.leader()
        self._material = _material()
        self._links: list[Link] = []

    def fixed(self, count: int) -> int:
        """Return a count that does not follow the load's size. Only a quick run makes it smaller."""
        return max(count // self._divisor, 1)

    async def connect(self, place: int | None = None) -> Link:
        """Return a new connection to a node, by default the leader."""
        address = self.cluster.addresses[self._leader if place is None else place]
        host, _, port = address.rpartition(":")
        loop = asyncio.get_running_loop()
        _, link = await loop.create_connection(lambda: Link(address), host, int(port), ssl=self._tls)
        self._links.append(link)
        return link

    async def connections(self, count: int, at_once: int) -> list[Link]:
        """Return new connections to the leader."""
        return await for_each(range(count), lambda _: self.connect(), at_once)

    def close(self) -> None:
        """End all connections."""
        for link in self._links:
            link.abort()

    def counter(self, file: str, name: str) -> int:
        """Return a number from a file of the first node in /proc."""
        return self.cluster.nodes[0].counter(file, name)

    async def settle(self) -> None:
        """Wait until the work that the nodes have put off is done."""
        await asyncio.to_thread(settle, [self.cluster], quiet_samples=1)

    @contextmanager
    def cost(self, unit: str, count: float, *, timed: bool = False) -> Iterator[None]:
        """Note the nodes' CPU time for each of so many units in a block, and if `timed` also the time that passes."""
        began_at, before = monotonic(), cpu_seconds(self.cluster)
        yield
        self.sample[unit, UNIT_CPU] = (cpu_seconds(self.cluster) - before) / count * 1e6
        if timed:
            self.sample[unit, UNIT_TIME] = (monotonic() - began_at) / count * 1e6

    def value(self, least_bytes: int, most_bytes: int = 0) -> bytes:
        """Return bytes that compress to about a half."""
        length = self.random.randint(least_bytes, most_bytes or least_bytes)
        start = self.random.randrange(len(self._material) - length)
        return self._material[start : start + length]

    async def fill(self, keys: Iterable[bytes], least_bytes: int, most_bytes: int = 0) -> None:
        """Write keys, a hundred in a transaction."""
        listed = list(keys)

        async def write(first: int) -> None:
            puts = [put_op(key, self.value(least_bytes, most_bytes)) for key in listed[first : first + 100]]
            await self.link.call(TXN, success=puts)

        await for_each(range(0, len(listed), 100), write, 4)

    async def revision(self) -> int:
        """Return the store's revision."""
        return (await self.link.call(RANGE, key=b"probe")).header.revision


@cache
def _material() -> bytes:
    return half_compressible(Random(0), 200_000)


def pod(number: int) -> bytes:
    """Return a key in `PODS`. The order of keys is not that of their numbers."""
    return b"/pods/ns-%03d/pod-%08x" % (number % 200, number * 2654435761 % 2**32)
