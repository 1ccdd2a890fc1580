"""Conversion of a backup or a stopped member's directory to an etcd snapshot."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import BinaryIO, NamedTuple

from meteora.errors import BackupDamaged, Corruption, DiskFailure, DiskFull
from meteora.offline.etcd.reading import seekable, verify_snapshot
from meteora.offline.etcd.writing import SnapshotWriter
from meteora.offline.export import ensure_known_level
from meteora.offline.stopped_member import StoppedMember
from meteora.state.backup import BackupReader, Header, new_header
from meteora.state.users import unknown_to_etcd
from meteora.storage.bulk_writes import SCRATCH, write_all
from meteora.storage.disk_errors import is_full
from meteora.storage.external_sort import Scratch
from meteora.storage.rocks import MEBIBYTE, Rocks, without_advice


class Target(NamedTuple):
    """The destination of a snapshot."""

    write: Callable[[bytes], object]
    show: Callable[[int, int], object]
    """A progress callback that receives the bytes written and the total size."""
    directory: Path | None
    """The directory for scratch files, or None for the system's temporary directory."""


class Written(NamedTuple):
    """A summary of a newly written snapshot."""

    revision: int
    size_bytes: int
    unknown_to_etcd: list[str]
    """The users whose passwords etcd can't check."""


def convert_member(member: StoppedMember, target: Target) -> Written:
    """Write a snapshot of a member with its whole log applied. This call blocks. Raises `StorageError`."""
    header = new_header(member.identity.cluster_id, member.identity.node_id)
    with _scratch(target) as scratch, member.whole_state(scratch) as database:
        return _write(database, header, scratch, target)


def convert_backup(file: BinaryIO, target: Target) -> Written:
    """Convert a backup to a snapshot. This call blocks. Raises `BackupDamaged` or `StorageError`."""
    reader = BackupReader(file)
    with _scratch(target) as scratch, closing(Rocks(scratch, SCRATCH)) as database:
        write_all(database, reader.records())
        ensure_known_level(database, reader.header)
        try:
            return _write(database, reader.header, scratch, target)
        except Corruption as error:
            raise BackupDamaged(without_advice(error)) from error


def copy_snapshot(file: BinaryIO, target: Target) -> Written:
    """Verify an etcd snapshot and copy it unchanged.

    This call blocks. Raises `BackupDamaged` or `StorageError`.
    """
    with _scratch(target) as scratch, seekable(file, scratch) as source:
        checked = verify_snapshot(source, lambda _: None)
        source.seek(0)
        for piece in iter(partial(source.read, MEBIBYTE), b""):
            target.write(piece)
        return Written(checked.revision, source.tell(), checked.unknown_to_etcd)


def _write(database: Rocks, header: Header, scratch: Path, target: Target) -> Written:
    writer, written_bytes = SnapshotWriter(database.view(fills_cache=False), header, Scratch(scratch)), 0
    with closing(writer.pieces()) as pieces:
        for piece in filter(None, pieces):
            target.write(piece)
            written_bytes += len(piece)
            target.show(written_bytes, writer.size_bytes)
    return Written(writer.revisions.latest, written_bytes, unknown_to_etcd(writer.users.users))


@contextmanager
def _scratch(target: Target) -> Iterator[Path]:
    try:
        with TemporaryDirectory(prefix="meteora-", suffix=".partial", dir=target.directory) as folder:
            yield Path(folder)
    except (OSError, DiskFull) as error:
        why = "the disk is full" if isinstance(error, DiskFull) or is_full(error) else error
        raise DiskFailure(f"the snapshot can't be created in {target.directory or 'TMPDIR'}: {why}") from error
