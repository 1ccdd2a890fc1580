"""Leases for asyncio. The client renews a lease during its `async with` block, and cancels the block on a loss.

Rules:

- The holder measures the TTL on its own clock, from the time it *sent* the last acknowledged renewal. It therefore
  considers the lease lost before it expires, even if the cluster is unreachable. The next renewal is scheduled from the
  same time.
- A lost lease stays lost, even if a late response arrives.
- Libraries can swallow a cancellation. While a block outlives its lease, the client keeps logging and cancelling it.
- Unless it is lost, the lease is renewed until the block's cleanup finishes. The client then tries to revoke it, even
  if the task is cancelled again.
- A lease is lost when its client closes or its event loop shuts down.
- The client logs an unexpected loss if the lease comes from `acquire`, or its task has finished.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from math import ceil, inf
from typing import Final
from weakref import WeakValueDictionary

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.arguments import checked_seconds
from meteora.client.core.etcd_methods import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE
from meteora.client.core.expiry import grant_request
from meteora.client.core.outcome import CLIENT_CLOSED
from meteora.client.core.processes import FORKED, OwnerProcess
from meteora.client.errors import LeaseLost, LockLost, with_unknown
from meteora.client.recipes.alarms import CHECK_SECONDS, Alarms
from meteora.client.recipes.blocks import async_block
from meteora.client.recipes.client_loop import log_warning
from meteora.client.recipes.residents import residents_of
from meteora.client.recipes.upkeep import upkeep_of
from meteora.errors import NotApplied, OutcomeUnknown, PermissionDenied, RequestError, Unauthenticated
from meteora.http2 import Header
from meteora.pb.etcd import rpc_pb2

MARGIN: Final = 0.1
"""Fraction of the TTL that remains when an unrenewed lease counts as lost, to allow for cleanup and clock drift."""

RENEWALS: Final = 3
"""Approximate number of renewals per TTL, if all succeed."""

REPEAT_SECONDS: Final = 5.0
"""Seconds between repeated cancellations and warnings for a block that outlives its lease."""

MIN_PAUSE_SECONDS: Final = 0.001
"""Minimum sleep in seconds. Otherwise failing renewals would spin when the remaining TTL is too short for a timer."""

GRANTS: Final = 5
"""Maximum grant attempts. A grant is retried if its response arrives too late for the lease to be usable."""

RELEASE_SECONDS: Final = 1.0
"""Timeout in seconds for individual cleanup waits, such as for a revocation or for lease holders during `close`."""

CLOSING_SECONDS: Final = 0.005
"""Polling interval in seconds while a closing client waits for its blocks, which may run on other event loops."""

_STILL_OPEN: Final = "block is still running after losing its lease"
_CLOSED: Final = "the client was closed"
_ENDED: Final = "its block has ended"
_LOOP_ENDED: Final = "its event loop has ended; use `Client` for a lock or lease that outlasts a loop"


class AsyncLease(ABC):
    """A lease. If this process stops renewing it, it expires and its keys are deleted."""

    lease_id: int
    """The lease's id in the cluster."""
    ttl_seconds: int
    """Seconds from the last renewal until the lease expires."""

    @property
    @abstractmethod
    def seconds_left(self) -> float:
        """Seconds for which the lease is guaranteed not to expire, or 0 once it is lost."""

    @abstractmethod
    def check(self) -> None:
        """Raise `LeaseLost` if `seconds_left` is 0. Call this just before acting on an external resource."""


_enclosing_leases: Final[ContextVar[tuple["HeldLease", ...]]] = ContextVar("meteora_leases", default=())
"""The leases entered in the current context, some of which may have ended. Losing one can cancel a write."""

_held: Final[WeakValueDictionary[int, "HeldLease"]] = WeakValueDictionary()
"""All clients' leases, keyed by `id()`, from block entry until revocation."""

_closing: Final[list[AsyncCalls]] = []
"""The clients that are closing. They can't obtain new leases."""


def note_cancelled_write(lease: AsyncLease) -> None:
    """Record a cancelled write, so that losing this lease or an enclosing one reports an unknown outcome."""
    for each in (lease, *_enclosing_leases.get()):
        if isinstance(each, HeldLease):
            each.unknown = OutcomeUnknown("a write was cancelled: it may have been applied, or may still be")


