"""The records of the keyspace, in the state's one column family. Numbers are big-endian.

Two puts and a delete of the key `k` leave these records. `3="y"` is the version that revision 3 made, with its value.

                     after put k x       after put k y         after delete k
                     (revision 2)        (revision 3)          (revision 4)
    v k              2="x"               3="y"
    r 2, 0           k: none -> 2="x"    k: none -> 2="x"      k: none -> 2="x"
    r 3, 0                               k: 2="x" -> 3="y"     k: 2="x" -> 3="y"
    r 4, 0                                                     k: 3="y" -> deleted
    d k, 4                                                     change 0

A get reads `v`. A watch reads `r` forwards. A read at revision 2 goes back: `d` leads to the change of revision 4,
whose old version leads to that of revision 3, which has `2="x"`. These are all kinds of records:

    v key                    the latest version: a header, then the value
    r revision, number       changes in their order, beginning with this one of this revision
    d escaped key, revision  the number of the change that deleted the key then
    b mod revision, key      a value above `INLINE_BYTES`; its version is a header alone
    g revision, key          the mod revision of the large value that was replaced or deleted then
    l lease                  its time to live, what was recorded of it, and when it was granted (see `Lease`)
    a lease, key             nothing: the key hangs on the lease

A header is its own length, mod revision, create revision, version and skip (see `Version`), and with a lease the
lease's id. Five bytes more, which make the length even, say that the value is apart, and how long it is: so the value
of a version that has it is always `record[record[0]:]`.

A record of changes is its form, the bytes of history up to its end (see `Keyspace.history_bytes`), the number of parts,
their lengths, and the parts. A change is three of them: the key, the new version, the old one. There is no old version
of a new key, nor after a full compaction up to the change. The new version of a deletion is the byte 9 and the
revision.

Each kind of record but `b` tells its form by a length or a first byte, and the version of a key tells that of its `b`.
So a later release can write another form from a new feature level on.

`r` is what watchers and reads of the past need, so a revision stays whole: a reader ignores records above the revision
that the state has applied.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from meteora.errors import Corruption
from meteora.state.keyspace.transaction import FROM_KEY

LATEST: Final = b"v"
CHANGES: Final = b"r"
DELETED: Final = b"d"
LARGE: Final = b"b"
GARBAGE: Final = b"g"
LEASES: Final = b"l"
ATTACHED: Final = b"a"

_FROM_REVISION: Final = frozenset({CHANGES, GARBAGE, LARGE})
"""Records whose keys begin with a revision."""

INLINE_BYTES: Final = 1024
"""A longer value is stored once, apart from its version: each version is written twice more, as new and as old."""

SKIPPED_VERSIONS: Final = 64
"""A power of two. A read of the past goes back this many versions in one step."""

MAX_CHANGES_BYTES: Final = 32 * 1024
"""Bytes in one record of changes, and the change that exceeds them: a read of the past reads whole records."""

_HEADER: Final = struct.Struct(">BQQQQ")
_LEASE: Final = struct.Struct(">q")
_LEASE_RECORD: Final = struct.Struct(">qqQ")
_REVISION: Final = struct.Struct(">Q")
_DELETION: Final = struct.Struct(">BQ")
_POSITION: Final = struct.Struct(">QI")
_COUNT: Final = struct.Struct(">I")
_CHANGES: Final = struct.Struct(">BQI")
_FORM: Final = 1
_APART_BYTES: Final = 5

MOD_REVISION_AT: Final = 1
CREATE_REVISION_AT: Final = 9
VERSION_AT: Final = 17
NUMBER_BYTES: Final = 8
"""Offsets and length of the numbers in a version's header. Their bytes compare as the numbers do."""

HEADER_BYTES: Final = _HEADER.size
LEASED_HEADER_BYTES: Final = HEADER_BYTES + _LEASE.size
_DELETION_BYTES: Final = _DELETION.size

# As in `meteora.state.command`: half the time of a class's own constructor.
_new = tuple.__new__

_pack_header: Final = _HEADER.pack
_unpack_header: Final = _HEADER.unpack_from
_pack_revision: Final = _REVISION.pack
_pack_count: Final = _COUNT.pack
_pack_deletion: Final = _DELETION.pack


