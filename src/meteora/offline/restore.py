"""Restore of a backup or an etcd snapshot into the data directory of a new cluster's first node.

The restore keeps the backup's keys, sessions and former members, and starts a new log where its state ends. The new
entries make this node the only member and bump the revision (`meteora.node.disk.new_history`). For a Meteora backup,
index and term therefore continue from the backup's, and state derived from the log stays valid.

The files are staged in `unfinished-restore/` inside the data directory, which may be a mount point. Once durable, they
are moved into place: first the databases, then the identity in one rename. If a crash leaves staged files before that
rename, no node starts in the directory (see `meteora.storage.layout`). After the rename, the store is complete. The
restore creates the lock file and holds it until the files are in place, so only one of several processes that find the
directory empty proceeds.

The new cluster gets a new id, so members of the original cluster cannot join it by mistake.
"""

import asyncio
import re
import secrets
import textwrap
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from meteora.durable_files import OWNER_ONLY, make_directory, move, sync_directory
from meteora.errors import BackupDamaged, Corruption, DataDirectoryError, ReleaseTooOld, SnapshotDamaged
from meteora.node.cluster.members import Member, Members
from meteora.node.disk.new_history import begin_history, continue_history
from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.reading import seekable
from meteora.offline.etcd.records import INDEX, TERM, Contents, Conversion
from meteora.raft import HardState
from meteora.state.backup import BackupReader, Header, Summary
from meteora.state.machine import StateMachine
from meteora.state.records import (
    APPLIED_KEY,
    LEVEL_KEY,
    MEMBERSHIP_KEY,
    decode_level,
    decode_position,
    new_database,
    new_table,
)
from meteora.state.renewal import SKEW_SECONDS, Bump, successor_id
from meteora.state.snapshots import build_state
from meteora.state.users import META_KEY, SECRET_BYTES, enables_users, with_secret
from meteora.storage.data_directory import DataDirectory
from meteora.storage.directory_checks import refuse_etcd
from meteora.storage.directory_lock import LOCK, DirectoryLock, directory_errors, lock_new_directory, unusable
from meteora.storage.disk_errors import disk_errors
from meteora.storage.disk_thread import DiskThread
from meteora.storage.etcd_files import MEMBER, take_over
from meteora.storage.layout import NESTED, PROMISES, UNFINISHED_RESTORE, contents, give_to_owner
from meteora.storage.modes import restrict_permissions
from meteora.storage.owners import give_to_owner_of
from meteora.storage.promises_file import create_promises
from meteora.storage.raft_log import RaftLog
from meteora.storage.rocks import without_advice
from meteora.storage.snapshot_files import Manifest, TablesWriter, make_empty, remove
from meteora.storage.throttle import Unthrottled

ReportProgress = Callable[[int], object]
"""A progress callback, called periodically with the estimated progress in bytes of the input file."""


_METADATA_KEYS: Final = (APPLIED_KEY, MEMBERSHIP_KEY, LEVEL_KEY, META_KEY)
"""Keys of the metadata records that are collected while a backup is read."""

_TABLES: Final = "tables"


class Read(NamedTuple):
    """A summary of a verified backup."""

    header: Header
    summary: Summary
    members: Members
    """The cluster's members when the backup was taken."""
    is_auth_enabled: bool
    first_revision: int = 0
    """The revision at which the restored cluster begins; 0 if the backup was only verified."""


def verify_backup(file: BinaryIO, on_progress: ReportProgress) -> Read:
    """Read and verify a whole backup. This call blocks. Raises `BackupDamaged` if it is incomplete or corrupt."""
    reader = BackupReader(file)
    noticed = {key: value for key, value in _with_progress(reader, on_progress) if key in _METADATA_KEYS}
    return _read(reader, noticed)


def restore_backup(
    file: BinaryIO,
    root: Path,
    *,
    node_id: int,
    kv_address: str,
    raft_address: str,
    on_progress: ReportProgress,
    bump_revision: int | None = None,
) -> Read:
    """Restore the backup in `file` durably into the data directory `root`. This call blocks.

    `bump_revision` is `Bump.distance`. Raises `DataDirectoryError` if the directory already holds data. Also raises
    `ConfigurationError`, `BackupDamaged`, `DiskFull` or `DiskFailure`. A failed restore tries to remove its partial
    files.
    """
    with _staging_directory(root) as work:
        reader = BackupReader(file)
        tables = _write_tables(work, _with_progress(reader, on_progress))
        read = _read(reader, tables.noticed)
        position, bump = (read.summary.index, read.summary.term), _bump(read.header, bump_revision)
        _make_state(work, tables, *position)
        revision = _make_member(
            work, position, node_id, Member(kv_address, raft_address), bump, origin=_origin(read.header)
        )
    return read._replace(first_revision=revision)


