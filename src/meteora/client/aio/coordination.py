"""Coordination methods of the asyncio client."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import TypeVar, overload

from meteora.client.aio.batching import BatchingCalls
from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.arguments import as_name
from meteora.client.core.prefixes import queue_prefix, state_prefix
from meteora.client.errors import LockLost
from meteora.client.recipes.announcement import AsyncAnnouncement, announcing
from meteora.client.recipes.handles import AsyncHandle
from meteora.client.recipes.holds import Holds
from meteora.client.recipes.job import AsyncJob
from meteora.client.recipes.jobs import taking
from meteora.client.recipes.lease import AsyncLease, close_with_leases, leasing
from meteora.client.recipes.lock import AsyncLock, Stop, Stopped, locking
from meteora.client.recipes.lock_handles import AsyncLockHandle
from meteora.client.recipes.lock_kinds import EXCLUSIVE, READER, LockKind, semaphore_kind
from meteora.client.recipes.mirror import AsyncMirror, mirror_source
from meteora.client.recipes.parsed import Parsed_co
from meteora.client.recipes.shared import AsyncShared, shared_source
from meteora.client.recipes.watch import AsyncChanges, watching

T = TypeVar("T")


class AsyncCoordination:
    """The client's methods for watches, leases and locks. They require a cluster that supports revisions."""

    _make_calls = BatchingCalls
    _calls: AsyncCalls

    async def close(self) -> None:
        """Close the client. Writes in flight fail with an error that states whether they may be applied."""
        await close_with_leases(self._calls)

    def watch(
        self,
        key: bytes | str | None = None,
        *,
        prefix: bytes | str | None = None,
        after: int | None = None,
        wait_seconds: float | None = None,
    ) -> AbstractAsyncContextManager[AsyncChanges]:
        """Watch a key, or all keys that start with `prefix`, for the duration of a block.

            async with client.watch(prefix="settings/") as changes:
                async for change in changes:
                    print(change.key, change.entry)

        The watch starts before the block, so it sees the block's own writes. With `after`, it starts after that
        revision. Each change is delivered once and in order, even across reconnects. Raises `HistoryGone` rather than
        skip a change. The iteration stops after `wait_seconds` without a change, and can be resumed.
        """
        return watching(self._calls, key, prefix, after, wait_seconds)

    def lease(self, *, ttl_seconds: float = 10.0) -> AbstractAsyncContextManager[AsyncLease]:
        """Hold a lease for the duration of a block. Its keys are deleted when it is revoked or expires.

            async with client.lease(ttl_seconds=5) as lease:
                await client.put("alive/host-3", "", lease=lease)

        The lease expires if this process can't renew it for `ttl_seconds`. Unless the event loop is stalled, the client
        first cancels the block and raises `LeaseLost`.
        """
        return leasing(self._calls, ttl_seconds)

    def mirror(
        self, prefix: bytes | str, *, parse: Callable[..., Parsed_co] | None = None
    ) -> AsyncHandle[AsyncMirror[Parsed_co]]:
        """Keep a live local copy of the keys under `prefix`: a mapping from key, without the prefix, to entry.

            async with client.mirror("settings/") as settings:
                print(settings["greeting"].text)
                async for state in settings.states():
                    configure(state)

        The mirror is fully loaded when the block starts. During an outage it keeps its last state, and `age_seconds`
        increases.

        You can also store the returned handle in a module-level variable, and `await` it to get the mirror. The mirror
        then opens on first use in each process and event loop, and stays open until the client is closed.

        With `parse`, `mirror.settings` is the last valid result of `parse(**values)`, where the values are strings.
        """
        return AsyncHandle(self._calls, "mirror", mirror_source(state_prefix(prefix), parse))

    def shared(
        self,
        prefix: bytes | str,
        *,
        timeout_seconds: float | None = None,
        parse: Callable[..., Parsed_co] | None = None,
    ) -> AsyncHandle[AsyncShared[Parsed_co]]:
        """Share the JSON values under `prefix` as a mapping that you modify with plain functions.

            def deposit(state, name, amount):
                state[name] = state.get(name, 0) + amount

            async with client.shared("accounts/") as accounts:
                await accounts.run(deposit, "ann", 5)
                print(accounts["ann"])

        Each `run` is atomic, durable and linearizable. It times out after `timeout_seconds`, which defaults to the
        client's timeout. As with `mirror`, you can store the returned handle in a module-level variable.

        With `parse`, `shared.settings` is the last valid result of `parse(**values)`.
        """
        seconds = self._calls.timeout_seconds if timeout_seconds is None else timeout_seconds
        return AsyncHandle(self._calls, "shared", shared_source(state_prefix(prefix), seconds, parse))

    def announce(
        self, key: bytes | str, value: bytes | str = b"", *, ttl_seconds: float = 10.0
    ) -> AbstractAsyncContextManager[AsyncAnnouncement]:
        """Register a key for the duration of a block. If this process dies, the key expires after about `ttl_seconds`.

            async with client.announce("services/web/host-3", "10.0.0.3:80"):
                await serve()

        If the key is lost, for example in an outage, the client recreates it. The block is never interrupted.
        """
        return announcing(self._calls, key, value, ttl_seconds)

    def take(
        self,
        prefix: bytes | str,
        *,
        ttl_seconds: float = 10.0,
        wait_seconds: float | None = None,
        max_attempts: int | None = None,
    ) -> AbstractAsyncContextManager[AsyncJob]:
        """Wait for the oldest unclaimed job under `prefix`, and claim it for the duration of a block.

            async with client.take("jobs/") as job:
                await job.put("results/" + job.item.text, await work(job.item))

        The job is deleted if the block exits normally, unless another writer has changed it. If the block raises, the
        job is retried, normally with exponential backoff, from 2 seconds to 5 minutes. After `max_attempts`, it moves
        to the dead-letter queue `PREFIX.claims/#failed/`. A job is also a lock, so its writes are applied only while
        the claim is held. Raises `TimeoutError` if no job is available within `wait_seconds`.
        """
        return taking(self._calls, queue_prefix(prefix), ttl_seconds, wait_seconds, max_attempts)

    def lock(
        self, name: str, *, value: bytes | str = b"", ttl_seconds: float = 10.0, wait_seconds: float | None = None
    ) -> AsyncLockHandle:
        """Hold an exclusive lock for the duration of a block.

            async with client.lock("locks/printer") as lock:
                lock.check()
                print_page(fence=lock.fence)
                await lock.put("printer/last", "page 7")

        The lock's own `put`, `delete`, `update` and `transaction` are applied only while it is held. If this process
        can't reach the cluster for `ttl_seconds`, another client can acquire the lock. Unless the event loop is
        stalled, the client first cancels the block and raises `LockLost`. Other clients can read `value` with `leader`.

        Entering the block waits until the lock is free, and raises `LockBusy` after `wait_seconds`. If no node
        responds, it can take `timeout_seconds` longer to fail. Locks are not reentrant: a task that already holds the
        lock gets `LockBusy` immediately. Lock names must not be nested, such as `a` and `a/b`.

        To use the lock without a block, call `acquire` on the returned handle, and `release` on the acquired lock.
        """
        return self._lock(name, value, ttl_seconds, wait_seconds)

    def semaphore(
        self,
        name: str,
        limit: int,
        *,
        value: bytes | str = b"",
        ttl_seconds: float = 10.0,
        wait_seconds: float | None = None,
    ) -> AsyncLockHandle:
        """Hold one of a semaphore's `limit` slots for the duration of a block.

            async with client.semaphore("licences", 3) as place:
                place.check()
                render()

        Clients acquire slots in arrival order, and must all use the same `limit`. Otherwise it works like `lock`.
        """
        return self._lock(name, value, ttl_seconds, wait_seconds, kind=semaphore_kind(limit))

    def read_lock(
        self, name: str, *, value: bytes | str = b"", ttl_seconds: float = 10.0, wait_seconds: float | None = None
    ) -> AsyncLockHandle:
        """Hold a shared lock for the duration of a block. It excludes a `write_lock` with the same name.

        Clients acquire the lock in arrival order, so a reader queues behind a waiting writer. Otherwise it works like
        `lock`.
        """
        return self._lock(name, value, ttl_seconds, wait_seconds, kind=READER)

    def write_lock(
        self, name: str, *, value: bytes | str = b"", ttl_seconds: float = 10.0, wait_seconds: float | None = None
    ) -> AsyncLockHandle:
        """Hold an exclusive lock, which also excludes any `read_lock` with the same name. An alias of `lock`."""
        return self.lock(name, value=value, ttl_seconds=ttl_seconds, wait_seconds=wait_seconds)

    def _lock(
        self,
        name: str,
        value: bytes | str,
        ttl_seconds: float,
        wait_seconds: float | None,
        *,
        kind: LockKind = EXCLUSIVE,
        is_known: bool = False,
        stop: Stop | None = None,
    ) -> AsyncLockHandle:
        calls, name = self._calls, as_name(name)
        block = partial(locking, calls, name, value, ttl_seconds, wait_seconds, kind=kind, is_known=is_known, stop=stop)
        return AsyncLockHandle(calls, Holds(calls, name, value, kind, wait_seconds), block)

    @overload
    async def lead(
        self, name: str, act: Callable[[AsyncLock], Awaitable[T]], *, value: bytes | str = ..., ttl_seconds: float = ...
    ) -> T: ...

    @overload
    async def lead(
        self,
        name: str,
        act: Callable[[AsyncLock], Awaitable[T]],
        *,
        value: bytes | str = ...,
        ttl_seconds: float = ...,
        stop: Stop | None,
    ) -> T | None: ...

    async def lead(
        self,
        name: str,
        act: Callable[[AsyncLock], Awaitable[T]],
        *,
        value: bytes | str = b"",
        ttl_seconds: float = 10.0,
        stop: Stop | None = None,
    ) -> T | None:
        """Run `act` whenever this client is elected leader. Each `name` has at most one leader at a time.

            async def schedule(term):
                while True:
                    await term.update("ticks", lambda old: str(int(old or 0) + 1))
                    await asyncio.sleep(1)

            await client.lead("scheduler", schedule, value="host-3")

        `act` receives the term, which is a held lock. If the lock is lost, `act` is cancelled, and runs again when this
        client is re-elected. Returns the result of `act`. The client resigns when `act` finishes or this task is
        cancelled.

        Setting the `stop` event cancels the wait for election, and the call returns None. It does not interrupt `act`.
        """
        term: AsyncLock | None = None
        while True:
            try:
                async with self._lock(name, value, ttl_seconds, None, is_known=term is not None, stop=stop) as term:
                    return await act(term)
            except Stopped:
                return None
            except LockLost as lost:
                if term is None or lost.lease_id != term.lease_id:
                    # The error is not about this election's lock: `act` may use other locks.
                    raise