class Version(NamedTuple):
    """One version of a key, without its value."""

    mod_revision: int
    """The revision that made it."""
    create_revision: int
    """The revision that made the first version since the key was last absent."""
    version: int
    """Counts the versions since then, from 1."""
    skip: int
    """The mod revision of the latest older version whose number is a multiple of `SKIPPED_VERSIONS`; 0 if none is."""
    lease: int
    """The id of the lease that the key hangs on; 0 if none."""
    apart_bytes: int = 0
    """The length of a value that is in a record of its own; 0 if it stands behind the header."""

    @property
    def is_apart(self) -> bool:
        """Whether the value is in a record of its own."""
        return self.apart_bytes > 0

    def encode(self, value: bytes = b"") -> bytes:
        """The version's record, with a value that is not apart."""
        return _header(*self) + (b"" if self.is_apart else value)


def _header(mod_revision: int, create_revision: int, version: int, skip: int, lease: int, apart_bytes: int) -> bytes:  # noqa: PLR0917  the fields of `Version`
    length = (LEASED_HEADER_BYTES if lease else HEADER_BYTES) + (_APART_BYTES if apart_bytes else 0)
    header = _pack_header(length, mod_revision, create_revision, version, skip)
    if lease:
        header += _LEASE.pack(lease)
    return header + apart_bytes.to_bytes(_APART_BYTES) if apart_bytes else header


def next_version(old: bytes | None, revision: int, lease: int, value: bytes) -> bytes:
    """Return the record of the version that follows `old`, or of a key's first one. A long value is not in it."""
    create_revision, version, skip = revision, 0, 0
    if old is not None:
        _, mod_revision, create_revision, version, skip = _unpack_header(old)
        if not version % SKIPPED_VERSIONS:
            skip = mod_revision
    if len(value) > INLINE_BYTES:
        return _header(revision, create_revision, version + 1, skip, lease, len(value))
    return _header(revision, create_revision, version + 1, skip, lease, 0) + value


def is_inline(record: bytes) -> bool:
    """Return whether a version's value is in its record. It is true for a deletion, which has none elsewhere."""
    return record[0] & 1 == 1


def inline_value(record: bytes) -> bytes:
    """Return the value of a version that `is_inline`."""
    return record[record[0] :]


def value_key(key: bytes, record: bytes) -> bytes:
    """Return where the value is of a version that is not inline."""
    return b"".join([LARGE, encoded_revision_of(record), key])


def lease_of(record: bytes) -> int:
    """Return the lease of a version; 0 if it has none."""
    return _LEASE.unpack_from(record, HEADER_BYTES)[0] if record[0] >= LEASED_HEADER_BYTES else 0


def apart_bytes_in(record: bytes) -> int:
    """Return `Version.apart_bytes` of a version, or 0 for a deletion, without decoding the rest."""
    if is_inline(record):
        return 0
    size_bytes = 0
    for position in range(record[0] - _APART_BYTES, record[0]):
        size_bytes = size_bytes << 8 | record[position]
    return size_bytes


def apart_bytes_of(value: bytes) -> int:
    """Return `Version.apart_bytes` of a version with this value."""
    return len(value) if len(value) > INLINE_BYTES else 0


def decode_version(record: bytes) -> Version:
    """The version in a record. Raises `Corruption`."""
    try:
        length, mod_revision, create_revision, version, skip = _unpack_header(record)
    except struct.error as error:
        raise Corruption(f"{record[:50].hex()} is not a valid version record") from error
    if length == HEADER_BYTES:
        return _new(Version, (mod_revision, create_revision, version, skip, 0, 0))
    header_bytes = length if length & 1 else length - _APART_BYTES
    if len(record) < length or header_bytes not in {HEADER_BYTES, LEASED_HEADER_BYTES}:
        raise Corruption(f"{record[:50].hex()} is not a valid version record")
    lease = _LEASE.unpack_from(record, HEADER_BYTES)[0] if header_bytes == LEASED_HEADER_BYTES else 0
    apart_bytes = int.from_bytes(record[header_bytes:length])
    return _new(Version, (mod_revision, create_revision, version, skip, lease, apart_bytes))


class Lease(NamedTuple):
    """How long the keys of an owner live without a sign of it."""

    ttl_seconds: int
    """From the last sign on."""
    remaining_seconds: int = 0
    """Remaining time that a leader has recorded for the next one; 0: all of it."""
    granted_at: int = 0
    """The index of the entry that granted it: tells a lease from an earlier one under the same id."""

    def encode(self) -> bytes:
        """The lease's record."""
        return _LEASE_RECORD.pack(*self)


def decode_lease(record: bytes) -> Lease:
    """The lease in a record. Raises `Corruption`."""
    if len(record) != _LEASE_RECORD.size:
        raise Corruption(f"{record[:50].hex()} is not a lease")
    return Lease(*_LEASE_RECORD.unpack(record))


def lease_key(lease: int) -> bytes:
    """Where a lease is."""
    return LEASES + _LEASE.pack(lease)


