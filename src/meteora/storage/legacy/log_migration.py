"""Migration of the log of releases up to 0.2.0, a RocksDB database in `raft/`, to segments in that directory.

The steps, and the effect of a crash after each:

1. The identity records the newer format. Older releases now reject the directory with a clear error.
2. All entries and the hard state are written to segments and fsynced. The database is unchanged and still
   authoritative: the next start removes these segments and starts over.
3. The database's CURRENT file is durably removed. The segments are now authoritative.
4. The other database files are removed. The next start removes any leftovers.

Write numbering continues from the database, so the watermark is valid throughout.

`downgrade_log` does the reverse. It builds a database in a staging directory, moves its files up with CURRENT last, and
finally updates the identity. A node that starts after CURRENT has moved migrates the log to segments again.
"""

import secrets
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from meteora.durable_files import move, sync_directory
from meteora.errors import Corruption, StorageError
from meteora.raft.entry import Entry, decode_entry
from meteora.raft.errors import CorruptEntry
from meteora.storage.data_directory import DataDirectory
from meteora.storage.disk_errors import disk_errors
from meteora.storage.legacy.raft_records import (
    LOG_STATE_KEY,
    STATE_DIRECTORY_KEY,
    MalformedRecord,
    decode_log_state,
    decode_state_directory,
    encode_log_state,
    encode_state_directory,
    encode_term_run,
    entry_key,
    key_number,
    term_run_key,
)
from meteora.storage.log_frames import LogState
from meteora.storage.rocks import CORRUPTION_ADVICE, RAFT_LOG, Rocks, WriteBatch, is_database
from meteora.storage.segment_files import SegmentFolder, has_segments
from meteora.storage.segments import Segments
from meteora.storage.snapshot_files import remove
from meteora.storage.watermark import read_watermark

_STAGING: Final = "unfinished-database"

_BATCH_BYTES: Final = 1024 * 1024
"""Target bytes per write. The entry that reaches this size is the last in its write."""

_DATABASE_FILES: Final = (
    "*.log",
    "*.sst",
    "*.dbtmp",
    "MANIFEST-*",
    "OPTIONS-*",
    "LOG*",
    "LOCK",
    "IDENTITY",
    "rocksdict-*",
)
"""Globs for all database files except CURRENT, whose presence determines whether a database exists."""


def has_log(path: Path) -> bool:
    """Return whether the directory `path` contains a log in either format."""
    return is_database(path) or has_segments(path)


def migrate_log(directory: DataDirectory) -> bool:
    """Migrate a data directory's log to the current format, and return whether it was in the old format.

    This call blocks. Raises `Corruption` if the old log is corrupt, `DiskFull` or `DiskFailure`. An error loses no
    data.
    """
    path = directory.raft_path
    has_database = is_database(path)
    if has_database:
        directory.note_format()
        _copy(path)
        with disk_errors(path):
            (path / "CURRENT").unlink()
            sync_directory(path)
    if has_segments(path):
        _remove_database(path)
    return has_database


def downgrade_log(directory: DataDirectory) -> None:
    """Convert a data directory's log to the format of release 0.2.0.

    This call blocks. Raises `Corruption` if the log is corrupt, `DiskFull` or `DiskFailure`. An error loses no data.
    """
    path = directory.raft_path
    if not is_database(path):
        staging = path / _STAGING
        _remove_database(path)
        try:
            _copy_back(path, staging)
        except StorageError:
            remove(staging)
            raise
        with disk_errors(path):
            files = sorted(staging.iterdir(), key=lambda file: file.name == "CURRENT")
            for file in files:
                move(file, path / file.name)
        remove(staging)
    _remove_segments(SegmentFolder(path))
    directory.note_earlier_format()


def _copy_back(path: Path, staging: Path) -> None:
    """Copy the log from the segments to a new database in `staging`."""
    segments = Segments(SegmentFolder(path, read_only=True), opening=0)
    try:
        segments.load(read_watermark(path / "watermark"))
        database = Rocks(staging, RAFT_LOG)
        try:
            for key, record in _records(path, segments):
                batch = WriteBatch()
                batch.put(key, record)
                database.write(batch)
            database.flush()
        finally:
            database.close()
    finally:
        segments.close()


