"""`meteora.copy.CopyService`: copies another store into this cluster, preserving its revisions."""

from meteora.node.node import Node
from meteora.pb.etcd import copy_pb2
from meteora.server.requests.request import Request
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.meteora.copying import copied_of, refused
from meteora.state.keyspace.effects import Refusal
from meteora.state.keyspace.transaction import Delete, Put, Transaction


class CopyService:
    """Accepts copied keys and events. The state machine checks that they continue from its revision."""

    def __init__(self, node: Node, cluster_id: int) -> None:
        self._node = node
        self._headed = Headers(node, cluster_id).headed

    async def Copy(self, message: copy_pb2.CopyReq, request: Request) -> copy_pb2.CopyReply:  # noqa: N802  the name in the proto
        """Import keys or events from another store, whose value size limit may be higher."""
        copied = copied_of(message)
        if request.journal.auditor is not None:
            request.subject = _keys_in(message)
        request_id = await request.take_write()
        result = await self._node.keyspace.copy(copied, request.deadline, request_id, request.client)
        if isinstance(result.effect, Refusal):
            raise refused(result.effect, result.revision)
        request.revision = result.revision
        return self._headed(copy_pb2.CopyReply(), result.revision)


def _keys_in(request: copy_pb2.CopyReq) -> Transaction:
    events = (Delete(each.kv.key) if each.type == each.DELETE else Put(each.kv.key) for each in request.events)
    return Transaction((), (*(Put(each.key) for each in request.keys), *events), ())
