"""Finds the one damage that RocksDB 9.8 never comes back from, before it is opened.

RocksDB's logs (write-ahead and MANIFEST) are blocks of records, each with a type. Meteora's have the types 1 to 4 only.
Types 5 to 8 and 11 are for log files that are used again, which Meteora never asks for; their header is longer. Where
one stands in any other file, for instance by one flipped bit in a type 1 or 3, opening the database reads that record
again and again without end, holding the GIL.

No other type does that: its record fails its checksum, and what follows it in its block is skipped. So a torn end of
the write-ahead log, where anything may stand, is left to RocksDB.
"""

from pathlib import Path
from typing import Final

from meteora.errors import Corruption

BLOCK_BYTES: Final = 32 * 1024

WRITTEN_TYPES: Final = range(1, 5)
"""A whole record; the first, a middle and the last part of one."""

ENDLESS_TYPES: Final = frozenset({5, 6, 7, 8, 11})

_HEADER_BYTES: Final = 7


def refuse_endless_records(database: Path) -> None:
    """Raise `Corruption` if opening the database in the directory `database` would not end; `OSError`."""
    for path in (*database.glob("*.log"), *database.glob("MANIFEST-*")):
        with path.open("rb") as file:
            position = 0
            while block := file.read(BLOCK_BYTES):
                offset = _endless_record(block)
                if offset is not None:
                    raise Corruption(f"{path}: the record at {position + offset} has an invalid type")
                position += len(block)


def _endless_record(block: bytes) -> int | None:
    """Where in the block the first such record begins, as far as RocksDB reads the block."""
    offset = 0
    while offset + _HEADER_BYTES <= len(block):
        record_type = block[offset + 6]
        if record_type in ENDLESS_TYPES:
            return offset
        if record_type not in WRITTEN_TYPES:
            return None
        offset += _HEADER_BYTES + (block[offset + 4] | block[offset + 5] << 8)
    return None
