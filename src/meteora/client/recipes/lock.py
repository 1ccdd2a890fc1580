"""Locks and elections for asyncio, using the same key layout as etcd's lock service and Go client.

A lock's holder and waiters form a queue of keys `NAME/LEASE`, where `LEASE` is the hexadecimal lease id. The key with
the lowest create revision holds the lock. `lock_kinds` defines how read locks and semaphores differ. Rules:

- A waiter waits only for the nearest competing keys ahead of its own, to avoid a thundering herd.
- A waiter that loses its lease rejoins at the end of the queue, if time remains.
- A try-lock puts its key only if that acquires the lock. Otherwise the key would block other clients.
- After `GUARD_SECONDS`, a holder watches its own key, because an operator can force a release.
- An unrelated key in the queue could block the lock forever, so a client that finds one directly ahead raises.

A lock normally costs two writes: one grants the lease and puts the key, and one revokes the lease. The grant is a
separate write on a retry, or if the client knows no leader that supports the combined write.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from math import inf
from typing import Any, Final, Protocol, TypeVar

from meteora.client.aio.calls import AsyncCalls
from meteora.client.aio.fence import AsyncFencedWriter
from meteora.client.aio.reader import read_holder
from meteora.client.aio.retrying import retry_forever
from meteora.client.core.arguments import as_bytes, checked_number
from meteora.client.core.etcd_methods import RANGE, READ_TRANSACTION, TRANSACTION
from meteora.client.core.retry import RETRY_SECONDS, TRANSIENT, TURN_SECONDS
from meteora.client.entries import (
    Condition,
    Put,
    Write,
    absent,
    entry_of,
    none_created_after,
    revision_of,
    transaction_of,
)
from meteora.client.errors import Conflict, HistoryGone, LeaseLost, LockBusy
from meteora.client.recipes.blocks import async_block
from meteora.client.recipes.lease import AsyncLease, HeldLease, grant, grant_metadata, note_cancelled_write, ungranted
from meteora.client.recipes.lock_kinds import EXCLUSIVE, LockKind, describe
from meteora.client.recipes.lock_names import LockNames
from meteora.client.recipes.upkeep import upkeep_of
from meteora.client.recipes.watch import watching
from meteora.errors import NotApplied, OutcomeUnknown, RequestError
from meteora.pb.etcd import rpc_pb2

GUARD_SECONDS: Final = 1.0
"""Seconds before a holder starts watching its key, so that a briefly held lock needs no watch."""

STOP_SECONDS: Final = 0.05
"""Seconds between polls of a candidate's stop event. An event loop can't await a `threading.Event`."""

T = TypeVar("T")


class Stop(Protocol):
    """A `threading.Event` or an `asyncio.Event`."""

    def is_set(self) -> bool:
        """Return whether the event is set."""


class Stopped(Exception):
    """The stop event was set while the client was waiting to be elected."""


class AsyncLock(AsyncFencedWriter):
    """A held lock. Writes through it are applied only while it is held.

    `fence` is the fencing token. For an exclusive lock it increases with each holder, so external resources can reject
    a former holder.
    """

    def __init__(self, calls: AsyncCalls, name: str, lease: AsyncLease, fence: int, key: str = "") -> None:
        super().__init__(calls, name, lease.lease_id, fence, key)
        self.lease = lease
        """The lease that the lock is attached to."""

    @property
    def seconds_left(self) -> float:
        """Seconds for which the lock is guaranteed not to expire, or 0 once it is lost."""
        return self.lease.seconds_left

    def check(self) -> None:
        """Raise `LockLost` if `seconds_left` is 0. Call this just before acting on an external resource."""
        self.lease.check()

    async def transaction(self, *writes: Write, when: Sequence[Condition] = ()) -> int:
        """Run a transaction like `Client.transaction`, but only if the lock is held. Raises `LockLost` otherwise."""
        try:
            return await super().transaction(*writes, when=when)
        except asyncio.CancelledError:
            note_cancelled_write(self.lease)
            raise


class AsyncAcquiredLock(AsyncLock):
    """A lock returned by `acquire`, which must be released explicitly."""

    def __init__(self, lock: AsyncLock, release: Callable[[], Awaitable[None]]) -> None:
        vars(self).update(vars(lock))
        self._release = release

    async def release(self) -> None:
        """Release the lock from any task. Raises `LockLost` if it was lost, `RuntimeError` if already released."""
        await self._release()


class _Acquisition:
    """The state of one lock acquisition in progress."""

    def __init__(
        self, calls: AsyncCalls, name: str, kind: LockKind, value: bytes | str, wait_seconds: float | None
    ) -> None:
        self._calls = calls
        self._name = name
        self._kind = kind
        self._value = value
        self._began_at = calls.clock()
        self._waits_until = (
            inf if wait_seconds is None else self._began_at + checked_number("wait_seconds", wait_seconds)
        )
        self._is_try = wait_seconds is not None and wait_seconds <= 0
        self.is_known = False
        """Whether the cluster has responded before. If so, the client keeps retrying during an outage."""
        self._has_asked = False
        self._lacks_grant = False
        """Whether the lease still needs to be granted by the write that puts the key."""

    async def lease(self, ttl_seconds: float) -> HeldLease:
        """Return a new lease."""
        lease = None if self._has_asked else ungranted(self._calls, ttl_seconds)
        self._has_asked, self._lacks_grant = True, lease is not None
        if lease is not None:
            return lease
        while True:
            try:
                lease = await grant(self._calls, ttl_seconds)
            except TRANSIENT as error:
                if not self.is_known:
                    raise
                await self._back_off(error)
            else:
                self.is_known = True
                return lease

    async def recover(self, error: RequestError) -> None:
        """Prepare to retry with a new lease after `lock` failed.

        Raise if the wait has timed out, the client is closed, or no request has succeeded. As an exception, a failed
        write that included the lease grant may be retried with a separate grant.
        """
        seconds = self._calls.clock() - self._began_at
        if self._lacks_grant and (isinstance(error, LeaseLost) or seconds < self._calls.timeout_seconds / 2):
            return  # The node may run an older release.
        if self.is_known:
            await self._back_off(error)
        elif isinstance(error, OutcomeUnknown):
            # Even if the key was put, it is deleted with the lease.
            raise NotApplied(f"lock {self._name} was not acquired: no answer within {seconds:.1f} s") from error
        else:
            raise error

    async def _back_off(self, error: RequestError) -> None:
        """Sleep before a retry. Raise `LockBusy` if the deadline has passed, or `error` if the client is closed."""
        if self._calls.pool.is_closed:
            raise error
        if self._calls.clock() >= self._waits_until:
            raise LockBusy(f"lock {self._name} could not be acquired in time: {error}") from error
        await self._calls.pool.pause(RETRY_SECONDS)

    async def lock(self, lease: AsyncLease) -> AsyncLock:
        """Wait for the lock and return it. Raise `LockBusy` on timeout, or `LeaseLost` if the queue entry is lost."""
        lock: AsyncLock | None = None
        while True:
            try:
                if self._is_try:
                    lock = await self._try(lease)
                    lease.check()
                    return lock
                if lock is None:
                    lock, blockers, revision = await self._queue(lease)
                else:
                    blockers, revision = await self._blockers(lock)
                if not blockers:
                    # The process may have been paused since the cluster responded.
                    lease.check()
                    return lock
                if self._calls.clock() >= self._waits_until:
                    raise LockBusy(await self._describe_holder())
                await self._until_deleted(blockers, revision)
            except TRANSIENT as error:
                if self._lacks_grant:
                    raise
                await self._back_off(error)

    async def _put(self, request: rpc_pb2.TxnRequest, lease: AsyncLease) -> rpc_pb2.TxnResponse:
        """Send a transaction that may put this client's key."""
        metadata = grant_metadata(lease) if self._lacks_grant else ()
        response = await self._calls.write(TRANSACTION, request, metadata=metadata)
        # Only a successful put proves that the lease exists.
        self._lacks_grant, self.is_known = self._lacks_grant and not response.succeeded, True
        return response

    async def _queue(self, lease: AsyncLease) -> tuple[AsyncLock, list[str], int]:
        """Append this client's key to the queue. Return the pending lock, the blocking keys and the revision."""
        key = self._kind.key(self._name, lease.lease_id)
        when = [absent(key)]
        request = transaction_of([Put(key, self._value, lease)], when)
        request.success.insert(0, self._read_last())
        response = await self._put(request, lease)
        try:
            fence = revision_of(response, when)
        except Conflict as conflict:
            # An earlier attempt put the key, but its response was lost.
            entry = conflict.found[key]
            assert entry is not None
            lock = AsyncLock(self._calls, self._name, lease, entry.created, key)
            return lock, *await self._blockers(lock)
        return AsyncLock(self._calls, self._name, lease, fence, key), self._blockers_in(response), fence

    async def _try(self, lease: AsyncLease) -> AsyncLock:
        """Acquire the lock if it is free now, and raise `LockBusy` otherwise."""
        found = await self._put_if_none_after(0, lease)
        if isinstance(found, AsyncLock):
            return found
        # The lock is available despite other keys, as in a semaphore with a free slot. etcd can't compare a key count,
        # so each new holder forces the competing clients to retry.
        deadline = self._calls.clock() + self._calls.timeout_seconds
        async with self._calls.pool.turn(as_bytes(f"{self._name}/"), TURN_SECONDS):
            while not isinstance(found := await self._put_if_none_after(found, lease), AsyncLock):
                if self._calls.clock() >= deadline:
                    raise LockBusy(
                        f"lock {self._name} could not be acquired in time because of contention with other clients"
                    )
        return found

    async def _put_if_none_after(self, revision: int, lease: AsyncLease) -> AsyncLock | int:
        """Acquire the lock, which was free at `revision`, unless a competing key has been created since.

        In that case, return a newer revision at which the lock is still free, or raise `LockBusy`.
        """
        key = self._kind.key(self._name, lease.lease_id)
        request = transaction_of([Put(key, self._value, lease)], [absent(key)])
        request.compare.append(none_created_after(*self._kind.rivals(self._name), revision))
        request.failure.insert(0, self._read_last())
        response = await self._put(request, lease)
        if response.succeeded:
            return AsyncLock(self._calls, self._name, lease, response.header.revision, key)
        if own := response.responses[1].response_range.kvs:
            # An earlier attempt put the key, but its response was lost.
            return AsyncLock(self._calls, self._name, lease, own[0].create_revision, key)
        if self._blockers_in(response):
            raise LockBusy(await self._describe_holder())
        return response.header.revision

    async def _blockers(self, lock: AsyncLock) -> tuple[list[str], int]:
        """Return the nearest keys that block this client, and the revision of the read.

        Raise `LeaseLost` if this client is not in the queue. The read is linearizable, because a lagging member may
        have applied the deletion of an earlier key but not the deletion of this client's key.
        """
        request = rpc_pb2.TxnRequest(compare=[lock.held.to_message()], success=[self._read_last(lock.fence - 1)])
        response = await self._calls.ask(READ_TRANSACTION, request)
        if not response.succeeded:
            raise LeaseLost(f"this client's key is no longer in the queue of lock {self._name}")
        return self._blockers_in(response), response.header.revision

    def _read_last(self, max_created: int = 0) -> rpc_pb2.RequestOp:
        """Build a read of the newest competing keys, optionally only those created up to revision `max_created`."""
        begin, end = self._kind.rivals(self._name)
        read = rpc_pb2.RangeRequest(
            key=begin,
            range_end=end,
            limit=self._kind.limit,
            sort_order=rpc_pb2.RangeRequest.DESCEND,
            sort_target=rpc_pb2.RangeRequest.CREATE,
            max_create_revision=max_created,
        )
        return rpc_pb2.RequestOp(request_range=read)

    def _blockers_in(self, response: rpc_pb2.TxnResponse) -> list[str]:
        """Return the keys from the response's first read if they block this client. Raise for incompatible keys."""
        entries = [entry_of(pair) for pair in response.responses[0].response_range.kvs]
        for entry in entries:
            self._kind.ensure_compatible_key(self._name, entry)
        return [entry.key for entry in entries] if len(entries) == self._kind.limit else []

    async def _until_deleted(self, keys: list[str], revision: int) -> None:
        """Wait until any of `keys` is deleted after `revision`, the deadline passes, or `HistoryGone` occurs."""
        left_seconds = self._waits_until - self._calls.clock()
        key, prefix = (keys[0], None) if len(keys) == 1 else (None, f"{self._name}/")
        with suppress(HistoryGone, TimeoutError):
            async with asyncio.timeout(None if left_seconds == inf else left_seconds):
                async with watching(self._calls, key, prefix, after=revision) as changes:
                    async for change in changes:
                        if change.entry is None and change.key in keys:
                            return

    async def _describe_holder(self) -> str:
        holder = await read_holder(self._calls, self._name)
        return describe(self._name, holder.key, holder.value) if holder else f"lock {self._name} is held"


