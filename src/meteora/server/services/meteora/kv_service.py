"""`meteora.kv.KvService`: Get, Put and Delete; `batch` serves Batch."""

from meteora.node.node import Node
from meteora.pb import kv_pb2
from meteora.server.requests.request import Request
from meteora.server.services.meteora.batch import serve_operations
from meteora.server.services.meteora.operations import (
    Write,
    delete_of,
    ensure_may_read,
    kept_revisions,
    may_get,
    may_write,
    note_write,
    put_of,
    queue_get,
    queue_write,
)
from meteora.server.services.meteora.replies import Replies


class KvService:
    """Translates between the messages of Meteora's API and its operations."""

    def __init__(self, node: Node, replies: Replies) -> None:
        self._node = node
        self._replies = replies

    async def Get(self, message: bytes, request: Request) -> bytes:  # noqa: N802  as in the proto
        """Return a key's value. The read is linearizable unless the client requests a serializable one."""
        get = kv_pb2.GetReq.FromString(message)
        key, serializable = get.key, get.serializable
        request.subject = key
        await request.admit_read((key, b""), serializable=serializable)
        state = self._node.stale_reads.state() if serializable else None
        if not may_get(request, key, serializable):
            return self._replies.elsewhere(kv_pb2.GetReply())
        value = await queue_get(self._node, request, key, serializable)
        ensure_may_read(request, key)
        return self._replies.get(value, state)

    async def Put(self, message: bytes, request: Request) -> bytes:  # noqa: N802
        """Set a key."""
        return await self._write(put_of(message), request)

    async def Delete(self, message: bytes, request: Request) -> bytes:  # noqa: N802
        """Remove a key."""
        return await self._write(delete_of(message), request)

    async def _write(self, write: Write, request: Request) -> bytes:
        note_write(request, write)
        await request.admit_write(is_retry=write.is_retry, at_once=True)
        if not may_write(request, write):
            return self._replies.elsewhere(kv_pb2.PutReply())
        result = await queue_write(self._node, request, write)
        request.note_result(result)
        if not write.returns_revision:
            return self._replies.written()
        (revision,) = await kept_revisions(self._node, request, [write]) if result is None else [result.revision]
        return self._replies.written_at(revision)

    async def Batch(self, message: kv_pb2.BatchReq, request: Request) -> kv_pb2.BatchReply:  # noqa: N802
        """Serve a batch of independent operations."""
        request.ensure_count(len(message.operations))
        self._node.counts.batch_operations += len(message.operations)
        return self._replies.batch(await serve_operations(self._node, message.operations, request))
