"""Verification of an etcd snapshot, and key export from one, without a restore."""

import shutil
import struct
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import BinaryIO, Final, NamedTuple

from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.obstacles import Obstacles
from meteora.offline.etcd.origin import Origin
from meteora.offline.etcd.snapshot import Snapshot, check_hash
from meteora.state.backup import Header
from meteora.state.keyspace.lease_reads import LeasedKeys
from meteora.state.keyspace.past import ensure_readable
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import prefix_range
from meteora.state.users import unknown_to_etcd
from meteora.storage.bulk_writes import SCRATCH, Write, write_all
from meteora.storage.open_directory import anonymous_file
from meteora.storage.rocks import Rocks

_KIND: Final = b"k"
_PLACE: Final = struct.Struct(">QI?")
"""A key version's file offset and length, and whether it has a lease."""


class Checked(NamedTuple):
    """A summary of a verified snapshot."""

    revision: int
    changes: int
    """The number of key versions and tombstones."""
    leases: int
    users: int
    roles: int
    is_auth_enabled: bool
    unknown_to_etcd: list[str]
    """The users whose passwords etcd can't check."""
    header: Header | None
    """Where and when Meteora took the snapshot. None unless the file is an unmodified one written by Meteora."""
    obstacles: list[str]
    """Blockers for an in-place migration."""


def verify_snapshot(file: BinaryIO, on_progress: Callable[[int], object]) -> Checked:
    """Verify a seekable snapshot, reporting progress in bytes to the callback.

    This call blocks. Raises `BackupDamaged`.
    """
    bolt = Bolt(file)
    check_hash(bolt, lambda offset: on_progress(offset // 2))
    snapshot, changes = Snapshot(bolt), 0
    obstacles = Obstacles(snapshot)
    for changes, change in enumerate(snapshot.changes(), start=1):
        obstacles.take(change)
        if not changes % 1_000:
            on_progress((bolt.size_bytes + bolt.walked_bytes) // 2)
    users, origin = dict(snapshot.users()), Origin.of(bolt)
    return Checked(
        revision=snapshot.revision,
        changes=changes,
        leases=len(dict(snapshot.leases())),
        users=len(users),
        roles=len(dict(snapshot.roles())),
        is_auth_enabled=snapshot.is_auth_enabled(),
        unknown_to_etcd=unknown_to_etcd(users),
        header=origin.header if origin else None,
        obstacles=list(obstacles),
    )


def values_in_snapshot(
    file: BinaryIO, scratch: Path, prefix: bytes, revision: int, leased: LeasedKeys
) -> Generator[tuple[bytes, bytes], None, None]:
    """Yield the keys and values of a snapshot as `meteora.state.scan.Values` does. `scratch` is a new directory."""
    with seekable(file, scratch) as source, closing(Rocks(scratch, SCRATCH)) as database:
        bolt = Bolt(source)
        check_hash(bolt, lambda _: None)
        snapshot = Snapshot(bolt)
        write_all(database, _places(snapshot, prefix, revision))
        if revision:
            ensure_readable(revision, Revisions(snapshot.revision, snapshot.compacted_revision))
        for key, record in database.scan(*prefix_range(_KIND)):
            offset, size_bytes, has_lease = _PLACE.unpack(record)
            if has_lease:
                leased.count += 1
            else:
                yield key[1:], snapshot.value_at(offset, size_bytes)


def _places(snapshot: Snapshot, prefix: bytes, revision: int) -> Iterator[Write]:
    for pair, is_deletion, item in snapshot.changes():
        if pair.key.startswith(prefix) and not 0 < revision < int.from_bytes(item.key[:8]):
            yield _KIND + pair.key, None if is_deletion else _PLACE.pack(item.offset, len(item.value), pair.lease)


@contextmanager
def seekable(file: BinaryIO, directory: Path | None) -> Iterator[BinaryIO]:
    """Yield the file, or for a pipe a copy in `directory` (None: the temporary directory). Raises `OSError`."""
    if file.seekable():
        yield file
        return
    with TemporaryFile() if directory is None else anonymous_file(directory) as copy:
        shutil.copyfileobj(file, copy)
        copy.flush()
        yield copy
