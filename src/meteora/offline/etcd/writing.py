"""Makes a snapshot of etcd from one view of a state. `meteora.offline.etcd.snapshot` describes the buckets.

etcd stores all versions of the keys by revision. The history is in that order already. The versions from before the
history are not, so they go through a sort: each is the latest version of its key, or one that a change has replaced.
Long values are read only when their leaf is written.

The file names no `storageVersion`, so every etcd from 3.4 on takes it. `meteora.offline.etcd.origin` has the rest of
the state.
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
"""etcd's restore fills in the members."""

_ENTRY: Final = struct.Struct(">QI")
"""A version on its way through the sort: its revision, the length of a long value, and the `KeyValue` without that."""

_MIN_AUTH_REVISION: Final = 1 << 40
_MAX_AUTH_REVISION: Final = 1 << 52
"""Bounds for a wrong clock. No etcd counts up to the first. etcd reads a JWT's revision as a float with 53 bits."""

_NUMBER: Final = struct.Struct(">Q")
_revision_key: Final = struct.Struct(">QcQ").pack
_PERMISSION_TYPES: Final = {access: kind for kind, access in ACCESSES.items()}


class SnapshotWriter:
    """The snapshot of one state."""

    def __init__(self, view: View, header: Header, scratch: Scratch) -> None:
        """Raises `Corruption` or `DiskFailure`."""
        revisions = decode_revisions(view.get(APPLIED_KEY))
        self._view = view if revisions and view.get(UNCONVERTED_KEY) is None else UnconvertedView(view)
        # Keys without revisions get those that an upgrade would give them.
        self.revisions = revisions or Revisions(FIRST_REVISION + 1, FIRST_REVISION + 1)
        self.users = Users().load(view.scan(*prefix_range(USERS_PREFIX)))
        self._header = header
        self._older = ExternalSort(scratch)
        """The versions from before the history."""
        compacted = self.revisions.compacted
        first = next(self._changes(compacted), None)
        self._first_recorded = compacted if first and revision_of(first.new) == compacted else compacted + 1
        """The first revision whose changes the history has. A copy or a restore records none of the compacted one."""
        self._bolt = BoltWriter(self._buckets())

    @property
    def size_bytes(self) -> int:
        """The size of the file, once a piece has had any bytes."""
        return self._bolt.size_bytes + DIGEST_BYTES

    def pieces(self) -> Generator[bytes, None, None]:
        """Yield the file, after an empty piece for each short step of the preparation. The last piece is the hash.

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
        """Yield the versions from before the history, a few at a time."""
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
            # etcdutl takes the revision from the last item, to show it and to bump it. No watch sees this deletion.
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
        return revision, b"", _WithLongValue(self._view, pair, apart_bytes) if apart_bytes else pair

    def _leases(self) -> Items:
        # An etcd without checkpoints of leases would renew a lease only to its remaining time, so that is left out.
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


class _WithLongValue:
    """An encoded `KeyValue` whose value is still in the database."""

    __slots__ = ("_pair", "_value_bytes", "_view")

    def __init__(self, view: View, pair: bytes, value_bytes: int) -> None:
        self._view = view
        self._pair = pair
        self._value_bytes = value_bytes

    def __len__(self) -> int:
        # The field's tag, its length in groups of seven bits, and its bytes.
        return len(self._pair) + 1 + (self._value_bytes.bit_length() + 6) // 7 + self._value_bytes

    def __bytes__(self) -> bytes:
        pair = KeyValue.FromString(self._pair)
        (value,) = self._view.get_fixed([large_key(pair.mod_revision, pair.key)])
        if value is None or len(value) != self._value_bytes:
            raise Corruption(f"a value written at revision {pair.mod_revision} is missing or has the wrong length")
        pair.value = value
        return pair.SerializeToString()


def _auth_revision_base(header: Header) -> int:
    """Return a number above each auth revision that an etcd had with this data: the header's time in microseconds.

    etcd rejects a revoked JWT only because its auth revision is lower than the store's. A state lacks etcd's auth
    revision, and a constant would fail at the second rollback.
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
    """Return a user as etcd stores it. etcd finds roles by bisection. It keeps an argon2 hash, and matches nothing."""
    options = auth_pb2.UserAddOptions(no_password=not user.password_hash)
    stored = auth_pb2.User(
        name=name.encode(), password=user.password_hash.encode(), roles=sorted(user.roles), options=options
    )
    return stored.name, stored.SerializeToString()


def _role_item(name: str, role: Role) -> tuple[bytes, bytes]:
    """Return a role as etcd stores it. etcd sorts the empty key last, so a range begins with the first real key."""
    permissions = [
        auth_pb2.Permission(permType=_PERMISSION_TYPES[access], key=key or b"\x00", range_end=range_end)
        for access, key, range_end in sorted(role.permissions, key=lambda each: each.key)
    ]
    return name.encode(), auth_pb2.Role(name=name.encode(), keyPermission=permissions).SerializeToString()
