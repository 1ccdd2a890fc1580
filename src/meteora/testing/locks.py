"""The lock scenarios: under faults, a lock must never have more holders than it allows.

Each holder is a real client in its own process, which is paused and partitioned like the nodes. Holders other than
readers increment a counter with writes that the lock guards. An observer watches the counter, and must see its values
without gaps or repeats.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Final, Literal

from meteora.client import AsyncLock, LockLost
from meteora.client.core.methods import Method
from meteora.client.core.outcome import Failure
from meteora.errors import NotApplied, OutcomeUnknown, RequestError
from meteora.pb.etcd import lock_pb2
from meteora.testing.api import Apis
from meteora.testing.api_clients import SimulatedClient, run_client
from meteora.testing.client_faults import POLL_SECONDS, break_clients, new_client_process
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.faults import Nemesis
from meteora.testing.invariants import Violation
from meteora.testing.leases import FAULTS, wait_for_all_voters
from meteora.testing.loop import Process
from meteora.testing.simulation import Story

HOLDERS: Final = 4
TTLS: Final = (2, 3, 5)
"""Choices for a lock's TTL in seconds."""

MAX_SKEW: Final = 0.04
"""Maximum deviation of clock rates from true time, as a fraction. The client's safety margin covers it."""

FAULT_SECONDS: Final = 3.0
"""Mean seconds between node faults: long enough for clients to make progress."""

NUMBER: Final = "number"
"""The key that stores the counter and the fencing token of its last writer."""
END: Final = b"end"
TIMEOUT_SECONDS: Final = 60.0
"""Seconds within which a healthy cluster must make progress."""

WAIT_SECONDS: Final = 20.0
"""Timeout in seconds for a call to the Lock service."""

PLACES: Final = 2
"""The limit of the semaphore."""

Kind = Literal["lock", "lock service", "semaphore", "read-write lock"]
"""The kind of lock under test. With "lock service", clients mix that service with client-side locks."""

LOCK: Final = Method("/v3lockpb.Lock/Lock", "lock", lock_pb2.LockRequest, lock_pb2.LockResponse)

RULES: Final = {
    "lock": "one holder at a time",
    "lock service": "one holder at a time",
    "semaphore": "a semaphore enforces its limit",
    "read-write lock": "a write lock is exclusive",
}


def lock_story(seconds: float, kind: Kind = "lock") -> Story:
    """Return a lock scenario with `seconds` of faults."""

    async def run_story(cluster: Cluster) -> None:
        cluster.clock_skew = min(cluster.clock_skew, MAX_SKEW)
        await wait_for_all_voters(cluster)
        holders = Holders(cluster, kind)
        await holders.begin()
        nemesis = Nemesis(cluster, [fault for fault in FAULTS if fault != "change clock"], FAULT_SECONDS)
        await asyncio.gather(holders.run(seconds), nemesis.run_for(seconds))
        nemesis.heal()
        await holders.finish()

    return Story(run_story, machines=3)


@asynccontextmanager
async def by_lock_service(client: SimulatedClient, machine: Machine, ttl_seconds: float) -> AsyncIterator[AsyncLock]:
    """Acquire the lock with one call to a machine's Lock service. Raises `RequestError`."""
    calls = client._calls  # noqa: SLF001  the client has no method for this service
    async with client.lease(ttl_seconds=ttl_seconds) as lease:
        request = lock_pb2.LockRequest(name=b"lock", lease=lease.lease_id)
        response = await calls.pool.send(machine.kv_address, LOCK, lambda: request, WAIT_SECONDS)
        claim = None if isinstance(response, Failure) else await client.entry(response.key)
        if claim is None:
            raise NotApplied("could not confirm that the Lock service granted the lock")
        lease.check()
        yield AsyncLock(calls, "lock", lease, claim.created, claim.key)


async def _put_end(client: SimulatedClient) -> None:
    try:
        await client.put(NUMBER, END)
    except OutcomeUnknown:
        # After session evictions, the cluster can't tell whether it applied a new client's lost attempt.
        await client.put(NUMBER, END)


