"""Key export from a backup, without a cluster.

A backup stores large values before their keys, and is verified only at its end. The export therefore loads the records
that it needs into a temporary database first.
"""

from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import BinaryIO

from meteora.errors import BackupDamaged, DiskFailure, DiskFull
from meteora.features import SUPPORTED_LEVEL
from meteora.offline.etcd.reading import values_in_snapshot
from meteora.state.backup import BackupReader, Header
from meteora.state.keyspace.lease_reads import LeasedKeys
from meteora.state.keyspace.records import CHANGES, DELETED, LARGE, LATEST, decode_garbage_key
from meteora.state.records import APPLIED_KEY, LEVEL_KEY, USER_PREFIX, encode_level, new_database
from meteora.state.scan import Values
from meteora.storage.bulk_writes import write_all
from meteora.storage.disk_errors import is_full
from meteora.storage.rocks import Rocks


def export_backup(
    file: BinaryIO,
    prefix: bytes,
    revision: int = 0,
    on_leased: Callable[[int], object] | None = None,
    *,
    is_from_etcd: bool = False,
) -> Generator[tuple[bytes, bytes], None, None]:
    """Yield the key-value pairs under `prefix` at `revision`, or at the latest revision if it is 0.

    Keys with a lease are skipped. If there are any, `on_leased` receives their count at the end. `is_from_etcd` means
    that the file is an etcd snapshot.

    This call blocks. Raises `BackupDamaged` before yielding any key. Also raises `HistoryGone`, `InvalidRequest` or
    `DiskFailure`.
    """
    values_in, leased = values_in_snapshot if is_from_etcd else _values_in_backup, LeasedKeys()
    with scratch_directory() as folder:
        yield from values_in(file, folder, prefix, revision, leased)
    if leased.count and on_leased is not None:
        on_leased(leased.count)


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Yield a temporary directory for keys. Convert disk errors to a `DiskFailure` that suggests a fix."""
    try:
        with TemporaryDirectory(prefix="meteora-export-") as folder:
            yield Path(folder)
    except (OSError, DiskFull, DiskFailure) as error:
        why = "it is full" if is_full(error) else error
        raise DiskFailure(
            f"can't write the keys to the temporary directory: {why}. Set TMPDIR to another directory"
        ) from error


def _values_in_backup(
    file: BinaryIO, scratch: Path, prefix: bytes, revision: int, leased: LeasedKeys
) -> Generator[tuple[bytes, bytes], None, None]:
    reader = BackupReader(file)
    with closing(new_database(scratch)) as database:
        needed = (pair for pair in reader.records() if _is_needed(pair[0], prefix, has_history=revision > 0))
        write_all(database, needed)
        ensure_known_level(database, reader.header)
        with closing(Values(database, prefix, revision, leased)) as pairs:
            yield from pairs


def ensure_known_level(database: Rocks, header: Header) -> None:
    """Raise `BackupDamaged` if this release does not support the backup's feature level."""
    if (database.get(LEVEL_KEY) or b"") > encode_level(SUPPORTED_LEVEL):
        raise BackupDamaged(f"it was written by a newer release: use {header.release}, or a later one")


def _is_needed(record_key: bytes, prefix: bytes, *, has_history: bool) -> bool:
    kind = record_key[:1]
    if kind in (LATEST, USER_PREFIX):
        return record_key.startswith(prefix, 1)
    if kind == LARGE:
        return decode_garbage_key(record_key).startswith(prefix)
    return has_history if kind in (CHANGES, DELETED) else record_key in (APPLIED_KEY, LEVEL_KEY)
