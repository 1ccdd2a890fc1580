"""Ranges, puts, deletes and transactions of etcd's API. Their handlers don't need an asyncio task.

`KvOperations._write` handles puts, deletes and writing transactions. The exception is a single-key delete without
`prev_kv` or a request id: `delete_key` uses a shorter command for it, and also serves `Unlock`.
"""

from functools import partial
from typing import Final

from meteora.config import HIGHEST_MAX_REQUEST_BYTES, MAX_KEY_BYTES
from meteora.errors import InvalidRequest
from meteora.features import LEVEL_OF_REVISIONS
from meteora.node.node import Node
from meteora.node.requests.keyspace_changes import seen
from meteora.rpc.host import Parts
from meteora.server.requests.etcd_errors import REASONS, REASONS_OF_PUT, EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.services.etcd.answers import Report, effect_of, ensure_effect_of, read_keys, read_transaction
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.lease_access import ensure_may_write_keys_of, leases_of
from meteora.server.services.etcd.requests import delete_of, put_of, query_of, transaction_of
from meteora.state.keyspace.effects import Effect
from meteora.state.keyspace.lease_commands import MAX_TTL_SECONDS
from meteora.state.keyspace.query import Query
from meteora.state.keyspace.transaction import Compare, Delete, Put, Read, Transaction, alone, parts_of

CONDITION_BYTES: Final = 6 * MAX_KEY_BYTES
"""Upper bound on the bytes by which a conditional put may exceed the request limit.

An update under a lock names five keys.
"""

GRANT_KEY: Final = b"meteora-grant"
"""Metadata key that makes the node grant a write's lease before the write. Its value is the TTL in seconds."""

_ONE_DELETED: Final = b"\x10\x01"
"""The field `deleted` of a `DeleteRangeResponse` with the value 1."""


