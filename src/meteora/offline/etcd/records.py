"""Conversion of an etcd snapshot to state records in key order.

etcd stores changes by revision, whereas a state stores the latest versions by key. A scratch database sorts them, so
the keys need not fit in memory. Leases, users and roles are held in memory, as in a node. The steps:

1. Each change overwrites or deletes its key's version. For a large value, only its position in the file is stored.
2. Each remaining version adds the records for its lease and its large value.
3. The changes of the last revision become the history, because a watch may start there.
4. A scan yields all records, and reads the large values in revision order.
"""

import struct
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from meteora.config import MAX_KEY_BYTES
from meteora.errors import BackupDamaged
from meteora.features import LEVEL_OF_BCRYPT
from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.obstacles import long_key_blocker
from meteora.offline.etcd.origin import Origin
from meteora.offline.etcd.snapshot import Snapshot, check_hash
from meteora.pb.etcd.kv_pb2 import KeyValue
from meteora.state.backup import Header
from meteora.state.checksum import Checkpoint, RollingHash
from meteora.state.keyspace.records import (
    LARGE,
    MAX_CHANGES_BYTES,
    Lease,
    Version,
    apart_bytes_of,
    attached_key,
    changes_key,
    decode_version,
    deletion,
    encode_changes,
    inline_value,
    large_key,
    latest_key,
    latest_range,
    lease_key,
)
from meteora.state.keyspace.store import Revisions
from meteora.state.records import APPLIED_KEY, END, LEVEL_KEY, ROLLING_HASH_KEY, encode_level, encode_position
from meteora.state.users import FROM_KEY, ROOT, Change, Users
from meteora.storage.bulk_writes import SCRATCH, Write, write_all
from meteora.storage.rocks import Rocks
from meteora.storage.snapshot_files import remove

INDEX: Final = 1
TERM: Final = 1
"""The log position of a state converted from etcd. The log starts after this entry."""

_HASHING: Final = (0.0, 0.1)
_READING: Final = (0.1, 0.55)
_LINKING: Final = (0.55, 0.7)
_WRITING: Final = (0.7, 1.0)
"""Typical start and end of each step, as fractions of the total time."""

_PROGRESS_RECORDS: Final = 100
"""Records between progress reports."""

_PLACE: Final = struct.Struct(">QI")


@dataclass(slots=True)
class Contents:
    """A summary of a snapshot."""

    revision: int = 0
    keys: int = 0
    leases: int = 0
    users: int = 0
    roles: int = 0
    is_auth_enabled: bool = False
    has_root_password: bool = False
    orphans: int = 0
    """The number of keys whose lease is missing. etcd would keep them forever, so they are detached from it."""
    header: Header | None = None
    """Where and when Meteora took the snapshot. None if etcd created or modified it, or its hash was not checked."""