class Holders:
    """Clients that contend for one lock, and the checks of that lock's guarantees."""

    def __init__(self, cluster: Cluster, kind: Kind = "lock") -> None:
        self._cluster = cluster
        self._kind = kind
        self._random = cluster.random
        self._apis = Apis(cluster)
        self._processes = [new_client_process(cluster, f"holder {number}") for number in range(HOLDERS)]
        self._inside: dict[Process, AsyncLock] = {}
        """The lock of each process that is in its critical section."""
        self._readers: set[Process] = set()
        """The processes whose latest request was for a read lock."""
        self._is_over = False
        self._violation = ""
        self._observer = new_client_process(cluster, "observer")
        self._tasks = [
            asyncio.ensure_future(run_client(self._apis, each, self._hold(each))) for each in self._processes
        ]
        self._observing = asyncio.ensure_future(run_client(self._apis, self._observer, self._observe))
        self._is_watching = asyncio.Event()

    async def begin(self) -> None:
        """Wait until the observer's watch is established."""
        await self._is_watching.wait()

    async def run(self, seconds: float) -> None:
        """Inject client faults for `seconds`, while checking the number of holders."""
        await break_clients(self._cluster, [*self._processes, self._observer], seconds, self._check_invariant)

    def _check_invariant(self) -> None:
        certain = [process for process, lock in self._inside.items() if lock.seconds_left]
        if len(certain) <= 1:
            return
        self._cluster.faults["concurrent holders"] += 1
        is_allowed = len(certain) <= PLACES if self._kind == "semaphore" else self._readers.issuperset(certain)
        if not is_allowed and not self._violation:
            self._violation = f"{RULES[self._kind]}: {' and '.join(each.name for each in certain)} have the lock"
            self._cluster.trace(self._violation)

    async def finish(self) -> None:
        """Wait until each client has acquired the lock once more, and the observer has seen all writes."""
        self._is_over = True
        end = self._cluster.loop.now + TIMEOUT_SECONDS
        while not all(task.done() for task in self._tasks):
            if self._cluster.loop.now > end:
                raise Violation("progress: a client is still waiting for the lock after the faults")
            self._check_invariant()
            await asyncio.sleep(POLL_SECONDS)
        await asyncio.gather(*self._tasks)
        await run_client(self._apis, new_client_process(self._cluster, "last"), _put_end)
        await asyncio.wait_for(self._observing, TIMEOUT_SECONDS)
        if self._violation:
            raise Violation(self._violation)

    # Methods that run in the client processes

    def _hold(self, process: Process) -> Callable[[SimulatedClient], Awaitable[None]]:
        async def hold(client: SimulatedClient) -> None:
            is_last = False
            while not is_last:
                is_last = self._is_over
                try:
                    async with self._lock(client, process) as lock:
                        await self._work(process, lock)
                except LockLost:
                    is_last = False
                except RequestError:
                    # The cluster is unavailable, so retry.
                    is_last = False
                    await asyncio.sleep(1)

        return hold

    def _lock(self, client: SimulatedClient, process: Process) -> AbstractAsyncContextManager[AsyncLock]:
        ttl_seconds = self._random.choice(TTLS)
        if self._kind == "semaphore":
            return client.semaphore("lock", PLACES, ttl_seconds=ttl_seconds)
        if self._kind == "lock service" and self._random.randrange(3):
            return by_lock_service(client, self._random.choice(list(self._cluster.machines.values())), ttl_seconds)
        if self._kind == "read-write lock" and self._random.randrange(3):
            self._readers.add(process)
            return client.read_lock("lock", ttl_seconds=ttl_seconds)
        self._readers.discard(process)
        return client.lock("lock", ttl_seconds=ttl_seconds)

    async def _work(self, process: Process, lock: AsyncLock) -> None:
        self._cluster.trace(f"{process.name} has the lock, fence {lock.fence}")
        self._inside[process] = lock
        try:
            for _ in range(self._random.randrange(5)):
                if process not in self._readers:
                    await lock.update(NUMBER, lambda old: f"{int((old or b'0').split()[0]) + 1} {lock.fence}")
                await asyncio.sleep(self._random.uniform(0, 2))
        finally:
            del self._inside[process]

    async def _observe(self, client: SimulatedClient) -> None:
        """Check each change of the counter until its value is `END`."""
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
                    raise Violation(f"a watch delivers each change once: {number} after {last_number}")
                if fence < last_fence and self._kind != "semaphore":
                    raise Violation(f"only the holder of a lock writes: fence {fence} after {last_fence}")
