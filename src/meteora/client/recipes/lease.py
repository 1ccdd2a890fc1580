"""Leases on asyncio: a block that runs as long as the cluster has contact to its process.

Rules:

- The holder counts from the time at which it *sent* the last answered renewal, by its own clock. So it stops before the
  cluster ends the lease, even without contact to the cluster.
- A late answer revives nothing. A lost lease stays lost.
- The lease is renewed until the block's cleanup is over, and then revoked, even if the task is cancelled again.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from math import ceil
from typing import Final

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.arguments import checked_seconds
from meteora.client.core.etcd_methods import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE
from meteora.client.core.expiry import grant_request
from meteora.client.core.processes import FORKED, Home
from meteora.client.errors import LeaseLost, LockLost, with_unknown
from meteora.client.recipes.blocks import async_block
from meteora.errors import NotApplied, OutcomeUnknown, PermissionDenied, RequestError, Unauthenticated
from meteora.http2 import Header
from meteora.pb.etcd import rpc_pb2

MARGIN: Final = 0.1
"""The fraction of a lease's time that is left when its block is cancelled: for cleanup, and for clocks that differ."""

RENEWALS: Final = 3
"""Renewals per time to live, if all succeed."""

CHECK_SECONDS: Final = 0.25
"""Seconds between checks of the lease clock. The event loop's timers stand still while the machine is suspended."""

MIN_PAUSE_SECONDS: Final = 0.001
"""The rest of a lease can be too short for a timer. Without a pause, failing renewals would spin until it is over."""

GRANTS: Final = 5
"""Attempts to get a lease whose time is not over when the answer arrives."""

RELEASE_SECONDS: Final = 1.0
"""Seconds that a block waits at its end for the cluster to revoke the lease."""


class AsyncLease(ABC):
    """A lease of the cluster. It ends, with its keys, when this process stops renewing it."""

    lease_id: int
    """The id that the cluster knows the lease by."""
    ttl_seconds: int
    """The time after the last renewal at which the cluster ends the lease."""

    @property
    @abstractmethod
    def seconds_left(self) -> float:
        """The time for which the lease is certain; 0 once it is lost."""

    @abstractmethod
    def check(self) -> None:
        """Raise `LeaseLost` if the lease is lost: for the last line before work outside the cluster."""


_around: Final[ContextVar[tuple["HeldLease", ...]]] = ContextVar("meteora_leases", default=())
"""The leases whose blocks a task is in. The loss of any of them cancels its writes."""


def note_cancelled_write(lease: AsyncLease) -> None:
    """Note that a write under a lease was cancelled, for the loss of that lease and of those around the write."""
    for each in (lease, *_around.get()):
        if isinstance(each, HeldLease):
            each.unknown = OutcomeUnknown("a write was cancelled: it may have been applied, or may still be")