def _records(path: Path, segments: Segments) -> Iterator[tuple[bytes, bytes]]:
    """Yield the (key, record) pairs that represent the log. Raises `Corruption` if an entry is missing."""
    state = segments.state
    last_index, term = state.base
    for index, encoded in segments.read(last_index + 1, state.last_index + 1):
        yield entry_key(index), encoded
        entry = decode_entry(encoded)
        if entry.term != term:
            term = entry.term
            yield term_run_key(term), encode_term_run(term, index)
        last_index = index
    if last_index != state.last_index:
        raise _corrupt(path, f"entry {last_index + 1} is missing")
    yield LOG_STATE_KEY, encode_log_state(segments.write_number, state)
    if state.state_directory:
        yield STATE_DIRECTORY_KEY, encode_state_directory(state.state_directory)


def _copy(path: Path) -> None:
    """Copy the log from the database to new segments, replacing any left by a crash."""
    folder = SegmentFolder(path)
    # Open read-only, or RocksDB would truncate its write-ahead log at the first unreadable record.
    database = Rocks(path, RAFT_LOG, read_only=True)
    try:
        write_number, state = _read_state(path, database)
        _remove_segments(folder)
        segments = Segments(folder, secrets.randbits(32))
        try:
            segments.begin_after(write_number)
            segments.write_all(_frames(path, database, state))
        except StorageError:
            _remove_segments(folder)
            raise
        finally:
            segments.close()
    finally:
        database.close()


def _remove_segments(folder: SegmentFolder) -> None:
    folder.remove_unfinished()
    for number in folder.numbers():
        folder.remove(number)


def _read_state(path: Path, database: Rocks) -> tuple[int, LogState]:
    """Return the number of the latest write, and the state of the log after it."""
    try:
        write_number, state = decode_log_state(database.get(LOG_STATE_KEY))
        name = decode_state_directory(database.get(STATE_DIRECTORY_KEY))
    except MalformedRecord as error:
        raise _corrupt(path, str(error)) from error
    durable_number = read_watermark(path / "watermark")
    if write_number < durable_number:
        raise _corrupt(path, f"{durable_number} writes were acknowledged, but only {write_number} are readable")
    return write_number, state._replace(state_directory=name or "")


def _frames(path: Path, database: Rocks, state: LogState) -> Iterator[tuple[LogState, Sequence[Entry]]]:
    """Yield the writes that reproduce the database's log. The commit index stays at the base until the last one."""
    begun = state._replace(last_index=state.base.index, hard_state=state.hard_state._replace(commit=state.base.index))
    batch: list[Entry] = []
    size_bytes = 0
    for entry in _entries(path, database, state):
        batch.append(entry)
        size_bytes += entry.size_bytes()
        if size_bytes >= _BATCH_BYTES:
            yield begun._replace(last_index=entry.index), batch
            batch, size_bytes = [], 0
    yield state, batch


def _entries(path: Path, database: Rocks, state: LogState) -> Iterator[Entry]:
    """Yield all entries of the log. Raises `Corruption` if one is missing or invalid."""
    index, term = state.base
    for key, encoded in database.scan(entry_key(index + 1), entry_key(state.last_index + 1), fills_cache=False):
        index += 1
        if key_number(key) != index:
            raise _corrupt(path, f"entry {index} is missing")
        try:
            entry = decode_entry(encoded)
        except CorruptEntry as error:
            raise _corrupt(path, f"entry {index}: {error}") from error
        if entry.index != index or not term <= entry.term <= state.hard_state.term:
            raise _corrupt(
                path,
                f"found entry {entry.index}@{entry.term}, expected index {index} and a valid term of at least {term}",
            )
        term = entry.term
        yield entry
    if index != state.last_index:
        raise _corrupt(path, f"the log ends at {index}, but its latest write recorded {state.last_index}")


def _remove_database(path: Path) -> None:
    remove(path / _STAGING)
    with disk_errors(path):
        for pattern in _DATABASE_FILES:
            for file in path.glob(pattern):
                file.unlink()


def _corrupt(path: Path, what: str) -> Corruption:
    return Corruption(f"{path}: {what}. {CORRUPTION_ADVICE}")
