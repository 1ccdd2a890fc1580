"""The keyspace record formats, all in the state's single column family. Numbers are big-endian.

Two puts and a delete of the key `k` leave these records. `3="y"` is the version created by revision 3, with its value.

                     after put k x       after put k y         after delete k
                     (revision 2)        (revision 3)          (revision 4)
    v k              2="x"               3="y"
    r 2, 0           k: none -> 2="x"    k: none -> 2="x"      k: none -> 2="x"
    r 3, 0                               k: 2="x" -> 3="y"     k: 2="x" -> 3="y"
    r 4, 0                                                     k: 3="y" -> deleted
    d k, 4                                                     change 0

A get reads `v`. A watch scans `r` forwards. A read at revision 2 walks back: `d` points to the change at revision 4,
whose old version points to the change at revision 3, which holds `2="x"`. The record kinds are:

    v key                    latest version: a header, then the value
    r revision, number       change record: consecutive changes, starting at this position in this revision
    d escaped key, revision  deletion marker: the position of the deleting change in the revision
    b mod revision, key      large value (above `INLINE_BYTES`); its version holds only a header
    g revision, key          garbage record: the mod revision of the large value that the revision replaced or deleted
    l lease                  lease: TTL, recorded remaining TTL and grant index (see `Lease`)
    a lease, key             attachment of the key to the lease; the value is empty

A header holds its own length, mod revision, create revision, version and skip (see `Version`), and the lease id if
there is one. For a large value, five more bytes hold the value's length and make the header length even. An inline
value is therefore always `record[record[0]:]`.

A change record holds a format byte, the total history bytes up to its end (see `History.size_bytes`), the number of
parts, their lengths, and the parts. A change has three parts: key, new version, old version. The old version is empty
for a new key, and after a full compaction at the change's revision. For a deletion, the new version is the byte 9
followed by the revision.

The length or first byte of a record identifies its format. The exception is `b`, whose format follows from the key's
version. A later release can therefore introduce new formats at a new feature level.

Watches and historical reads must see whole revisions, so they ignore `r` records above the applied revision.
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
"""Record kinds whose keys start with a revision."""

INLINE_BYTES: Final = 1024
"""Maximum bytes of an inline value. A larger value is stored once, separately, because each version is copied into the
history twice: as the new and as the old version.
"""

SKIPPED_VERSIONS: Final = 64
"""Interval between the version numbers that `Version.skip` points to. A power of two."""

MAX_CHANGES_BYTES: Final = 32 * 1024
"""Soft limit on the bytes per change record, because historical reads load whole records."""

_HEADER: Final = struct.Struct(">BQQQQ")
_LEASE: Final = struct.Struct(">q")
_LEASE_RECORD: Final = struct.Struct(">qqQ")
_REVISION: Final = struct.Struct(">Q")
_DELETION: Final = struct.Struct(">BQ")
_POSITION: Final = struct.Struct(">QI")
_COUNT: Final = struct.Struct(">I")
_CHANGES: Final = struct.Struct(">BQI")
_FORMAT: Final = 1
_APART_BYTES: Final = 5

MOD_REVISION_AT: Final = 1
CREATE_REVISION_AT: Final = 9
VERSION_AT: Final = 17
NUMBER_BYTES: Final = 8
"""Offsets and width of the numbers in a version header. Their bytes sort in numeric order."""

HEADER_BYTES: Final = _HEADER.size
LEASED_HEADER_BYTES: Final = HEADER_BYTES + _LEASE.size
_DELETION_BYTES: Final = _DELETION.size

# Twice as fast as the class constructor (see `meteora.state.command`).
_new = tuple.__new__

_pack_header: Final = _HEADER.pack
_unpack_header: Final = _HEADER.unpack_from
_pack_revision: Final = _REVISION.pack
_pack_count: Final = _COUNT.pack
_pack_deletion: Final = _DELETION.pack


class Version(NamedTuple):
    """One version of a key, without its value."""

    mod_revision: int
    """The revision that wrote this version."""
    create_revision: int
    """The revision at which the key was last created."""
    version: int
    """The version number since the key was last created, starting at 1."""
    skip: int
    """The mod revision of the latest older version whose number is a multiple of `SKIPPED_VERSIONS`, or 0 if none is
    known.
    """
    lease: int
    """The id of the lease that the key is attached to, or 0 if none."""
    apart_bytes: int = 0
    """Bytes of a separately stored value, or 0 if the value is inline."""

    @property
    def is_apart(self) -> bool:
        """Whether the value is stored in a separate record."""
        return self.apart_bytes > 0

    def encode(self, value: bytes = b"") -> bytes:
        """Return the version's record, including `value` if it is inline."""
        return _header(*self) + (b"" if self.is_apart else value)


def _header(mod_revision: int, create_revision: int, version: int, skip: int, lease: int, apart_bytes: int) -> bytes:  # noqa: PLR0917  the fields of `Version`
    length = (LEASED_HEADER_BYTES if lease else HEADER_BYTES) + (_APART_BYTES if apart_bytes else 0)
    header = _pack_header(length, mod_revision, create_revision, version, skip)
    if lease:
        header += _LEASE.pack(lease)
    return header + apart_bytes.to_bytes(_APART_BYTES) if apart_bytes else header


