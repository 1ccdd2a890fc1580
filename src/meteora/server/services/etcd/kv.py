"""`etcdserverpb.KV`: ranges, puts, deletes, transactions and compaction."""

from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from typing import Final, TypeVar

from meteora.config import HIGHEST_MAX_REQUEST_BYTES, MAX_KEY_BYTES
from meteora.node.node import Node
from meteora.pb.etcd import kv_pb2, rpc_pb2
from meteora.rpc.host import Parts
from meteora.server.requests.call import Call
from meteora.server.requests.short_way import MAX_CHANGE_BYTES
from meteora.server.services.etcd import answers
from meteora.server.services.etcd.budget import DEFAULT_BUFFERED_BYTES
from meteora.server.services.etcd.errors import REASONS, REASONS_OF_PUT, EtcdError, Reason, effect_of
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.lease_access import ensure_may_write_keys_of, leases_of
from meteora.server.services.etcd.page_counts import PageCounts
from meteora.server.services.etcd.ranges import range_answer, range_chunk
from meteora.server.services.etcd.requests import alone, delete_of, is_serializable, put_of, query_of, transaction_of
from meteora.state.command import RequestId
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.reads import Order, View
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import Transaction, only_reads
from meteora.state.users import Access

CONDITION_BYTES: Final = 6 * MAX_KEY_BYTES
"""Bytes beside the value of a put with conditions. An update under a lock names five keys."""

_Response = TypeVar("_Response", rpc_pb2.PutResponse, rpc_pb2.TxnResponse)
_T = TypeVar("_T")