def decode_lease_key(record_key: bytes) -> int:
    """The id of the lease in a record's key. Raises `Corruption`."""
    if len(record_key) != 1 + _LEASE.size:
        raise Corruption(f"{record_key[:50].hex()} is not a valid lease record key")
    lease: int = _LEASE.unpack_from(record_key, 1)[0]
    return lease


def attached_key(lease: int, key: bytes) -> bytes:
    """Where it says that a key hangs on a lease."""
    return ATTACHED + _LEASE.pack(lease) + key


def attached_range(lease: int) -> tuple[bytes, bytes]:
    """All that says so of one lease: from the first up to, not including, the second."""
    begin = ATTACHED + _LEASE.pack(lease)
    return begin, (int.from_bytes(begin) + 1).to_bytes(len(begin))


def decode_attached(record_key: bytes) -> bytes:
    """The key that hangs on a lease. Raises `Corruption`."""
    if len(record_key) <= 1 + _LEASE.size:
        raise Corruption(f"{record_key[:50].hex()} is not a valid lease attachment key")
    return record_key[1 + _LEASE.size :]


def decode_owner(record_key: bytes) -> int:
    """The lease that a key hangs on, in the same record. Raises `Corruption`."""
    decode_attached(record_key)
    return decode_lease_key(record_key[: 1 + _LEASE.size])


def deletion(revision: int) -> bytes:
    """The new version of a key that a revision deletes."""
    return _pack_deletion(_DELETION_BYTES, revision)


def is_deletion(record: bytes) -> bool:
    """Whether the new version in a change says that the key was deleted."""
    return record[0] == _DELETION_BYTES


def revision_of(record: bytes) -> int:
    """The revision that made a new version, or a deletion."""
    revision: int = _REVISION.unpack_from(record, 1)[0]
    return revision


def encoded_revision_of(record: bytes) -> bytes:
    """Return the revision of a version or a deletion, as `encode_revision` does."""
    return record[1:9]


class Change(NamedTuple):
    """The change of one key by one revision."""

    key: bytes
    new: bytes
    """The new version, or a deletion."""
    old: bytes
    """The version that it replaced; empty if there was none."""


def latest_key(key: bytes) -> bytes:
    """Where the latest version of a key is."""
    return LATEST + key