class HeldLease(AsyncLease):
    """A lease that this process renews."""

    def __init__(self, calls: AsyncCalls, lease_id: int, ttl_seconds: int, sent_at: float) -> None:
        """Track a lease whose grant was requested at `sent_at`, measured by `calls.lease_clock`."""
        self.lease_id = lease_id
        self.ttl_seconds = ttl_seconds
        self.lock_name = ""
        """The name of the lock acquired with this lease, or empty if none has been acquired."""
        self.is_queued = False
        """Whether the lease belongs to a lock or job that is still being acquired."""
        self.unknown: OutcomeUnknown | None = None
        """The error to report along with a loss, if a write in the block has an unknown outcome."""
        self.acquired_by: object = None
        """The async handle whose `acquire` took the lock, or None. If set, an internal task runs the block."""
        self.is_acquired_by_thread = False
        """Whether the blocking client's `acquire` took the lock, in which case a loss is logged."""
        self.calls = calls
        self._home = OwnerProcess()
        self._ends_at = 0.0
        self._why_lost = ""
        self._refusal = ""
        """The latest authentication or permission error since the last successful renewal, or empty."""
        self._is_open = False
        self._cancellations = 0
        self._cancelled_at = 0.0
        """Event loop time of the latest cancellation."""
        self._task: asyncio.Task[object]
        """The task that entered the lease's `async with` block. A different task may exit it."""
        self._is_revoke_done = False
        self._is_reported = False
        self._has_closed = False
        """Whether the task that holds the lease is the one that closed the client."""
        self._no_cancel_until = -inf
        """Earliest event loop time at which losing the lease may cancel the task that holds it."""
        self._next_cancellation: asyncio.Handle | None = None
        self._alarms: Alarms
        self._extend(sent_at, ttl_seconds)

    @property
    def seconds_left(self) -> float:
        """See `AsyncLease.seconds_left`."""
        return 0.0 if self._why_lost or not self._home.is_here else max(0.0, self._ends_at - self.calls.lease_clock())

    def check(self) -> None:
        """See `AsyncLease.check`."""
        if not self.seconds_left:
            raise self._lost()

    def _lost(self) -> LeaseLost:
        silence = f"{self.ttl_seconds} s without contact: no node answered, or this process was paused"
        why = self._why_lost or self._refusal or silence if self._home.is_here else FORKED
        if self.lock_name:
            return LockLost(f"lock {self.lock_name} is lost: {why}", self.lease_id)
        return LeaseLost(f"lease {self.lease_id:x} is lost: {why}", self.lease_id)

    def lose(self, why: str) -> None:
        """Mark the lease as lost and cancel its block."""
        self._why_lost = self._why_lost or why
        self._reschedule()

    def _extend(self, sent_at: float, ttl_seconds: int) -> None:
        self._refusal = ""
        self._ends_at = sent_at + ttl_seconds * (1 - MARGIN)
        self._reschedule()

    def _reschedule(self) -> None:
        """Schedule the next cancellation of the holder's task: at the lease's deadline, and then periodically."""
        if self._next_cancellation is not None:
            self._next_cancellation.cancel()
        if not self._is_open or self._no_cancel_until == inf:
            return
        loop = asyncio.get_running_loop()
        now, seconds_left = loop.time(), self.seconds_left
        if seconds_left > CHECK_SECONDS:
            self._alarms.set(self._reschedule, self._ends_at, self.calls.lease_clock)
        due = self._cancelled_at + REPEAT_SECONDS if self._cancellations else now + seconds_left
        when = max(due, self._no_cancel_until)
        self._next_cancellation = loop.call_at(when, self._cancel) if when > now else loop.call_soon(self._cancel)

    def _cancel(self) -> None:
        self._cancellations += 1
        self._cancelled_at = asyncio.get_running_loop().time()
        if not self._task.cancel():
            self._report()
            return
        self._reschedule()
        if self._cancellations > 1:
            log_warning(_STILL_OPEN, cause=self._lost())

    @contextmanager
    def _cancelling_if_lost(self) -> Iterator[None]:
        """Cancel the block if the lease is lost. On exit, suppress those cancellations and propagate any others."""
        earlier = self._task.cancelling()
        self._is_open = True
        self._reschedule()
        try:
            yield
        except asyncio.CancelledError:
            if not self._cancellations or self._task.cancelling() > earlier + self._cancellations:
                raise
        finally:
            for _ in range(self._cancellations):
                self._task.uncancel()

    def warn_while(self, is_open: Callable[[], bool]) -> None:
        """Log the loss periodically while a thread stays in its `with` block, because a thread can't be cancelled."""

        def warn() -> None:
            if is_open() and not self.is_acquired_by_thread:
                log_warning(_STILL_OPEN, cause=self._lost())
                self.warn_while(is_open)

        asyncio.get_running_loop().call_later(REPEAT_SECONDS, warn)

    @asynccontextmanager
    async def hold(self) -> AsyncIterator[None]:
        """Renew the lease while the block runs, then revoke it. If the lease is lost, cancel the block and raise."""
        if self.calls in _closing:
            # The grant was in flight when `close` started, so `close` would not cancel this block.
            self.calls.pool.finish(self._revoke_lease())
            raise NotApplied(CLIENT_CLOSED.reason)
        failure: Exception | None = None
        task = asyncio.current_task()
        assert task is not None
        self._task, _held[id(self)] = task, self
        self._alarms = self.calls.pool.loop_singleton(Alarms)
        renewing = asyncio.create_task(self._keep())
        _enclosing_leases.set((*(each for each in _enclosing_leases.get() if each.seconds_left), self))
        try:
            with self._cancelling_if_lost():
                yield
        except Exception as error:
            if not self._cancellations:
                if isinstance(error, ExceptionGroup) and (loss := self._sole_loss(error)):
                    raise self._with_unknown(loss, None) from error
                if self.unknown and isinstance(error, LeaseLost) and not isinstance(error, OutcomeUnknown):
                    raise with_unknown(error, self.unknown) from error
                raise
            # The loss cancelled the block, even though the block raised a different exception.
            failure = error
        finally:
            if renewing.cancelling() and self._is_unattended:
                self._why_lost = self._why_lost or _LOOP_ENDED
            # A blocked event loop can't cancel the block, so also check the clock. It is not a loss if the block closes
            # its own client as its last step.
            is_lost = self._cancellations or not (self.seconds_left or (self._why_lost == _CLOSED and self._has_closed))
            lost = self._lost() if is_lost else None
            self._report()
            self._why_lost = self._why_lost or _ENDED
            self._is_open, self.acquired_by = False, None
            self._reschedule()
            self._alarms.clear(self._reschedule)
            await self._finish(renewing, waits=not self._cancellations)
        if lost is not None:
            raise self._with_unknown(lost, failure) from failure

    async def _finish(self, renewing: "asyncio.Task[None]", *, waits: bool) -> None:
        """Stop renewing and revoke the lease. If `waits` is true, wait briefly for the response."""
        ending = [renewing] if renewing.cancel() else []
        if not self._is_revoke_done:
            release = self.calls.pool.finish(self._revoke_lease())
            ending += [release] if waits else []
        if ending:
            await asyncio.wait(ending, timeout=RELEASE_SECONDS)

    def _sole_loss(self, error: Exception) -> LeaseLost | None:
        """Return this lease's `LeaseLost` if `error` contains nothing else, as after a `TaskGroup`'s writes fail."""
        if isinstance(error, ExceptionGroup):
            losses = [self._sole_loss(each) for each in error.exceptions]
            return losses[0] if all(losses) else None
        return error if isinstance(error, LeaseLost) and error.lease_id == self.lease_id else None

    def _with_unknown(self, lost: LeaseLost, failure: BaseException | None) -> LeaseLost:
        unknown = failure if isinstance(failure, OutcomeUnknown) else self.unknown
        return lost if unknown is None else with_unknown(lost, unknown)

    @property
    def _is_unattended(self) -> bool:
        """Whether the lease is in use, but its holder's task has finished or is the internal task of an `acquire`."""
        return self._is_open and (self.acquired_by is not None or self._task.done())

    def _report(self) -> None:
        """Log an unexpected loss once, if the lease comes from `acquire` or its holder's task has finished."""
        is_unseen = self._is_unattended or self.is_acquired_by_thread
        if is_unseen and not (self._is_reported or self.seconds_left or self._why_lost in {_CLOSED, _ENDED}):
            self._is_reported = True
            log_warning("lock was lost" if self.lock_name else "lease was lost", cause=self._lost())

    @property
    def is_elsewhere(self) -> bool:
        """Whether the caller runs on a different event loop from the task that holds the lease."""
        return asyncio._get_running_loop() not in {None, self._task.get_loop()}  # noqa: SLF001  it is exported

    async def exit_from_other_loop(self, failure: BaseException | None) -> None:
        """Exit the block from another event loop, as its own may never run again.

        Raise if the lease was lost and `failure` is None or an `Exception`.
        """
        lost = None if self.seconds_left else self._lost()
        if self.acquired_by is None:
            self._no_cancel_until = inf
        self._lose_threadsafe(_ENDED)
        if self._home.is_here and not self._is_revoke_done:
            await asyncio.wait([self.calls.pool.finish(self._revoke_lease())], timeout=RELEASE_SECONDS)
        if lost is not None and (failure is None or isinstance(failure, Exception)):
            raise self._with_unknown(lost, failure) from failure

    def _lose_threadsafe(self, why: str) -> None:
        """Mark the lease as lost and cancel its block. Unlike `lose`, this is thread-safe."""
        self._why_lost = self._why_lost or why
        if self._home.is_here:
            with suppress(RuntimeError):  # The loop is closed.
                self._task.get_loop().call_soon_threadsafe(self._reschedule)

    @property
    def is_running(self) -> bool:
        """Whether the lease's holder is a live task other than the caller, on a running loop in this process."""
        task = self._task
        is_other = self._home.is_here and task is not asyncio.current_task()
        return is_other and not task.done() and task.get_loop().is_running()

    def begin_close(self) -> None:
        """Mark the lease as lost because its client is closing. A running block revokes it after cleanup."""
        if not self._home.is_here:
            return
        self._has_closed = self._task is asyncio.current_task()
        if self._has_closed:
            self._no_cancel_until = inf
        self._lose_threadsafe(_CLOSED)
        if not self.is_running:
            self.calls.pool.finish(self._revoke_lease())

    def end_close(self) -> None:
        """If the lease's holder closed the client, cancel its `async with` block after `RELEASE_SECONDS`."""
        if self._has_closed:
            self._no_cancel_until = asyncio.get_running_loop().time() + RELEASE_SECONDS
            self._reschedule()

    async def _keep(self) -> None:
        try:
            await self._renew_until_lost()
        except asyncio.CancelledError:
            if not self._is_unattended:
                raise
            # On shutdown, `asyncio.run` cancels all tasks and waits for them.
            self._why_lost = self._why_lost or _LOOP_ENDED
            self._report()
            if self._task.done():
                await self._revoke_lease()
            raise
        self._report()

    async def _renew_until_lost(self) -> None:
        while self.seconds_left:
            pause_seconds = self.ttl_seconds / RENEWALS
            try:
                # Subtract the time already spent on a slow or failed renewal.
                age_seconds = self.ttl_seconds * (1 - MARGIN) - self.seconds_left
                await self._pause(pause_seconds - age_seconds)
                await self._renew()
            except RequestError as error:
                if isinstance(error, PermissionDenied | Unauthenticated):
                    self._refusal = str(error)
                if self.calls.pool.is_closed:
                    self.lose(_CLOSED)
                # Retry until the lease runs out.
                await self._pause(pause_seconds / RENEWALS)

    async def _pause(self, seconds: float) -> None:
        """Sleep for `seconds` on the lease clock, or until the lease runs out.

        A long sleep ends at the last `Alarms` poll before its deadline, so that many leases renew in one event loop
        iteration.
        """
        seconds = min(seconds, self.seconds_left)
        if seconds <= CHECK_SECONDS:
            await self.calls.pool.pause(max(seconds, MIN_PAUSE_SECONDS))
            return
        is_due = asyncio.Event()
        self._alarms.set(is_due.set, self.calls.lease_clock() + seconds, self.calls.lease_clock)
        try:
            await is_due.wait()
        finally:
            self._alarms.clear(is_due.set)

    async def _renew(self) -> None:
        sent_at = 0.0

        def request(_: bool) -> rpc_pb2.LeaseKeepAliveRequest:
            nonlocal sent_at
            sent_at = self.calls.lease_clock()
            return rpc_pb2.LeaseKeepAliveRequest(ID=self.lease_id)

        response = await self.calls.call(LEASE_KEEP_ALIVE, request, self.seconds_left)
        if not response.TTL:
            self.lose("it has expired or was revoked")
        elif self.seconds_left:
            self._extend(sent_at, response.TTL)

    async def _revoke_lease(self) -> None:
        """Revoke the lease. If the request fails, the lease is left to expire."""
        timeout_seconds = min(self.calls.timeout_seconds, self.ttl_seconds)
        with suppress(RequestError):
            await self.calls.write(LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=self.lease_id), timeout_seconds)
        self._is_revoke_done = True
        _held.pop(id(self), None)


