"""Ranges, puts, deletes and transactions of etcd's API, each as a function for the fast path.

A put and a delete are transactions of one operation. So `_Write` checks, applies and answers every write.
"""

import asyncio
from functools import partial
from typing import Final

from meteora.config import HIGHEST_MAX_REQUEST_BYTES, MAX_KEY_BYTES
from meteora.features import LEVEL_OF_REVISIONS
from meteora.node.node import Node
from meteora.node.requests.keyspace_changes import seen
from meteora.rpc.host import Step, Wait
from meteora.server.requests.etcd_errors import REASONS, REASONS_OF_PUT, EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.services.etcd.answers import Report, effect_of, ensure_effect_of, read_keys, read_transaction
from meteora.server.services.etcd.headers import Headers
from meteora.server.services.etcd.lease_access import after_lease_check, leader_allows, leases_of
from meteora.server.services.etcd.requests import delete_of, put_of, query_of, transaction_of
from meteora.state.keyspace.effects import Effect
from meteora.state.keyspace.query import Query
from meteora.state.keyspace.ranges import Answer
from meteora.state.keyspace.transaction import Compare, Delete, Put, Read, Transaction, alone, parts_of
from meteora.state.result import WriteResult
from meteora.state.users import Access

CONDITION_BYTES: Final = 6 * MAX_KEY_BYTES
"""Bytes beside the value of a put with conditions. An update under a lock names five keys."""


