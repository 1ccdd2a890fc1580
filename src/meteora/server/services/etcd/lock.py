"""`v3lockpb.Lock`: locks that end with a lease."""

from meteora.node.node import Node
from meteora.pb.etcd import lock_pb2
from meteora.server.requests.request import Request
from meteora.server.services.etcd.claims import Claims, range_of
from meteora.server.services.etcd.headers import Headers
from meteora.state.keyspace.transaction import Delete, alone
from meteora.state.users import Access


class LockService:
    """Serves the locks of a cluster, on any node."""

    def __init__(self, node: Node, cluster_id: int, claims: Claims) -> None:
        self._claims = claims
        self._headed = Headers(node, cluster_id).headed

    async def Lock(self, message: lock_pb2.LockRequest, request: Request) -> lock_pb2.LockResponse:  # noqa: N802
        """Wait for a lock, and return the key that exists for as long as it is held."""
        async with self._claims.claimed(range_of(message.name), message.lease, b"", request) as (claim, revision):
            return self._headed(lock_pb2.LockResponse(key=claim.key), revision)

    async def Unlock(self, message: lock_pb2.UnlockRequest, request: Request) -> lock_pb2.UnlockResponse:  # noqa: N802
        """Release a lock. It may be released already."""
        await request.admit_write()
        request.ensure_may(Access.WRITE, message.key)
        effect = await self._claims.change(alone(Delete(message.key, b"")), request)
        return self._headed(lock_pb2.UnlockResponse(), effect.revision)
