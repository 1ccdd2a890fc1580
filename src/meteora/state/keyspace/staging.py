"""Writes of a long command before it takes effect, so that its last write is short.

A command over a range may change any number of keys, and they change at one instant. So a thread first writes the
history of the command: its changes, the marks of its deletions, and long values. The last write removes the latest
versions, by range where it can, and names the new revision.

Rules:

- The history of a command is that of a revision which the state does not have yet. A scan of the whole state leaves it
  out (`is_ahead`); every other reader of changes ends at the latest revision.
- A record of changes is written together with the marks that name its changes. A read of the past that comes upon such
  a mark finds the version that the key still has.
- The log has the command, so a crash in between does no harm: the next start removes what is there (`remove_staged`),
  and applies the command again.
"""

from collections.abc import Callable

from meteora.state.keyspace.database import Batch
from meteora.state.keyspace.records import (
    CHANGES,
    DELETED,
    GARBAGE,
    LARGE,
    changes_key,
    decode_changes,
    deleted_key,
    garbage_key,
    is_deletion,
    large_key,
    revision_of,
)
from meteora.state.legacy.conversion import FIRST_REVISION, UNCONVERTED, UNCONVERTED_KEY
from meteora.storage.rocks import Rocks, WriteBatch


class StagedBatch:
    """The batch of a long command. It writes the command's history at once, in parts, and adds the rest to `last`."""

    def __init__(self, last: Batch, new_batch: Callable[[], WriteBatch], write: Callable[[WriteBatch], None]) -> None:
        self._last = last
        self._new_batch = new_batch
        self._write = write
        self.delete = last.delete
        """Remove a record."""
        self._begin_part()

    def _begin_part(self) -> None:
        self._part = self._new_batch()
        self._put = self._part.put
        self._garbage: list[tuple[bytes, bytes]] = []
        """Added after the marks of deletions: RocksDB takes ascending keys at a third of the cost of mixed ones."""

    def put(self, record_key: bytes, record: bytes, /) -> None:
        """Add a record."""
        kind = record_key[0]
        if kind == DELETED[0]:
            self._put(record_key, record)
        elif kind == GARBAGE[0]:
            self._garbage.append((record_key, record))
        elif kind == CHANGES[0]:
            for garbage in self._garbage:
                self._put(*garbage)
            self._put(record_key, record)
            self._write(self._part)
            self._begin_part()
        elif kind == LARGE[0]:
            # Any number of these may come before the next record of changes.
            value = self._new_batch()
            value.put(record_key, record)
            self._write(value)
        else:
            self._last.put(record_key, record)

    def delete_range(self, lower: bytes, upper: bytes, /) -> None:
        """Remove the records with lower <= key < upper, if there can be any: RocksDB takes no other range."""
        if lower < upper:
            self._last.delete_range(lower, upper)


def remove_staged(database: Rocks, new_batch: Callable[[], WriteBatch], revision: int) -> None:
    """Remove the history after a revision, the latest of the state: a crash has ended a long command."""
    for first in (garbage_key(revision + 1, b""), large_key(revision + 1, b"")):
        end = _end_of(first)
        if next(database.scan(first, end), None) is not None:
            batch = new_batch()
            batch.delete_range(first, end)
            database.write(batch)
    _remove_kept_ahead(database, new_batch)
    first = changes_key(revision + 1, 0)
    for record_key, record in database.scan(first, _end_of(first)):
        batch = new_batch()
        for key, new, _ in decode_changes(record):
            if is_deletion(new):
                batch.delete(deleted_key(key, revision_of(new)))
        batch.delete(record_key)
        database.write(batch)


def _remove_kept_ahead(database: Rocks, new_batch: Callable[[], WriteBatch]) -> None:
    """Remove the long values that the command has kept of keys which are not converted: these still have them."""
    next_key = database.get(UNCONVERTED_KEY)
    if next_key is None:
        return
    first = large_key(FIRST_REVISION, b"")
    for record_key, _ in database.scan(first + next_key, large_key(FIRST_REVISION + 1, b"")):
        if database.get(UNCONVERTED + record_key[len(first) :]) is not None:
            batch = new_batch()
            batch.delete(record_key)
            database.write(batch)


def _end_of(record_key: bytes) -> bytes:
    """Return the end of the records of the same kind."""
    return bytes([record_key[0] + 1])
