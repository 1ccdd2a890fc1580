"""etcd's requests as queries and transactions on the keyspace, with all checks that need no state.

Pure. Raises `EtcdError`, `TooCostly`, or protobuf's `DecodeError`.
"""

from typing import Final

from meteora.errors import TooCostly
from meteora.pb.etcd import rpc_pb2
from meteora.server.requests.etcd_errors import EtcdError, Reason
from meteora.server.services.fields import Fields, Unusual, parsed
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
_DESCEND: Final = 2
_VALUE: Final = 3

_FIRST_TARGET_FIELD: Final = 4
"""The field of a compare with the number for target 0. Those of the other targets follow."""

_COUNT: Final = 100
"""Our own target, far from those that etcd may add."""

# As in `meteora.state.command`: half the time of a class's own constructor.
_new = tuple.__new__


def query_of(message: bytes) -> Query:
    """Return the query of an encoded `RangeRequest`."""
    return parsed(message, _query, rpc_pb2.RangeRequest)


def put_of(message: bytes) -> Put:
    """Return the operation of an encoded `PutRequest`."""
    return parsed(message, _put, rpc_pb2.PutRequest)


def delete_of(message: bytes) -> Delete:
    """Return the operation of an encoded `DeleteRangeRequest`."""
    return parsed(message, _delete, rpc_pb2.DeleteRangeRequest)


def transaction_of(message: bytes) -> Transaction:
    """Return the transaction of an encoded `TxnRequest`."""
    return parsed(message, _whole_transaction, rpc_pb2.TxnRequest)


def _query(fields: Fields) -> Query:
    key = end = b""
    numbers = [0] * 14
    while field := fields.next():
        fields.once(field)
        if field == 1:
            key = fields.text()
        elif field == 2:
            end = fields.text()
        elif field < len(numbers):
            numbers[field] = fields.enum() if field in (5, 6) else fields.number()
        else:
            raise Unusual
    _ensure_key(key)
    limit, revision, direction, order = numbers[3], numbers[4], numbers[5], numbers[6]
    if direction > _DESCEND or order >= len(_ORDERS):
        raise EtcdError(Reason.INVALID_SORT_OPTION)
    is_serializable, keys_only, count_only = numbers[7] != 0, numbers[8] != 0, numbers[9] != 0
    return _new(
        Query,
        (
            key,
            end,
            max(revision, 0),
            max(limit, 0),
            _ORDERS[order],
            direction == _DESCEND,
            keys_only,
            count_only,
            numbers[10],
            numbers[11],
            numbers[12],
            numbers[13],
            is_serializable,
        ),
    )


def _put(fields: Fields) -> Put:
    key = value = b""
    lease = 0
    shows_previous = keeps_value = keeps_lease = False
    while field := fields.next():
        fields.once(field)
        if field == 1:
            key = fields.text()
        elif field == 2:
            value = fields.text()
        elif field == 3:
            lease = fields.number()
        elif field == 4:
            shows_previous = fields.number() != 0
        elif field == 5:
            keeps_value = fields.number() != 0
        elif field == 6:
            keeps_lease = fields.number() != 0
        else:
            raise Unusual
    _ensure_key(key)
    if (keeps_value and value) or (keeps_lease and lease):
        raise EtcdError(Reason.VALUE_PROVIDED if keeps_value and value else Reason.LEASE_PROVIDED)
    return _new(Put, (key, value, lease, keeps_value, keeps_lease, shows_previous))


def _delete(fields: Fields) -> Delete:
    key = end = b""
    shows_previous = False
    while field := fields.next():
        fields.once(field)
        if field == 1:
            key = fields.text()
        elif field == 2:
            end = fields.text()
        elif field == 3:
            shows_previous = fields.number() != 0
        else:
            raise Unusual
    _ensure_key(key)
    return _new(Delete, (key, end, shows_previous))


def _compare(fields: Fields) -> Compare:
    key = end = value = b""
    relation = target = number = given = 0
    while field := fields.next():
        is_given = 0 <= field - _FIRST_TARGET_FIELD < len(_TARGETS) or field - _FIRST_TARGET_FIELD == _COUNT
        fields.once(_FIRST_TARGET_FIELD if is_given else field)
        if is_given:
            given = field - _FIRST_TARGET_FIELD
            value, number = (fields.text(), 0) if given == _VALUE else (b"", fields.number())
        elif field == 1:
            relation = fields.enum()
        elif field == 2:
            target = fields.enum()
        elif field == 3:
            key = fields.text()
        elif field == 64:
            end = fields.text()
        else:
            raise Unusual
    _ensure_key(key)
    # As in etcd, an unknown enum counts as 0, and a value for another target is ignored.
    relation = relation if relation < len(_RELATIONS) else 0
    if target == _COUNT:
        number = number if given == _COUNT else 0
        return _new(Compare, (Target.COUNT, _RELATIONS[relation], key, end or key + b"\x00", number, b""))
    target = target if target < len(_TARGETS) else 0
    if given != target:
        value, number = b"", 0
    return _new(Compare, (_TARGETS[target], _RELATIONS[relation], key, end, number, value))


def _whole_transaction(fields: Fields) -> Transaction:
    parser = _TransactionParser()
    transaction = parser.transaction(fields, MAX_OPERATIONS)
    if parser.parts > MAX_RANGES and len(Reach(transaction).ranges) > MAX_RANGES:
        raise TooCostly(f"too many operations in txn request: at most {MAX_RANGES} compare or delete a range")
    if may_change_twice(transaction):
        raise EtcdError(Reason.DUPLICATE_KEY)
    return transaction


class _TransactionParser:
    """Reads one transaction with those within it, and stops at their limits."""

    def __init__(self) -> None:
        self.parts = 0

    def transaction(self, fields: Fields, max_operations: int) -> Transaction:
        compares: list[Fields] = []
        success: list[Fields] = []
        failure: list[Fields] = []
        longest = 0
        while field := fields.next():
            if field > 3:
                raise Unusual
            parts = compares if field == 1 else success if field == 2 else failure
            parts.append(fields.message())
            longest = max(longest, len(parts))
            if longest > max_operations:
                raise EtcdError(Reason.TOO_MANY_OPERATIONS)
            self.parts += 1
        if self.parts > MAX_PARTS:
            raise TooCostly(f"too many operations in txn request: at most {MAX_PARTS} with nested ones and compares")
        left = max_operations - longest
        return _new(
            Transaction,
            (
                tuple(_compare(each) for each in compares),
                tuple(self._operation(each, left) for each in success),
                tuple(self._operation(each, left) for each in failure),
            ),
        )

    def _operation(self, fields: Fields, max_operations: int) -> Operation:
        field = fields.next()
        if not field:
            raise EtcdError(Reason.KEY_NOT_FOUND)
        inner = fields.message()
        if fields.next():
            raise Unusual
        if field == 1:
            query = _query(inner)
            return _new(Read, (query.revision, query))
        if field == 2:
            return _put(inner)
        if field == 3:
            return _delete(inner)
        if field == 4:
            return self.transaction(inner, max_operations)
        raise Unusual


def _ensure_key(key: bytes) -> None:
    if not key:
        raise EtcdError(Reason.KEY_NOT_PROVIDED)
