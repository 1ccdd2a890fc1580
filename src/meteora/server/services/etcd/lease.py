"""`etcdserverpb.Lease`: keys that live as long as their owner gives signs of life.

This is translation alone: `meteora.node.lease.leases` knows when a lease ends, and `meteora.server.leases` asks the
leader.
"""

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable
from functools import partial
from heapq import heappop, heappush
from typing import Any, Final, NamedTuple

from meteora.features import LEVEL_OF_REVISIONS
from meteora.node.lease.leases import GONE
from meteora.node.node import Node
from meteora.pb.etcd import rpc_pb2
from meteora.server.leases import MAX_IN_MESSAGE, USERS_CHANGED, LeaseRequests
from meteora.server.requests.caller import Caller
from meteora.server.requests.etcd_errors import REASONS, EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.requests.stream_permissions import StreamPermissions
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.lease_access import (
    ensure_may_decide,
    ensure_may_write_keys_of,
    may_read,
    may_see,
    read_as,
)
from meteora.state.keyspace.budget import DEFAULT_BUFFERED_BYTES, Budget
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.lease_commands import MAX_TTL_SECONDS, Grant
from meteora.state.keyspace.lease_reads import read_attached, read_lease, read_leases
from meteora.state.keyspace.records import Lease
from meteora.state.keyspace.views import QueryView

MAX_AHEAD: Final = 1_000
"""Keepalives of one stream that may wait for their answers."""

ITEM_BYTES: Final = 64
"""Memory that a listed lease takes, or a listed key beside its own bytes."""

LEADER_CHECK_SECONDS: Final = 0.1
"""The shortest pause between two checks of a stream that needs a leader."""


class _Renewal(NamedTuple):
    """A keepalive on its way."""

    lease: int
    revision: int
    ttl_seconds: asyncio.Future[int]

    @property
    def is_outdated(self) -> bool:
        """Return whether the answer is there, and says that the users have changed."""
        answer = self.ttl_seconds
        return answer.done() and answer.exception() is None and answer.result() == USERS_CHANGED


_Renewals = asyncio.Queue[_Renewal | Exception | None]
"""The keepalives of one stream in their order. The stream ends with an error, or with None."""


def _send_outdated_again(renewals: _Renewals, renew: Callable[[int], asyncio.Future[int]]) -> None:
    """Repeat the keepalives that have met a change of users, all at once: in turn, each would take its own rounds."""
    for _ in range(renewals.qsize()):
        each = renewals.get_nowait()
        if isinstance(each, _Renewal) and each.is_outdated:
            each = each._replace(ttl_seconds=renew(each.lease))
        renewals.put_nowait(each)


