"""The content of an etcd snapshot: a bbolt database followed by its SHA-256. `member/snap/db` lacks only the hash.

    key                   revision (u64, big-endian), "_", sub-revision (u64), "t" if tombstone  ->  mvccpb.KeyValue
    meta                  the compacted revision; since 3.6 `storageVersion`
    lease                 id  ->  leasepb.Lease
    alarm                 etcdserverpb.AlarmMember  ->  nothing
    auth                  `authEnabled`
    authUsers, authRoles  name  ->  authpb.User, authpb.Role

These buckets are the same from 3.4 to 3.7. This module ignores the others, such as `members`.

Rule: a user gets no access that etcd would deny, so permissions and passwords that etcd cannot use are dropped. The
exception is an argon2 hash: Meteora wrote it, and etcd replaces it when the password changes.
"""

import hashlib
import re
import struct
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, TypeVar

from google.protobuf.message import DecodeError, Message

from meteora.errors import BackupDamaged
from meteora.offline.etcd.bolt import Bolt, Item, damaged
from meteora.pb.etcd import auth_pb2, lease_pb2, rpc_pb2
from meteora.pb.etcd.kv_pb2 import KeyValue
from meteora.state.backup import DIGEST_BYTES, SEAL_ALIGNMENT_BYTES
from meteora.state.keyspace.lease_commands import MAX_TTL_SECONDS
from meteora.state.users import FROM_KEY, Access, Permission, Role, User

NEWEST_VERSION: Final = (3, 7)
"""The newest supported etcd format. A later release may store data that this reader would miss."""

_HASHED_BYTES: Final = 1 << 20
"""Chunk size for hashing."""

_CHANGE_KEY: Final = re.compile(rb"[\x00-\x7f].{7}_.{8}t?", re.DOTALL)
_REVISION: Final = struct.Struct(">Q")
PUT_KEY_BYTES: Final = 17
_PASSWORD_HASH: Final = re.compile(rb"\$2[abxy]\$\d\d\$[./A-Za-z0-9]{53}|\$argon2id\$[$=,+/A-Za-z0-9]{1,200}")
ACCESSES: Final = {
    auth_pb2.Permission.READ: Access.READ,
    auth_pb2.Permission.WRITE: Access.WRITE,
    auth_pb2.Permission.READWRITE: Access.READWRITE,
}

_Message = TypeVar("_Message", bound=Message)


class KeyChange(NamedTuple):
    """A put or a deletion in the key history."""

    pair: KeyValue
    """The key-value pair after a put. For a deletion, only the key is set."""
    is_deletion: bool
    item: Item


def check_hash(bolt: Bolt, on_progress: Callable[[int], object]) -> None:
    """Raise `BackupDamaged` unless the file ends with its hash. The callback receives the progress in bytes."""
    if bolt.size_bytes % SEAL_ALIGNMENT_BYTES != DIGEST_BYTES:
        raise BackupDamaged(
            "it does not end with the hash that etcdctl snapshot save adds. If it is the member/snap/db file of a "
            "cleanly stopped etcd, use --skip-hash-check"
        )
    digest, end = hashlib.sha256(), bolt.size_bytes - DIGEST_BYTES
    for offset in range(0, end, _HASHED_BYTES):
        digest.update(bolt.read(offset, min(_HASHED_BYTES, end - offset)))
        on_progress(offset)
    if digest.digest() != bolt.read(end, DIGEST_BYTES):
        raise BackupDamaged("its hash does not match: it is corrupt")


