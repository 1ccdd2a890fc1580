"""Bulk loading of a scratch database from a stream of records, in bounded memory."""

from collections.abc import Iterable
from typing import Final

from meteora.storage.rocks import MEBIBYTE, Profile, Rocks, WriteBatch

SCRATCH: Final = Profile(
    write_ahead_log=False,
    memtable_bytes=32 * MEBIBYTE,
    memtable_count=2,
    block_cache_bytes=8 * MEBIBYTE,
    bloom_bits_per_key=0,
    compressed=True,
)

Write = tuple[bytes, bytes | None]
"""A key with its record; None deletes the key."""


def write_all(database: Rocks, writes: Iterable[Write]) -> None:
    """Apply the writes in order, in batches of about 1 MiB. This call blocks. Raises `DiskFull` or `DiskFailure`."""
    batch = WriteBatch()
    for key, record in writes:
        if record is None:
            batch.delete(key)
        else:
            batch.put(key, record)
        if batch.size_bytes() >= MEBIBYTE:
            database.write(batch)
            batch = WriteBatch()
    database.write(batch)