class LeaseService:
    """Serves the leases of a cluster, on any node."""

    def __init__(
        self, node: Node, cluster_id: int, leases: LeaseRequests, buffered_bytes: int = DEFAULT_BUFFERED_BYTES
    ) -> None:
        self._node = node
        self._headed = Headers(node, cluster_id).headed
        self._leases = leases
        self._buffered_bytes = buffered_bytes
        self._listing = asyncio.Lock()
        self._streams: dict[_Renewals, None] = {}

    def end_streams(self) -> None:
        """End the streams of keepalives: the node stops."""
        for renewals in self._streams:
            renewals.put_nowait(EtcdError(Reason.STOPPED))

    async def LeaseGrant(  # noqa: N802  this and the others are the names in the proto
        self, message: rpc_pb2.LeaseGrantRequest, request: Request
    ) -> rpc_pb2.LeaseGrantResponse:
        """Begin a lease."""
        if message.TTL > MAX_TTL_SECONDS:
            raise EtcdError(Reason.TTL_TOO_LARGE)
        request_id = await request.take_write(at_once=True)
        ttl_seconds = max(message.TTL, self._node.min_lease_seconds)
        lease = message.ID or secrets.randbelow(2**63 - 1) + 1
        result = await self._node.keyspace.grant_lease(
            lease, ttl_seconds, request.deadline, request_id, request.client, uses_reserve=request.uses_reserve
        )
        if isinstance(result.effect, Refusal):
            raise EtcdError(REASONS[result.effect])
        assert isinstance(result.effect, Grant)
        # A retry gets the lease that was granted first.
        response = rpc_pb2.LeaseGrantResponse(ID=result.effect.lease, TTL=result.effect.ttl_seconds)
        return self._headed(response, result.revision)

    async def LeaseRevoke(  # noqa: N802
        self, message: rpc_pb2.LeaseRevokeRequest, request: Request
    ) -> rpc_pb2.LeaseRevokeResponse:
        """End a lease and delete its keys."""
        request_id = await request.take_write(at_once=True)
        await ensure_may_write_keys_of(self._node, request, (message.ID,))
        result = await self._node.keyspace.revoke_lease(message.ID, request.deadline, request_id, request.client)
        if isinstance(result.effect, Refusal):
            raise EtcdError(REASONS[result.effect])
        if isinstance(result.effect, Effect):
            request.note_effect(result.effect)
        return self._headed(rpc_pb2.LeaseRevokeResponse(), result.revision)

    async def LeaseKeepAlive(  # noqa: N802
        self, messages: AsyncIterator[rpc_pb2.LeaseKeepAliveRequest], request: Request
    ) -> AsyncIterator[rpc_pb2.LeaseKeepAliveResponse]:
        """Let leases begin again: one response for each request, in order."""
        self._node.feature_level.ensure(LEVEL_OF_REVISIONS)
        renewals, room = _Renewals(), asyncio.Semaphore(MAX_AHEAD)
        self._streams[renewals] = None
        permissions = request.permissions()
        renew_checked = partial(self._renew_checked, request, permissions)
        renewing = self._renew_all(messages, request, permissions, renewals, room)
        work: list[asyncio.Future[Any]] = [asyncio.create_task(renewing)]
        if request.wants_leader:
            work.append(asyncio.create_task(self._end_without_leader(renewals)))
        try:
            while (renewal := await renewals.get()) is not None:
                if isinstance(renewal, Exception):
                    raise renewal
                ttl_seconds = await renewal.ttl_seconds
                if ttl_seconds == USERS_CHANGED:
                    _send_outdated_again(renewals, renew_checked)
                    ttl_seconds = await renew_checked(renewal.lease)
                room.release()
                response = rpc_pb2.LeaseKeepAliveResponse(ID=renewal.lease, TTL=ttl_seconds)
                yield self._headed(response, renewal.revision)
        finally:
            del self._streams[renewals]
            while not renewals.empty():
                if isinstance(renewal := renewals.get_nowait(), _Renewal):
                    work.append(renewal.ttl_seconds)
            for each in work:
                each.cancel()
            await asyncio.gather(*work, return_exceptions=True)

    async def _end_without_leader(self, renewals: _Renewals) -> None:
        """End a stream when watches that need a leader end, so that its client turns to another node."""
        node, now = self._node, asyncio.get_running_loop().time
        while (left_seconds := node.watches.leaderless_at - now()) > 0 or node.leader_id:  # noqa: ASYNC110  a timer
            await asyncio.sleep(max(left_seconds, LEADER_CHECK_SECONDS))
        renewals.put_nowait(EtcdError(Reason.NO_LEADER))

    async def _renew_all(
        self,
        messages: AsyncIterator[rpc_pb2.LeaseKeepAliveRequest],
        request: Request,
        permissions: StreamPermissions,
        renewals: _Renewals,
        room: asyncio.Semaphore,
    ) -> None:
        try:
            async for message in messages:
                await room.acquire()
                request.count_message(None)
                if permissions.caller().may_everything:
                    ttl_seconds = self._leases.renew_unchecked(message.ID, request.next_deadline(), request.client)
                else:
                    ttl_seconds = self._renew_checked(request, permissions, message.ID)
                renewals.put_nowait(_Renewal(message.ID, self._node.revision, ttl_seconds))
        except Exception as error:  # noqa: BLE001  whatever it is, the stream ends with it
            renewals.put_nowait(error)
        else:
            renewals.put_nowait(None)

    def _renew_checked(self, request: Request, permissions: StreamPermissions, lease: int) -> asyncio.Future[int]:
        async def renew(deadline: float) -> int:
            await ensure_may_decide(self._node, permissions, (lease,), deadline, request.client)
            return await self._leases.renew(lease, deadline, request.client)

        return asyncio.create_task(renew(request.next_deadline()))

    async def LeaseTimeToLive(  # noqa: N802
        self, message: rpc_pb2.LeaseTimeToLiveRequest, request: Request
    ) -> rpc_pb2.LeaseTimeToLiveResponse:
        """Tell how long a lease has left, and which keys hang on it."""
        await request.admit_read()
        self._node.feature_level.ensure(LEVEL_OF_REVISIONS)
        permissions = request.permissions()
        remaining_seconds = await self._leases.remaining(message.ID, request.deadline, request.client)

        def read(view: QueryView, caller: Caller) -> tuple[Lease | None, list[bytes]] | None:
            if not (may_read if message.keys else may_see)(view, caller, message.ID):
                return None
            keys, budget = [], Budget(self._buffered_bytes, is_whole=True)
            for key in read_attached(view, message.ID) if message.keys else ():
                budget.spend(ITEM_BYTES + len(key))
                keys.append(key)
            return read_lease(view, message.ID), keys

        found, revision = await read_as(self._node, permissions, read, request.deadline, request.client)
        if found is None:
            raise permissions.refusal("may not see this lease: no role of it permits reading all its keys")
        lease, keys = found
        if remaining_seconds == GONE or lease is None:
            return self._headed(rpc_pb2.LeaseTimeToLiveResponse(ID=message.ID, TTL=GONE), revision)
        response = rpc_pb2.LeaseTimeToLiveResponse(
            ID=message.ID, TTL=remaining_seconds, grantedTTL=lease.ttl_seconds, keys=keys
        )
        return self._headed(response, revision)

    async def LeaseLeases(  # noqa: N802
        self,
        message: rpc_pb2.LeaseLeasesRequest,  # noqa: ARG002  it is empty
        request: Request,
    ) -> rpc_pb2.LeaseLeasesResponse:
        """List the leases that the caller may see, by their remaining seconds and then by their grants."""
        await request.admit_read()
        self._node.feature_level.ensure(LEVEL_OF_REVISIONS)

        def read(view: QueryView, caller: Caller) -> list[tuple[int, int]]:
            seen, budget = [], Budget(self._buffered_bytes, is_whole=True)
            for lease, times in read_leases(view):
                if may_see(view, caller, lease):
                    budget.spend(ITEM_BYTES)
                    seen.append((times.granted_at, lease))
            return seen

        # A list takes the memory of all leases.
        async with self._listing:
            leases, revision = await read_as(self._node, request.permissions(), read, request.deadline, request.client)
            return self._headed(await self._by_end(leases, request), revision)

    async def _by_end(self, leases: list[tuple[int, int]], request: Request) -> rpc_pb2.LeaseLeasesResponse:
        """List leases, given as the index of the grant and the id. Other calls get turns in between."""
        ends: list[tuple[int, int, int]] = []
        for first in range(0, len(leases), MAX_IN_MESSAGE):
            part, deadline = leases[first : first + MAX_IN_MESSAGE], request.next_deadline()
            remaining = await asyncio.gather(
                *(self._leases.remaining(lease, deadline, request.client) for _, lease in part)
            )
            for seconds, each in zip(remaining, part, strict=True):
                heappush(ends, (seconds, *each))
        response = rpc_pb2.LeaseLeasesResponse()
        while ends:
            response.leases.add(ID=heappop(ends)[2])
            if not len(ends) % MAX_IN_MESSAGE:
                await asyncio.sleep(0)
        return response
