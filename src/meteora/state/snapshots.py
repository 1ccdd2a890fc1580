"""Conversion between states and snapshots, on a throttled background thread.

Data, sessions, membership and applied index share one column family, so one scan yields the state at the applied index
that the scan itself reads.

Temporary disk usage: a snapshot takes about as much space as the state. During the scan, RocksDB also cannot delete
tables that compactions replace, which costs at most the size of the state again, plus new writes. A state built from a
snapshot reuses the snapshot's tables.
"""

from collections.abc import Callable
from pathlib import Path

from meteora.durable_files import sync_directory
from meteora.errors import Corruption, SnapshotDamaged
from meteora.state.records import APPLIED_KEY, MEMBERSHIP_KEY, State, decode_position, load_state
from meteora.state.scan import Everything
from meteora.storage.disk_errors import disk_errors
from meteora.storage.rocks import Rocks, TableWriter, without_advice
from meteora.storage.snapshot_files import (
    Manifest,
    TablesWriter,
    make_empty,
    remove,
    table_path,
    write_manifest,
)
from meteora.storage.throttle import Throttle


def write_snapshot(
    throttle: Throttle, database: Rocks, directory: Path, new_table: Callable[[Path], TableWriter]
) -> Manifest:
    """Write a snapshot of `database` into `directory`, which is emptied first. May block for a long time.

    Raises `Abandoned`, `Corruption`, `DiskFull` or `DiskFailure` after removing the partial snapshot.
    """
    make_empty(directory)
    scan = Everything(database)
    try:
        writer = TablesWriter(directory, throttle, new_table, (APPLIED_KEY, MEMBERSHIP_KEY))
        writer.write(scan)
        index, term = decode_position(directory, writer.noticed.get(APPLIED_KEY))
        membership = writer.noticed.get(MEMBERSHIP_KEY, b"")
        manifest = Manifest(index=index, term=term, membership=membership, tables=tuple(writer.tables))
        write_manifest(manifest, directory)
    except BaseException:
        remove(directory)
        raise
    finally:
        scan.close()
    return manifest


def build_state(
    throttle: Throttle, snapshot: Path, manifest: Manifest, target: Path, new_database: Callable[[Path], Rocks]
) -> State:
    """Build a durable database in `target` from `snapshot`, then remove the snapshot. This call blocks.

    Raises `SnapshotDamaged` for an invalid snapshot, `ReleaseTooOld`, `Abandoned`, `DiskFull` or `DiskFailure`. If
    loading the snapshot fails, `target` is removed, and the snapshot keeps only the tables that were not yet ingested.
    """
    remove(target)
    database = new_database(target)
    try:
        state = _fill(throttle, database, snapshot, manifest, target)
        with disk_errors(target):
            sync_directory(target)
            sync_directory(target.parent)
    except BaseException:
        database.close()
        remove(target)
        raise
    remove(snapshot)
    return state


def _fill(throttle: Throttle, database: Rocks, snapshot: Path, manifest: Manifest, target: Path) -> State:
    try:
        for number in range(len(manifest.tables)):
            throttle.pause()
            database.ingest(table_path(snapshot, number))
        state = load_state(target, database)
    except Corruption as error:
        raise SnapshotDamaged(f"can't build a state from the snapshot: {without_advice(error)}") from error
    if (state.index, state.term, state.membership) != (manifest.index, manifest.term, manifest.membership):
        raise SnapshotDamaged(
            f"a snapshot at {manifest.index}@{manifest.term} holds the state at {state.index}@{state.term}"
        )
    return state