@async_block("client.lock(...) as lock")
async def locking(
    calls: AsyncCalls,
    name: str,
    value: bytes | str,
    ttl_seconds: float,
    wait_seconds: float | None,
    *,
    kind: LockKind = EXCLUSIVE,
    is_known: bool = False,
    stop: Stop | None = None,
) -> AsyncIterator[AsyncLock]:
    """Hold a lock for the duration of the block.

    `is_known` means that the cluster has responded before, so the client retries during an outage. Raise `Stopped` if
    `stop` is set before the lock is acquired.
    """
    with calls.pool.loop_singleton(LockNames).use(name), upkeep_of(calls).use():
        applicant = _Acquisition(calls, name, kind, value, wait_seconds)
        applicant.is_known = is_known
        lock: AsyncLock | None = None
        while True:
            lease = await _unless_stopped(stop, applicant.lease(ttl_seconds))
            lease.is_queued = True
            try:
                async with lease.hold():
                    lock = await _unless_stopped(stop, applicant.lock(lease))
                    lease.lock_name, lease.is_queued = name, False
                    async with guarded(calls, lock, lease):
                        yield lock
                return
            except (LeaseLost, *TRANSIENT) as error:
                if lock is not None:
                    raise
                await applicant.recover(error)


async def _unless_stopped(stop: Stop | None, work: Coroutine[Any, Any, T]) -> T:
    """Return the result of `work`. Cancel it and raise `Stopped` once `stop` is set."""
    if stop is None:
        return await work
    task = asyncio.create_task(work)
    try:
        while not stop.is_set():
            if task.done():
                return task.result()
            await asyncio.wait([task], timeout=STOP_SECONDS)
        raise Stopped
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


