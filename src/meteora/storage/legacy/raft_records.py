"""The log format of releases up to 0.2.0: keys and records in a RocksDB database in `raft/`.

`meteora.storage.legacy.log_migration` converts such a log to segments.

    "e" index  ->  the entry, as `meteora.raft.entry` encodes it
    "t" term   ->  the index of the first entry of that term, if it has any after the base
    "h"        ->  write number, last index, term, vote, commit, base; part of every write
    "s"        ->  the name of the log's state directory; absent for the initial `kv`

The base is the index and term of the entry before the first: (0, 0) until the log is compacted or reset. The "t" record
for the base's term may still hold an index at or before the base.

Numbers are 64-bit big-endian, so keys sort numerically. Records other than entries start with a version, and end with a
CRC-32 over the key and the preceding bytes, which detects both altered and misplaced records. Version 1 of "h" had no
base, and is still readable.
"""

import struct
from typing import Final

from zlib_ng.zlib_ng import crc32

from meteora.raft.message import HardState
from meteora.storage.log_frames import Base, LogState

RECORD_VERSION: Final = 1

LOG_STATE_VERSION: Final = 2

LOG_STATE_KEY: Final = b"h"
STATE_DIRECTORY_KEY: Final = b"s"

_NUMBER = struct.Struct(">Q")
_CHECKSUM = struct.Struct(">I")
_TERM_RUN = struct.Struct(">BQ")
_LOG_STATE_WITHOUT_BASE = struct.Struct(">BQQQQQ")
_LOG_STATE = struct.Struct(">BQQQQQQQ")


class MalformedRecord(Exception):
    """An invalid or misplaced key or record."""


def entry_key(index: int) -> bytes:
    """Return the key of the entry at `index`."""
    return b"e" + _NUMBER.pack(index)


def term_run_key(term: int) -> bytes:
    """Return the key that stores the first index of `term`."""
    return b"t" + _NUMBER.pack(term)


def key_number(key: bytes) -> int:
    """Return the index or term in a key. Raises `MalformedRecord` if the key has the wrong length."""
    if len(key) != 1 + _NUMBER.size:
        raise MalformedRecord(f"{key!r} is not a valid raft log key")
    (number,) = _NUMBER.unpack_from(key, 1)
    return int(number)


def encode_term_run(term: int, first_index: int) -> bytes:
    """Return the record to store under `term_run_key(term)`."""
    return _sealed(term_run_key(term), _TERM_RUN.pack(RECORD_VERSION, first_index))


def decode_term_run(key: bytes, record: bytes) -> tuple[int, int]:
    """Return the (term, first index) from a key and its record. Raises `MalformedRecord`."""
    _, first_index = _TERM_RUN.unpack(_unsealed(key, record, _TERM_RUN.size))
    return key_number(key), first_index


def encode_log_state(write_number: int, state: LogState) -> bytes:
    """Return the record to store under `LOG_STATE_KEY`."""
    last_index, hard_state, base, _ = state
    return _sealed(LOG_STATE_KEY, _LOG_STATE.pack(LOG_STATE_VERSION, write_number, last_index, *hard_state, *base))


def decode_log_state(record: bytes | None) -> tuple[int, LogState]:
    """Return the write number and log state in `record`, or 0 and an empty state if it is None.

    Raises `MalformedRecord`.
    """
    if record is None:
        return 0, LogState()
    if record[:1] == bytes([LOG_STATE_VERSION]):
        content = _unsealed(LOG_STATE_KEY, record, _LOG_STATE.size, LOG_STATE_VERSION)
        _, write_number, last_index, term, vote, commit, base_index, base_term = _LOG_STATE.unpack(content)
        return write_number, LogState(last_index, HardState(term, vote, commit), Base(base_index, base_term))
    content = _unsealed(LOG_STATE_KEY, record, _LOG_STATE_WITHOUT_BASE.size)
    _, write_number, last_index, term, vote, commit = _LOG_STATE_WITHOUT_BASE.unpack(content)
    return write_number, LogState(last_index, HardState(term, vote, commit))


def encode_state_directory(name: str) -> bytes:
    """Return the record to store under `STATE_DIRECTORY_KEY`."""
    return _sealed(STATE_DIRECTORY_KEY, bytes([RECORD_VERSION]) + name.encode("ascii"))


def decode_state_directory(record: bytes | None) -> str | None:
    """Return the directory name in `record`, or None if there is no record. Raises `MalformedRecord`."""
    if record is None:
        return None
    name = _unsealed(STATE_DIRECTORY_KEY, record, len(record) - _CHECKSUM.size)[1:]
    if not name.isascii():
        raise MalformedRecord(f"the record under {STATE_DIRECTORY_KEY!r} has a non-ASCII directory name: {name!r}")
    return name.decode("ascii")


def _sealed(key: bytes, content: bytes) -> bytes:
    return content + _CHECKSUM.pack(crc32(content, crc32(key)))


def _unsealed(key: bytes, record: bytes, size_bytes: int, version: int = RECORD_VERSION) -> bytes:
    content = record[:size_bytes]
    if record != _sealed(key, content):
        raise MalformedRecord(f"the record under {key!r} fails its checksum: {record.hex()}")
    if content[:1] != bytes([version]):
        raise MalformedRecord(
            f"the record under {key!r} has version {int.from_bytes(content[:1])}: it was written by another release"
        )
    return content