class KvService:
    """Serves the keyspace of one node."""

    def __init__(
        self, node: Node, cluster_id: int, max_request_bytes: int, buffered_bytes: int = DEFAULT_BUFFERED_BYTES
    ) -> None:
        self._node = node
        self._headers = Headers(node, cluster_id)
        self._headed = self._headers.headed
        self._max_request_bytes = max_request_bytes
        self._buffered_bytes = buffered_bytes
        self._page_counts = PageCounts()

    async def Range(  # noqa: N802  this and the others are the names in the proto
        self, request: rpc_pb2.RangeRequest, call: Call
    ) -> bytes | Parts:
        """Read keys, as they are or as they were."""
        query = query_of(request)
        await call.is_served_here(needs_leader=not request.serializable)
        self._ensure_may(call, Access.READ, request)
        answer = partial(range_answer, query, self._page_counts, self._buffered_bytes)
        answered, revision = await self._read(answer, call, serializable=request.serializable)
        # The state that answers may have taken the right to these keys.
        self._ensure_may(call, Access.READ, request)
        return self._headers.encoded(answered, revision)

    async def RangeStream(  # noqa: N802
        self, request: rpc_pb2.RangeRequest, call: Call
    ) -> AsyncIterator[bytes]:
        """Read keys in chunks, each when the client has taken the one before. The last key comes with the header."""
        query = query_of(request)
        if query.order is not Order.KEY or query.is_descending or query.has_filters:
            raise EtcdError(Reason.STREAM_OPTIONS)
        await call.is_served_here(needs_leader=not request.serializable)
        self._ensure_may(call, Access.READ, request)
        standing, sent = call.standing(), 0
        read = partial(range_chunk, query, self._page_counts)
        chunk, revision = await self._read(read, call, serializable=request.serializable)
        while True:
            standing.ensure_may(Access.READ, query.key, query.end)
            parts, rest = chunk.answer
            if chunk.following is None:
                self._headed(rest, revision).count += sent
            # Bytes and a message with the same field number are encoded alike: so `range_response` is not decoded here.
            yield kv_pb2.KeyValue(key=b"".join((*parts, rest.SerializeToString()))).SerializeToString()
            if chunk.following is None:
                return
            sent += chunk.keys
            read = partial(range_chunk, chunk.following, self._page_counts)
            chunk = await self._node.read_keyspace(read, call.next_deadline(), serializable=True)

    async def Put(self, request: rpc_pb2.PutRequest, call: Call) -> rpc_pb2.PutResponse:  # noqa: N802
        """Give a key a value."""
        transaction = alone(put_of(request))
        self._ensure_fits(request)
        request_id = await call.take_write()
        call.ensure_may(Access.READWRITE if request.prev_kv else Access.WRITE, request.key)
        await ensure_may_write_keys_of(self._node, call, set(leases_of(transaction)))
        effect = await self._applied(transaction, call, request_id, REASONS_OF_PUT)
        if not request.prev_kv:
            return self._headed(rpc_pb2.PutResponse(), effect.revision)
        call.ensure_may_see_result(partial(call.ensure_may, Access.READ, request.key))
        answer = partial(answers.put_response, revision=effect.revision)
        return await self._reported(answer, effect, call)

    async def DeleteRange(  # noqa: N802
        self, request: rpc_pb2.DeleteRangeRequest, call: Call
    ) -> rpc_pb2.DeleteRangeResponse | bytes | Parts:
        """Delete keys."""
        transaction = alone(delete_of(request))
        request_id = await call.take_write()
        self._ensure_may(call, Access.READWRITE if request.prev_kv else Access.WRITE, request)
        effect = await self._applied(transaction, call, request_id)
        if not request.prev_kv:
            return self._headed(rpc_pb2.DeleteRangeResponse(deleted=effect.changes), effect.revision)
        call.ensure_may_see_result(partial(self._ensure_may, call, Access.READ, request))
        answer = partial(answers.delete_answer, effect=effect, buffered_bytes=self._buffered_bytes)
        return self._headers.encoded(await self._node.report(answer, call.deadline), effect.revision)

    async def Txn(self, request: rpc_pb2.TxnRequest, call: Call) -> rpc_pb2.TxnResponse:  # noqa: N802
        """Compare keys, and change or read others at the same instant."""
        transaction = transaction_of(request)
        self._ensure_fits(request)
        if only_reads(transaction):
            serializable = is_serializable(request)
            await call.is_served_here(needs_leader=not serializable)
            self._ensure_may_all(call, request)
            answer = partial(answers.read_transaction, request, transaction, self._buffered_bytes)
            response, revision = await self._read(answer, call, serializable=serializable)
            # As in `Range`: the state that answers counts.
            self._ensure_may_all(call, request)
            return self._headed(response, revision)
        request_id = await call.take_write()
        self._ensure_may_all(call, request)
        await ensure_may_write_keys_of(self._node, call, set(leases_of(transaction)))
        effect = await self._applied(transaction, call, request_id)
        call.ensure_may_see_result(partial(self._ensure_may_all, call, request))
        if request.ByteSize() <= MAX_CHANGE_BYTES and not answers.shows_keys(request, effect):
            return self._headed(answers.response_without_keys(request, effect), effect.revision)
        report = partial(
            answers.transaction_response, request=request, effect=effect, buffered_bytes=self._buffered_bytes
        )
        return await self._reported(report, effect, call)

    async def Compact(  # noqa: N802
        self, request: rpc_pb2.CompactionRequest, call: Call
    ) -> rpc_pb2.CompactionResponse:
        """Remove the history before a revision."""
        request_id = await call.take_write()
        result = await self._node.keyspace.compact(request.revision, call.deadline, request_id)
        if isinstance(result.effect, Refusal):
            raise EtcdError(REASONS[result.effect])
        return self._headed(rpc_pb2.CompactionResponse(), result.revision)

    async def _applied(
        self,
        transaction: Transaction,
        call: Call,
        request_id: RequestId | None,
        reasons: Mapping[Refusal, Reason] = REASONS,
    ) -> Effect:
        return effect_of(await self._node.keyspace.transact(transaction, call.deadline, request_id), reasons)

    async def _read(self, answer: Callable[[View, Revisions], _T], call: Call, *, serializable: bool) -> tuple[_T, int]:
        """The answer of the state as it is, and its revision."""

        def read(view: View, revisions: Revisions) -> tuple[_T, int]:
            return answer(view, revisions), revisions.latest

        return await self._node.read_keyspace(read, call.deadline, serializable=serializable)

    async def _reported(self, answer: Callable[[View, Revisions], _Response], effect: Effect, call: Call) -> _Response:
        """The answer about a change that is applied here."""
        return self._headed(await self._node.report(answer, call.deadline), effect.revision)

    def _ensure_fits(self, request: rpc_pb2.PutRequest | rpc_pb2.TxnRequest) -> None:
        max_bytes = self._max_request_bytes
        if request.ByteSize() <= max_bytes:
            return
        writes = request.success if isinstance(request, rpc_pb2.TxnRequest) else None
        if writes and len(writes) == 1 and 0 < len(writes[0].request_put.value) <= max_bytes:
            # A put with conditions takes every value that a plain put does, as long as a member can forward it.
            max_bytes = min(max_bytes + CONDITION_BYTES, HIGHEST_MAX_REQUEST_BYTES + MAX_KEY_BYTES // 2)
        if request.ByteSize() > max_bytes:
            raise EtcdError(Reason.REQUEST_TOO_LARGE)

    def _ensure_may(
        self, call: Call, access: Access, request: rpc_pb2.RangeRequest | rpc_pb2.DeleteRangeRequest | rpc_pb2.Compare
    ) -> None:
        call.ensure_may(access, request.key, request.range_end)

    def _ensure_may_all(self, call: Call, request: rpc_pb2.TxnRequest) -> None:
        for compare in request.compare:
            self._ensure_may(call, Access.READ, compare)
        for operation in (*request.success, *request.failure):
            match operation.WhichOneof("request"):
                case "request_range":
                    self._ensure_may(call, Access.READ, operation.request_range)
                case "request_put":
                    put = operation.request_put
                    call.ensure_may(Access.READWRITE if put.prev_kv else Access.WRITE, put.key)
                case "request_delete_range":
                    delete = operation.request_delete_range
                    self._ensure_may(call, Access.READWRITE if delete.prev_kv else Access.WRITE, delete)
                case "request_txn":
                    self._ensure_may_all(call, operation.request_txn)
