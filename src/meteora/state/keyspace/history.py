"""The history writer, which records each revision's changes for watches and historical reads.

A change record never spans entries, so the records do not depend on how entries are grouped into writes.
"""

from collections.abc import Iterator
from itertools import chain
from typing import NamedTuple

from meteora.state.keyspace.database import Batch
from meteora.state.keyspace.records import MAX_CHANGES_BYTES, Change, changes_key, encode_changes


class Span(NamedTuple):
    """A summary of a long-running command's changes: the first revision, and the lowest and highest key."""

    first_revision: int
    first_key: bytes
    last_key: bytes


class History:
    """A buffer that collects changes and adds them to the batch as change records."""

    def __init__(self) -> None:
        self.size_bytes = 0
        """Total bytes ever added to the history, including replaced large values."""
        self._batch: Batch
        self._is_long = False
        self._parts: list[bytes] = []
        """Changes not yet in a record, as a flat list of (key, new, old) triples."""
        self._parts_bytes = 0
        self._parts_begin = (0, 0)
        self.recorded: list[list[bytes]] = []
        """The changes since the last `take_changes`, as one flat list per record. Long-running commands add nothing."""
        self._span: Span | None = None

    def begin(self, batch: Batch, *, is_long: bool) -> None:
        """Direct subsequent records to `batch`. With `is_long`, the changes are not added to `recorded`."""
        self._batch = batch
        self._is_long = is_long

    def add(self, revision: int, number: int, key: bytes, new: bytes, old: bytes) -> None:
        """Add the change at position `number` of a revision. For `new` and `old`, see `Change`."""
        if not self._parts:
            self._parts_begin = (revision, number)
        self._parts += (key, new, old)
        self._parts_bytes += len(key) + len(new) + len(old)
        if self._parts_bytes >= MAX_CHANGES_BYTES:
            self.end_record()

    def end_record(self) -> None:
        """Add the buffered changes to the batch as one record."""
        if not self._parts:
            return
        self.size_bytes += self._parts_bytes
        self._batch.put(changes_key(*self._parts_begin), encode_changes(self._parts, self.size_bytes))
        if self._is_long:
            self._span = self._with_parts(self._span)
        else:
            self.recorded.append(self._parts)
        self._parts = []
        self._parts_bytes = 0

    def _with_parts(self, span: Span | None) -> Span:
        keys = self._parts[::3]
        first_revision, first_key, last_key = span or (self._parts_begin[0], keys[0], keys[0])
        return Span(first_revision, min(first_key, *keys), max(last_key, *keys))

    def take_changes(self) -> Iterator[Change] | Span:
        """Return the changes since the last call in order, or only their `Span` after a long-running command."""
        if self._span is not None:
            span, self._span = self._span, None
            return span
        recorded, self.recorded = self.recorded, []
        parts = chain.from_iterable(recorded)
        return map(_change, parts, parts, parts)


def _change(key: bytes, new: bytes, old: bytes) -> Change:
    # Three times as fast as the class constructor.
    return tuple.__new__(Change, (key, new, old))
