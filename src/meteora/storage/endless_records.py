"""Detection of the corruption that makes RocksDB 9.8 hang while opening a database.

RocksDB's logs (write-ahead and MANIFEST) consist of blocks of typed records. Meteora's use only types 1 to 4. Types 5
to 8 and 11 have a longer header and are for recycled log files, which Meteora never enables. If such a record appears
in a regular log, for example after a bit flip in type 1 or 3, RocksDB rereads it forever while holding the GIL.

With any other wrong type, the record fails its checksum and RocksDB skips the rest of the block. Such records, which a
torn tail of the write-ahead log may contain, are left to RocksDB.
"""

from pathlib import Path
from typing import Final

from meteora.errors import Corruption

BLOCK_BYTES: Final = 32 * 1024

WRITTEN_TYPES: Final = range(1, 5)
"""The types of a full record, and of a first, middle and last fragment."""

ENDLESS_TYPES: Final = frozenset({5, 6, 7, 8, 11})

_HEADER_BYTES: Final = 7


def refuse_endless_records(database: Path) -> None:
    """Raise `Corruption` if a log in `database` has a record that could make RocksDB hang. May raise `OSError`."""
    for path in (*database.glob("*.log"), *database.glob("MANIFEST-*")):
        with path.open("rb") as file:
            position = 0
            while block := file.read(BLOCK_BYTES):
                offset = _endless_record(block)
                if offset is not None:
                    raise Corruption(f"{path}: the record at {position + offset} has an invalid type")
                position += len(block)


def _endless_record(block: bytes) -> int | None:
    """Return the offset of the first reachable record in `block` whose type is in `ENDLESS_TYPES`, or None."""
    offset = 0
    while offset + _HEADER_BYTES <= len(block):
        record_type = block[offset + 6]
        if record_type in ENDLESS_TYPES:
            return offset
        if record_type not in WRITTEN_TYPES:
            return None
        offset += _HEADER_BYTES + (block[offset + 4] | block[offset + 5] << 8)
    return None
