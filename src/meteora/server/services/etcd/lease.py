"""`etcdserverpb.Lease`: leases, whose keys are deleted when their owner stops renewing them.

`meteora.node.lease.leases` tracks expiry, and `meteora.server.leases` queries the leader. The gRPC handlers for grants,
revokes and TTL queries don't need an asyncio task.
"""

import asyncio
import secrets
from functools import partial
from heapq import merge
from itertools import count, islice
from typing import Final

from meteora.features import LEVEL_OF_REVISIONS
from meteora.node.lease.leases import GONE
from meteora.node.node import Node
from meteora.pb.etcd import rpc_pb2
from meteora.server.leases import MAX_IN_MESSAGE, LeaseRequests
from meteora.server.requests.caller import Caller
from meteora.server.requests.etcd_errors import REASONS, EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.keepalives import Keepalives
from meteora.server.services.etcd.lease_access import (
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

ITEM_BYTES: Final = 64
"""Estimated bytes of memory per listed lease, and of overhead per listed key."""


class LeaseService:
    """Serves the leases of a cluster, on any node."""

    def __init__(
        self, node: Node, cluster_id: int, leases: LeaseRequests, buffered_bytes: int = DEFAULT_BUFFERED_BYTES
    ) -> None:
        self._node = node
        self._headers = Headers(node, cluster_id)
        self._leases = leases
        self._buffered_bytes = buffered_bytes
        self._listing = asyncio.Lock()
        keepalives = Keepalives(node, self._headers, leases)
        self.LeaseKeepAlive, self.end_streams = keepalives.serve, keepalives.end_streams

    async def LeaseGrant(self, encoded: bytes, request: Request) -> bytes:  # noqa: N802  the names in the proto
        """Grant a lease."""
        message = request.message = rpc_pb2.LeaseGrantRequest.FromString(encoded)
        request_id = await request.take_write(at_once=True)
        if message.TTL > MAX_TTL_SECONDS:
            raise EtcdError(Reason.TTL_TOO_LARGE)
        ttl_seconds = max(message.TTL, self._node.min_lease_seconds)
        lease = message.ID or secrets.randbelow(2**63 - 1) + 1
        result = await self._node.keyspace.grant_lease(
            lease, ttl_seconds, request.deadline, request_id, request.client, uses_reserve=request.uses_reserve
        )
        if isinstance(result.effect, Refusal):
            raise EtcdError(REASONS[result.effect])
        assert isinstance(result.effect, Grant)
        # A retry with the same request id gets the lease that was granted first.
        response = request.response = rpc_pb2.LeaseGrantResponse(ID=result.effect.lease, TTL=result.effect.ttl_seconds)
        return self._headers.cached(result.revision) + response.SerializeToString()

    async def LeaseRevoke(self, encoded: bytes, request: Request) -> bytes:  # noqa: N802
        """Revoke a lease and delete its keys."""
        message = request.message = rpc_pb2.LeaseRevokeRequest.FromString(encoded)
        request_id = await request.take_write(at_once=True)
        await ensure_may_write_keys_of(self._node, request, (message.ID,))
        result = await self._node.keyspace.revoke_lease(message.ID, request.deadline, request_id, request.client)
        if isinstance(result.effect, Refusal):
            raise EtcdError(REASONS[result.effect])
        if isinstance(result.effect, Effect):
            request.note_effect(result.effect)
        return self._headers.alone(result.revision)

    async def LeaseTimeToLive(self, encoded: bytes, request: Request) -> bytes:  # noqa: N802
        """Return a lease's remaining TTL and, on request, its attached keys."""
        message = request.message = rpc_pb2.LeaseTimeToLiveRequest.FromString(encoded)
        await request.admit_read()
        self._node.feature_level.ensure(LEVEL_OF_REVISIONS)
        lease, permissions = message.ID, request.permissions()
        (seconds,) = await self._leases.remaining((lease,), request.deadline, request.client)
        read = partial(self._read_one, lease, message.keys)
        found, revision = await read_as(self._node, permissions, read, request.deadline, request.client)
        if found is None:
            raise permissions.refusal("may not see this lease: no role permits reading all its keys")
        times, keys = found
        if seconds == GONE or times is None:
            response = rpc_pb2.LeaseTimeToLiveResponse(ID=lease, TTL=GONE)
        else:
            response = rpc_pb2.LeaseTimeToLiveResponse(ID=lease, TTL=seconds, grantedTTL=times.ttl_seconds, keys=keys)
        return self._headers.cached(revision) + response.SerializeToString()

    def _read_one(
        self, lease: int, wants_keys: bool, view: QueryView, caller: Caller
    ) -> tuple[Lease | None, list[bytes]] | None:
        """Return a lease (None if missing) and, on request, its keys. Return None if access is denied."""
        if not (may_read if wants_keys else may_see)(view, caller, lease):
            return None
        cached = self._node.leases_in(view)
        keys, budget = [], Budget(self._buffered_bytes, is_whole=True)
        if wants_keys:
            known = None if cached is None else cached.known_keys(lease)
            for key in read_attached(view, lease) if known is None else known:
                budget.spend(ITEM_BYTES + len(key))
                keys.append(key)
        return read_lease(view, lease) if cached is None else cached.times.get(lease), keys

    async def LeaseLeases(  # noqa: N802
        self,
        message: rpc_pb2.LeaseLeasesRequest,  # noqa: ARG002  it is empty
        request: Request,
    ) -> rpc_pb2.LeaseLeasesResponse:
        """List the leases that the caller may see, ordered by remaining TTL and then by grant order."""
        await request.admit_read()
        self._node.feature_level.ensure(LEVEL_OF_REVISIONS)
        # One listing at a time, because each holds all leases in memory.
        async with self._listing:
            permissions = request.permissions()
            leases, revision = await read_as(self._node, permissions, self._read_all, request.deadline, request.client)
            return self._headers.headed(await self._by_end(leases, request), revision)

    def _read_all(self, view: QueryView, caller: Caller) -> dict[int, Lease]:
        """Return the leases that the caller may see. Only a caller with full access is served from the cache."""
        cached, budget = self._node.leases_in(view), Budget(self._buffered_bytes, is_whole=True)
        if cached is not None and caller.has_full_access:
            budget.spend(ITEM_BYTES * len(cached.times))
            return cached.times.copy()
        seen = {}
        for lease, times in read_leases(view):
            if may_see(view, caller, lease):
                budget.spend(ITEM_BYTES)
                seen[lease] = times
        return seen

    async def _by_end(self, leases: dict[int, Lease], request: Request) -> rpc_pb2.LeaseLeasesResponse:
        """Build the sorted lease list in batches, yielding to the event loop in between."""
        parts: list[list[tuple[int, int, int, int]]] = []
        ids = iter(leases)
        while part := list(islice(ids, MAX_IN_MESSAGE)):
            remaining = await self._leases.remaining(part, request.next_deadline(), request.client)
            # The leases are mostly in order already. Breaking ties by position preserves that, so the sort is fast.
            granted, places = [leases[lease].granted_at for lease in part], count(len(parts) * MAX_IN_MESSAGE)
            parts.append(sorted(zip(remaining, granted, places, part, strict=False)))
        response, ends = rpc_pb2.LeaseLeasesResponse(), merge(*parts)
        add = response.leases.add
        for _ in parts:
            for end in islice(ends, MAX_IN_MESSAGE):
                add().ID = end[-1]
            await asyncio.sleep(0)
        return response