class KvOperations:
    """The unary methods of `etcdserverpb.KV` on the keys of one node."""

    def __init__(self, node: Node, cluster_id: int, max_request_bytes: int, buffered_bytes: int) -> None:
        self.node = node
        self.headers = Headers(node, cluster_id)
        self.buffered_bytes = buffered_bytes
        self._max_request_bytes = max_request_bytes

    def read(self, message: bytes, request: Request) -> Step:
        """Read keys, as they are or as they were."""
        query = request.subject = query_of(message)
        request.admit_read(query.is_serializable)
        request.ensure_may(Access.READ, query.key, query.end)
        read = partial(read_keys, query, self.buffered_bytes)
        answer = self.node.read_keyspace(read, request.deadline, serializable=query.is_serializable)
        return Wait(answer, partial(self._respond_with_range, request, query))

    def _respond_with_range(self, request: Request, query: Query, answer: Answer) -> Step:
        if request.have_users_changed:
            request.ensure_may(Access.READ, query.key, query.end)
        return self.headers.encoded(answer)

    def put(self, message: bytes, request: Request) -> Step:
        """Give a key a value."""
        put = put_of(message)
        transaction = request.subject = alone(put)
        if len(message) > self._max_request_bytes:
            raise EtcdError(Reason.REQUEST_TOO_LARGE)
        return _Write(self, request, transaction, put).begin()

    def delete(self, message: bytes, request: Request) -> Step:
        """Delete keys."""
        delete = delete_of(message)
        transaction = request.subject = alone(delete)
        return _Write(self, request, transaction, delete).begin()

    def transact(self, message: bytes, request: Request) -> Step:
        """Compare keys, and change or read others at the same instant."""
        transaction = request.subject = transaction_of(message)
        if len(message) > self._max_request_bytes:
            self._ensure_conditional_put(transaction, len(message))
        parts = parts_of(transaction)
        if any(isinstance(each, (Put, Delete)) for each in parts):
            return _Write(self, request, transaction, None).begin()
        request.is_audited = False
        serializable = all(each.query.is_serializable for each in parts if isinstance(each, Read) and each.query)
        request.admit_read(serializable)
        _ensure_may(request, transaction)
        read = partial(read_transaction, transaction, self.buffered_bytes)
        answer = self.node.read_keyspace(read, request.deadline, serializable=serializable)
        return Wait(answer, partial(self._respond_with_reads, request, transaction))

    def _respond_with_reads(self, request: Request, transaction: Transaction, answer: Answer) -> Step:
        if request.have_users_changed:
            _ensure_may(request, transaction)
        return self.headers.encoded(answer)

    def _ensure_conditional_put(self, transaction: Transaction, size_bytes: int) -> None:
        """Reject a long transaction, but let a put with conditions take every value that a plain put does."""
        put = transaction.success[0] if len(transaction.success) == 1 else None
        # A member must be able to forward it.
        max_bytes = min(self._max_request_bytes + CONDITION_BYTES, HIGHEST_MAX_REQUEST_BYTES + MAX_KEY_BYTES // 2)
        if not (isinstance(put, Put) and 0 < len(put.value) <= self._max_request_bytes and size_bytes <= max_bytes):
            raise EtcdError(Reason.REQUEST_TOO_LARGE)


def _ensure_may(request: Request, transaction: Transaction) -> None:
    """Raise as `Request.ensure_may` unless the caller may do all that a transaction names, on any branch."""
    for part in parts_of(transaction):
        if isinstance(part, Put):
            request.ensure_may(Access.READWRITE if part.shows_previous else Access.WRITE, part.key)
        elif isinstance(part, Compare):
            request.ensure_may(Access.READ, part.key, part.end)
        elif isinstance(part, Delete):
            request.ensure_may(Access.READWRITE if part.shows_previous else Access.WRITE, part.key, part.end)
        else:
            assert part.query is not None
            request.ensure_may(Access.READ, part.query.key, part.query.end)


class _Write:
    """One write, from its admission to its response."""

    __slots__ = ("_alone", "_request", "_request_id", "_service", "_transaction")

    def __init__(
        self, service: KvOperations, request: Request, transaction: Transaction, operation: Put | Delete | None
    ) -> None:
        """`operation` is the only one in the transaction, if the client has sent it as a request of its own."""
        self._service = service
        self._request = request
        self._request_id = request.request_id()
        self._transaction = transaction
        self._alone = operation

    def begin(self) -> Step:
        self._request.admit_write(self._request_id is not None and self._request_id.retry)
        self._ensure_may()
        if not self._request.caller().may_everything:
            node, leases = self._service.node, leases_of(self._transaction)
            if leases and not leader_allows(node, self._request, leases):
                return after_lease_check(node, self._request, leases, self._propose_checked)
        return self._propose()

    def _ensure_may(self) -> None:
        _ensure_may(self._request, self._transaction)

    def _propose_checked(self) -> Step:
        if self._request.have_users_changed:
            self._ensure_may()
        return self._propose()

    def _propose(self) -> Step:
        node, deadline, put = self._service.node, self._request.deadline, self._alone
        if isinstance(put, Put) and self._request_id is None and not (put.lease or put.keeps_value or put.keeps_lease):
            # The shorter command does the same.
            node.feature_level.ensure(LEVEL_OF_REVISIONS)
            respond = self._respond_with_previous if put.shows_previous else self._respond_to_plain_put
            return Wait(node.put(put.key, put.value, deadline), respond)
        return Wait(node.keyspace.transact(self._transaction, deadline, self._request_id), self._respond)

    def _respond_to_plain_put(self, result: WriteResult | None) -> Step:
        revision = self._request.revision = seen(result).revision
        return self._service.headers.alone(revision)

    def _respond_with_previous(self, result: WriteResult | None) -> Step:
        applied = seen(result)
        self._request.revision = applied.revision
        return self._report(tuple.__new__(Effect, (applied.revision, (True,), 1, (0,))), applied.replaced)

    def _respond(self, result: WriteResult | None) -> Step:
        service, request, operation = self._service, self._request, self._alone
        node = service.node
        if result is None and self._request_id is not None:
            kept = node.keyspace.kept(self._transaction, request.deadline, self._request_id)
            return Wait(asyncio.ensure_future(kept), self._respond)
        effect = effect_of(result, REASONS_OF_PUT if isinstance(operation, Put) else REASONS)
        if not seen(result).index:
            ensure_effect_of(self._transaction, effect)
        request.note_effect(effect)
        if isinstance(operation, Put) and not operation.shows_previous:
            return service.headers.alone(effect.revision)
        return self._report(effect, seen(result).replaced)

    def _report(self, effect: Effect, replaced: list[bytes | None] | None) -> Step:
        service, request, operation = self._service, self._request, self._alone
        node = service.node
        # Even the branch of a transaction tells of keys.
        if request.have_users_changed and (operation is None or operation.shows_previous):
            request.ensure_may_see_result(self._ensure_may)
        report = Report(self._transaction, effect, replaced, service.buffered_bytes)
        query = report.answer if operation is None else report.answer_alone
        answer = node.report_now(query)
        if answer is None:
            return Wait(asyncio.ensure_future(node.report(query, request.deadline)), service.headers.encoded)
        return service.headers.encoded(answer)
