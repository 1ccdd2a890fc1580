"""A rolling checksum over applied entries, which replicas compare to detect divergence.

Each entry contributes its index, term, kind, data and effects, such as command outcomes other than APPLIED or the
resulting membership. Rules:

- The checksum is updated per entry, so it does not depend on how entries are grouped into writes.
- It is written atomically with the state (`meteora.state.machine`), so it is correct after a crash and is included in
  snapshots.
- A change to the hashed bytes of an existing log must increase `ROLLING_HASH_VERSION`. Replicas with different versions
  are not compared.

A mismatch persists within a chain: for the same input, CRC-32 maps different checksums to different checksums. (A
second CRC-32 with another initial value would add nothing, because the difference between the two does not depend on
the content.)

A new chain starts every `CHAIN_ENTRIES` entries. A state that an older release left without a chain gets one at that
point, and can be compared from then on. Checkpoints are comparable if their chains started at the same index.
"""

import struct
from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from zlib_ng.zlib_ng import crc32

from meteora.raft.entry import Entry

ROLLING_HASH_VERSION: Final = 1

CHECKPOINT_ENTRIES: Final = 100
"""Entries between checkpoints. Small enough that replicas are compared soon even if writes are rare."""

REMEMBERED_CHECKPOINTS: Final = 32
"""Checkpoints kept in memory, which span about 3,200 entries. A replica that lags further is compared after it catches
up.
"""

CHAIN_ENTRIES: Final = 100_000
"""Entries per chain, a multiple of `CHECKPOINT_ENTRIES`."""

_ENTRY: Final = struct.Struct(">QQB")
_RECORD: Final = struct.Struct(">BQQI")
_CHECKPOINT: Final = struct.Struct(">QQI")
_HEADER: Final = struct.Struct(">BI")


class Checkpoint(NamedTuple):
    """The hash of a replica at one index."""

    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused
    begun_at: int
    """The index after which its chain begins."""
    checksum: int


_NO_CHAIN: Final = Checkpoint(0, -1, 0)
"""Placeholder for a state without a chain."""


class RollingHash:
    """The checksum chain of one replica, up to its last applied entry."""

    def __init__(self, newest: Checkpoint | None = None) -> None:
        """Continue from `newest`. With None, there is no chain until the next one starts."""
        self._index, self._begun_at, self._checksum = newest or _NO_CHAIN
        self._remembered: deque[Checkpoint] = deque(maxlen=REMEMBERED_CHECKPOINTS)

    def take(self, entry: Entry, effects: bytes) -> None:
        """Add the next applied entry and its effects to the checksum, if a chain exists or starts at this entry."""
        term, index, data, kind = entry
        if index % CHAIN_ENTRIES == 1:
            self._begun_at, self._checksum = index - 1, 0
        elif self._begun_at < 0:
            return
        self._index = index
        checksum = crc32(data, crc32(_ENTRY.pack(index, term, kind), self._checksum))
        self._checksum = crc32(effects, checksum) if effects else checksum
        if index % CHECKPOINT_ENTRIES == 0:
            self._remembered.append(self._newest())

    def record(self) -> bytes | None:
        """Return the record to store, or None if there is no chain."""
        if self._begun_at < 0:
            return None
        return _RECORD.pack(ROLLING_HASH_VERSION, self._index, self._begun_at, self._checksum)

    def checkpoints(self) -> list[Checkpoint]:
        """Return the saved checkpoints and the current one, which lets idle replicas compare at their last index."""
        newest = self._newest()
        is_more = newest not in self._remembered and newest != _NO_CHAIN
        return [*self._remembered, newest] if is_more else list(self._remembered)

    def _newest(self) -> Checkpoint:
        return Checkpoint(self._index, self._begun_at, self._checksum)


def decode_rolling_hash(record: bytes | None, applied_index: int) -> RollingHash:
    """Return the chain of a state at `applied_index`, or an empty one if the record's version or index differs.

    The index differs if an older release applied entries, because it does not update records that it does not know.
    """
    if record is not None and len(record) == _RECORD.size and record[0] == ROLLING_HASH_VERSION:
        _, *fields = _RECORD.unpack(record)
        if fields[0] == applied_index:
            return RollingHash(Checkpoint(*fields))
    return RollingHash()


def encode_checkpoints(checkpoints: Sequence[Checkpoint]) -> bytes:
    """Encode checkpoints for peers, with a CRC so that a bit flip in transit cannot stop a node."""
    body = b"".join([_CHECKPOINT.pack(*each) for each in checkpoints])
    return _HEADER.pack(ROLLING_HASH_VERSION, crc32(body)) + body


def decode_checkpoints(report: bytes) -> list[Checkpoint]:
    """Decode a peer's checkpoints. Return an empty list if they are corrupt or have another hash version."""
    body = report[_HEADER.size :]
    is_whole = len(body) % _CHECKPOINT.size == 0
    if not is_whole or report[: _HEADER.size] != _HEADER.pack(ROLLING_HASH_VERSION, crc32(body)):
        return []
    return [Checkpoint(*fields) for fields in _CHECKPOINT.iter_unpack(body)]
