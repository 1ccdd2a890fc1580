"""Transactions and their log encoding: compares, a success branch and a failure branch.

This module does no I/O. Ranges follow etcd: from `key` up to but excluding `end`. An empty `end` selects only `key`,
and the byte 0 selects all keys from `key` on.

For a read, the log stores only the requested revision, because replicas only need to agree on whether it is readable.
`Read.query` and `shows_previous` affect only the response, and stay on the node that received the request.
"""

import struct
from bisect import bisect_left
from collections.abc import Callable, Iterable
from enum import IntEnum
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

from meteora.errors import Corruption
from meteora.state.keyspace.query import Query

FROM_KEY: Final = b"\x00"
"""The range end that selects all keys from `key` on."""

MAX_DEPTH: Final = 128
"""Maximum nesting depth of transactions."""


class Target(IntEnum):
    """The compared attribute of a key; the numbers are in the log."""

    VERSION = 0
    CREATE_REVISION = 1
    MOD_REVISION = 2
    VALUE = 3
    LEASE = 4
    COUNT = 5
    """The number of keys in the range. The compare must have a range end."""
    LAST_CHANGE = 6
    """The revision that last put or deleted one key. For an absent key it is at least the compacted revision."""


class Relation(IntEnum):
    """The comparison operator. The numbers are stored in the log."""

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


class Compare(NamedTuple):
    """A condition on a key, or on every key of a range."""

    target: Target
    relation: Relation
    key: bytes
    end: bytes = b""
    number: int = 0
    """The operand for all targets except `VALUE`."""
    value: bytes = b""


class Put(NamedTuple):
    """An operation that sets a key's value and lease."""

    key: bytes
    value: bytes = b""
    lease: int = 0
    keeps_value: bool = False
    keeps_lease: bool = False
    shows_previous: bool = False


class Delete(NamedTuple):
    """An operation that deletes a key or a range."""

    key: bytes
    end: bytes = b""
    shows_previous: bool = False


class Read(NamedTuple):
    """An operation that reads at a revision. 0 or less reads the state at that point in the transaction."""

    revision: int = 0
    query: Query | None = None


class Transaction(NamedTuple):
    """A transaction: compares, a success branch and a failure branch."""

    compares: tuple[Compare, ...]
    success: "tuple[Operation, ...]"
    """Operations to run if all compares are true or there are none."""
    failure: "tuple[Operation, ...]"


Operation = Put | Delete | Read | Transaction

_COUNTS: Final = struct.Struct(">III")
_COMPARE: Final = struct.Struct(">BBIIIq")
_PUT: Final = struct.Struct(">BBqII")
_DELETE: Final = struct.Struct(">BII")
_READ: Final = struct.Struct(">Bq")
_PUT_KIND, _DELETE_KIND, _READ_KIND, _TRANSACTION_KIND = range(1, 5)
_KEEPS_VALUE, _KEEPS_LEASE = 1, 2

_TARGETS: Final = list(Target)
_RELATIONS: Final = list(Relation)

# Twice as fast as the class constructor (see `meteora.state.command`).
_new = tuple.__new__


def alone(operation: Operation) -> Transaction:
    """Wrap one operation in an unconditional transaction."""
    return _new(Transaction, ((), (operation,), ()))


Part = Compare | Put | Delete | Read


def parts_of(transaction: Transaction) -> list[Part]:
    """Return the compares and operations of all branches, with those of nested transactions."""
    parts: list[Part] = list(transaction.compares)
    for operation in transaction.success + transaction.failure:
        if isinstance(operation, Transaction):
            parts += parts_of(operation)
        else:
            parts.append(operation)
    return parts


