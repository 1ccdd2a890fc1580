"""Reads keys from a backup, without a cluster.

A backup has a long value before its key, and can be believed only at its end. So the records that the export needs go
into a temporary database first.
"""

from collections.abc import Callable, Generator
from contextlib import closing
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import BinaryIO

from meteora.errors import BackupDamaged, DiskFailure, DiskFull
from meteora.features import SUPPORTED_LEVEL
from meteora.state.backup import BackupReader
from meteora.state.keyspace.records import CHANGES, DELETED, LARGE, LATEST, decode_garbage_key
from meteora.state.records import APPLIED_KEY, LEVEL_KEY, USER_PREFIX, encode_level, new_database
from meteora.state.scan import Values
from meteora.storage.bulk_writes import write_all
from meteora.storage.disk_errors import is_full


def export_backup(
    file: BinaryIO, prefix: bytes, revision: int = 0, on_leased: Callable[[int], object] | None = None
) -> Generator[tuple[bytes, bytes], None, None]:
    """Yield the keys that begin with `prefix` and their values, at a revision in the backup; 0: the latest. Blocks.

    Keys with a lease are left out. If there are any, `on_leased` gets their number at the end.

    Raises `BackupDamaged` before the first key; `HistoryGone`, `InvalidRequest` or `DiskFailure`.
    """
    reader, leased = BackupReader(file), count()
    try:
        with TemporaryDirectory(prefix="meteora-export-") as folder, closing(new_database(Path(folder))) as database:
            write_all(
                database, (pair for pair in reader.records() if _is_needed(pair[0], prefix, has_history=revision > 0))
            )
            if (database.get(LEVEL_KEY) or b"") > encode_level(SUPPORTED_LEVEL):
                raise BackupDamaged(f"it is of a newer release: use {reader.header.release}, or a later one")
            with closing(Values(database, prefix, revision, leased.__next__)) as pairs:
                yield from pairs
    except (OSError, DiskFull, DiskFailure) as error:
        why = "it is full" if is_full(error) else error
        raise DiskFailure(f"the temporary directory can't take the keys: {why}. Name another one by TMPDIR") from error
    if (leased_keys := next(leased)) and on_leased is not None:
        on_leased(leased_keys)


def _is_needed(record_key: bytes, prefix: bytes, *, has_history: bool) -> bool:
    kind = record_key[:1]
    if kind in (LATEST, USER_PREFIX):
        return record_key.startswith(prefix, 1)
    if kind == LARGE:
        return decode_garbage_key(record_key).startswith(prefix)
    return has_history if kind in (CHANGES, DELETED) else record_key in (APPLIED_KEY, LEVEL_KEY)
