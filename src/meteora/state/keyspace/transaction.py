"""Transactions as the log has them: compares, and what to do if all of them are true, and if not.

Pure. Ranges are etcd's: from `key` up to, not including, `end`; the one key if `end` is empty; all keys from `key` on
if it is the byte 0.

The log has of a read only the revision that it asks for, because replicas only have to agree whether that can be read.
The node that took the request knows the rest.
"""

import struct
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from itertools import accumulate, pairwise
from typing import Final, NamedTuple, assert_never

from meteora.errors import Corruption
from meteora.state.keyspace.decoded import Decoded

FROM_KEY: Final = b"\x00"
"""The end of a range of all keys from `key` on."""

MAX_DEPTH: Final = 128
"""Transactions within one another: each needs an operation of the one around it."""


class Target(IntEnum):
    """The compared attribute of a key; the numbers are in the log."""

    VERSION = 0
    CREATE_REVISION = 1
    MOD_REVISION = 2
    VALUE = 3
    LEASE = 4


class Relation(IntEnum):
    """How it must stand to what is given; the numbers are in the log."""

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
    """For all targets but `VALUE`."""
    value: bytes = b""


class Put(NamedTuple):
    """Gives a key a value and a lease."""

    key: bytes
    value: bytes = b""
    lease: int = 0
    keeps_value: bool = False
    keeps_lease: bool = False


class Delete(NamedTuple):
    """Deletes the keys of a range."""

    key: bytes
    end: bytes = b""


class Read(NamedTuple):
    """Reads at a revision; 0 or less: as the transaction finds the keys."""

    revision: int = 0


class Transaction(NamedTuple):
    """The operations of one transaction."""

    compares: tuple[Compare, ...]
    success: "tuple[Operation, ...]"
    """Happens if all compares are true, and so if there are none."""
    failure: "tuple[Operation, ...]"


Operation = Put | Delete | Read | Transaction

_COUNTS: Final = struct.Struct(">III")
_COMPARE: Final = struct.Struct(">BBIIIq")
_PUT: Final = struct.Struct(">BBqII")
_DELETE: Final = struct.Struct(">BII")
_READ: Final = struct.Struct(">Bq")
_PUT_KIND, _DELETE_KIND, _READ_KIND, _TRANSACTION_KIND = range(1, 5)
_KEEPS_VALUE, _KEEPS_LEASE = 1, 2

_decoded: Final[Decoded[Transaction]] = Decoded()


def has_ranges(transaction: Transaction) -> bool:
    """Whether it compares or deletes more than single keys, on any branch."""
    return next(ranges_of(transaction), None) is not None


def ranges_of(transaction: Transaction) -> Iterator[tuple[bytes, bytes]]:
    """The ranges that it may compare or delete, but for single keys."""
    for compare in transaction.compares:
        if compare.end:
            yield compare.key, compare.end
    for operation in (*transaction.success, *transaction.failure):
        if isinstance(operation, Transaction):
            yield from ranges_of(operation)
        elif isinstance(operation, Delete) and operation.end:
            yield operation


def is_alone(transaction: Transaction) -> bool:
    """Return whether it needs an entry of its own, because its work can far exceed its length."""
    return has_ranges(transaction) or any(copied_or_ordered(transaction))


def copied_or_ordered(transaction: Transaction) -> Iterator[bytes]:
    """Return the keys whose stored values it may read, however long those are."""
    for compare in transaction.compares:
        if compare.target is Target.VALUE and compare.relation in {Relation.GREATER, Relation.LESS}:
            yield compare.key
    for operation in (*transaction.success, *transaction.failure):
        if isinstance(operation, Transaction):
            yield from copied_or_ordered(operation)
        elif isinstance(operation, Put) and operation.keeps_value:
            yield operation.key


def is_in_range(key: bytes, start: bytes, end: bytes) -> bool:
    """Whether a range has a key."""
    if not end:
        return key == start
    return key >= start and (end == FROM_KEY or key < end)


def taken(transaction: Transaction, succeeds: Callable[[Transaction], bool]) -> Iterator[Put | Delete | Read]:
    """The operations that take place. `succeeds` is asked once for each transaction that does, in their order."""
    for operation in transaction.success if succeeds(transaction) else transaction.failure:
        if isinstance(operation, Transaction):
            yield from taken(operation, succeeds)
        else:
            yield operation


def only_reads(transaction: Transaction) -> bool:
    """Whether it can change nothing, on any branch."""
    for each in (*transaction.success, *transaction.failure):
        if not (isinstance(each, Read) or (isinstance(each, Transaction) and only_reads(each))):
            return False
    return True


def has_puts(transaction: Transaction) -> bool:
    """Whether it may give a key a value, on any branch."""
    for each in (*transaction.success, *transaction.failure):
        if isinstance(each, Put) or (isinstance(each, Transaction) and has_puts(each)):
            return True
    return False


def may_change_twice(transaction: Transaction) -> bool:
    """Whether it may put a key twice, or put and delete it, on any branch. It may delete a key twice."""
    try:
        for branch in (transaction.success, transaction.failure):
            # A put or a delete alone changes no key twice.
            if len(branch) > 1 or (branch and isinstance(branch[0], Transaction)):
                _changes_of(branch)
    except _ChangedTwiceError:
        return True
    return False


class _ChangedTwiceError(Exception):
    """An operation changes a key that another one changes."""