async def close_with_leases(calls: AsyncCalls) -> None:
    """Close a client. Stop its lease holders first, because they need its connections to revoke their leases."""
    leases: list[HeldLease] = []
    _closing.append(calls)
    try:
        leases = [lease for each in _held.valuerefs() if (lease := each()) is not None and lease.calls is calls]
        spared = [lease for lease in leases if not lease.is_queued]
        for lease in leases:
            if lease not in spared:
                # Do this before any `await`, during which the block could start.
                lease.begin_close()
        try:
            await residents_of(calls.pool).close()
            idle = [lease for lease in spared if id(lease) in _held and not lease.is_running]
            # Give running blocks a grace period: the application may have just stopped or cancelled their tasks.
            spared = [lease for lease in spared if lease not in idle]
            await _end_blocks(calls, idle, waits_for=spared)
        finally:
            # A timeout around `close` must not skip this step, or the blocks would keep running with their locks.
            await _end_blocks(calls, [lease for lease in spared if id(lease) in _held], waits_for=leases)
    finally:
        try:
            await calls.pool.close()
        finally:
            _closing.remove(calls)
            for lease in leases:
                lease.end_close()


async def _end_blocks(calls: AsyncCalls, leases: list[HeldLease], waits_for: list[HeldLease]) -> None:
    """Mark `leases` as lost, then wait up to `RELEASE_SECONDS` for running holders to revoke those in `waits_for`."""
    for lease in leases:
        lease.begin_close()
    running = [lease for lease in waits_for if lease.is_running]
    deadline = calls.clock() + RELEASE_SECONDS
    while any(id(lease) in _held for lease in running) and calls.clock() < deadline:
        await calls.pool.pause(CLOSING_SECONDS)


