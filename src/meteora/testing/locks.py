"""A story about locks: holders come and go while things break, and no two of them have the lock at a time.

Each holder is a real client in a process of its own, which is paused and cut off like the nodes. It counts up a number
by the lock's own writes. An observer watches the number, and must see each value once.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from meteora.client import AsyncLock, LockLost
from meteora.errors import RequestError
from meteora.testing.api import Apis
from meteora.testing.api_clients import SimulatedClient, run_client
from meteora.testing.cluster import Cluster
from meteora.testing.faults import Nemesis
from meteora.testing.invariants import Violation
from meteora.testing.leases import FAULTS, all_vote
from meteora.testing.loop import Process
from meteora.testing.simulation import Story

HOLDERS: Final = 4
TTLS: Final = (2, 3, 5)
"""Seconds to live."""

MAX_SKEW: Final = 0.04
"""How much faster or slower than true time clocks may run: what the client keeps as a margin allows for this."""

FAULT_SECONDS: Final = 3.0
"""Between two faults of nodes, on average: clients have to get on with their work."""

NUMBER: Final = "number"
"""The key of the number, and of the fence of the holder that has set it."""
END: Final = b"end"
POLL_SECONDS: Final = 0.02
TIMEOUT_SECONDS: Final = 60.0
"""For a cluster without faults."""


def lock_story(seconds: float) -> Story:
    """Return a story of so many seconds of faults."""

    async def tell(cluster: Cluster) -> None:
        cluster.clock_skew = min(cluster.clock_skew, MAX_SKEW)
        await all_vote(cluster)
        holders = Holders(cluster)
        await holders.begin()
        nemesis = Nemesis(cluster, [fault for fault in FAULTS if fault != "change clock"], FAULT_SECONDS)
        await asyncio.gather(holders.run(seconds), nemesis.run_for(seconds))
        nemesis.heal()
        await holders.finish()

    return Story(tell, machines=3)


class Holders:
    """Clients that want the same lock, and what they have done with it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._random = cluster.random
        self._apis = Apis(cluster)
        self._processes = [self._process(f"holder {number}") for number in range(HOLDERS)]
        self._inside: dict[Process, AsyncLock] = {}
        """The locks of those that are in their blocks."""
        self._is_over = False
        self._observer = self._process("observer")
        self._tasks = [
            asyncio.ensure_future(run_client(self._apis, each, self._hold(each))) for each in self._processes
        ]
        self._observing = asyncio.ensure_future(run_client(self._apis, self._observer, self._observe))
        self._is_watching = asyncio.Event()

    def _process(self, name: str) -> Process:
        return self._cluster.loop.new_process(name, self._random.uniform(0, 1e6), self._cluster.new_clock_rate())

    async def begin(self) -> None:
        """Wait until the observer watches."""
        await self._is_watching.wait()

    async def run(self, seconds: float) -> None:
        """Break the clients for so long."""
        end = self._cluster.loop.now + seconds
        while self._cluster.loop.now < end:
            await self._break(self._random.choice([*self._processes, self._observer]), self._random.uniform(0, 8))

    async def _break(self, process: Process, seconds: float) -> None:
        kind = self._random.choice(["left alone", "paused", "suspended", "cut off"])
        self._cluster.trace(f"{process.name} is {kind}")
        addresses = self._cluster.addresses()
        ways = {(process.name, each) for each in addresses} | {(each, process.name) for each in addresses}
        if kind in ("paused", "suspended"):
            process.pause()
        elif kind == "cut off":
            self._cluster.network.cut |= ways
        await self._look_for(seconds)
        if kind == "paused":
            process.resume()
        elif kind == "suspended":
            process.wake_up(seconds)
        elif kind == "cut off":
            self._cluster.network.cut -= ways

    async def _look_for(self, seconds: float) -> None:
        end = self._cluster.loop.now + seconds
        while self._cluster.loop.now < end:
            self._look()
            await asyncio.sleep(POLL_SECONDS)

    def _look(self) -> None:
        certain = [process.name for process, lock in self._inside.items() if lock.seconds_left]
        if len(certain) > 1:
            raise Violation(f"one holder at a time: {' and '.join(certain)} have the lock")

    async def finish(self) -> None:
        """Have each client get the lock once more, and the observer see all that was written."""
        self._is_over = True
        end = self._cluster.loop.now + TIMEOUT_SECONDS
        while not all(task.done() for task in self._tasks):
            if self._cluster.loop.now > end:
                raise Violation("progress: a client waits for a lock that nobody has")
            self._look()
            await asyncio.sleep(POLL_SECONDS)
        await asyncio.gather(*self._tasks)
        await run_client(self._apis, self._process("last"), lambda client: client.put(NUMBER, END))
        await asyncio.wait_for(self._observing, TIMEOUT_SECONDS)

    # In the processes of the clients

    def _hold(self, process: Process) -> Callable[[SimulatedClient], Awaitable[None]]:
        async def hold(client: SimulatedClient) -> None:
            is_last = False
            while not is_last:
                is_last = self._is_over
                try:
                    async with client.lock("lock", ttl_seconds=self._random.choice(TTLS)) as lock:
                        await self._work(process, lock)
                except LockLost:
                    is_last = False
                except RequestError:
                    # No node has answered yet.
                    is_last = False
                    await asyncio.sleep(1)

        return hold

    async def _work(self, process: Process, lock: AsyncLock) -> None:
        self._cluster.trace(f"{process.name} has the lock, fence {lock.fence}")
        self._inside[process] = lock
        try:
            for _ in range(self._random.randrange(5)):
                await lock.update(NUMBER, lambda old: f"{int((old or b'0').split()[0]) + 1} {lock.fence}")
                await asyncio.sleep(self._random.uniform(0, 2))
        finally:
            del self._inside[process]

    async def _observe(self, client: SimulatedClient) -> None:
        """Watch the number until it ends."""
        number = fence = 0
        async with client.watch(NUMBER) as changes:
            self._is_watching.set()
            async for change in changes:
                assert change.entry is not None
                if change.entry.value == END:
                    return
                last_number, last_fence = number, fence
                number, fence = map(int, change.entry.text.split())
                self._cluster.trace(f"{self._observer.name} sees {number}, fence {fence}")
                if last_number and number != last_number + 1:
                    raise Violation(f"a watch tells each change once: {number} after {last_number}")
                if fence < last_fence:
                    raise Violation(f"only the holder of a lock writes: fence {fence} after {last_fence}")
