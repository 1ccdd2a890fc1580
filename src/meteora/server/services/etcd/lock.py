"""`v3lockpb.Lock`: locks that are released when their lease expires."""

from meteora.node.node import Node
from meteora.pb.etcd import lock_pb2
from meteora.server.requests.request import Request
from meteora.server.services.etcd.claims import Claims, range_of
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.operations import delete_key
from meteora.state.keyspace.transaction import Delete, alone


class LockService:
    """Serves the locks of a cluster, on any node."""

    def __init__(self, node: Node, cluster_id: int, claims: Claims) -> None:
        self._node = node
        self._claims = claims
        self._headers = Headers(node, cluster_id)

    async def Lock(self, message: lock_pb2.LockRequest, request: Request) -> lock_pb2.LockResponse:  # noqa: N802
        """Wait for a lock, and return the key that exists for as long as it is held."""
        claim, revision = await self._claims.claim(range_of(message.name), message.lease, b"", request)
        return self._headers.headed(lock_pb2.LockResponse(key=claim.key), revision)

    async def Unlock(self, message: bytes, request: Request) -> bytes:  # noqa: N802
        """Release a lock. Succeeds if it is already released."""
        asked = request.message = lock_pb2.UnlockRequest.FromString(message)
        request.subject = alone(Delete(asked.key))
        effect = await delete_key(self._node, asked.key, request)
        return self._headers.alone(effect.revision)
