"""`etcdserverpb.KV`: streamed ranges and compaction; `operations` has the other methods."""

from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from meteora.node.node import Node
from meteora.pb.etcd import rpc_pb2
from meteora.server.requests.etcd_errors import REASONS, EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.services.etcd.answers import read_chunk, read_keys
from meteora.server.services.etcd.operations import KvOperations
from meteora.server.services.etcd.requests import MAX_OPERATIONS, query_of
from meteora.state.keyspace.budget import DEFAULT_BUFFERED_BYTES
from meteora.state.keyspace.effects import Refusal
from meteora.state.keyspace.pairs import varint
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.ranges import Chunk
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.views import QueryView
from meteora.state.users import Access

_RANGE_RESPONSE: Final = b"\x0a"
"""The tag of the only field of a `RangeStreamResponse`."""


def _read_whole(query: Query, buffered_bytes: int, view: QueryView, revisions: Revisions) -> Chunk:
    return Chunk(answer=read_keys(query, buffered_bytes, view, revisions), keys=0, following=None)


class KvService:
    """Serves the keyspace of one node."""

    def __init__(
        self,
        node: Node,
        cluster_id: int,
        max_request_bytes: int,
        buffered_bytes: int = DEFAULT_BUFFERED_BYTES,
        max_operations: int = MAX_OPERATIONS,
    ) -> None:
        operations = KvOperations(node, cluster_id, max_request_bytes, buffered_bytes, max_operations)
        self.Range, self.Put = operations.read, operations.put
        self.DeleteRange, self.Txn = operations.delete, operations.transact
        self.operations = operations
        self._node = node
        self._buffered_bytes = buffered_bytes
        self._headers = operations.headers

    async def RangeStream(  # noqa: N802  the name in the proto
        self, message: rpc_pb2.RangeRequest, request: Request
    ) -> AsyncIterator[bytes]:
        """Stream a range in chunks, at the pace of the client. The last chunk carries the header.

        Like etcd, this rejects filters and any explicit order but ascending by key. A sort target other than the key is
        accepted without a sort order. Such a range is sent as one chunk.
        """
        query = query_of(message.SerializeToString())
        is_sorted = query.order is not Order.KEY
        if (is_sorted and message.sort_order) or query.is_descending or query.has_filters:
            raise EtcdError(Reason.STREAM_OPTIONS)
        await request.admit_read((query.key, query.end), serializable=query.is_serializable)
        request.ensure_may(Access.READ, query.key, query.end)
        permissions = request.permissions()
        read = partial(_read_whole, query, self._buffered_bytes) if is_sorted else partial(read_chunk, query, 0)
        chunk = await self._node.read_keyspace(
            read, request.deadline, serializable=query.is_serializable, client=request.client
        )
        revision = chunk.answer.revision
        while True:
            permissions.ensure_may(Access.READ, query.key, query.end)
            header = self._headers.alone(revision) if chunk.following is None else b""
            size_bytes = len(header) + chunk.answer.size_bytes()
            yield b"".join([_RANGE_RESPONSE, varint(size_bytes), header, *chunk.answer.parts, chunk.answer.rest])
            if chunk.following is None:
                return
            read = partial(read_chunk, chunk.following, chunk.keys)
            chunk = await self._node.read_keyspace(
                read, request.next_deadline(), serializable=True, client=request.client
            )

    async def Compact(self, message: rpc_pb2.CompactionRequest, request: Request) -> rpc_pb2.CompactionResponse:  # noqa: N802
        """Remove the history before a revision."""
        request_id = await request.take_write()
        if message.revision < 0:
            raise EtcdError(REASONS[Refusal.COMPACTED])
        result = await self._node.keyspace.compact(message.revision, request.deadline, request_id)
        if isinstance(result.effect, Refusal):
            raise EtcdError(REASONS[result.effect])
        return self._headers.headed(rpc_pb2.CompactionResponse(), result.revision)
