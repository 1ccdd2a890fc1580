"""History compaction, which removes data that only revisions before the compacted revision need.

The changes of the compacted revision itself are kept, because a watch may start there. Since feature level 3, a
compaction is *full*: it also removes the versions that these changes replaced, so the space of the last delete can be
freed.

Earlier change records are removed immediately with a range deletion. An incremental sweep removes the remaining
obsolete deletion markers, large values and old versions. Once all legacy keys are converted, it processes one page per
applied command entry, so all replicas hold the same records at the same index.
"""

from itertools import islice
from typing import Final, NamedTuple

from meteora.errors import Corruption
from meteora.state.keyspace.database import Batch, Records
from meteora.state.keyspace.records import (
    CHANGES,
    DELETED,
    changes_key,
    decode_changes,
    decode_deleted,
    decode_garbage_key,
    decode_history_bytes,
    decode_revision,
    encode_changes,
    encode_revision,
    garbage_key,
    is_ahead,
    large_key,
    revision_of,
)

PAGE_RECORDS: Final = 500
"""Deletion markers and garbage records per page of the compaction sweep: about 0.5 ms."""

PAGE_CHANGE_RECORDS: Final = 8
"""Maximum change records that the compaction sweep rewrites per log entry: up to 3 ms."""

_REVISION_BYTES: Final = 8


class Sweep(NamedTuple):
    """The progress of the incremental cleanup that follows a history compaction."""

    compacted_revision: int
    """The sweep removes data that only revisions before this one need."""
    next_key: bytes = DELETED
    """The record key to resume at. Deletion markers come first, then large values, then changes."""

    def encode(self) -> bytes:
        """Encode the sweep as a record."""
        return encode_revision(self.compacted_revision) + self.next_key


def decode_sweep(record: bytes) -> Sweep:
    """Decode a sweep record. Raises `Corruption`."""
    if len(record) <= _REVISION_BYTES:
        raise Corruption(f"{record.hex()} is not a valid sweep record")
    return Sweep(decode_revision(record[:_REVISION_BYTES]), record[_REVISION_BYTES:])


def remove_changes(records: Records, batch: Batch, compacted_revision: int) -> None:
    """Remove the change records before `_first_kept`. They hold only changes before `compacted_revision`."""
    kept = _first_kept(records, compacted_revision)
    if kept != CHANGES:
        batch.delete_range(CHANGES, kept)


def _first_kept(records: Records, compacted_revision: int) -> bytes:
    """Return the key of the last change record that starts at or before (revision, 0), or `CHANGES` if none does."""
    return next(records.scan(CHANGES, changes_key(compacted_revision, 1), backwards=True), (CHANGES, b""))[0]


def is_large_revision(records: Records, revision: int) -> bool:
    """Return whether the changes of a revision span several records."""
    return next(records.scan(changes_key(revision, 1), changes_key(revision + 1, 0)), None) is not None


def history_bytes_before(records: Records, revision: int) -> int:
    """Return the bytes of history written before a revision, rounded up to a record boundary."""
    for _, record in records.scan(CHANGES, changes_key(revision, 0), backwards=True):
        return decode_history_bytes(record)
    return 0


def sweep_page(
    records: Records, batch: Batch, sweep: Sweep, revision: int, compacted_revision: int, *, is_full: bool
) -> Sweep | None:
    """Sweep the next page of records. Return the new progress, or None when nothing is left to sweep."""
    next_key: bytes | None = sweep.next_key
    if sweep.next_key < CHANGES:
        next_key = _remove_page(records, batch, sweep.next_key, sweep.compacted_revision + is_full, revision)
    if is_full and (next_key is None or next_key >= CHANGES):
        next_key = _strip_page(records, batch, next_key or CHANGES, compacted_revision)
    if next_key is not None:
        return sweep._replace(next_key=next_key)
    return Sweep(compacted_revision) if sweep.compacted_revision < compacted_revision else None


def _remove_page(records: Records, batch: Batch, first_key: bytes, kept_revision: int, revision: int) -> bytes | None:
    """Remove a page of the deletion markers and large values that became obsolete before `kept_revision`.

    Return the next key, or None at the end.
    """
    # No other kind of record sorts between deletion markers and garbage records.
    end = garbage_key(kept_revision, b"")
    latest = encode_revision(revision)
    found = (pair for pair in records.scan(first_key, end) if not is_ahead(pair[0], latest))
    page = list(islice(found, PAGE_RECORDS))
    for record_key, record in page:
        if not record_key.startswith(DELETED):
            batch.delete(large_key(decode_revision(record), decode_garbage_key(record_key)))
            batch.delete(record_key)
        elif decode_deleted(record_key)[1] < kept_revision:
            batch.delete(record_key)
    return page[-1][0] + b"\x00" if len(page) == PAGE_RECORDS else None


def _strip_page(records: Records, batch: Batch, first_key: bytes, compacted_revision: int) -> bytes | None:
    """Remove old versions and earlier changes from a page of the compacted revision's change records.

    Return the next key, or None at the end.
    """
    # A compaction in the same batch may have removed the records before this one.
    first_key = max(first_key, _first_kept(records, compacted_revision))
    page = list(islice(records.scan(first_key, changes_key(compacted_revision + 1, 0)), PAGE_CHANGE_RECORDS))
    for record_key, record in page:
        parts: list[bytes] = []
        for key, new, old in decode_changes(record):
            revision = revision_of(new)
            if revision >= compacted_revision:
                parts += (key, new, old if revision > compacted_revision else b"")
        batch.put(record_key, encode_changes(parts, decode_history_bytes(record)))
    return page[-1][0] + b"\x00" if len(page) == PAGE_CHANGE_RECORDS else None
