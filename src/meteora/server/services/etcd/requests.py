"""etcd's requests as queries and transactions on the keyspace; all checks that need no state.

Pure. Raises `EtcdError` or `TooCostly`.
"""

from collections.abc import Iterator
from itertools import count
from typing import Final

from meteora.errors import TooCostly
from meteora.pb.etcd import rpc_pb2
from meteora.server.services.etcd.errors import EtcdError, Reason
from meteora.state.keyspace.reads import Order, Query
from meteora.state.keyspace.transaction import (
    Compare,
    Delete,
    Operation,
    Put,
    Read,
    Relation,
    Target,
    Transaction,
    may_change_twice,
    ranges_of,
)

MAX_OPERATIONS: Final = 128
"""In a transaction: the longest of its compares and branches. A transaction within it may have what that leaves."""

MAX_PARTS: Final = 5_000
"""Compares and operations of a transaction and of all transactions within it: the event loop checks and applies them.

64 transactions of 64 operations fit, the most that etcd takes on two levels."""

MAX_RANGES: Final = 3 * MAX_OPERATIONS
"""Ranges that they compare or delete: as many as without nesting. Each is a scan that later writes wait for."""

_ORDERS: Final = {
    rpc_pb2.RangeRequest.KEY: Order.KEY,
    rpc_pb2.RangeRequest.VERSION: Order.VERSION,
    rpc_pb2.RangeRequest.CREATE: Order.CREATE_REVISION,
    rpc_pb2.RangeRequest.MOD: Order.MOD_REVISION,
    rpc_pb2.RangeRequest.VALUE: Order.VALUE,
}
_SORT_ORDERS: Final = frozenset(rpc_pb2.RangeRequest.SortOrder.values())
_TARGETS: Final = {
    rpc_pb2.Compare.VERSION: (Target.VERSION, "version"),
    rpc_pb2.Compare.CREATE: (Target.CREATE_REVISION, "create_revision"),
    rpc_pb2.Compare.MOD: (Target.MOD_REVISION, "mod_revision"),
    rpc_pb2.Compare.VALUE: (Target.VALUE, "value"),
    rpc_pb2.Compare.LEASE: (Target.LEASE, "lease"),
}
_RELATIONS: Final = {
    rpc_pb2.Compare.EQUAL: Relation.EQUAL,
    rpc_pb2.Compare.GREATER: Relation.GREATER,
    rpc_pb2.Compare.LESS: Relation.LESS,
    rpc_pb2.Compare.NOT_EQUAL: Relation.NOT_EQUAL,
}


def query_of(request: rpc_pb2.RangeRequest) -> Query:
    """The query of a range request."""
    _ensure_key(request.key)
    order = _ORDERS.get(request.sort_target)
    if order is None or request.sort_order not in _SORT_ORDERS:
        raise EtcdError(Reason.INVALID_SORT_OPTION)
    return Query(
        request.key,
        request.range_end,
        max(request.revision, 0),
        max(request.limit, 0),
        order,
        request.sort_order == rpc_pb2.RangeRequest.DESCEND,
        request.keys_only,
        request.count_only,
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    )


def put_of(request: rpc_pb2.PutRequest) -> Put:
    """The operation of a put request."""
    _ensure_key(request.key)
    if request.ignore_value and request.value:
        raise EtcdError(Reason.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise EtcdError(Reason.LEASE_PROVIDED)
    return Put(request.key, request.value, request.lease, request.ignore_value, request.ignore_lease)


def delete_of(request: rpc_pb2.DeleteRangeRequest) -> Delete:
    """The operation of a delete request."""
    _ensure_key(request.key)
    return Delete(request.key, request.range_end)


def transaction_of(request: rpc_pb2.TxnRequest) -> Transaction:
    """The transaction of a request."""
    parts = count(1)
    transaction = _transaction(request, MAX_OPERATIONS, parts)
    if next(parts) > MAX_RANGES and sum(1 for _ in ranges_of(transaction)) > MAX_RANGES:
        raise TooCostly(f"too many operations in txn request: at most {MAX_RANGES} compare or delete a range")
    if may_change_twice(transaction):
        raise EtcdError(Reason.DUPLICATE_KEY)
    return transaction


def alone(operation: Operation) -> Transaction:
    """The transaction that does one thing."""
    return Transaction((), (operation,), ())


def _transaction(request: rpc_pb2.TxnRequest, max_operations: int, parts: Iterator[int]) -> Transaction:
    longest = max(len(request.compare), len(request.success), len(request.failure))
    if longest > max_operations:
        raise EtcdError(Reason.TOO_MANY_OPERATIONS)
    for _ in range(len(request.compare) + len(request.success) + len(request.failure)):
        if next(parts) > MAX_PARTS:
            raise TooCostly(f"too many operations in txn request: at most {MAX_PARTS} with nested ones and compares")
    compares = tuple(map(_compare, request.compare))
    left = max_operations - longest
    success, failure = (
        tuple(_operation(each, left, parts) for each in ops) for ops in (request.success, request.failure)
    )
    return Transaction(compares, success, failure)


def _compare(request: rpc_pb2.Compare) -> Compare:
    _ensure_key(request.key)
    target, field = _TARGETS.get(request.target, _TARGETS[rpc_pb2.Compare.VERSION])
    relation = _RELATIONS.get(request.result, Relation.EQUAL)
    # A value for another target is ignored.
    given = getattr(request, field) if request.WhichOneof("target_union") == field else None
    if target is Target.VALUE:
        return Compare(target, relation, request.key, request.range_end, value=given or b"")
    return Compare(target, relation, request.key, request.range_end, number=given or 0)


def _operation(request: rpc_pb2.RequestOp, max_operations: int, parts: Iterator[int]) -> Operation:
    match request.WhichOneof("request"):
        case "request_range":
            return Read(query_of(request.request_range).revision)
        case "request_put":
            return put_of(request.request_put)
        case "request_delete_range":
            return delete_of(request.request_delete_range)
        case "request_txn":
            return _transaction(request.request_txn, max_operations, parts)
    raise EtcdError(Reason.KEY_NOT_FOUND)


def is_serializable(request: rpc_pb2.TxnRequest) -> bool:
    """Return whether every range in a transaction that only reads may be stale."""
    return all(
        is_serializable(each.request_txn) if each.HasField("request_txn") else each.request_range.serializable
        for each in (*request.success, *request.failure)
    )


def _ensure_key(key: bytes) -> None:
    if not key:
        raise EtcdError(Reason.KEY_NOT_PROVIDED)
