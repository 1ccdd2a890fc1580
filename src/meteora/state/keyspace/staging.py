"""Staged writes for a long-running command, which keep its final write small.

A range command may change any number of keys, and must do so atomically. A thread therefore first writes the command's
history: change records, deletion markers and large values. The final write updates or removes the latest versions,
using range deletions where possible, and publishes the new revision.

Rules:

- Staged history belongs to a revision that the state has not reached. A full state scan skips it (`is_ahead`), and
  change listings stop at the latest revision.
- A change record is written atomically with the markers that point to it. A historical read that follows such a marker
  finds the key's current version.
- A crash before the final write is harmless, because the command is in the log. The next start removes the staged
  records (`remove_staged`) and replays the command.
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
    """The batch of a long-running command. It writes history early, in chunks, and adds the rest to `last`."""

    def __init__(self, last: Batch, new_batch: Callable[[], WriteBatch], write: Callable[[WriteBatch], None]) -> None:
        self._last = last
        self._new_batch = new_batch
        self._write = write
        self.delete = last.delete
        """The function that removes a record in the final write."""
        self._begin_part()

    def _begin_part(self) -> None:
        self._part = self._new_batch()
        self._put = self._part.put
        self._garbage: list[tuple[bytes, bytes]] = []
        """Garbage records, added after the deletion markers. RocksDB inserts ascending keys at a third of the cost."""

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
            # Write it now, because any number of large values may precede the next change record.
            value = self._new_batch()
            value.put(record_key, record)
            self._write(value)
        else:
            self._last.put(record_key, record)

    def delete_range(self, lower: bytes, upper: bytes, /) -> None:
        """Remove the records with lower <= key < upper. Skip an empty range, as RocksDB rejects reversed bounds."""
        if lower < upper:
            self._last.delete_range(lower, upper)


def remove_staged(database: Rocks, new_batch: Callable[[], WriteBatch], revision: int) -> None:
    """Remove history beyond the latest `revision`, left by an interrupted long-running command."""
    for first in (garbage_key(revision + 1, b""), large_key(revision + 1, b"")):
        end = _end_of(first)
        if next(database.scan(first, end), None) is not None:
            batch = new_batch()
            batch.delete_range(first, end)
            database.write(batch)
    _remove_staged_legacy_values(database, new_batch)
    first = changes_key(revision + 1, 0)
    for record_key, record in database.scan(first, _end_of(first)):
        batch = new_batch()
        for key, new, _ in decode_changes(record):
            if is_deletion(new):
                batch.delete(deleted_key(key, revision_of(new)))
        batch.delete(record_key)
        database.write(batch)


def _remove_staged_legacy_values(database: Rocks, new_batch: Callable[[], WriteBatch]) -> None:
    """Remove staged large values of unconverted keys, whose legacy records still hold those values."""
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
    """Return the upper bound of all record keys of the same kind."""
    return bytes([record_key[0] + 1])
