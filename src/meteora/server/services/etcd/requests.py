"""etcd's requests as queries and transactions on the keyspace, with all checks that need no state.

Pure. Raises `EtcdError`, `TooCostly`, or protobuf's `DecodeError`.
"""

from typing import Any, Final

from meteora.errors import TooCostly
from meteora.pb.etcd import rpc_pb2
from meteora.server.requests.deep_transactions import parse_transaction
from meteora.server.requests.etcd_errors import EtcdError, Reason
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.transaction import (
    Compare,
    Delete,
    Operation,
    Put,
    Reach,
    Read,
    Relation,
    Target,
    Transaction,
    may_change_twice,
)

MAX_OPERATIONS: Final = 128
"""In a transaction: the longest of its compares and branches. A transaction within it may have what that leaves."""

MAX_PARTS: Final = 5_000
"""Compares and operations of a transaction and of all transactions within it: the event loop checks and applies them.

64 transactions of 64 operations fit, the most that etcd takes on two levels."""

MAX_RANGES: Final = 3 * MAX_OPERATIONS
"""Ranges that they compare or delete: as many as without nesting. Each is a scan that later writes wait for."""

# etcd's enums have the numbers of ours.
_ORDERS: Final = list(Order)
_TARGETS: Final = [each for each in Target if each <= Target.LEASE]
_RELATIONS: Final = list(Relation)
_TARGET_FIELDS: Final = ["version", "create_revision", "mod_revision", "value", "lease"]
"""The field of a compare for each of these targets."""

_DESCEND: Final = rpc_pb2.RangeRequest.DESCEND
_VALUE: Final = rpc_pb2.Compare.VALUE
_COUNT: Final = rpc_pb2.Compare.COUNT

# As in `meteora.state.command`: half the time of a class's own constructor.
_new = tuple.__new__


def query_of(message: rpc_pb2.RangeRequest) -> Query:
    """Return the query of a range request."""
    key, direction, order = _key_of(message), message.sort_order, message.sort_target
    if not (0 <= direction <= _DESCEND and 0 <= order < len(_ORDERS)):
        raise EtcdError(Reason.INVALID_SORT_OPTION)
    return _new(
        Query,
        (
            key,
            message.range_end,
            max(message.revision, 0),
            max(message.limit, 0),
            _ORDERS[order],
            direction == _DESCEND,
            message.keys_only,
            message.count_only,
            message.min_mod_revision,
            message.max_mod_revision,
            message.min_create_revision,
            message.max_create_revision,
            message.serializable,
        ),
    )


def put_of(message: rpc_pb2.PutRequest) -> Put:
    """Return the operation of a put request."""
    key, value, lease = _key_of(message), message.value, message.lease
    keeps_value, keeps_lease = message.ignore_value, message.ignore_lease
    if (keeps_value and value) or (keeps_lease and lease):
        raise EtcdError(Reason.VALUE_PROVIDED if keeps_value and value else Reason.LEASE_PROVIDED)
    return _new(Put, (key, value, lease, keeps_value, keeps_lease, message.prev_kv))


def delete_of(message: rpc_pb2.DeleteRangeRequest) -> Delete:
    """Return the operation of a delete request."""
    return _new(Delete, (_key_of(message), message.range_end, message.prev_kv))


def _compare_of(message: rpc_pb2.Compare) -> Compare:
    key, end, result, target = _key_of(message), message.range_end, message.result, message.target
    # As in etcd, an unknown enum counts as 0, and a value for another target is ignored.
    relation = _RELATIONS[result if 0 <= result < len(_RELATIONS) else 0]
    if target == _COUNT:
        return _new(Compare, (Target.COUNT, relation, key, end or key + b"\x00", message.count, b""))
    if target == _VALUE:
        return _new(Compare, (Target.VALUE, relation, key, end, 0, message.value))
    position = target if 0 <= target < len(_TARGETS) else 0
    return _new(Compare, (_TARGETS[position], relation, key, end, getattr(message, _TARGET_FIELDS[position]), b""))


def transaction_of(message: rpc_pb2.TxnRequest) -> Transaction:
    """Return the transaction of a request."""
    parser = _TransactionParser()
    transaction = parser.transaction(message, MAX_OPERATIONS)
    if parser.parts > MAX_RANGES and len(Reach(transaction).ranges) > MAX_RANGES:
        raise TooCostly(f"too many operations in txn request: at most {MAX_RANGES} compare or delete a range")
    if may_change_twice(transaction):
        raise EtcdError(Reason.DUPLICATE_KEY)
    return transaction


class _TransactionParser:
    """Reads one transaction with those within it, and stops at their limits."""

    def __init__(self) -> None:
        self.parts = 0

    def transaction(self, message: rpc_pb2.TxnRequest, max_operations: int) -> Transaction:
        compares, success, failure = message.compare, message.success, message.failure
        compare_count, success_count, failure_count = len(compares), len(success), len(failure)
        left = max_operations - max(compare_count, success_count, failure_count)
        if left < 0:
            raise EtcdError(Reason.TOO_MANY_OPERATIONS)
        self.parts += compare_count + success_count + failure_count
        if self.parts > MAX_PARTS:
            raise TooCostly(f"too many operations in txn request: at most {MAX_PARTS} with nested ones and compares")
        # Iterating over a field of protobuf takes three times as long as indexing it.
        return _new(
            Transaction,
            (
                tuple(_compare_of(compares[at]) for at in range(compare_count)),
                tuple(self._operation(success[at], left) for at in range(success_count)),
                tuple(self._operation(failure[at], left) for at in range(failure_count)),
            ),
        )

    def _operation(self, message: rpc_pb2.RequestOp, max_operations: int) -> Operation:
        kind = message.WhichOneof("request")
        if kind == "request_put":
            return put_of(message.request_put)
        if kind == "request_range":
            query = query_of(message.request_range)
            return _new(Read, (query.revision, query))
        if kind == "request_delete_range":
            return delete_of(message.request_delete_range)
        if kind == "request_txn":
            nested: Any = message.request_txn
            return self.transaction(parse_transaction(nested) if isinstance(nested, bytes) else nested, max_operations)
        raise EtcdError(Reason.KEY_NOT_FOUND)


def _key_of(message: Any) -> bytes:
    key: bytes = message.key
    if not key:
        raise EtcdError(Reason.KEY_NOT_PROVIDED)
    return key