async def grant(calls: AsyncCalls, ttl_seconds: float) -> HeldLease:
    """Request a new lease from the cluster and return it."""
    checked_seconds("ttl_seconds", ttl_seconds)
    if calls in _closing:
        raise NotApplied(CLIENT_CLOSED.reason)
    for _ in range(GRANTS):
        sent_at = calls.lease_clock()
        response = await calls.write(LEASE_GRANT, grant_request(ceil(ttl_seconds)))
        lease = HeldLease(calls, response.ID, response.TTL, sent_at)
        if lease.seconds_left:
            return lease
    raise NotApplied(f"the cluster responds too slowly for a lease of {ttl_seconds:g} s: choose a longer time to live")


def ungranted(calls: AsyncCalls, ttl_seconds: float) -> HeldLease | None:
    """Return a lease for the next write to grant via `grant_metadata`.

    Return None if the client is closing, or knows no leader that supports such a grant.
    """
    checked_seconds("ttl_seconds", ttl_seconds)
    routes = calls.routes
    if not routes.min_lease_seconds or routes.answering_leader is None or calls in _closing:
        return None
    lease_id = calls.request_ids.new_lease_id()
    return HeldLease(calls, lease_id, max(ceil(ttl_seconds), routes.min_lease_seconds), calls.lease_clock())


def grant_metadata(lease: AsyncLease) -> tuple[Header]:
    """Return the request metadata that makes a node grant the lease together with the write that uses it."""
    return ((b"meteora-grant", b"%d" % lease.ttl_seconds),)


@async_block("client.lease(...) as lease")
async def leasing(calls: AsyncCalls, ttl_seconds: float) -> AsyncIterator[AsyncLease]:
    """Hold a lease for the duration of the block."""
    lease = await grant(calls, ttl_seconds)
    async with lease.hold():
        with upkeep_of(calls).use():
            yield lease
