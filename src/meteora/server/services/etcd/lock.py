"""`v3lockpb.Lock`: locks that end with a lease."""

from meteora.node.node import Node
from meteora.pb.etcd import lock_pb2
from meteora.server.requests.call import Call
from meteora.server.services.etcd.claims import Claims, range_of
from meteora.server.services.etcd.headers import Headers
from meteora.state.keyspace.transaction import Delete, alone
from meteora.state.users import Access


class LockService:
    """Serves the locks of a cluster, on any node."""

    def __init__(self, node: Node, cluster_id: int, claims: Claims) -> None:
        self._claims = claims
        self._headed = Headers(node, cluster_id).headed

    async def Lock(self, request: lock_pb2.LockRequest, call: Call) -> lock_pb2.LockResponse:  # noqa: N802
        """Wait for a lock, and return the key that exists for as long as it is held."""
        async with self._claims.claimed(range_of(request.name), request.lease, b"", call) as (claim, revision):
            return self._headed(lock_pb2.LockResponse(key=claim.key), revision)

    async def Unlock(self, request: lock_pb2.UnlockRequest, call: Call) -> lock_pb2.UnlockResponse:  # noqa: N802
        """Release a lock. It may be released already."""
        await call.is_written_here(is_retry=False)
        call.ensure_may(Access.WRITE, request.key)
        effect = await self._claims.change(alone(Delete(request.key, b"")), call)
        return self._headed(lock_pb2.UnlockResponse(), effect.revision)