def next_version(old: bytes | None, revision: int, lease: int, value: bytes) -> bytes:
    """Return the record of the version after `old`, or of a first version. A large value is not included."""
    create_revision, version, skip = revision, 0, 0
    if old is not None:
        _, mod_revision, create_revision, version, skip = _unpack_header(old)
        if not version % SKIPPED_VERSIONS:
            skip = mod_revision
    if len(value) > INLINE_BYTES:
        return _header(revision, create_revision, version + 1, skip, lease, len(value))
    return _header(revision, create_revision, version + 1, skip, lease, 0) + value


def is_inline(record: bytes) -> bool:
    """Return whether a version's value is in its record. Also true for a deletion, which has no value."""
    return record[0] & 1 == 1


def inline_value(record: bytes) -> bytes:
    """Return the value of a version that `is_inline`."""
    return record[record[0] :]


def value_key(key: bytes, record: bytes) -> bytes:
    """Return the record key of a version's large value."""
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
    """Decode a version record. Raises `Corruption`."""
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
    """The stored state of a lease."""

    ttl_seconds: int
    """Seconds that the lease lives after each renewal."""
    remaining_seconds: int = 0
    """Remaining TTL in seconds that a leader recorded for its successor. 0 means the full TTL."""
    granted_at: int = 0
    """The index of the granting entry. It distinguishes this lease from an earlier one with the same id."""

    def encode(self) -> bytes:
        """Encode the lease as a record."""
        return _LEASE_RECORD.pack(*self)


def decode_lease(record: bytes) -> Lease:
    """Decode a lease record. Raises `Corruption`."""
    if len(record) != _LEASE_RECORD.size:
        raise Corruption(f"{record[:50].hex()} is not a lease")
    return Lease(*_LEASE_RECORD.unpack(record))


def lease_key(lease: int) -> bytes:
    """Return the record key of a lease."""
    return LEASES + _LEASE.pack(lease)


def decode_lease_key(record_key: bytes) -> int:
    """Return the lease id in a record key. Raises `Corruption`."""
    if len(record_key) != 1 + _LEASE.size:
        raise Corruption(f"{record_key[:50].hex()} is not a valid lease record key")
    lease: int = _LEASE.unpack_from(record_key, 1)[0]
    return lease


def attached_key(lease: int, key: bytes) -> bytes:
    """Return the key of the record that attaches a key to a lease."""
    return ATTACHED + _LEASE.pack(lease) + key


def attached_range(lease: int) -> tuple[bytes, bytes]:
    """Return the half-open key range of a lease's attachment records."""
    begin = ATTACHED + _LEASE.pack(lease)
    return begin, (int.from_bytes(begin) + 1).to_bytes(len(begin))


def decode_attached(record_key: bytes) -> bytes:
    """Return the user key in an attachment record key. Raises `Corruption`."""
    if len(record_key) <= 1 + _LEASE.size:
        raise Corruption(f"{record_key[:50].hex()} is not a valid lease attachment key")
    return record_key[1 + _LEASE.size :]


def decode_owner(record_key: bytes) -> int:
    """Return the lease id in an attachment record key. Raises `Corruption`."""
    decode_attached(record_key)
    return decode_lease_key(record_key[: 1 + _LEASE.size])


def deletion(revision: int) -> bytes:
    """Return the `Change.new` value for a deletion at `revision`."""
    return _pack_deletion(_DELETION_BYTES, revision)


def is_deletion(record: bytes) -> bool:
    """Return whether the new version in a change is a deletion."""
    return record[0] == _DELETION_BYTES


def revision_of(record: bytes) -> int:
    """Return the mod revision of a version, or the revision of a deletion."""
    revision: int = _REVISION.unpack_from(record, 1)[0]
    return revision


def encoded_revision_of(record: bytes) -> bytes:
    """Return the revision of a version or a deletion, as `encode_revision` does."""
    return record[1:9]


class Change(NamedTuple):
    """A change to one key at one revision."""

    key: bytes
    new: bytes
    """The new version, or a deletion."""
    old: bytes
    """The version that the change replaced. Empty if there was none, or if a compaction removed it."""


def latest_key(key: bytes) -> bytes:
    """Return the record key of a key's latest version."""
    return LATEST + key