class KvOperations:
    """The Range, Put, DeleteRange and Txn methods of `etcdserverpb.KV` on one node."""

    def __init__(
        self, node: Node, cluster_id: int, max_request_bytes: int, buffered_bytes: int, max_operations: int
    ) -> None:
        self.node = node
        self.headers = Headers(node, cluster_id)
        self.buffered_bytes = buffered_bytes
        self._max_request_bytes = max_request_bytes
        self._max_operations = max_operations

    async def read(self, message: bytes, request: Request) -> bytes | Parts:
        """Read a range at the latest or an earlier revision."""
        query = request.subject = query_of(message)
        await request.admit_read((query.key, query.end), serializable=query.is_serializable)
        request.authorize()
        read = partial(read_keys, query, self.buffered_bytes)
        answer = await self.node.read_keyspace(
            read, request.deadline, serializable=query.is_serializable, client=request.client
        )
        request.recheck()
        return self.headers.encoded(answer)

    async def put(self, message: bytes, request: Request) -> bytes | Parts:
        """Set a key."""
        put = put_of(message)
        transaction = request.subject = alone(put)
        if len(message) > self._max_request_bytes:
            raise EtcdError(Reason.REQUEST_TOO_LARGE)
        return await self._write(request, transaction, put, at_once=True)

    async def delete(self, message: bytes, request: Request) -> bytes | Parts:
        """Delete keys."""
        delete = delete_of(message)
        transaction = request.subject = alone(delete)
        if delete.end or delete.shows_previous or request.request_id() is not None:
            return await self._write(request, transaction, delete, at_once=not delete.end)
        effect = await delete_key(self.node, delete.key, request)
        return self.headers.alone(effect.revision) + (_ONE_DELETED if effect.changes else b"")

    def checked(self, message: bytes, request: Request) -> Transaction:
        """Return the transaction of an encoded `TxnRequest`, if it is within the limits."""
        transaction = request.subject = transaction_of(message, self._max_operations)
        if len(message) > self._max_request_bytes:
            self._ensure_conditional_put(transaction, len(message))
        return transaction

    async def transact(self, message: bytes | Transaction, request: Request) -> bytes | Parts:
        """Run a transaction atomically. `message` is an encoded `TxnRequest` or the result of `checked`."""
        transaction = self.checked(message, request) if isinstance(message, bytes) else message
        parts = parts_of(transaction)
        if changes := [each for each in parts if isinstance(each, (Put, Delete))]:
            deletes_range = any(isinstance(each, Delete) and each.end for each in changes)
            return await self._write(request, transaction, None, at_once=not deletes_range)
        request.is_audited = False
        queries = [each.query for each in parts if isinstance(each, Read) and each.query]
        serializable = _are_serializable(queries)
        compared = [(each.key, each.end) for each in parts if isinstance(each, Compare)]
        await request.admit_read(*compared, *[(each.key, each.end) for each in queries], serializable=serializable)
        request.authorize()
        read = partial(read_transaction, transaction, self.buffered_bytes)
        answer = await self.node.read_keyspace(read, request.deadline, serializable=serializable, client=request.client)
        request.recheck()
        return self.headers.encoded(answer)

    async def _write(
        self, request: Request, transaction: Transaction, single: Put | Delete | None, *, at_once: bool
    ) -> bytes | Parts:
        """Check and apply a write, and return its response. `single` is the operation of a put or delete request.

        A write that deletes a range is not queued `at_once`, because the node may read that range first.
        """
        node, deadline, request_id = self.node, request.deadline, request.request_id()
        await request.admit_write(is_retry=request_id is not None and request_id.retry, at_once=at_once)
        request.authorize()
        leases = [] if request.caller().has_full_access else leases_of(transaction)
        if leases:
            await ensure_may_write_keys_of(node, request, leases)
            request.recheck()

        if isinstance(single, Put) and request_id is None and _is_plain(single):
            # A plain put has a shorter log command with the same effect.
            node.feature_level.ensure(LEVEL_OF_REVISIONS)
            result = seen(await node.put(single.key, single.value, deadline, request.client))
            request.revision = result.revision
            if not single.shows_previous:
                return self.headers.alone(result.revision)
            effect = Effect(result.revision, (True,), 1, (0,))
        else:
            if GRANT_KEY in request.metadata:
                self._grant(transaction, request)
            applied = await node.keyspace.transact(
                transaction, deadline, request_id, request.client, uses_reserve=request.uses_reserve
            )
            if applied is None and request_id is not None:
                applied = await node.keyspace.kept(transaction, deadline, request_id)
            result = seen(applied)
            effect = effect_of(result, REASONS_OF_PUT if isinstance(single, Put) else REASONS)
            if not result.index:
                ensure_effect_of(transaction, effect)
            request.note_effect(effect)
            if isinstance(single, Put) and not single.shows_previous:
                return self.headers.alone(effect.revision)

        # Even the branch that a transaction took reveals something about its keys.
        if single is None or single.shows_previous:
            request.recheck_applied()
        report = Report(transaction, effect, result.replaced, self.buffered_bytes)
        query = report.answer if single is None else report.single_response
        answer = node.report_now(query)
        if answer is None:
            answer = await node.report(query, deadline, request.client)
        return self.headers.encoded(answer)

    def _grant(self, transaction: Transaction, request: Request) -> None:
        """Try to queue the grant of the first lease that a write names, ahead of that write."""
        text, leases = request.metadata[GRANT_KEY], leases_of(transaction)
        if not leases:
            return
        if not text.isdigit():
            raise InvalidRequest("meteora-grant must be a time to live in whole seconds")
        if len(text) > len(str(MAX_TTL_SECONDS)) or int(text) > MAX_TTL_SECONDS:
            raise EtcdError(Reason.TTL_TOO_LARGE)
        ttl_seconds = max(int(text), self.node.min_lease_seconds)
        self.node.keyspace.begin_grant(leases[0], ttl_seconds, request.deadline, request.client)

    def _ensure_conditional_put(self, transaction: Transaction, size_bytes: int) -> None:
        """Reject an oversized transaction, unless the excess is small and its success branch is one nonempty put.

        The value of each put must still be within the request limit.
        """
        put = transaction.success[0] if len(transaction.success) == 1 else None
        # The write must stay small enough for a member to forward.
        max_bytes = min(self._max_request_bytes + CONDITION_BYTES, HIGHEST_MAX_REQUEST_BYTES + MAX_KEY_BYTES // 2)
        if not (isinstance(put, Put) and put.value and size_bytes <= max_bytes):
            raise EtcdError(Reason.REQUEST_TOO_LARGE)
        if any(isinstance(each, Put) and len(each.value) > self._max_request_bytes for each in parts_of(transaction)):
            raise EtcdError(Reason.REQUEST_TOO_LARGE)


async def delete_key(node: Node, key: bytes, request: Request) -> Effect:
    """Authorize and apply the delete of one key. The caller must have set `request.subject` to that delete."""
    await request.admit_write(at_once=True)
    request.authorize()
    node.feature_level.ensure(LEVEL_OF_REVISIONS)
    result = seen(await node.delete(key, request.deadline, request.client))
    effect = Effect(result.revision, (True,), 1 if result.replaced is None else 0, (0,))
    request.note_effect(effect)
    return effect


def _are_serializable(queries: list[Query]) -> bool:
    """Return whether a transaction may read stale data: it has range reads, and all are serializable."""
    return bool(queries) and all(each.is_serializable for each in queries)


def _is_plain(put: Put) -> bool:
    return not (put.lease or put.keeps_value or put.keeps_lease)
