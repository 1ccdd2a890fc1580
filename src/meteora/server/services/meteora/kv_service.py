"""`meteora.kv.KvService`: Get, Put and Delete; `batch` serves Batch."""

from collections.abc import Callable
from functools import partial

from meteora.node.node import Node
from meteora.node.requests.staleness import AppliedState
from meteora.pb import kv_pb2
from meteora.rpc.host import Step, Wait
from meteora.server.requests.call import Call
from meteora.server.requests.request import Request
from meteora.server.services.meteora.batch import serve_operations
from meteora.server.services.meteora.operations import Write, delete_of, ensure_may_read, put_of, queue_get, queue_write
from meteora.server.services.meteora.replies import Replies
from meteora.state.result import WriteResult


class KvService:
    """Translates between the messages of Meteora's API and its operations."""

    def __init__(self, node: Node, replies: Replies) -> None:
        self._node = node
        self._replies = replies

    def Get(self, message: bytes, request: Request) -> Step:  # noqa: N802  this and the others are the proto's names
        """Return the value of a key: linearizable, unless the client asks for the one that this node has."""
        get = kv_pb2.GetReq.FromString(message)
        key, state = get.key, self._node.stale_reads.state() if get.serializable else None
        value = queue_get(self._node, request, key, state is not None)
        if value is None:
            return self._replies.elsewhere(kv_pb2.GetReply())
        return Wait(value, partial(self._found, request, key, state))

    def _found(self, request: Request, key: bytes, state: AppliedState | None, value: bytes | None) -> bytes:
        ensure_may_read(request, key)
        return self._replies.get(value, state)

    def Put(self, message: bytes, request: Request) -> Step:  # noqa: N802
        """Set a key."""
        return self._write(put_of(message), request)

    def Delete(self, message: bytes, request: Request) -> Step:  # noqa: N802
        """Remove a key."""
        return self._write(delete_of(message), request)

    def _write(self, write: Write, request: Request) -> Step:
        result, replies = queue_write(self._node, request, write), self._replies
        if result is None:
            return replies.elsewhere(kv_pb2.PutReply())
        respond = replies.written_at if write.tells_revision else replies.written
        return Wait(result, respond if request.journal.auditor is None else partial(_noted, request, respond))

    async def Batch(self, request: kv_pb2.BatchReq, call: Call) -> kv_pb2.BatchReply:  # noqa: N802
        """Serve many operations, each of which stands for itself."""
        call.ensure_count(len(request.operations))
        self._node.counts.batch_operations += len(request.operations)
        return self._replies.batch(await serve_operations(self._node, request.operations, call))


def _noted(request: Request, respond: Callable[[WriteResult | None], bytes], result: WriteResult | None) -> bytes:
    request.note_result(result)
    return respond(result)