def latest_range(key: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Where the latest versions are of a range that has an end (see `meteora.state.keyspace.transaction`)."""
    return LATEST + key, bytes([LATEST[0] + 1]) if end == FROM_KEY else LATEST + end


def large_key(mod_revision: int, key: bytes) -> bytes:
    """Where the large value is that a revision gave to a key."""
    return LARGE + _pack_revision(mod_revision) + key


def garbage_key(revision: int, key: bytes) -> bytes:
    """Where it says that a revision replaced or deleted a key's large value."""
    return b"".join([GARBAGE, _pack_revision(revision), key])


def decode_garbage_key(record_key: bytes) -> bytes:
    """The key whose large value was replaced or deleted. Raises `Corruption`."""
    if len(record_key) <= 1 + _REVISION.size:
        raise Corruption(f"{record_key[:50].hex()} is not a valid record key for a large value")
    return record_key[1 + _REVISION.size :]


def encode_revision(revision: int) -> bytes:
    """A revision as a record's value."""
    return _pack_revision(revision)


def decode_revision(record: bytes) -> int:
    """The revision in a record's value. Raises `Corruption`."""
    if len(record) != _REVISION.size:
        raise Corruption(f"{record[:50].hex()} is not a revision")
    revision: int = _REVISION.unpack(record)[0]
    return revision


def deleted_key(key: bytes, revision: int) -> bytes:
    """Where it says that a revision deleted a key."""
    return b"".join([escaped(key), b"\x00\x00", _pack_revision(revision)])


def deleted_prefix(key: bytes) -> bytes:
    """Return the prefix of a key's deletion marks. Their order is that of the keys, for any bytes."""
    return escaped(key) + b"\x00\x00"


def deleted_range(key: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return where the deletion marks are of a range that has an end."""
    return escaped(key), bytes([DELETED[0] + 1]) if end == FROM_KEY else escaped(end)


def escaped(key: bytes) -> bytes:
    """Where the marks of the deletions of a key, and of all keys above it, begin."""
    return DELETED + key.replace(b"\x00", b"\x00\xff")


def decode_deleted(record_key: bytes) -> tuple[bytes, int]:
    """The key and the revision in a mark. Raises `Corruption`."""
    body, revision = record_key[1 : -_REVISION.size], record_key[-_REVISION.size :]
    if not body.endswith(b"\x00\x00") or len(revision) != _REVISION.size:
        raise Corruption(f"{record_key[:50].hex()} is not a valid deletion marker")
    return body[:-2].replace(b"\x00\xff", b"\x00"), _REVISION.unpack(revision)[0]


def is_ahead(record_key: bytes, latest: bytes) -> bool:
    """Return whether a record is of the history after the latest revision, given as `encode_revision` returns it."""
    kind = record_key[:1]
    if kind == DELETED:
        return record_key[-len(latest) :] > latest
    return kind in _FROM_REVISION and record_key[1 : 1 + len(latest)] > latest


def encode_number(number: int) -> bytes:
    """Return the number of a change in its revision as a record's value."""
    return _pack_count(number)


def decode_number(record: bytes) -> int:
    """Return the number of a change in its revision. Raises `Corruption`."""
    if len(record) != _COUNT.size:
        raise Corruption(f"{record[:50].hex()} is not a valid change number")
    number: int = _COUNT.unpack(record)[0]
    return number


def changes_key(revision: int, number: int) -> bytes:
    """Where the changes are that begin with this one of this revision."""
    return CHANGES + _POSITION.pack(revision, number)


def decode_changes_key(record_key: bytes) -> tuple[int, int]:
    """The revision and the number in a key of changes. Raises `Corruption`."""
    if len(record_key) != 1 + _POSITION.size:
        raise Corruption(f"{record_key[:50].hex()} is not a valid change record key")
    revision, number = _POSITION.unpack_from(record_key, 1)
    return revision, number


def check_record(record_key: bytes, record: bytes) -> bool:
    """Whether this is a record of the keyspace. Raises `Corruption` if it is damaged."""
    match record_key[:1]:
        case b"v":
            decode_version(record)
        case b"r":
            decode_changes_key(record_key)
            _lengths(record)
        case b"d":
            decode_deleted(record_key)
            decode_number(record)
        case b"b":
            decode_garbage_key(record_key)
        case b"g":
            decode_garbage_key(record_key)
            decode_revision(record)
        case b"l":
            decode_lease_key(record_key)
            decode_lease(record)
        case b"a":
            decode_attached(record_key)
        case _:
            return False
    return True


def encode_changes(parts: Sequence[bytes], history_bytes: int) -> bytes:
    """The record of changes, given as their parts back to back: key, new, old, key, new, old ..."""
    count = len(parts)
    return struct.pack(f">BQ{count + 1}I", _FORM, history_bytes, count, *map(len, parts)) + b"".join(parts)


def decode_history_bytes(record: bytes) -> int:
    """The bytes of history up to the end of a record of changes. Raises `Corruption`."""
    _lengths(record)
    history_bytes: int = _CHANGES.unpack_from(record)[1]
    return history_bytes


def decode_changes(record: bytes) -> Iterator[Change]:
    """The changes in a record. Raises `Corruption`."""
    lengths = _lengths(record)
    offset = _CHANGES.size + len(lengths) * _COUNT.size
    for position in range(0, len(lengths), 3):
        key_end = offset + lengths[position]
        new_end = key_end + lengths[position + 1]
        end = new_end + lengths[position + 2]
        yield _new(Change, (record[offset:key_end], record[key_end:new_end], record[new_end:end]))
        offset = end


def replaced_in(record: bytes, key: bytes, revision: int) -> bytes | None:
    """The version that a revision replaced or deleted under a key, if a record of changes has that change.

    Raises `Corruption`.
    """
    lengths = _lengths(record)
    offset, key_bytes = _CHANGES.size + len(lengths) * _COUNT.size, len(key)
    for position in range(0, len(lengths), 3):
        key_end = offset + lengths[position]
        new_end = key_end + lengths[position + 1]
        end = new_end + lengths[position + 2]
        is_key = lengths[position] == key_bytes and record.startswith(key, offset)
        if is_key and _REVISION.unpack_from(record, key_end + 1)[0] == revision:
            return record[new_end:end]
        offset = end
    return None


def _lengths(record: bytes) -> tuple[int, ...]:
    """The lengths of the parts in a record of changes."""
    if len(record) >= _CHANGES.size:
        form, _, count = _CHANGES.unpack_from(record)
        begin = _CHANGES.size + count * _COUNT.size
        if form == _FORM and count % 3 == 0 and begin <= len(record):
            lengths = struct.unpack_from(f">{count}I", record, _CHANGES.size)
            if begin + sum(lengths) == len(record):
                return lengths
    raise Corruption(f"{record[:50].hex()} is not a change record that this release can read")
