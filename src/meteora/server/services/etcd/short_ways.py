"""The short ways of `etcdserverpb.KV`: reads, puts of one key without any option, and short transactions.

So are nearly all requests.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TypeVar

from google.protobuf.message import DecodeError

from meteora.features import LEVEL_OF_REVISIONS
from meteora.node.keyspace_changes import seen
from meteora.node.node import Node
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.host import Begun, Parts, frame
from meteora.server.requests.call import withheld
from meteora.server.requests.short_way import ShortChange, ShortRead, ShortWay, ShortWrite, enabled_meanwhile
from meteora.server.services.etcd.answers import (
    Answer,
    fill,
    read_transaction,
    response_without_keys,
    shows_keys,
    transaction_response,
)
from meteora.server.services.etcd.budget import DEFAULT_BUFFERED_BYTES
from meteora.server.services.etcd.errors import effect_of
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.page_counts import PageCounts
from meteora.server.services.etcd.ranges import range_answer
from meteora.server.services.etcd.requests import is_serializable, query_of, transaction_of
from meteora.server.services.etcd.short_transactions import puts_response, short_transaction_of
from meteora.state.command import CommandKind, RequestId
from meteora.state.keyspace.effects import Effect
from meteora.state.keyspace.reads import KeyValue, View, latest
from meteora.state.keyspace.short_transactions import ShortTransaction
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import encode, has_puts, has_ranges, only_reads
from meteora.state.result import WriteResult

_Response = TypeVar("_Response", rpc_pb2.RangeResponse, rpc_pb2.PutResponse, rpc_pb2.TxnResponse)
_Found = KeyValue | Answer[rpc_pb2.RangeResponse] | None
"""The result of a read: one key, or an answer."""

_KEY_ALONE_BYTES = 2
"""Length of a range request without its key, if the key is short and the request has no other field."""


class ShortWays:
    """Serves one node's keyspace without handlers."""

    def __init__(
        self, node: Node, cluster_id: int, max_request_bytes: int, buffered_bytes: int = DEFAULT_BUFFERED_BYTES
    ) -> None:
        self._node = node
        self._headers = Headers(node, cluster_id)
        self._headed = self._headers.headed
        self._max_request_bytes = max_request_bytes
        self._buffered_bytes = buffered_bytes
        self._page_counts = PageCounts()

    @property
    def methods(self) -> Mapping[str, ShortWay]:
        """The ways, by method."""
        return {
            "Range": ShortRead(self._read, self._found, has_ranges=True),
            "Put": ShortWrite(self._put, self._written),
            "Txn": ShortChange(self._transact),
        }

    def _read(self, request: rpc_pb2.RangeRequest, deadline: float) -> asyncio.Future[tuple[_Found, int]]:
        key = request.key
        if request.ByteSize() != len(key) + _KEY_ALONE_BYTES:
            query = query_of(request)

            def read_range(view: View, revisions: Revisions) -> tuple[_Found, int]:
                return range_answer(query, self._page_counts, self._buffered_bytes, view, revisions), revisions.latest

            return self._node.read_keyspace(read_range, deadline)

        def read(view: View, revisions: Revisions) -> tuple[_Found, int]:
            return latest(view, key), revisions.latest

        return self._node.read_keyspace(read, deadline)

    def _found(self, result: tuple[_Found, int]) -> bytes | Parts:
        found, revision = result
        if isinstance(found, Answer):
            response = self._headers.encoded(found, revision)
            return response if isinstance(response, Parts) else frame(response)
        of_key = rpc_pb2.RangeResponse()
        if found is not None:
            fill(of_key.kvs.add(), found)
            of_key.count = 1
        return self._framed(of_key, revision)

    def _put(self, request: rpc_pb2.PutRequest, deadline: float) -> asyncio.Future[WriteResult | None] | None:
        if request.lease or request.prev_kv or request.ignore_value or request.ignore_lease:
            return None
        if request.ByteSize() > self._max_request_bytes or self._node.feature_level.current < LEVEL_OF_REVISIONS:
            return None
        return self._node.put(request.key, request.value, deadline)

    def _written(self, result: WriteResult | None) -> bytes:
        return frame(self._headers.alone(seen(result).revision))

    def _transact(self, message: bytes, deadline: float, request_id: RequestId | None) -> Begun | None:
        if self._node.feature_level.current < LEVEL_OF_REVISIONS:
            return None
        short = short_transaction_of(message)
        if short is not None:
            respond = partial(self._respond_short, short, message, deadline)
            return self._begin(CommandKind.TRANSACTION, short.encode(), deadline, request_id, respond)
        try:
            request = rpc_pb2.TxnRequest.FromString(message)
        except DecodeError:
            return None  # The handler's own parser says what is wrong.
        transaction = transaction_of(request)
        if only_reads(transaction):
            if is_serializable(request):
                return None

            def read(view: View, revisions: Revisions) -> tuple[rpc_pb2.TxnResponse, int]:
                return read_transaction(request, transaction, self._buffered_bytes, view, revisions), revisions.latest

            return self._node.read_keyspace(read, deadline), self._answered
        if has_ranges(transaction):
            return None  # The handler checks that the disks have space for its history.
        respond, needs_room = partial(self._respond, request, deadline), has_puts(transaction)
        return self._begin(
            CommandKind.TRANSACTION, encode(transaction), deadline, request_id, respond, needs_room=needs_room
        )

    def _begin(
        self,
        kind: CommandKind,
        value: bytes,
        deadline: float,
        request_id: RequestId | None,
        respond: Callable[[Effect], bytes | Begun],
        *,
        needs_room: bool = True,
    ) -> Begun:
        """Apply a command, and respond by its effect."""
        keyspace = self._node.keyspace
        kept = None if request_id is None else partial(keyspace.kept, kind, value, deadline, request_id)
        return keyspace.begin(kind, value, deadline, request_id, needs_room=needs_room), partial(_finish, respond, kept)

    def _respond_short(self, short: ShortTransaction, message: bytes, deadline: float, effect: Effect) -> bytes | Begun:
        revision, (succeeds,), puts, _ = effect
        if None in (short.success if succeeds else short.failure) or self._node.users.is_enabled:
            return self._respond(rpc_pb2.TxnRequest.FromString(message), deadline, effect)
        return frame(puts_response(self._headers.alone(revision), revision, succeeds, puts))

    def _respond(self, request: rpc_pb2.TxnRequest, deadline: float, effect: Effect) -> bytes | Begun:
        """Read the keys for the response, if the branch that was taken shows any."""
        if self._node.users.is_enabled:
            raise withheld()  # The caller is anonymous. Even the branch tells of keys.
        if not shows_keys(request, effect):
            return self._framed(response_without_keys(request, effect), effect.revision)
        report = partial(transaction_response, request=request, effect=effect, buffered_bytes=self._buffered_bytes)
        response = self._node.report(report, deadline)
        return asyncio.ensure_future(response), partial(self._framed, revision=effect.revision)

    def _answered(self, result: tuple[rpc_pb2.TxnResponse, int]) -> bytes:
        if self._node.users.is_enabled:
            raise enabled_meanwhile()
        return self._framed(*result)

    def _framed(self, response: _Response, revision: int) -> bytes:
        return frame(self._headed(response, revision).SerializeToString())


def _finish(
    respond: Callable[[Effect], bytes | Begun],
    kept: Callable[[], Awaitable[WriteResult]] | None,
    result: WriteResult | None,
) -> bytes | Begun:
    """Respond by the effect of a command. `kept` reads its result if it was applied before."""
    if result is None and kept is not None:
        return asyncio.ensure_future(kept()), partial(_finish, respond, None)
    return respond(effect_of(seen(result)))