class Reach:
    """The keys and ranges that transactions may compare or change, on any branch."""

    __slots__ = ("deleted_ranges", "has_counts", "has_last_changes", "has_puts", "keys", "ranges", "read_values")

    def __init__(self, transaction: Transaction | None = None) -> None:
        self.keys: list[bytes] = []
        """Single keys that may be compared or changed, possibly with duplicates."""
        self.ranges: list[tuple[bytes, bytes]] = []
        """Ranges that may be compared or deleted."""
        self.deleted_ranges: list[tuple[bytes, bytes]] = []
        self.read_values: list[bytes] = []
        """The `key` of each `keeps_value` put and each less-than or greater-than value compare. Their stored values, of
        any size, may be read.
        """
        self.has_puts = False
        self.has_counts = False
        self.has_last_changes = False
        if transaction is not None:
            self.add(transaction)

    def add(self, transaction: Transaction) -> None:
        """Add the keys of a transaction."""
        for compare in transaction.compares:
            self._add_compare(compare)
        for operation in transaction.success + transaction.failure:
            if isinstance(operation, Put):
                self.has_puts = True
                self.keys.append(operation.key)
                if operation.keeps_value:
                    self.read_values.append(operation.key)
            elif isinstance(operation, Delete):
                self._add_range(operation.key, operation.end)
                if operation.end:
                    self.deleted_ranges.append((operation.key, operation.end))
            elif isinstance(operation, Transaction):
                self.add(operation)

    def _add_compare(self, compare: Compare) -> None:
        self._add_range(compare.key, compare.end)
        if compare.target is Target.COUNT:
            self.has_counts = True
        elif compare.target is Target.LAST_CHANGE:
            self.has_last_changes = True
            # This compare scans the key's deletion markers, and a scan needs its own entry.
            self.ranges.append((compare.key, compare.key + b"\x00"))
        if compare.target is Target.VALUE and compare.relation in (Relation.GREATER, Relation.LESS):
            self.read_values.append(compare.key)

    def _add_range(self, key: bytes, end: bytes) -> None:
        if end:
            self.ranges.append((key, end))
        else:
            self.keys.append(key)


def is_in_range(key: bytes, start: bytes, end: bytes) -> bool:
    """Return whether a range contains a key."""
    if not end:
        return key == start
    return key >= start and (end == FROM_KEY or key < end)


def prefix_range(prefix: bytes) -> tuple[bytes, bytes]:
    """Return the range of all keys that begin with a prefix."""
    kept = prefix.rstrip(b"\xff")
    return prefix or b"\x00", kept[:-1] + bytes([kept[-1] + 1]) if kept else FROM_KEY


def taken(transaction: Transaction, succeeds: Callable[[Transaction], bool]) -> list[Put | Delete | Read]:
    """Return the operations on the chosen branches. Call `succeeds` once per executed transaction, in order."""
    operations: list[Put | Delete | Read] = []
    for operation in transaction.success if succeeds(transaction) else transaction.failure:
        if isinstance(operation, Transaction):
            operations += taken(operation, succeeds)
        else:
            operations.append(operation)
    return operations


def may_change_twice(transaction: Transaction) -> bool:
    """Return whether any branch may put a key twice, or both put and delete it. Two deletes are allowed."""
    try:
        for branch in (transaction.success, transaction.failure):
            # A single put or delete cannot change a key twice.
            if len(branch) > 1 or (branch and isinstance(branch[0], Transaction)):
                _changes_of(branch)
    except _ChangedTwiceError:
        return True
    return False


class _ChangedTwiceError(Exception):
    """Two operations change the same key."""


def _changes_of(operations: "Iterable[Operation]") -> tuple[set[bytes], list[Delete]]:
    """Return the keys that the operations of one branch may put, and their deletes. Raises `_ChangedTwiceError`."""
    puts: dict[bytes, int] = {}
    deletes: list[tuple[Delete, int]] = []
    for position, operation in enumerate(operations):
        if isinstance(operation, Put):
            if puts.setdefault(operation.key, position) != position:
                raise _ChangedTwiceError
        elif isinstance(operation, Delete):
            deletes.append((operation, position))
        elif isinstance(operation, Transaction):
            # Only one of the nested branches runs, so both may change the same keys.
            for keys, ranges in map(_changes_of, (operation.success, operation.failure)):
                if any(puts.setdefault(key, position) != position for key in keys):
                    raise _ChangedTwiceError
                deletes += [(each, position) for each in ranges]
    if puts and deletes:
        _ensure_disjoint(puts, deletes)
    return set(puts), [each for each, _ in deletes]


def _ensure_disjoint(puts: dict[bytes, int], deletes: list[tuple[Delete, int]]) -> None:
    """Raise `_ChangedTwiceError` if a delete covers a key that an operation at another position puts."""
    keys = sorted(puts)
    # Number the groups of adjacent keys that one operation puts. A range whose first and last keys are in different
    # groups spans several operations.
    runs = list(accumulate([puts[one] != puts[other] for one, other in pairwise(keys)], initial=0))
    for (key, end, _), position in deletes:
        first = bisect_left(keys, key)
        last = (len(keys) if end == FROM_KEY else bisect_left(keys, end or key + b"\x00")) - 1
        if first <= last and (puts[keys[first]] != position or runs[first] != runs[last]):
            raise _ChangedTwiceError