class Snapshot:
    """One etcd member's data. Methods raise `BackupDamaged` if they detect corruption or a format that is too new."""

    def __init__(self, bolt: Bolt) -> None:
        self._bolt = bolt
        self.revision = 1
        """The latest revision, valid once `changes` is exhausted."""
        self.compacted_revision = 0
        for key, value, offset in self._bucket(b"meta"):
            if key == b"storageVersion":
                _check_version(value)
            elif key in (b"finishedCompactRev", b"scheduledCompactRev"):
                self.compacted_revision = max(self.compacted_revision, _revision(value, offset))
        # A compaction may have removed the last change, if that was a deletion.
        self.revision = max(self.revision, self.compacted_revision)

    def changes(self) -> Iterator[KeyChange]:
        """Yield the changes that survived compaction, oldest first. A key's last change is its current state."""
        for item in self._bucket(b"key"):
            revision = _revision(item.key, item.offset)
            self.revision = max(self.revision, revision)
            # `etcdutl snapshot restore --bump-revision` leaves a revision without a key.
            if not item.value:
                continue
            pair, is_deletion = _decoded(KeyValue, item), len(item.key) > PUT_KEY_BYTES
            is_put = pair.version >= 1 and 1 <= pair.create_revision <= pair.mod_revision == revision
            if not pair.key or not (is_deletion or is_put):
                raise damaged(item.offset, f"the record for key {pair.key[:50]!r} at revision {revision} is invalid")
            yield KeyChange(pair, is_deletion, item)

    def value_at(self, offset: int, size_bytes: int) -> bytes:
        """Reread the value of a put, given its item's offset and length."""
        return _decoded(KeyValue, Item(b"", self._bolt.read(offset, size_bytes), offset)).value

    def leases(self) -> Iterator[tuple[int, int]]:
        """Yield each lease's id and granted TTL in seconds."""
        for item in self._bucket(b"lease"):
            lease = _decoded(lease_pb2.Lease, item)
            if not lease.ID or item.key != lease.ID.to_bytes(8, signed=True) or not 1 <= lease.TTL <= MAX_TTL_SECONDS:
                raise damaged(item.offset, "a lease has an invalid id or TTL")
            yield lease.ID, lease.TTL

    def alarms(self) -> Iterator[rpc_pb2.AlarmMember]:
        """Yield the active alarms."""
        for item in self._bolt.bucket(b"alarm") or ():
            yield _decoded(rpc_pb2.AlarmMember, item._replace(value=item.key))

    def is_auth_enabled(self) -> bool:
        """Return whether authentication is enabled."""
        is_enabled = False
        for key, value, offset in self._bucket(b"auth"):
            if key == b"authEnabled" and value in (b"\x00", b"\x01"):
                is_enabled = value == b"\x01"
            elif key != b"authRevision":
                # Fail closed: corruption here must not disable authentication.
                raise damaged(offset, "its authentication setting is invalid")
        return is_enabled

    def users(self) -> Iterator[tuple[str, User]]:
        """Yield each user, with its name."""
        for item in self._bucket(b"authUsers"):
            user = _decoded(auth_pb2.User, item)
            has_password = not user.options.no_password and _PASSWORD_HASH.fullmatch(user.password)
            yield _name(item, user.name), User(user.password.decode() if has_password else "", tuple(user.roles))

    def roles(self) -> Iterator[tuple[str, Role]]:
        """Yield each role, with its name."""
        for item in self._bucket(b"authRoles"):
            role = _decoded(auth_pb2.Role, item)
            granted = filter(_grants_access, role.keyPermission)
            permissions = (Permission(ACCESSES[each.permType], each.key, each.range_end) for each in granted)
            yield _name(item, role.name), Role(tuple(permissions))

    def _bucket(self, name: bytes) -> Iterator[Item]:
        items = self._bolt.bucket(name)
        if items is None:
            raise BackupDamaged(f"it has no bucket {name.decode()}: it is corrupt, or another program's database")
        return items


def _check_version(text: bytes) -> None:
    found = re.match(rb"(\d{1,9})\.(\d{1,9})", text)
    if found and (int(found[1]), int(found[2])) > NEWEST_VERSION:
        newest = ".".join(map(str, NEWEST_VERSION))
        raise BackupDamaged(
            f"it was written by etcd {found[0].decode()}, but this release supports formats up to {newest}: copy the "
            "running etcd cluster with meteora import --from-etcd"
        )


def _revision(data: bytes, offset: int) -> int:
    if not _CHANGE_KEY.fullmatch(data):
        raise damaged(offset, f"{data[:50].hex()} is not a valid revision")
    revision: int = _REVISION.unpack_from(data)[0]
    return revision


def _decoded(kind: type[_Message], item: Item) -> _Message:
    try:
        return kind.FromString(item.value)
    except DecodeError as error:
        raise damaged(item.offset, f"a {kind.DESCRIPTOR.name} can't be read") from error


def _name(item: Item, name: bytes) -> str:
    if name != item.key:
        raise damaged(item.offset, "a user or role name does not match its key")
    try:
        return name.decode()
    except UnicodeDecodeError as error:
        raise BackupDamaged(
            f"the name {name[:50]!r} is not UTF-8: delete that user or role in etcd, and save a new snapshot"
        ) from error


def _grants_access(permission: auth_pb2.Permission) -> bool:
    """Return whether a permission covers any key in etcd, which sorts the empty key last."""
    key, end = permission.key, permission.range_end
    return permission.permType in ACCESSES and bool(key) and (end in (b"", FROM_KEY) or key < end)
