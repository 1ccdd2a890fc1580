"""Parses and validates etcd's KV requests, and converts them into queries and transactions.

The functions are pure. They raise `EtcdError`, `TooCostly`, or protobuf's `DecodeError`.
"""

from typing import Final

from meteora.config import DEFAULT_MAX_TXN_OPS
from meteora.errors import TooCostly
from meteora.pb.etcd import rpc_pb2
from meteora.server.requests.etcd_errors import EtcdError, Reason
from meteora.server.services.fields import Fields, NonCanonical, parsed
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

MAX_OPERATIONS: Final = DEFAULT_MAX_TXN_OPS
"""Default maximum length of a transaction's compare, success and failure lists.

A nested transaction's limit is its parent's minus the parent's longest list, capped at `MAX_OPERATIONS - 1`. So raising
`--max-txn-ops` does not allow deeper nesting, which older releases might be unable to apply.
"""

MAX_PARTS: Final = 5_000
"""Limit on a transaction's compares and operations, including nested ones, because the event loop parses them.

Entries past the first `MAX_OPERATIONS` of a list don't count. The limit allows a branch of 64 nested transactions with
64 operations each, which etcd accepts by default.
"""

MAX_RANGES: Final = 3 * MAX_OPERATIONS
"""Maximum ranges that a transaction compares or deletes: as many as fit without nesting by default.

Each range may need a scan that delays later writes.
"""

# These lists are indexed by etcd's enum values.
_ORDERS: Final = list(Order)
_TARGETS: Final = [each for each in Target if each <= Target.LEASE]
_RELATIONS: Final = list(Relation)
_DESCEND: Final = 2
_VALUE: Final = 3

# The field numbers of a `RangeRequest`. Puts and deletes use the same numbers for their keys.
_KEY: Final = 1
_RANGE_END: Final = 2
_LIMIT: Final = 3
_REVISION: Final = 4
_SORT_ORDER: Final = 5
_SORT_TARGET: Final = 6
_SERIALIZABLE: Final = 7
_KEYS_ONLY: Final = 8
_COUNT_ONLY: Final = 9
_MIN_MOD_REVISION: Final = 10
_MAX_MOD_REVISION: Final = 11
_MIN_CREATE_REVISION: Final = 12
_MAX_CREATE_REVISION: Final = 13

_PUT_VALUE: Final = 2
_PUT_LEASE: Final = 3
_PUT_PREV_KV: Final = 4
_PUT_IGNORE_VALUE: Final = 5
_PUT_IGNORE_LEASE: Final = 6
_DELETE_PREV_KV: Final = 3

_TXN_COMPARE: Final = 1
_TXN_SUCCESS: Final = 2
_TXN_FAILURE: Final = 3
_REQUEST_RANGE: Final = 1
_REQUEST_PUT: Final = 2
_REQUEST_DELETE_RANGE: Final = 3
_REQUEST_TXN: Final = 4

_COMPARE_RESULT: Final = 1
_COMPARE_TARGET: Final = 2
_COMPARE_KEY: Final = 3
_COMPARE_RANGE_END: Final = 64
_FIRST_TARGET_FIELD: Final = 4
"""Field number of a compare's operand for target 0. The fields for the other targets follow in order."""

_COUNT: Final = 100
"""Meteora's key-count compare target. Its number is far above etcd's targets, to avoid a future clash."""

# Twice as fast as a `NamedTuple` constructor, as in `meteora.state.command`.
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


def transaction_of(message: bytes, max_operations: int = MAX_OPERATIONS) -> Transaction:
    """Return the transaction of an encoded `TxnRequest`."""
    return parsed(message, lambda fields: _whole_transaction(fields, max_operations), rpc_pb2.TxnRequest)


def _query(fields: Fields) -> Query:
    key = end = b""
    numbers = [0] * (_MAX_CREATE_REVISION + 1)
    while field := fields.next():
        fields.once(field)
        if field == _KEY:
            key = fields.text()
        elif field == _RANGE_END:
            end = fields.text()
        elif field < len(numbers):
            numbers[field] = fields.enum() if field in (_SORT_ORDER, _SORT_TARGET) else fields.number()
        else:
            raise NonCanonical
    _ensure_key(key)
    direction, order = numbers[_SORT_ORDER], numbers[_SORT_TARGET]
    if direction > _DESCEND or order >= len(_ORDERS):
        raise EtcdError(Reason.INVALID_SORT_OPTION)
    return _new(
        Query,
        (
            key,
            end,
            max(numbers[_REVISION], 0),
            max(numbers[_LIMIT], 0),
            _ORDERS[order],
            direction == _DESCEND,
            numbers[_KEYS_ONLY] != 0,
            numbers[_COUNT_ONLY] != 0,
            numbers[_MIN_MOD_REVISION],
            numbers[_MAX_MOD_REVISION],
            numbers[_MIN_CREATE_REVISION],
            numbers[_MAX_CREATE_REVISION],
            numbers[_SERIALIZABLE] != 0,
        ),
    )


