"""Commands that copy another multi-version store, such as etcd, into the keyspace.

The copy starts with the keys at one revision of the source. Each key keeps its revisions and its version. All later
revisions are then replayed one by one. Revisions therefore match in both stores, and remain valid for clients that
switch over.

Numbers are big-endian. The value of `COPY_KEYS` is the revision (u64), then for each key: mod revision, create revision
and version (u64 each), lease (i64), key length and value length (u32 each), key, value. The value of `COPY_REVISIONS`
is the first revision (u64), then for each revision a length (u32) and a transaction.
"""

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple, TypeVar

from meteora.errors import Corruption
from meteora.state.keyspace.transaction import Delete, Put, Transaction, decode, encode, may_change_twice

_REVISION: Final = struct.Struct(">Q")
_PAIR: Final = struct.Struct(">QQQqII")
_LENGTH: Final = struct.Struct(">I")


class CopiedPair(NamedTuple):
    """A key-value pair with its metadata from the source store."""

    key: bytes
    value: bytes
    mod_revision: int
    create_revision: int
    version: int
    lease: int


class CopiedKeys(NamedTuple):
    """Some or all keys of the source store at one revision."""

    revision: int
    pairs: tuple[CopiedPair, ...]

    def problem(self) -> str:
        """Return why the keys are invalid, or an empty string if they are valid."""
        for each in self.pairs:
            if not each.key or each.version < 1 or not 1 <= each.create_revision <= each.mod_revision <= self.revision:
                return (
                    f"key {each.key[:50]!r} is empty, or its version or revisions are invalid at revision "
                    f"{self.revision}"
                )
        return "" if self.revision > 0 else "the store's revision must be above 0"

    def encode(self) -> bytes:
        """Return the command's value."""
        return _REVISION.pack(self.revision) + b"".join(
            _PAIR.pack(mod, create, version, lease, len(key), len(value)) + key + value
            for key, value, mod, create, version, lease in self.pairs
        )


class CopiedRevisions(NamedTuple):
    """The changes of successive revisions of another store."""

    first_revision: int
    transactions: tuple[Transaction, ...]
    """One transaction per revision, with unconditional puts and deletes of single keys."""

    def problem(self) -> str:
        """Return why the revisions are invalid, or an empty string if they are valid."""
        for compares, changes, others in self.transactions:
            are_plain = all(isinstance(each, Put) or (isinstance(each, Delete) and not each.end) for each in changes)
            if compares or others or not are_plain or may_change_twice(Transaction((), changes, ())):
                return "a revision must change only single keys, each at most once"
        return ""

    def encode(self) -> bytes:
        """Return the command's value."""
        encoded = (encode(each) for each in self.transactions)
        return _REVISION.pack(self.first_revision) + b"".join(_LENGTH.pack(len(each)) + each for each in encoded)


_Copied = TypeVar("_Copied", CopiedKeys, CopiedRevisions)


def decode_copied_keys(value: bytes) -> CopiedKeys:
    """Return the keys in a command. Raises `Corruption`."""
    try:
        (revision,) = _REVISION.unpack_from(value)
        pairs = tuple(_pairs(value))
    except struct.error as error:
        raise Corruption(f"copied keys can't be read: {error}") from error
    return _checked(CopiedKeys(revision, pairs))


def _pairs(value: bytes) -> Iterator[CopiedPair]:
    offset = _REVISION.size
    while offset < len(value):
        mod_revision, create_revision, version, lease, key_bytes, value_bytes = _PAIR.unpack_from(value, offset)
        key_end = offset + _PAIR.size + key_bytes
        end = key_end + value_bytes
        if end > len(value):
            raise struct.error("the data is truncated")
        key = value[offset + _PAIR.size : key_end]
        yield CopiedPair(key, value[key_end:end], mod_revision, create_revision, version, lease)
        offset = end


def decode_copied_revisions(value: bytes) -> CopiedRevisions:
    """Return the revisions in a command. Raises `Corruption`."""
    transactions = []
    try:
        (first_revision,) = _REVISION.unpack_from(value)
        offset = _REVISION.size
        while offset < len(value):
            (length,) = _LENGTH.unpack_from(value, offset)
            offset += _LENGTH.size
            transactions.append(decode(value[offset : offset + length]))
            offset += length
    except struct.error as error:
        raise Corruption(f"copied revisions can't be read: {error}") from error
    return _checked(CopiedRevisions(first_revision, tuple(transactions)))


def _checked(copied: _Copied) -> _Copied:
    """Return `copied`, or raise `Corruption` if it is invalid."""
    if problem := copied.problem():
        raise Corruption(problem)
    return copied