@asynccontextmanager
async def guarded(calls: AsyncCalls, lock: AsyncLock, lease: HeldLease) -> AsyncIterator[None]:
    """Watch the holder's key once the block has run for `GUARD_SECONDS`. Mark the lease as lost on a deletion."""
    guard = asyncio.create_task(_guard(calls, lock, lease))
    try:
        yield
    finally:
        if guard.cancel():
            await asyncio.wait([guard])


async def _guard(calls: AsyncCalls, lock: AsyncLock, lease: HeldLease) -> None:
    await calls.pool.pause(GUARD_SECONDS)
    revision, read = lock.fence, rpc_pb2.RangeRequest(key=as_bytes(lock.key))
    # A rejected watch is safe to ignore: the cluster still rejects fenced writes once the key is gone.
    with suppress(RequestError):
        while await _is_kept(calls, lock.key, revision):
            response = await retry_forever(calls, lambda: calls.ask(RANGE, read))
            if not response.kvs or response.kvs[0].create_revision != lock.fence:
                break
            revision = response.header.revision
        lease.lose("its key was deleted")


async def _is_kept(calls: AsyncCalls, key: str, revision: int) -> bool:
    """Return False once `key` is deleted after `revision`, or True if the watch fails with `HistoryGone`."""
    with suppress(HistoryGone):
        async with watching(calls, key, after=revision) as changes:
            async for change in changes:
                if change.entry is None:
                    return False
    return True
