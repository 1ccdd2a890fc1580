"""Usage statistics by prefix: key count, data size and history size.

Each page uses its own view, so a count does not pin old data, but it is not a point-in-time result.
"""

from collections.abc import Callable
from typing import Final

from meteora.observability.tally import Grouping, Tally
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.records import (
    CHANGES,
    apart_bytes_in,
    changes_key,
    decode_changes,
    inline_value,
    latest_range,
    revision_of,
)
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import prefix_range

KEPT_ROWS: Final = 2_000

PAGE_BYTES: Final = 256 << 10
"""Bytes of records to count before yielding the thread to other work."""


class Usage:
    """An incremental usage scan of one prefix. Each row holds a key count, data bytes and history bytes."""

    def __init__(self, prefix: bytes, grouping: Grouping) -> None:
        self.end = prefix_range(prefix)[1]
        """The end of the range of all keys with the prefix."""
        self._prefix = prefix
        self._grouping = grouping
        self._lower, self._upper = latest_range(prefix, self.end)
        self._history: tuple[bytes, bytes] | None = None
        """Bounds of the change records left to count, or None before the first page."""
        self.rows: Tally[bytes] = Tally(KEPT_ROWS, lambda row: row[1] + row[2])
        self.keys = self.size_bytes = self.history_bytes = 0

    def count_page(self, view: View, revisions: Revisions, step: Callable[[], None]) -> bool:
        """Count the next page of records, and return whether any remain. This call blocks.

        The history is counted first. Keys follow in order, so a row is usually complete before it can be evicted.
        """
        lower, upper = self._history or (CHANGES, changes_key(revisions.latest + 1, 0))
        left_bytes = PAGE_BYTES
        for record_key, record in view.scan(lower, upper) if lower < upper else ():
            if left_bytes <= 0:
                self._history = record_key, upper
                return True
            left_bytes -= len(record)
            self._count_changes(record, revisions.compacted)
            step()
        self._history = upper, upper
        for record_key, record in view.scan(self._lower, self._upper):
            if left_bytes <= 0:
                self._lower = record_key
                return True
            left_bytes -= len(record_key) + len(record)
            key = record_key[1:]
            self._add(key, 1, len(key) + len(inline_value(record)) + apart_bytes_in(record), 0)
            step()
        return False

    def _count_changes(self, record: bytes, compacted: int) -> None:
        for key, new, old in decode_changes(record):
            if key.startswith(self._prefix) and revision_of(new) > compacted:
                self._add(key, 0, 0, len(key) + len(new) + len(old) + (apart_bytes_in(old) if old else 0))

    def _add(self, key: bytes, keys: int, size_bytes: int, history_bytes: int) -> None:
        self.rows.add(self._grouping.prefix_of(key, len(self._prefix)), keys, size_bytes, history_bytes)
        self.keys += keys
        self.size_bytes += size_bytes
        self.history_bytes += history_bytes