def latest_range(key: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the record key bounds for the latest versions in a range. `end` must not be empty."""
    return LATEST + key, bytes([LATEST[0] + 1]) if end == FROM_KEY else LATEST + end


def large_key(mod_revision: int, key: bytes) -> bytes:
    """Return the record key of the large value written to `key` at `mod_revision`."""
    return LARGE + _pack_revision(mod_revision) + key


def garbage_key(revision: int, key: bytes) -> bytes:
    """Return the garbage record key for a large value that `revision` replaced or deleted."""
    return b"".join([GARBAGE, _pack_revision(revision), key])


def decode_garbage_key(record_key: bytes) -> bytes:
    """Return the user key in a garbage or large value record key. Raises `Corruption`."""
    if len(record_key) <= 1 + _REVISION.size:
        raise Corruption(f"{record_key[:50].hex()} is not a valid record key for a large value")
    return record_key[1 + _REVISION.size :]


def encode_revision(revision: int) -> bytes:
    """Encode a revision as a record value."""
    return _pack_revision(revision)


def decode_revision(record: bytes) -> int:
    """Decode a revision from a record value. Raises `Corruption`."""
    if len(record) != _REVISION.size:
        raise Corruption(f"{record[:50].hex()} is not a revision")
    revision: int = _REVISION.unpack(record)[0]
    return revision


def deleted_key(key: bytes, revision: int) -> bytes:
    """Return the record key of the marker for a key's deletion at `revision`."""
    return b"".join([escaped(key), b"\x00\x00", _pack_revision(revision)])


def deleted_prefix(key: bytes) -> bytes:
    """Return the prefix of a key's deletion markers. The escaping preserves key order for arbitrary bytes."""
    return escaped(key) + b"\x00\x00"


def deleted_range(key: bytes, end: bytes) -> tuple[bytes, bytes]:
    """Return the record key bounds for the deletion markers in a range. `end` must not be empty."""
    return escaped(key), bytes([DELETED[0] + 1]) if end == FROM_KEY else escaped(end)


def escaped(key: bytes) -> bytes:
    """Return the lower bound of the deletion markers for `key` and all greater keys."""
    return DELETED + key.replace(b"\x00", b"\x00\xff")


def decode_deleted(record_key: bytes) -> tuple[bytes, int]:
    """Return the key and the revision of a deletion marker. Raises `Corruption`."""
    body, revision = record_key[1 : -_REVISION.size], record_key[-_REVISION.size :]
    if not body.endswith(b"\x00\x00") or len(revision) != _REVISION.size:
        raise Corruption(f"{record_key[:50].hex()} is not a valid deletion marker")
    return body[:-2].replace(b"\x00\xff", b"\x00"), _REVISION.unpack(revision)[0]


def is_ahead(record_key: bytes, latest: bytes) -> bool:
    """Return whether a record is staged history beyond `latest`, a revision from `encode_revision`."""
    kind = record_key[:1]
    if kind == DELETED:
        return record_key[-len(latest) :] > latest
    return kind in _FROM_REVISION and record_key[1 : 1 + len(latest)] > latest


def encode_number(number: int) -> bytes:
    """Encode a change's position within its revision as a record value."""
    return _pack_count(number)


def decode_number(record: bytes) -> int:
    """Decode a change's position within its revision. Raises `Corruption`."""
    if len(record) != _COUNT.size:
        raise Corruption(f"{record[:50].hex()} is not a valid change number")
    number: int = _COUNT.unpack(record)[0]
    return number


def changes_key(revision: int, number: int) -> bytes:
    """Return the key of the change record that starts at position `number` of `revision`."""
    return CHANGES + _POSITION.pack(revision, number)


def decode_changes_key(record_key: bytes) -> tuple[int, int]:
    """Return the revision and the position in a change record key. Raises `Corruption`."""
    if len(record_key) != 1 + _POSITION.size:
        raise Corruption(f"{record_key[:50].hex()} is not a valid change record key")
    revision, number = _POSITION.unpack_from(record_key, 1)
    return revision, number


def check_record(record_key: bytes, record: bytes) -> bool:
    """Return whether this is a keyspace record. Raises `Corruption` if it is one but fails a basic format check."""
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
    """Encode a change record from a flat list of (key, new, old) triples."""
    count = len(parts)
    return struct.pack(f">BQ{count + 1}I", _FORMAT, history_bytes, count, *map(len, parts)) + b"".join(parts)


def decode_history_bytes(record: bytes) -> int:
    """Return the total history bytes up to the end of a change record. Raises `Corruption`."""
    _lengths(record)
    history_bytes: int = _CHANGES.unpack_from(record)[1]
    return history_bytes


def decode_changes(record: bytes) -> Iterator[Change]:
    """Yield the changes in a record. Raises `Corruption`."""
    lengths = _lengths(record)
    offset = _CHANGES.size + len(lengths) * _COUNT.size
    for position in range(0, len(lengths), 3):
        key_end = offset + lengths[position]
        new_end = key_end + lengths[position + 1]
        end = new_end + lengths[position + 2]
        yield _new(Change, (record[offset:key_end], record[key_end:new_end], record[new_end:end]))
        offset = end


def replaced_in(record: bytes, key: bytes, revision: int) -> bytes | None:
    """Return the version of `key` that `revision` replaced or deleted, or None if the record lacks that change.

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
    """Validate a change record and return the lengths of its parts."""
    if len(record) >= _CHANGES.size:
        form, _, count = _CHANGES.unpack_from(record)
        begin = _CHANGES.size + count * _COUNT.size
        if form == _FORMAT and count % 3 == 0 and begin <= len(record):
            lengths = struct.unpack_from(f">{count}I", record, _CHANGES.size)
            if begin + sum(lengths) == len(record):
                return lengths
    raise Corruption(f"{record[:50].hex()} is not a change record that this release can read")
