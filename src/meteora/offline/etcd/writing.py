"""Conversion of a state view to an etcd snapshot. `meteora.offline.etcd.snapshot` describes the buckets.

etcd stores all key versions by revision. The history is already in that order. Versions that predate the history must
be sorted: each is either its key's latest version, or one that a change in the history replaced. Large values are read
only when their leaf is written.

The file has no `storageVersion`, so etcd 3.4 and later accept it. `meteora.offline.etcd.origin` stores the rest of the
state.
"""

import hashlib
import struct
from collections.abc import Generator, Iterator
from contextlib import closing
from datetime import datetime
from functools import partial
from itertools import chain, islice
from typing import Final

from meteora.errors import Corruption
from meteora.offline.etcd import origin
from meteora.offline.etcd.bolt_writer import BoltWriter, Buckets, Items, Value
from meteora.offline.etcd.snapshot import ACCESSES
from meteora.pb.etcd import auth_pb2, lease_pb2
from meteora.pb.etcd.kv_pb2 import KeyValue
from meteora.state.backup import DIGEST_BYTES, Header
from meteora.state.keyspace.reads import PAGE_KEYS, View
from meteora.state.keyspace.records import (
    CHANGES,
    LEASES,
    Change,
    changes_key,
    decode_changes,
    decode_lease,
    decode_lease_key,
    decode_version,
    inline_value,
    is_deletion,
    large_key,
    latest_range,
    revision_of,
)
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import FROM_KEY, prefix_range
from meteora.state.legacy.conversion import FIRST_REVISION, UNCONVERTED_KEY, UnconvertedView
from meteora.state.records import APPLIED_KEY, decode_revisions
from meteora.state.users import USERS_PREFIX, Role, User, Users
from meteora.storage.external_sort import ExternalSort, Scratch

_EMPTY_BUCKETS: Final = (b"alarm", b"cluster", b"members", b"members_removed")
"""Buckets that are written empty. etcd's restore fills in the membership."""

_ENTRY: Final = struct.Struct(">QI")
"""Header of a sort entry: the revision, and the length of a large value. The `KeyValue` follows without that value."""

_MIN_AUTH_REVISION: Final = 1 << 40
_MAX_AUTH_REVISION: Final = 1 << 52
"""Bounds on the clock-derived auth revision, in case the clock is wrong.

etcd's own counter does not reach the minimum in practice. The maximum exists because etcd reads a JWT's revision as a
float64.
"""

_NUMBER: Final = struct.Struct(">Q")
_revision_key: Final = struct.Struct(">QcQ").pack
_PERMISSION_TYPES: Final = {access: kind for kind, access in ACCESSES.items()}


class SnapshotWriter:
    """The snapshot of one state."""

    def __init__(self, view: View, header: Header, scratch: Scratch) -> None:
        """Prepare a snapshot of `view`. Raises `Corruption` or `DiskFailure`."""
        revisions = decode_revisions(view.get(APPLIED_KEY))
        self._view = view if revisions and view.get(UNCONVERTED_KEY) is None else UnconvertedView(view)
        # Keys without revisions get the revision that an upgrade would assign.
        self.revisions = revisions or Revisions(FIRST_REVISION + 1, FIRST_REVISION + 1)
        self.users = Users().load(view.scan(*prefix_range(USERS_PREFIX)))
        self._header = header
        self._older = ExternalSort(scratch)
        """The versions from before the history."""
        compacted = self.revisions.compacted
        first = next(self._changes(compacted), None)
        self._first_recorded = compacted if first and revision_of(first.new) == compacted else compacted + 1
        """The first revision to read from the history, which may lack the changes of the compacted revision."""
        self._bolt = BoltWriter(self._buckets())

    @property
    def size_bytes(self) -> int:
        """The file size, valid once `pieces` has yielded a non-empty chunk."""
        return self._bolt.size_bytes + DIGEST_BYTES

    def pieces(self) -> Generator[bytes, None, None]:
        """Yield the file in chunks, ending with the hash. Each short preparation step yields an empty chunk.

        Raises `Corruption`, `DiskFull` or `DiskFailure`.
        """
        with closing(self._older):
            for entries in self._older_entries():
                for _ in self._older.add(entries):
                    yield b""
            digest = hashlib.sha256()
            for piece in self._bolt.pieces():
                digest.update(piece)
                yield piece
        yield digest.digest()

    def _buckets(self) -> Buckets:
        return {
            **dict.fromkeys(_EMPTY_BUCKETS, tuple),
            b"auth": self._auth,
            b"authRoles": lambda: (_role_item(*each) for each in sorted(self.users.roles.items())),
            b"authUsers": lambda: (_user_item(*each) for each in sorted(self.users.users.items())),
            b"key": self._keys,
            b"lease": self._leases,
            b"meta": self._meta,
            origin.BUCKET: partial(origin.origin_items, self._view, self._header),
        }

    def _older_entries(self) -> Iterator[list[bytes]]:
        """Yield the versions that predate the history, in batches."""
        first = self._first_recorded
        latest = ((key[1:], record) for key, record in self._view.scan(*latest_range(b"", FROM_KEY)))
        replaced = ((key, old) for key, _, old in self._changes(self.revisions.compacted + 1))
        versions = chain(latest, replaced)
        while page := list(islice(versions, PAGE_KEYS)):
            yield [_entry(key, record) for key, record in page if record and revision_of(record) < first]

    def _changes(self, first_revision: int) -> Iterator[Change]:
        for _, record in self._view.scan(CHANGES, changes_key(self.revisions.latest + 1, 0)):
            for change in decode_changes(record):
                if revision_of(change.new) >= first_revision:
                    yield change

    def _keys(self) -> Items:
        last, number = FIRST_REVISION, -1
        for revision, mark, value in chain(map(self._put, self._older), self._history()):
            last, number = revision, number + 1 if revision == last else 0
            yield _revision_key(revision, b"_", number) + mark, value
        if last < self.revisions.latest:
            # etcdutl reads the revision from the last item, to display and to bump it. No watch sees this tombstone.
            yield _revision_key(self.revisions.latest, b"_", 0) + b"t", b""

    def _history(self) -> Iterator[tuple[int, bytes, Value]]:
        for key, new, _ in self._changes(self._first_recorded):
            if is_deletion(new):
                yield revision_of(new), b"t", KeyValue(key=key).SerializeToString()
            else:
                yield self._put(_entry(key, new))

    def _put(self, entry: bytes) -> tuple[int, bytes, Value]:
        revision, apart_bytes = _ENTRY.unpack_from(entry)
        pair = entry[_ENTRY.size :]
        return revision, b"", _WithLargeValue(self._view, pair, apart_bytes) if apart_bytes else pair

    def _leases(self) -> Items:
        # Omit the remaining TTL: without lease checkpoints, etcd would renew the lease only for that duration.
        for key, record in self._view.scan(*prefix_range(LEASES)):
            lease = lease_pb2.Lease(ID=decode_lease_key(key), TTL=decode_lease(record).ttl_seconds)
            yield key[1:], lease.SerializeToString()

    def _auth(self) -> Items:
        yield b"authEnabled", bytes([self.users.is_enabled])
        yield b"authRevision", _NUMBER.pack(_auth_revision_base(self._header) + self.users.revision)

    def _meta(self) -> Items:
        yield b"consistent_index", _NUMBER.pack(1)
        if self.revisions.compacted:
            compacted = _revision_key(self.revisions.compacted, b"_", 0)
            yield b"finishedCompactRev", compacted
            yield b"scheduledCompactRev", compacted


