"""Plans the merges that free the disk space of removed records, and estimates the space that such work needs.

RocksDB keeps a deleted or replaced record until it merges the table that says so with the tables below. A merge writes
its new tables before it removes the old ones.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, pairwise
from typing import Final

from meteora.state.keyspace.covered import Covered
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.records import GARBAGE, LATEST, decode_version
from meteora.state.records import END
from meteora.storage.rocks import MERGE_BYTES, Rocks, Table

KeyRange = tuple[bytes, bytes]
"""From a key up to another one."""

DELETION_BYTES: Final = 40
"""Bytes that the history needs for a deleted key, beside the old version and the copies of the key."""


def parts_to_merge(tables: Sequence[Table], first_key: bytes = b"") -> Iterator[KeyRange]:
    """Return the parts that may have removed records. A part is the keys of one table of the lowest level.

    So each merge is short, and a stop need not wait for all.
    """
    lowest = max((table.level for table in tables), default=0)
    waiting = [table for table in tables if table.deletions or table.level < lowest or not table.level]
    starts = sorted(table.first_key for table in tables if table.level == lowest)
    for lower, upper in pairwise([first_key, *(start for start in starts[1:] if start > first_key), END]):
        if any(table.first_key < upper and table.last_key >= lower for table in waiting):
            yield lower, upper


def merging_bytes(tables: Sequence[Table], base_level: int) -> int:
    """Return the disk space that merging needs if it removes nothing.

    RocksDB merges all of level 0 with `base_level` at once, and lower levels in bounded steps.
    """
    first_step = sum(table.size_bytes for table in tables if table.level <= base_level)
    return min(max(first_step, MERGE_BYTES), sum(table.size_bytes for table in tables))


def live_data_fit(rocks: Rocks, limit_bytes: float, step: Callable[[], None]) -> bool:
    """Return whether all records fit, without compression, but for marks and replaced large values. Blocks."""
    # The scan begins behind the records that sweeps delete one by one, because it would pass them with the GIL held.
    # A version counts for its large value and for the record that attaches it to a lease.
    for key, record in rocks.scan(bytes([GARBAGE[0] + 1]), END, fills_cache=False):
        limit_bytes -= 2 * len(key) + len(record) + (decode_version(record).apart_bytes if key[:1] == LATEST else 0)
        if limit_bytes < 0:
            return False
        step()
    return True


def deletion_fits(view: View, ranges: Iterable[KeyRange], limit_bytes: int) -> bool:
    """Return whether the history of deleting these ranges of keys fits, without compression. Blocks."""
    covered = Covered()
    for key, record in chain.from_iterable(view.scan(*part) for each in ranges for part in covered.add(*each)):
        limit_bytes -= 2 * len(key) + len(record) + DELETION_BYTES
        if limit_bytes < 0:
            return False
    return True
