"""An application on the real asyncio client that writes large values, acquires a lock and mirrors its keys.

The client lasts for the whole run, across all restores and recoveries. Its revisions and fencing tokens must increase.
"""

import asyncio
from contextlib import suppress
from itertools import count
from typing import Final

from meteora.client import AsyncMirror, LeaseLost, Put
from meteora.client.users import end_of_prefix
from meteora.errors import NoRoom, RequestError
from meteora.testing.api import Apis
from meteora.testing.api_clients import SimulatedClient, run_in
from meteora.testing.invariants import Violation
from meteora.testing.logins import PASSWORD, USER

PREFIX: Final = b"x/"
"""The application's key prefix."""

KEYS: Final = 8
THINK_SECONDS: Final = 1.5
"""Mean seconds between two actions."""

LEASE_SECONDS: Final = 3
RETRY_SECONDS: Final = 0.5
MAX_PUTS: Final = 100
"""Maximum number of puts in one transaction."""


class Application:
    """The simulated application. Run its coroutines in `process`."""

    def __init__(self, apis: Apis) -> None:
        """Start the workload and the mirror."""
        self._apis = apis
        self._random = apis.cluster.random
        self._conditions = apis.cluster.conditions
        self.process = apis.cluster.loop.new_process("application")
        self.client = SimulatedClient(apis, self.process, username=USER, password=PASSWORD)
        self._numbers = count()
        self._revision = 0
        """The latest nonzero revision or fencing token that `_note` has checked."""
        self._is_stopping = False
        self._mirror: AsyncMirror | None = None
        self._mirroring = run_in(self.process, self._keep_mirror())
        self._working = run_in(self.process, self._work())

    async def stop(self) -> None:
        """Stop the workload after its current action. The mirror keeps running."""
        self._is_stopping = True
        await self._working

    def find_cluster(self) -> None:
        """Give the client the current endpoints if none of its known endpoints has a running node."""
        routes = self.client._calls.routes  # noqa: SLF001  an operator would change the endpoints
        running = {each.node_id: each.kv_address for each in self._apis.cluster.running()}
        if set(running.values()).isdisjoint(routes.endpoints):
            routes.learn(next(iter(running.values())), running, 0)

    def knows_all(self) -> bool:
        """Return whether the mirror matches the reference model."""
        model = self._apis.cluster.keyspace.model
        if self._mirror is None or model is None:
            return False
        pairs = model.keys(PREFIX, end_of_prefix(PREFIX))
        shown = {entry.key.encode(): (entry.value, entry.revision) for entry in self._mirror.values()}
        return shown == {key: (pair.value, pair.mod_revision) for key, pair in pairs.items()}

    async def _keep_mirror(self) -> None:
        while self._mirror is None:
            await asyncio.sleep(RETRY_SECONDS)
            with suppress(RequestError):
                async with self.client.mirror(PREFIX) as self._mirror:
                    await asyncio.Event().wait()

    async def _work(self) -> None:
        while not self._is_stopping:
            (act,) = self._random.choices((self._put, self._lock, self.delete_all), (5, 1, 1))
            with suppress(RequestError, LeaseLost, TimeoutError):
                await act()
            await asyncio.sleep(self._random.uniform(0, 2 * THINK_SECONDS))

    def _value(self) -> bytes:
        return (b"%d" % next(self._numbers)).ljust(self._conditions.value_bytes, b".")

    async def _put(self) -> None:
        self._note(await self.client.put(PREFIX + b"%d" % self._random.randrange(KEYS), self._value()))

    async def _lock(self) -> None:
        async with asyncio.timeout(2 * LEASE_SECONDS), self.client.lock("x-lock", ttl_seconds=LEASE_SECONDS) as lock:
            self._note(lock.fence)
            await asyncio.sleep(self._random.uniform(0, THINK_SECONDS))

    def _note(self, revision: int) -> None:
        if 0 < revision <= self._revision:
            self._apis.cluster.invariants.fail(
                "revisions and fencing tokens increase", f"{revision} after {self._revision}"
            )
        self._revision = revision or self._revision

    async def delete_all(self) -> None:
        """Delete all of the application's keys in one revision."""
        await self.client.delete_prefix(PREFIX)

    async def put_until_done(self) -> None:
        """Retry a small put until the cluster accepts it."""
        while True:
            with suppress(RequestError):
                self._note(await self.client.put(PREFIX, b"short"))
                return
            await asyncio.sleep(RETRY_SECONDS)

    async def fill_and_free(self) -> None:
        """Fill the store until it rejects puts, then free it with one delete or one lease revocation."""
        value_bytes = self._conditions.value_bytes
        needed = self._conditions.space_bytes // value_bytes + 1
        async with self.client.lease(ttl_seconds=10) as held:
            lease = self._random.choice([None, held])
            with suppress(NoRoom):
                for first in range(0, needed, MAX_PUTS):
                    keys = [PREFIX + b"%d" % each for each in range(first, min(first + MAX_PUTS, needed))]
                    await self.client.transaction(*(Put(key, self._value(), lease=lease) for key in keys))
                for _ in range(10):
                    await asyncio.sleep(RETRY_SECONDS)
                    await self.client.put(PREFIX, b"short")
                raise Violation(f"a full store refuses puts: it accepted {needed} values of {value_bytes} bytes")
            self._apis.cluster.faults["full store"] += 1
            if lease is None:
                await self.delete_all()
