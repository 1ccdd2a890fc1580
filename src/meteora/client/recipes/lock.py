"""Locks and elections on asyncio, with the layout of keys of etcd's lock service and of its Go client.

The holder of a lock and those that wait are a queue of keys, `NAME/LEASE` with the lease's id in hexadecimal digits.
The key that was created first has the lock. Read locks and semaphores differ only by `lock_kinds`. Rules:

- A waiting client watches only the keys just before its own. So a release of a lock wakes one client.
- A client that loses its lease while it waits goes to the end of the queue.
- A client that does not wait puts its key only if it then holds. Otherwise its key would make others wait.
- A holder watches its own key: an operator can take the lock from it.
- A key that no client has queued would block the lock forever. So a client that finds one raises.

A lock takes two writes: one grants the lease and puts the key, and one revokes the lease. If the first one fails, or
the cluster can't do both at once, the grant is a write of its own.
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
"""Seconds before a holder begins to watch its key. Most locks are held for less."""

STOP_SECONDS: Final = 0.05
"""Seconds between checks whether a candidate shall stop. An event loop can't wait for an event of threads."""

T = TypeVar("T")


class Stop(Protocol):
    """An event of `threading` or of `asyncio`."""

    def is_set(self) -> bool:
        """Return whether the event is set."""


class Stopped(Exception):
    """The program has ended the wait for an election."""


class AsyncLock(AsyncFencedWriter):
    """A lock that is held. Its writes are applied only while it is held.

    `fence` is its number, higher than that of each earlier holder: external resources can reject a lower one.
    """

    def __init__(self, calls: AsyncCalls, name: str, lease: AsyncLease, fence: int, key: str = "") -> None:
        super().__init__(calls, name, lease.lease_id, fence, key)
        self.lease = lease
        """The lease that the lock ends with."""

    @property
    def seconds_left(self) -> float:
        """The time for which the lock is certain; 0 once it is lost."""
        return self.lease.seconds_left

    def check(self) -> None:
        """Raise `LockLost` if the lock is lost: for the last line before work outside the cluster."""
        self.lease.check()

    async def transaction(self, *writes: Write, when: Sequence[Condition] = ()) -> int:
        """Do as `Client.transaction`, but apply the writes only while the lock is held. Raise `LockLost` otherwise."""
        try:
            return await super().transaction(*writes, when=when)
        except asyncio.CancelledError:
            note_cancelled_write(self.lease)
            raise


class AsyncAcquiredLock(AsyncLock):
    """A lock from `acquire`. No block ends it."""

    def __init__(self, lock: AsyncLock, release: Callable[[], Awaitable[None]]) -> None:
        vars(self).update(vars(lock))
        self._release = release

    async def release(self) -> None:
        """Give this lock back, from any task. Raises `LockLost` if it was lost, and `RuntimeError` if released."""
        await self._release()