class HeldLease(AsyncLease):
    """A lease that this process renews."""

    def __init__(self, calls: AsyncCalls, lease_id: int, ttl_seconds: int, sent_at: float) -> None:
        """`sent_at` is the time of the request, by the calls' lease clock."""
        self.lease_id = lease_id
        self.ttl_seconds = ttl_seconds
        self.lock_name = ""
        """The lock that ends with the lease; empty if there is none."""
        self.unknown: OutcomeUnknown | None = None
        """Set once a write of a lock was cancelled in the block."""
        self._calls = calls
        self._home = Home()
        self._ends_at = 0.0
        self._why_lost = ""
        self._refusal = ""
        """Why a node has refused a renewal since the last one that succeeded."""
        self._scope: asyncio.Timeout | None = None
        """Cancels the block."""
        self._next_check: asyncio.TimerHandle
        self._extend(sent_at, ttl_seconds)

    @property
    def seconds_left(self) -> float:
        """As `AsyncLease` has it."""
        return 0.0 if self._why_lost or not self._home.is_here else max(0.0, self._ends_at - self._calls.lease_clock())

    def check(self) -> None:
        """As `AsyncLease` has it."""
        if not self.seconds_left:
            raise self._lost()

    def _lost(self) -> LeaseLost:
        silence = f"{self.ttl_seconds} s without contact: no node answered, or this process stood still"
        why = self._why_lost or self._refusal or silence if self._home.is_here else FORKED
        if self.lock_name:
            return LockLost(f"lock {self.lock_name} is lost: {why}", self.lease_id)
        return LeaseLost(f"lease {self.lease_id:x} is lost: {why}", self.lease_id)

    def lose(self, why: str) -> None:
        """Take note that the lease is lost, and cancel its block."""
        self._why_lost = self._why_lost or why
        self._reschedule()

    def _extend(self, sent_at: float, ttl_seconds: int) -> None:
        self._refusal = ""
        self._ends_at = sent_at + ttl_seconds * (1 - MARGIN)
        self._reschedule()

    def _reschedule(self) -> None:
        if self._scope is not None and not self._scope.expired():
            self._scope.reschedule(asyncio.get_running_loop().time() + self.seconds_left)

    def _check_clock(self) -> None:
        self._reschedule()
        self._next_check = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check_clock)

    @asynccontextmanager
    async def hold(self) -> AsyncIterator[None]:
        """Renew the lease while a block runs, and give it back. Cancel the block and raise if the lease is lost."""
        failure: Exception | None = None
        renewing = asyncio.create_task(self._renew_until_lost())
        scope = asyncio.timeout(None)
        _around.set((*(each for each in _around.get() if each.seconds_left), self))
        try:
            async with scope:
                self._scope = scope
                self._check_clock()
                yield
        except Exception as error:
            if not scope.expired():
                if self.unknown and isinstance(error, LeaseLost) and not isinstance(error, OutcomeUnknown):
                    raise with_unknown(error, self.unknown) from error
                raise
            # The block was cancelled, even if it has raised another error.
            failure = None if isinstance(error, TimeoutError) else error
        finally:
            # The second condition: the event loop was blocked, so that the block was not cancelled.
            lost = self._lost() if scope.expired() or not self.seconds_left else None
            self._why_lost = self._why_lost or "its block has ended"
            self._scope = None
            self._next_check.cancel()
            renewing.cancel()
            release = self._calls.pool.finish(self._give_back())
            await asyncio.wait([renewing] if scope.expired() else [renewing, release], timeout=RELEASE_SECONDS)
        if lost is not None:
            unknown = failure if isinstance(failure, OutcomeUnknown) else self.unknown
            raise (lost if unknown is None else with_unknown(lost, unknown)) from failure

    async def _renew_until_lost(self) -> None:
        while self.seconds_left:
            pause_seconds = self.ttl_seconds / RENEWALS
            try:
                await self._pause(pause_seconds)
                await self._renew()
            except RequestError as error:
                if isinstance(error, PermissionDenied | Unauthenticated):
                    self._refusal = str(error)
                if self._calls.pool.is_closed:
                    self.lose("the client was closed")
                # Another attempt may do better, as long as there is time.
                await self._pause(pause_seconds / RENEWALS)

    async def _pause(self, seconds: float) -> None:
        """Let `seconds` pass by the lease clock, or the rest of the lease."""
        end = self._calls.lease_clock() + min(seconds, self.seconds_left)
        while (left_seconds := end - self._calls.lease_clock()) > CHECK_SECONDS:
            await self._calls.pool.pause(CHECK_SECONDS)
        await self._calls.pool.pause(max(left_seconds, MIN_PAUSE_SECONDS))

    async def _renew(self) -> None:
        sent_at = 0.0

        def request(_: bool) -> rpc_pb2.LeaseKeepAliveRequest:
            nonlocal sent_at
            sent_at = self._calls.lease_clock()
            return rpc_pb2.LeaseKeepAliveRequest(ID=self.lease_id)

        response = await self._calls.call(LEASE_KEEP_ALIVE, request, self.seconds_left)
        if not response.TTL:
            self.lose("the cluster has ended it")
        elif self.seconds_left:
            self._extend(sent_at, response.TTL)

    async def _give_back(self) -> None:
        """Revoke the lease. If that fails, it ends by itself."""
        timeout_seconds = min(self._calls.timeout_seconds, self.ttl_seconds)
        with suppress(RequestError):
            await self._calls.write(LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=self.lease_id), timeout_seconds)


async def grant(calls: AsyncCalls, ttl_seconds: float) -> HeldLease:
    """Return a new lease."""
    checked_seconds("ttl_seconds", ttl_seconds)
    for _ in range(GRANTS):
        sent_at = calls.lease_clock()
        response = await calls.write(LEASE_GRANT, grant_request(ceil(ttl_seconds)))
        lease = HeldLease(calls, response.ID, response.TTL, sent_at)
        if lease.seconds_left:
            return lease
    raise NotApplied(f"the cluster answers too slowly for a lease of {ttl_seconds:g} s: choose a longer time to live")


def ungranted(calls: AsyncCalls, ttl_seconds: float) -> HeldLease | None:
    """Return a lease that the next write grants by its `grant_metadata`; None unless a leader is known to do that."""
    checked_seconds("ttl_seconds", ttl_seconds)
    routes = calls.routes
    if not routes.min_lease_seconds or routes.answering_leader is None:
        return None
    lease_id = calls.request_ids.new_lease_id()
    return HeldLease(calls, lease_id, max(ceil(ttl_seconds), routes.min_lease_seconds), calls.lease_clock())


def grant_metadata(lease: AsyncLease) -> tuple[Header]:
    """Return the metadata by which a write has the node grant the lease that it names."""
    return ((b"meteora-grant", b"%d" % lease.ttl_seconds),)


@async_block("client.lease(...) as lease")
async def leasing(calls: AsyncCalls, ttl_seconds: float) -> AsyncIterator[AsyncLease]:
    """Hold a lease while a block runs."""
    lease = await grant(calls, ttl_seconds)
    async with lease.hold():
        yield lease