def restore_etcd_snapshot(
    file: BinaryIO,
    root: Path,
    *,
    node_id: int,
    kv_address: str,
    raft_address: str,
    on_progress: ReportProgress,
    bump_revision: int | None = None,
    checks_hash: bool = True,
) -> tuple[Contents, int]:
    """Restore an etcd snapshot, like `restore_backup`. Return its summary and the first revision."""
    with _staging_directory(root) as work:
        with seekable(file, work) as source:
            conversion = Conversion(Bolt(source), on_progress, checks_hash=checks_hash)
            with closing(conversion.records(work / "scratch")) as records:
                tables = _write_tables(work, records)
        _make_state(work, tables, *conversion.position)
        header, member = conversion.contents.header, Member(kv_address, raft_address)
        bump = _bump(header, bump_revision)
        revision = _make_member(work, conversion.position, node_id, member, bump, origin=_origin(header))
    return conversion.contents, revision


def convert_etcd(
    file: BinaryIO, root: Path, node_id: int, members: Mapping[int, Member], on_progress: ReportProgress
) -> Contents:
    """Convert etcd's database to a durable state and log, in a data directory that has neither.

    The revision is not bumped. This call blocks. Raises `BackupDamaged`, `DiskFull` or `DiskFailure`.
    """
    work = root / UNFINISHED_RESTORE
    make_empty(work)
    with disk_errors(root):
        conversion = Conversion(Bolt(file), on_progress, checks_hash=False)
        with closing(conversion.records(work / "scratch")) as records:
            _make_state(work, _write_tables(work, records), INDEX, TERM)
        with _new_log(work, INDEX, TERM) as (log, state_machine):
            asyncio.run(continue_history(log, state_machine, node_id, members))
        for name in ("raft", _state_name(INDEX)):
            move(work / name, root / name)
    remove(work)
    return conversion.contents


class Saved(NamedTuple):
    """A state to restore, given as records instead of a backup file."""

    records: Iterable[tuple[bytes, bytes]]
    """The records in key order."""
    cluster_id: int
    unix_seconds: float


def restore_records(
    load: Callable[[Path], AbstractContextManager[Saved]],
    root: Path,
    *,
    node_id: int,
    kv_address: str,
    raft_address: str,
    bump_revision: int | None = None,
) -> tuple[int, bool]:
    """Restore the state that `load` builds in a scratch directory, like `restore_backup`.

    Return the first revision, and whether authentication is enabled.
    """
    with _staging_directory(root) as work:
        make_empty(scratch := work / "scratch")
        with load(scratch) as saved:
            tables = _write_tables(work, saved.records)
        remove(scratch)
        position = decode_position(root, tables.noticed.get(APPLIED_KEY))
        _make_state(work, tables, *position)
        bump = Bump(time.time(), bump_revision, time.time() - saved.unix_seconds)
        member = Member(kv_address, raft_address)
        revision = _make_member(work, position, node_id, member, bump, origin=saved.cluster_id)
    return revision, enables_users(tables.noticed.get(META_KEY))


@contextmanager
def _staging_directory(name: Path) -> Iterator[Path]:
    """Wrap `_new_store`. If `name` holds only an empty member/, use that, because it may be the only volume."""
    with directory_errors(name):
        is_nested = contents(name) == [name / MEMBER] and (name / MEMBER).is_dir() and not contents(name / MEMBER)
    with _new_store(name / NESTED if is_nested else name) as work:
        yield work
    if is_nested:
        with disk_errors(name):
            take_over(name, None, NESTED)
        give_to_owner(name, NESTED)


@contextmanager
def _new_store(name: Path) -> Iterator[Path]:
    """Yield a staging directory, then move its files into the empty directory `name`. Clean up on error."""
    try:
        _ensure_empty(name)
        missing = [each for each in (name, *name.parents) if not each.exists()]
        make_directory(name, OWNER_ONLY)
    except OSError as error:
        raise unusable(name, error) from error
    if missing:
        give_to_owner_of(missing[-1].parent, missing[-1:])
    with lock_new_directory(name, _ensure_empty) as lock:
        root, work = lock.path, lock.path / UNFINISHED_RESTORE
        try:
            make_empty(work)
            with disk_errors(root):
                yield work
                lock.ensure_in_place()
                create_promises(root)
                restrict_permissions(root)
                give_to_owner(root)
                for path in (work / "raft", *work.glob("kv-*"), work / "identity"):
                    move(path, root / path.name)
        except BaseException:
            _clean_up_failed_restore(lock, existed=not missing)
            raise
        remove(work)
        with disk_errors(root):
            sync_directory(root)


def _ensure_empty(root: Path) -> None:
    refuse_etcd(root)
    if names := sorted(each.name for each in contents(root)):
        listed = textwrap.shorten(", ".join(names), 100)
        raise DataDirectoryError(
            f"{root} is not empty: it has {listed}. Stop its node and move the contents away, or choose another "
            "directory with -d"
        )


def _clean_up_failed_restore(lock: DirectoryLock, *, existed: bool) -> None:
    """Empty the directory, and remove it if the restore created it. Do nothing if the lock was lost."""
    root = lock.path
    if lock.is_lost():
        return
    with disk_errors(root):
        # Remove the identity first, so that an interrupted cleanup leaves no usable node.
        (root / "identity").unlink(missing_ok=True)
        (root / PROMISES).unlink(missing_ok=True)
        for path in contents(root):
            if path.name != LOCK:
                remove(path)
        # Once the lock file is gone, another process may own the directory.
        (root / LOCK).unlink()
        with suppress(OSError):
            if not existed and root.samefile(lock.name):
                lock.name.rmdir()