class _WithLargeValue:
    """An encoded `KeyValue` whose value is still in the database."""

    __slots__ = ("_pair", "_value_bytes", "_view")

    def __init__(self, view: View, pair: bytes, value_bytes: int) -> None:
        self._view = view
        self._pair = pair
        self._value_bytes = value_bytes

    def __len__(self) -> int:
        # The field's tag, its varint length, and its bytes.
        return len(self._pair) + 1 + (self._value_bytes.bit_length() + 6) // 7 + self._value_bytes

    def __bytes__(self) -> bytes:
        pair = KeyValue.FromString(self._pair)
        (value,) = self._view.get_fixed([large_key(pair.mod_revision, pair.key)])
        if value is None or len(value) != self._value_bytes:
            raise Corruption(f"a value written at revision {pair.mod_revision} is missing or has the wrong length")
        pair.value = value
        return pair.SerializeToString()


def _auth_revision_base(header: Header) -> int:
    """Return the header's time in microseconds, clamped, so as to exceed etcd's earlier auth revisions for this data.

    etcd rejects a revoked JWT only because its auth revision is lower than the store's. A state does not keep etcd's
    auth revision, and a constant would fail on the second rollback to etcd.
    """
    try:
        microseconds = int(datetime.fromisoformat(header.created_at).timestamp() * 1e6)
    except ValueError:
        microseconds = 0
    return min(max(microseconds, _MIN_AUTH_REVISION), _MAX_AUTH_REVISION)


def _entry(key: bytes, record: bytes) -> bytes:
    mod_revision, create_revision, version, _, lease, apart_bytes = decode_version(record)
    pair = KeyValue(
        key=key,
        create_revision=create_revision,
        mod_revision=mod_revision,
        version=version,
        value=inline_value(record),
        lease=lease,
    )
    return _ENTRY.pack(mod_revision, apart_bytes) + pair.SerializeToString()


def _user_item(name: str, user: User) -> tuple[bytes, bytes]:
    """Encode a user for etcd, which needs sorted roles. etcd keeps an argon2 hash, but no password matches it."""
    options = auth_pb2.UserAddOptions(no_password=not user.password_hash)
    stored = auth_pb2.User(
        name=name.encode(), password=user.password_hash.encode(), roles=sorted(user.roles), options=options
    )
    return stored.name, stored.SerializeToString()


def _role_item(name: str, role: Role) -> tuple[bytes, bytes]:
    """Encode a role for etcd. etcd sorts the empty key last, so it is replaced with the lowest real key."""
    permissions = [
        auth_pb2.Permission(permType=_PERMISSION_TYPES[access], key=key or b"\x00", range_end=range_end)
        for access, key, range_end in sorted(role.permissions, key=lambda each: each.key)
    ]
    return name.encode(), auth_pb2.Role(name=name.encode(), keyPermission=permissions).SerializeToString()