def encode(transaction: Transaction) -> bytes:
    """Encode a transaction as a command value."""
    pieces: list[bytes] = []
    _encode(transaction, pieces)
    return b"".join(pieces)


def _encode(transaction: Transaction, pieces: list[bytes]) -> None:
    pieces.append(_COUNTS.pack(len(transaction.compares), len(transaction.success), len(transaction.failure)))
    for target, relation, key, end, number, value in transaction.compares:
        pieces += (_COMPARE.pack(target, relation, len(key), len(end), len(value), number), key, end, value)
    for operation in transaction.success + transaction.failure:
        if isinstance(operation, Put):
            key, value, lease, keeps_value, keeps_lease, _ = operation
            flags = (_KEEPS_VALUE if keeps_value else 0) | (_KEEPS_LEASE if keeps_lease else 0)
            pieces += (_PUT.pack(_PUT_KIND, flags, lease, len(key), len(value)), key, value)
        elif isinstance(operation, Read):
            pieces.append(_READ.pack(_READ_KIND, operation.revision))
        elif isinstance(operation, Delete):
            pieces += (_DELETE.pack(_DELETE_KIND, len(operation.key), len(operation.end)), operation.key, operation.end)
        else:
            pieces.append(bytes([_TRANSACTION_KIND]))
            _encode(operation, pieces)


def decode(data: bytes) -> Transaction:
    """Decode a command value. Raise `Corruption` unless it is exactly one valid transaction."""
    reader = _Reader(data)
    try:
        transaction = reader.transaction(0)
    except (struct.error, ValueError) as error:
        raise Corruption(f"a transaction can't be read: {error}") from error
    if reader.offset != len(data):
        raise Corruption(f"a transaction of {len(data)} bytes has trailing data at byte {reader.offset}")
    return transaction


class _Reader:
    """A transaction decoder."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.offset = 0

    def transaction(self, depth: int) -> Transaction:
        if depth > MAX_DEPTH:
            raise ValueError(f"it is nested more than {MAX_DEPTH} levels deep")
        counts = self._fields(_COUNTS)
        if sum(counts) > len(self._data):
            raise ValueError("it declares more compares and operations than it has bytes")
        compares = tuple([self._compare() for _ in range(counts[0])])
        success = tuple([self._operation(depth) for _ in range(counts[1])])
        failure = tuple([self._operation(depth) for _ in range(counts[2])])
        return _new(Transaction, (compares, success, failure))

    def _compare(self) -> Compare:
        target, relation, key_bytes, end_bytes, value_bytes, number = self._fields(_COMPARE)
        if target >= len(_TARGETS) or relation >= len(_RELATIONS):
            raise ValueError(f"this release does not support compare target {target} with operator {relation}")
        key, end, value = self._bytes(key_bytes), self._bytes(end_bytes), self._bytes(value_bytes)
        if _TARGETS[target] is Target.COUNT and not end:
            raise ValueError("a count compare requires a range")
        if _TARGETS[target] is Target.LAST_CHANGE and end:
            raise ValueError("a last-change compare must not have a range")
        return _new(Compare, (_TARGETS[target], _RELATIONS[relation], key, end, number, value))

    def _operation(self, depth: int) -> Operation:
        kind = self._data[self.offset] if self.offset < len(self._data) else 0
        if kind == _PUT_KIND:
            _, flags, lease, key_bytes, value_bytes = self._fields(_PUT)
            if flags & ~(_KEEPS_VALUE | _KEEPS_LEASE):
                raise ValueError(f"a put has unknown flags {flags}")
            key, value = self._bytes(key_bytes), self._bytes(value_bytes)
            return _new(Put, (key, value, lease, flags & _KEEPS_VALUE != 0, flags & _KEEPS_LEASE != 0, False))
        if kind == _DELETE_KIND:
            _, key_bytes, end_bytes = self._fields(_DELETE)
            return _new(Delete, (self._bytes(key_bytes), self._bytes(end_bytes), False))
        if kind == _READ_KIND:
            return _new(Read, (self._fields(_READ)[1], None))
        if kind == _TRANSACTION_KIND:
            self.offset += 1
            return self.transaction(depth + 1)
        raise ValueError(f"this release does not support operation {kind}")

    def _fields(self, form: struct.Struct) -> tuple[int, ...]:
        fields = form.unpack_from(self._data, self.offset)
        self.offset += form.size
        return fields

    def _bytes(self, count: int) -> bytes:
        start, self.offset = self.offset, self.offset + count
        if self.offset > len(self._data):
            raise ValueError("it is truncated")
        return self._data[start : self.offset]