def _put(fields: Fields) -> Put:
    key = value = b""
    lease = 0
    shows_previous = keeps_value = keeps_lease = False
    while field := fields.next():
        fields.once(field)
        if field == _KEY:
            key = fields.text()
        elif field == _PUT_VALUE:
            value = fields.text()
        elif field == _PUT_LEASE:
            lease = fields.number()
        elif field == _PUT_PREV_KV:
            shows_previous = fields.number() != 0
        elif field == _PUT_IGNORE_VALUE:
            keeps_value = fields.number() != 0
        elif field == _PUT_IGNORE_LEASE:
            keeps_lease = fields.number() != 0
        else:
            raise NonCanonical
    _ensure_key(key)
    if (keeps_value and value) or (keeps_lease and lease):
        raise EtcdError(Reason.VALUE_PROVIDED if keeps_value and value else Reason.LEASE_PROVIDED)
    return _new(Put, (key, value, lease, keeps_value, keeps_lease, shows_previous))


def _delete(fields: Fields) -> Delete:
    key = end = b""
    shows_previous = False
    while field := fields.next():
        fields.once(field)
        if field == _KEY:
            key = fields.text()
        elif field == _RANGE_END:
            end = fields.text()
        elif field == _DELETE_PREV_KV:
            shows_previous = fields.number() != 0
        else:
            raise NonCanonical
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
        elif field == _COMPARE_RESULT:
            relation = fields.enum()
        elif field == _COMPARE_TARGET:
            target = fields.enum()
        elif field == _COMPARE_KEY:
            key = fields.text()
        elif field == _COMPARE_RANGE_END:
            end = fields.text()
        else:
            raise NonCanonical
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


def _whole_transaction(fields: Fields, max_operations: int) -> Transaction:
    parser = _TransactionParser()
    transaction = parser.transaction(fields, max_operations)
    if parser.parts + parser.extra_parts > MAX_RANGES and len(Reach(transaction).ranges) > MAX_RANGES:
        raise TooCostly(f"too many operations in txn request: at most {MAX_RANGES} may compare or delete a range")
    if may_change_twice(transaction):
        raise EtcdError(Reason.DUPLICATE_KEY)
    return transaction


class _TransactionParser:
    """Parses a transaction and its nested transactions, and enforces their size limits."""

    def __init__(self) -> None:
        self.parts = 0
        self.extra_parts = 0
        """Number of compares and operations past the first `MAX_OPERATIONS` of their list."""

    def transaction(self, fields: Fields, max_operations: int) -> Transaction:
        compares: list[Fields] = []
        success: list[Fields] = []
        failure: list[Fields] = []
        longest = 0
        while field := fields.next():
            if field > _TXN_FAILURE:
                raise NonCanonical
            parts = compares if field == _TXN_COMPARE else success if field == _TXN_SUCCESS else failure
            parts.append(fields.message())
            longest = max(longest, len(parts))
            if longest > max_operations:
                raise EtcdError(Reason.TOO_MANY_OPERATIONS)
            if len(parts) > MAX_OPERATIONS:
                self.extra_parts += 1
            else:
                self.parts += 1
        if self.parts > MAX_PARTS:
            raise TooCostly(
                f"too many operations in txn request: at most {MAX_PARTS}, including nested operations and compares"
            )
        left = min(max_operations - longest, MAX_OPERATIONS - 1)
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
            raise NonCanonical
        if field == _REQUEST_RANGE:
            query = _query(inner)
            return _new(Read, (query.revision, query))
        if field == _REQUEST_PUT:
            return _put(inner)
        if field == _REQUEST_DELETE_RANGE:
            return _delete(inner)
        if field == _REQUEST_TXN:
            return self.transaction(inner, max_operations)
        raise NonCanonical


def _ensure_key(key: bytes) -> None:
    if not key:
        raise EtcdError(Reason.KEY_NOT_PROVIDED)
