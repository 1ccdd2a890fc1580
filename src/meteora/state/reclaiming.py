"""Planning and space estimates for the RocksDB compactions that reclaim disk space.

RocksDB keeps a deleted or overwritten record until a compaction combines it with the tombstone or newer record. A
compaction writes its new tables before it removes the old ones.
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
"""A key range as (start, end)."""

DELETION_BYTES: Final = 40
"""Estimated history overhead in bytes per deleted key, excluding the old version and the copies of the key."""


def ranges_to_compact(tables: Sequence[Table], first_key: bytes = b"") -> Iterator[KeyRange]:
    """Yield the key ranges that may hold obsolete records, split at the tables of the bottommost level.

    Splitting shortens each compaction, and a shutdown does not have to wait for all of them.
    """
    lowest = max((table.level for table in tables), default=0)
    waiting = [table for table in tables if table.deletions or table.level < lowest or not table.level]
    starts = sorted(table.first_key for table in tables if table.level == lowest)
    for lower, upper in pairwise([first_key, *(start for start in starts[1:] if start > first_key), END]):
        if any(table.first_key < upper and table.last_key >= lower for table in waiting):
            yield lower, upper


def compaction_space_bytes(tables: Sequence[Table], base_level: int) -> int:
    """Estimate the disk space that a RocksDB compaction needs if it removes nothing.

    RocksDB compacts all of level 0 into `base_level` at once, and deeper levels in bounded steps.
    """
    first_step = sum(table.size_bytes for table in tables if table.level <= base_level)
    return min(max(first_step, MERGE_BYTES), sum(table.size_bytes for table in tables))


def live_data_fit(rocks: Rocks, limit_bytes: float, step: Callable[[], None]) -> bool:
    """Estimate whether the live records fit in `limit_bytes` uncompressed. This call blocks.

    Deletion markers and replaced large values are not counted.
    """
    # Start after the records that sweeps delete one by one, because skipping their tombstones would hold the GIL. Each
    # version also accounts for its large value and its lease attachment record.
    for key, record in rocks.scan(bytes([GARBAGE[0] + 1]), END, fills_cache=False):
        limit_bytes -= 2 * len(key) + len(record) + (decode_version(record).apart_bytes if key[:1] == LATEST else 0)
        if limit_bytes < 0:
            return False
        step()
    return True


def deletion_fits(view: View, ranges: Iterable[KeyRange], limit_bytes: int) -> bool:
    """Estimate whether the uncompressed history for deleting these ranges fits the limit. This call blocks."""
    covered = Covered()
    for key, record in chain.from_iterable(view.scan(*part) for each in ranges for part in covered.add(*each)):
        limit_bytes -= 2 * len(key) + len(record) + DELETION_BYTES
        if limit_bytes < 0:
            return False
    return True