def _bump(header: Header | None, distance: int | None) -> Bump:
    now, saved = time.time(), saved_seconds(header)
    return Bump(now, distance, 0.0 if saved is None else now - saved)


def saved_seconds(header: Header | None) -> float | None:
    """Return the date of a backup in seconds since 1970; None if it is unknown."""
    try:
        return None if header is None else datetime.fromisoformat(header.created_at).timestamp()
    except ValueError:
        return None  # An unreadable date is no reason to reject the data.


def is_clock_before(unix_seconds: float) -> bool:
    """Return whether this host's clock is behind `unix_seconds` by more than the usual clock skew."""
    return time.time() + SKEW_SECONDS < unix_seconds


def _origin(header: Header | None) -> int:
    """Return the header's cluster id, or 0 without a header or with a malformed id: the data is still usable."""
    return int(header.cluster_id, 16) if header and re.fullmatch("[0-7][0-9a-f]{15}", header.cluster_id) else 0


def _write_tables(work: Path, records: Iterable[tuple[bytes, bytes]]) -> TablesWriter:
    make_empty(work / _TABLES)
    writer = TablesWriter(work / _TABLES, Unthrottled(), new_table, _METADATA_KEYS)
    writer.write(_with_new_secret(records))
    return writer


def _make_state(work: Path, writer: TablesWriter, index: int, term: int) -> None:
    membership = writer.noticed.get(MEMBERSHIP_KEY, b"")
    manifest = Manifest(index=index, term=term, membership=membership, tables=tuple(writer.tables))
    try:
        state = build_state(Unthrottled(), work / _TABLES, manifest, work / _state_name(index), new_database)
    except SnapshotDamaged as error:
        raise BackupDamaged(str(error)) from error
    state.database.close()


def _make_member(
    work: Path, position: tuple[int, int], node_id: int, member: Member, bump: Bump, *, origin: int = 0
) -> int:
    """Add an identity and a log to the state at `position` (index, term). Return the first revision.

    `origin` is the id of the source Meteora cluster, or 0 if none is known.
    """
    with closing(DataDirectory.open(work, node_id)) as directory:
        member = member._replace(instance_id=directory.create_identity(node_id, secrets.randbits(63) + 1).instance_id)
        with _new_log(work, *position) as (log, state_machine):
            revision = asyncio.run(begin_history(log, state_machine, node_id, member, bump))
            directory.note_level(state_machine.level)
        directory.set_cluster(successor_id(origin) if origin else secrets.randbits(63) + 1)
    return revision


@contextmanager
def _new_log(work: Path, index: int, term: int) -> Iterator[tuple[RaftLog, StateMachine]]:
    """Yield an empty log that starts after `index` and `term`, and the state machine at that position."""
    with ExitStack() as parts:
        disk = DiskThread("raft log")
        parts.callback(disk.close)
        log = RaftLog.open(work / "raft", disk)
        parts.callback(log.close)
        asyncio.run(log.reset(index, term, HardState(term=term, vote=0, commit=index), _state_name(index)))
        state_machine = StateMachine.open(work / _state_name(index))
        parts.callback(state_machine.close)
        yield log, state_machine


def _with_progress(reader: BackupReader, on_progress: ReportProgress) -> Iterator[tuple[bytes, bytes]]:
    for count, pair in enumerate(reader.records()):
        yield pair
        if count % 1000 == 0:
            on_progress(reader.position_bytes)


def _with_new_secret(pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records, with a new member secret if authentication is enabled. Backups omit the secret."""
    for key, value in pairs:
        if key != META_KEY:
            yield key, value
            continue
        try:
            yield key, with_secret(value, secrets.token_bytes(SECRET_BYTES))
        except Corruption as error:
            raise BackupDamaged(str(error)) from error


def _read(reader: BackupReader, noticed: dict[bytes, bytes]) -> Read:
    """Return the summary of the backup. Raise `BackupDamaged` if it does not match the content."""
    summary = reader.summary
    assert summary is not None
    try:
        position = decode_position(Path("it"), noticed.get(APPLIED_KEY))
        members = Members.decode(noticed.get(MEMBERSHIP_KEY, b""))
        decode_level(Path("it"), noticed.get(LEVEL_KEY))
        is_auth_enabled = enables_users(noticed.get(META_KEY))
    except ReleaseTooOld as error:
        what = str(error).partition(": ")[0]
        raise BackupDamaged(f"{what}: use release {reader.header.release}, which made it, or a later one") from error
    except (Corruption, RecursionError) as error:
        raise BackupDamaged(f"its users, membership or position can't be read: {without_advice(error)}") from error
    if position != (summary.index, summary.term):
        raise BackupDamaged(f"its summary specifies entry {summary.index}, but its state is at entry {position[0]}")
    return Read(reader.header, summary, members, is_auth_enabled)


def _state_name(index: int) -> str:
    return f"kv-{index}"
