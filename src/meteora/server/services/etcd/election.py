"""`v3electionpb.Election`: leader election among the clients that campaign under a name."""

from collections.abc import AsyncIterator
from typing import Any, Final

from meteora.node.node import Node
from meteora.node.watch.stream import Events, WatchStream
from meteora.pb.etcd import election_pb2, kv_pb2, rpc_pb2
from meteora.server.requests.etcd_errors import EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.services.etcd.answers import encode_event, fill
from meteora.server.services.etcd.claims import Claim, Claims, if_claim_exists, next_item, range_of
from meteora.server.services.etcd.headers import Headers
from meteora.state.keyspace.events import Selection
from meteora.state.keyspace.reads import KeyValue
from meteora.state.keyspace.transaction import Delete, Operation, Put
from meteora.state.users import Access

_DELETE: Final = kv_pb2.Event.DELETE


class ElectionService:
    """Serves the elections of a cluster, on any node."""

    def __init__(self, node: Node, cluster_id: int, claims: Claims) -> None:
        self._claims = claims
        self._headed = Headers(node, cluster_id).headed

    async def Campaign(  # noqa: N802  method names come from the proto
        self, message: election_pb2.CampaignRequest, request: Request
    ) -> election_pb2.CampaignResponse:
        """Wait until the caller is elected."""
        request.ensure_fits(message.value)
        claim, revision = await self._claims.claim(range_of(message.name), message.lease, message.value, request)
        lease = int(claim.key.rpartition(b"/")[2], 16)
        leader = election_pb2.LeaderKey(name=message.name, key=claim.key, rev=claim.revision, lease=lease)
        return self._headed(election_pb2.CampaignResponse(leader=leader), revision)

    async def Proclaim(  # noqa: N802
        self, message: election_pb2.ProclaimRequest, request: Request
    ) -> election_pb2.ProclaimResponse:
        """Update the leader's value."""
        request.ensure_fits(message.value)
        has_led, revision = await self._change(
            message, Put(message.leader.key, message.value, keeps_lease=True), request
        )
        if not has_led:
            raise EtcdError(Reason.NOT_ELECTED)
        return self._headed(election_pb2.ProclaimResponse(), revision)

    async def Resign(self, message: election_pb2.ResignRequest, request: Request) -> election_pb2.ResignResponse:  # noqa: N802
        """Release the leadership. Succeeds even if the caller has already lost it."""
        _, revision = await self._change(message, Delete(message.leader.key, b""), request)
        return self._headed(election_pb2.ResignResponse(), revision)

    async def _change(self, message: Any, operation: Operation, request: Request) -> tuple[bool, int]:
        """Apply `operation` if the leader key's create revision matches. Return whether it did, and the revision."""
        if not message.HasField("leader"):
            raise EtcdError(Reason.LEADER_MISSING)
        leader = message.leader
        await request.admit_write(at_once=True, needs=[(Access.READWRITE, leader.key, b"")])
        request.ensure_may(Access.READWRITE, leader.key)
        effect = await self._claims.change(if_claim_exists(Claim(leader.key, leader.rev), operation), request)
        return effect.branches[0], effect.revision

    async def Leader(self, message: election_pb2.LeaderRequest, request: Request) -> election_pb2.LeaderResponse:  # noqa: N802
        """Return the leader's key and value."""
        name = range_of(message.name)
        await request.admit_read(name)
        request.ensure_may(Access.READ, *name)
        leader, revision = await self._claims.oldest(name, request)
        request.ensure_may(Access.READ, *name)
        if leader is None:
            raise EtcdError(Reason.NOBODY_ELECTED)
        return self._response(leader, revision)

    def _response(self, leader: KeyValue, revision: int) -> election_pb2.LeaderResponse:
        response = election_pb2.LeaderResponse()
        fill(response.kv, leader)
        return self._headed(response, revision)

    async def Observe(  # noqa: N802
        self, message: election_pb2.LeaderRequest, request: Request
    ) -> AsyncIterator[election_pb2.LeaderResponse]:
        """Yield the current leader and the values that it proclaims. Once its key is deleted, repeat."""
        name = range_of(message.name)
        await request.admit_read(name)
        request.ensure_may(Access.READ, *name)
        permissions = request.permissions()
        while True:
            leader, revision = await self._claims.oldest(name, request)
            permissions.ensure_may(Access.READ, *name)
            with self._claims.watching(needs_leader=request.wants_leader) as stream:
                if leader is None:
                    stream.watch(Selection(encode_event, *name, has_deletes=False), revision + 1)
                    await next_item(stream)
                    continue
                yield self._response(leader, revision)
                stream.watch(Selection(encode_event, leader.key), revision + 1)
                async for response in self._proclaimed(stream):
                    permissions.ensure_may(Access.READ, *name)
                    yield response

    async def _proclaimed(self, stream: WatchStream) -> AsyncIterator[election_pb2.LeaderResponse]:
        """Yield the values that the leader proclaims, until its key is deleted or the watch ends."""
        while isinstance(item := await next_item(stream), Events):
            for revision, events in item.responses:
                for event in rpc_pb2.WatchResponse.FromString(b"".join(events)).events:
                    if event.type == _DELETE:
                        return
                    yield self._headed(election_pb2.LeaderResponse(kv=event.kv), revision)