def _changes_of(operations: "Iterable[Operation]") -> tuple[set[bytes], list[Delete]]:
    """Return the keys that the operations of one branch may put, and their deletes. Raises `_ChangedTwiceError`."""
    puts: dict[bytes, int] = {}
    deletes: list[tuple[Delete, int]] = []
    for place, operation in enumerate(operations):
        if isinstance(operation, Put):
            if puts.setdefault(operation.key, place) != place:
                raise _ChangedTwiceError
        elif isinstance(operation, Delete):
            deletes.append((operation, place))
        elif isinstance(operation, Transaction):
            # Only one of its branches takes place, so they may change the same keys.
            for keys, ranges in map(_changes_of, (operation.success, operation.failure)):
                if any(puts.setdefault(key, place) != place for key in keys):
                    raise _ChangedTwiceError
                deletes += [(each, place) for each in ranges]
    if puts and deletes:
        _ensure_apart(puts, deletes)
    return set(puts), [each for each, _ in deletes]


def _ensure_apart(puts: dict[bytes, int], deletes: list[tuple[Delete, int]]) -> None:
    """Raise `_ChangedTwiceError` if a delete has a key that the operation at another place puts."""
    keys = sorted(puts)
    # Neighbouring keys of one operation are a run, so the ends of a range show whether it has keys of several.
    runs = list(accumulate((puts[one] != puts[other] for one, other in pairwise(keys)), initial=0))
    for (key, end), place in deletes:
        first = bisect_left(keys, key)
        last = (len(keys) if end == FROM_KEY else bisect_left(keys, end or key + b"\x00")) - 1
        if first <= last and (puts[keys[first]] != place or runs[first] != runs[last]):
            raise _ChangedTwiceError


def keys_of(transaction: Transaction) -> Iterator[bytes]:
    """The single keys that it may look at or change, some of them twice."""
    for compare in transaction.compares:
        if not compare.end:
            yield compare.key
    for operation in (*transaction.success, *transaction.failure):
        if isinstance(operation, Transaction):
            yield from keys_of(operation)
        elif isinstance(operation, Put) or (isinstance(operation, Delete) and not operation.end):
            yield operation.key


def encode(transaction: Transaction) -> bytes:
    """The value of its command."""
    data = b"".join(_parts(transaction))
    _decoded.remember(data, transaction)
    return data


def _parts(transaction: Transaction) -> Iterator[bytes]:
    yield _COUNTS.pack(len(transaction.compares), len(transaction.success), len(transaction.failure))
    for target, relation, key, end, number, value in transaction.compares:
        yield _COMPARE.pack(target, relation, len(key), len(end), len(value), number) + key + end + value
    for operation in (*transaction.success, *transaction.failure):
        match operation:
            case Put(key, value, lease, keeps_value, keeps_lease):
                flags = keeps_value * _KEEPS_VALUE | keeps_lease * _KEEPS_LEASE
                yield _PUT.pack(_PUT_KIND, flags, lease, len(key), len(value)) + key
                yield value
            case Delete(key, end):
                yield _DELETE.pack(_DELETE_KIND, len(key), len(end)) + key + end
            case Read(revision):
                yield _READ.pack(_READ_KIND, revision)
            case Transaction():
                yield bytes([_TRANSACTION_KIND])
                yield from _parts(operation)
            case _:
                assert_never(operation)


def decode(data: bytes) -> Transaction:
    """The transaction in a command's value. Raises `Corruption` if it is anything but a whole one."""
    known = _decoded.find(data)
    if known is not None:
        return known[1]
    reader = _Reader(data)
    try:
        transaction = reader.transaction(0)
    except (struct.error, ValueError) as error:
        raise Corruption(f"a transaction can't be read: {error}") from error
    if reader.offset != len(data):
        raise Corruption(f"a transaction of {len(data)} bytes ends at {reader.offset}")
    _decoded.remember(data, transaction)
    return transaction


class _Reader:
    """Takes a transaction apart."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.offset = 0

    def transaction(self, depth: int) -> Transaction:
        if depth > MAX_DEPTH:
            raise ValueError(f"more than {MAX_DEPTH} transactions are within one another")
        compares, success, failure = self._fields(_COUNTS)
        if compares + success + failure > len(self._data):
            raise ValueError("it has more parts than bytes")
        return Transaction(
            tuple(self._compare() for _ in range(compares)),
            tuple(self._operation(depth) for _ in range(success)),
            tuple(self._operation(depth) for _ in range(failure)),
        )

    def _compare(self) -> Compare:
        target, relation, key_bytes, end_bytes, value_bytes, number = self._fields(_COMPARE)
        key, end, value = self._bytes(key_bytes), self._bytes(end_bytes), self._bytes(value_bytes)
        return Compare(Target(target), Relation(relation), key, end, number, value)

    def _operation(self, depth: int) -> Operation:
        kind = self._data[self.offset] if self.offset < len(self._data) else 0
        if kind == _PUT_KIND:
            _, flags, lease, key_bytes, value_bytes = self._fields(_PUT)
            if flags & ~(_KEEPS_VALUE | _KEEPS_LEASE):
                raise ValueError(f"a put has the flags {flags}")
            key, value = self._bytes(key_bytes), self._bytes(value_bytes)
            return Put(key, value, lease, bool(flags & _KEEPS_VALUE), bool(flags & _KEEPS_LEASE))
        if kind == _DELETE_KIND:
            _, key_bytes, end_bytes = self._fields(_DELETE)
            return Delete(self._bytes(key_bytes), self._bytes(end_bytes))
        if kind == _READ_KIND:
            return Read(self._fields(_READ)[1])
        if kind == _TRANSACTION_KIND:
            self.offset += 1
            return self.transaction(depth + 1)
        raise ValueError(f"this release knows no operation {kind}")

    def _fields(self, form: struct.Struct) -> tuple[int, ...]:
        fields = form.unpack_from(self._data, self.offset)
        self.offset += form.size
        return fields

    def _bytes(self, count: int) -> bytes:
        start, self.offset = self.offset, self.offset + count
        if self.offset > len(self._data):
            raise ValueError("it ends too early")
        return self._data[start : self.offset]