class _Applicant:
    """A client that wants a lock."""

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
        """Whether the cluster has answered before. Then the client waits for a cluster that does not answer."""
        self._has_asked = False
        self._lacks_grant = False
        """Whether the cluster has yet to grant the lease, with the write that puts the key."""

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
        """Prepare for another lease after `lock` has failed. Raise as `_back_off`, or if no node has ever answered."""
        seconds = self._calls.clock() - self._began_at
        if self._lacks_grant and (isinstance(error, LeaseLost) or seconds < self._calls.timeout_seconds / 2):
            return  # The node may be of an earlier release.
        if self.is_known:
            await self._back_off(error)
        elif isinstance(error, OutcomeUnknown):
            # The lease ends, with any key that it has.
            raise NotApplied(f"lock {self._name} was not taken: no answer within {seconds:.1f} s") from error
        else:
            raise error

    async def _back_off(self, error: RequestError) -> None:
        """Pause before another attempt. Raise `LockBusy` if the time is over."""
        if self._calls.pool.is_closed:
            raise error
        if self._calls.clock() >= self._waits_until:
            raise LockBusy(f"lock {self._name} could not be taken in time: {error}") from error
        await self._calls.pool.pause(RETRY_SECONDS)

    async def lock(self, lease: AsyncLease) -> AsyncLock:
        """Return the lock once it is free. Raises `LockBusy`, or `LeaseLost` if the place in the queue is lost."""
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
                    # The process may have stood still since the cluster answered.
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
        # Only a put proves that the lease is there.
        self._lacks_grant, self.is_known = self._lacks_grant and not response.succeeded, True
        return response

    async def _queue(self, lease: AsyncLease) -> tuple[AsyncLock, list[str], int]:
        """Put this client's key at the end of the queue. Return the lock to come, and what `_blockers` does."""
        key = self._kind.key(self._name, lease.lease_id)
        when = [absent(key)]
        request = transaction_of([Put(key, self._value, lease)], when)
        request.success.insert(0, self._read_last())
        response = await self._put(request, lease)
        try:
            fence = revision_of(response, when)
        except Conflict as conflict:
            # An attempt without an answer has put the key.
            entry = conflict.found[key]
            assert entry is not None
            lock = AsyncLock(self._calls, self._name, lease, entry.created, key)
            return lock, *await self._blockers(lock)
        return AsyncLock(self._calls, self._name, lease, fence, key), self._blockers_in(response), fence

    async def _try(self, lease: AsyncLease) -> AsyncLock:
        """Return the lock if it is free now. Raise `LockBusy` otherwise."""
        found = await self._put_if_none_after(0, lease)
        if isinstance(found, AsyncLock):
            return found
        # A semaphore has holders, and a place. etcd can't compare a count, so each newcomer makes the others try again.
        deadline = self._calls.clock() + self._calls.timeout_seconds
        async with self._calls.pool.turn(as_bytes(f"{self._name}/"), TURN_SECONDS):
            while not isinstance(found := await self._put_if_none_after(found, lease), AsyncLock):
                if self._calls.clock() >= deadline:
                    raise LockBusy(f"lock {self._name} could not be taken in time: other clients were faster")
        return found

    async def _put_if_none_after(self, revision: int, lease: AsyncLease) -> AsyncLock | int:
        """Take the lock unless a rival has come after a revision at which it was free. Else return a later such one."""
        key = self._kind.key(self._name, lease.lease_id)
        request = transaction_of([Put(key, self._value, lease)], [absent(key)])
        request.compare.append(none_created_after(*self._kind.rivals(self._name), revision))
        request.failure.insert(0, self._read_last())
        response = await self._put(request, lease)
        if response.succeeded:
            return AsyncLock(self._calls, self._name, lease, response.header.revision, key)
        if own := response.responses[1].response_range.kvs:
            # An attempt without an answer has put the key.
            return AsyncLock(self._calls, self._name, lease, own[0].create_revision, key)
        if self._blockers_in(response):
            raise LockBusy(await self._describe_holder())
        return response.header.revision

    async def _blockers(self, lock: AsyncLock) -> tuple[list[str], int]:
        """Return the keys of which one must go before this client holds, and the revision that this was true at.

        Raises `LeaseLost` if this client is not in the queue. The read is linearizable: a member that is behind may
        know the end of an earlier key, and not yet the end of this client's.
        """
        request = rpc_pb2.TxnRequest(compare=[lock.held.to_message()], success=[self._read_last(lock.fence - 1)])
        response = await self._calls.ask(READ_TRANSACTION, request)
        if not response.succeeded:
            raise LeaseLost(f"this client's key is no longer in the queue of lock {self._name}")
        return self._blockers_in(response), response.header.revision

    def _read_last(self, max_created: int = 0) -> rpc_pb2.RequestOp:
        """Return the read of the last rivals in the queue; with `max_created`, of those created until that revision."""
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
        """Return the keys in the first read of a response, if they keep this client waiting. Raise for foreign keys."""
        entries = [entry_of(pair) for pair in response.responses[0].response_range.kvs]
        for entry in entries:
            self._kind.ensure_rival(self._name, entry)
        return [entry.key for entry in entries] if len(entries) == self._kind.limit else []

    async def _until_deleted(self, keys: list[str], revision: int) -> None:
        """Wait until one of some keys is deleted after a revision, or the time is over."""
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
    """Hold a lock while a block runs. `is_known`: the cluster has answered before, so wait until it does again.

    Raises `Stopped` if `stop` is set before the lock is held.
    """
    with calls.pool.of_loop(LockNames).use(name), upkeep_of(calls).use():
        applicant = _Applicant(calls, name, kind, value, wait_seconds)
        applicant.is_known = is_known
        lock: AsyncLock | None = None
        while True:
            lease = await _unless(stop, applicant.lease(ttl_seconds))
            lease.is_queued = True
            try:
                async with lease.hold():
                    lock = await _unless(stop, applicant.lock(lease))
                    lease.lock_name, lease.is_queued = name, False
                    async with guarded(calls, lock, lease):
                        yield lock
                return
            except (LeaseLost, *TRANSIENT) as error:
                if lock is not None:
                    raise
                await applicant.recover(error)


async def _unless(stop: Stop | None, work: Coroutine[Any, Any, T]) -> T:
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
    """End the lease if the key of the holder is deleted while a block runs."""
    guard = asyncio.create_task(_guard(calls, lock, lease))
    try:
        yield
    finally:
        if guard.cancel():
            await asyncio.wait([guard])


async def _guard(calls: AsyncCalls, lock: AsyncLock, lease: HeldLease) -> None:
    await calls.pool.pause(GUARD_SECONDS)
    revision, read = lock.fence, rpc_pb2.RangeRequest(key=as_bytes(lock.key))
    # If the watch is refused, the cluster still refuses the writes of a holder whose key is gone.
    with suppress(RequestError):
        while await _is_kept(calls, lock.key, revision):
            response = await retry_forever(calls, lambda: calls.ask(RANGE, read))
            if not response.kvs or response.kvs[0].create_revision != lock.fence:
                break
            revision = response.header.revision
        lease.lose("its key was deleted")


async def _is_kept(calls: AsyncCalls, key: str, revision: int) -> bool:
    """Return False once a key is deleted after a revision, and True if the cluster can't tell."""
    with suppress(HistoryGone):
        async with watching(calls, key, after=revision) as changes:
            async for change in changes:
                if change.entry is None:
                    return False
    return True