class Conversion:
    """The conversion of one snapshot to state records."""

    def __init__(self, bolt: Bolt, on_progress: Callable[[int], object], *, checks_hash: bool) -> None:
        """Open the snapshot. The callback receives the progress, scaled to the file size. Raises `BackupDamaged`."""
        self._bolt = bolt
        self._on_progress = on_progress
        if checks_hash:
            check_hash(bolt, lambda offset: self._report(_HASHING, offset, bolt.size_bytes))
        self._snapshot = Snapshot(bolt)
        # Only the file's hash protects the `meteora` bucket, so ignore the bucket if the hash is unchecked.
        self._origin = Origin.of(bolt) if checks_hash else None
        self.position = (INDEX, TERM) if self._origin is None else self._origin.position
        """The index and the term of the state."""
        self._leases = dict(self._snapshot.leases())
        self._changes = 0
        self._last_revision = 0
        self._last_places = bytearray()
        """The file offsets and lengths of the changes in `_last_revision`."""
        self._written = 0
        self.contents = Contents(leases=len(self._leases), header=self._origin.header if self._origin else None)
        """The snapshot's summary, complete once `records` is exhausted."""

    def records(self, scratch: Path) -> Generator[tuple[bytes, bytes], None, None]:
        """Yield all records in key order. `scratch` is a new directory. Raises `BackupDamaged` or `StorageError`."""
        with closing(Rocks(scratch, SCRATCH)) as database:
            write_all(database, self._versions())
            write_all(database, self._links(database))
            write_all(database, self._history(database))
            write_all(database, self._others())
            for count, (key, record) in enumerate(database.scan(b"", END, fills_cache=False)):
                yield key, self._snapshot.value_at(*_PLACE.unpack(record)) if key[:1] == LARGE else record
                if not count % _PROGRESS_RECORDS:
                    self._report(_WRITING, count, self._written)
        remove(scratch)

    def _versions(self) -> Iterator[Write]:
        for pair, is_deletion, item in self._snapshot.changes():
            if (revision := int.from_bytes(item.key[:8])) != self._last_revision:
                self._last_revision = revision
                self._last_places.clear()
            self._last_places += _PLACE.pack(item.offset, len(item.value))
            if is_deletion:
                yield latest_key(pair.key), None
            else:
                value = pair.value
                version = Version(
                    pair.mod_revision, pair.create_revision, pair.version, 0, pair.lease, apart_bytes_of(value)
                )
                place = _PLACE.pack(item.offset, len(item.value)) if version.is_apart else b""
                yield latest_key(pair.key), version.encode(value) + place
            self._changes += 1
            if not self._changes % _PROGRESS_RECORDS:
                self._report(_READING, self._bolt.walked_bytes, self._bolt.size_bytes)

    def _links(self, database: Rocks) -> Iterator[Write]:
        contents = self.contents
        for record_key, record in database.scan(*latest_range(b"", FROM_KEY), fills_cache=False):
            key, version = record_key[1:], decode_version(record)
            if len(key) > MAX_KEY_BYTES:
                raise BackupDamaged(f"{long_key_blocker(key)}, and save a new snapshot")
            is_orphan = version.lease != 0 and version.lease not in self._leases
            if is_orphan:
                version = version._replace(lease=0)
                contents.orphans += 1
            if is_orphan or version.is_apart:
                yield record_key, version.encode(inline_value(record))
            if version.is_apart:
                yield large_key(version.mod_revision, key), record[-_PLACE.size :]
            if version.lease:
                yield attached_key(version.lease, key), b""
            self._written += 1 + version.is_apart + bool(version.lease)
            contents.keys += 1
            if not contents.keys % _PROGRESS_RECORDS:
                self._report(_LINKING, contents.keys, self._changes)

    def _history(self, database: Rocks) -> Iterator[Write]:
        revision = self._snapshot.revision
        places = self._last_places if self._last_revision == revision else b""
        parts: list[bytes] = []
        first = history_bytes = recorded_bytes = 0
        for count, place in enumerate(_PLACE.iter_unpack(places), 1):
            key = KeyValue.FromString(self._bolt.read(*place)).key
            new = database.get(latest_key(key)) or deletion(revision)
            parts += (key, new, b"")
            history_bytes += len(key) + len(new)
            if history_bytes - recorded_bytes >= MAX_CHANGES_BYTES or count * _PLACE.size == len(places):
                yield changes_key(revision, first), encode_changes(parts, history_bytes)
                parts, first, recorded_bytes = [], count, history_bytes

    def _others(self) -> Iterator[Write]:
        snapshot, contents = self._snapshot, self.contents
        for lease, ttl_seconds in self._leases.items():
            yield lease_key(lease), Lease(ttl_seconds, granted_at=INDEX).encode()
        users = Users()
        change = Change(0, dict(snapshot.users()), dict(snapshot.roles()), enabled=snapshot.is_auth_enabled())
        yield from users.apply(change) or ()
        contents.users, contents.roles, contents.is_auth_enabled = len(users.users), len(users.roles), users.is_enabled
        contents.has_root_password = ROOT in users.users and bool(users.users[ROOT].password_hash)
        revision = contents.revision = snapshot.revision
        index, term = self.position
        yield APPLIED_KEY, encode_position(index, term, LEVEL_OF_BCRYPT, Revisions(revision, revision))
        yield LEVEL_KEY, encode_level(LEVEL_OF_BCRYPT)
        yield ROLLING_HASH_KEY, RollingHash(Checkpoint(index, index, 0)).record()
        if self._origin is not None:
            yield from self._origin.records()

    def _report(self, step: tuple[float, float], done: int, whole: int) -> None:
        begin, end = step
        share = begin + (end - begin) * min(done / max(whole, 1), 1.0)
        self._on_progress(int(share * self._bolt.size_bytes))
