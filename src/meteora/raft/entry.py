"""Log entries and their encoding, which is the same on disk and in messages.

Layout, big-endian: version (u8), kind (u8), term (u64), index (u64), CRC-32 (u32) of everything else, data.
"""

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from zlib_ng.zlib_ng import crc32

from meteora.raft.errors import CorruptEntry

ENTRY_VERSION: Final = 1

_HEADER: Final = struct.Struct(">BBQQ")
_CHECKSUM: Final = struct.Struct(">I")
_CHECKED_HEADER: Final = struct.Struct(">BBQQI")
_CHECKSUM_OFFSET: Final = 18
_DATA_OFFSET: Final = 22


_new: Final = tuple.__new__
"""Builds a named tuple from all its fields, faster than calling the class."""


class EntryKind(IntEnum):
    """The meaning of an entry's data."""

    COMMAND = 0
    """Opaque bytes for the state machine. Empty in a no-op entry, such as the first of a leader's term."""
    CONF_CHANGE = 1
    """An encoded `meteora.raft.membership.ConfChange`."""


_KINDS: Final = {kind.value: kind for kind in EntryKind}


class Entry(NamedTuple):
    """A log entry. In compiled code, the functions below are faster than its methods."""

    term: int
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused here
    data: bytes = b""
    kind: EntryKind = EntryKind.COMMAND

    def encode(self) -> bytes:
        """Serialize the entry for storage and transfer."""
        return encode_entry(self)

    def size_bytes(self) -> int:
        """Return the length of `encode()`, without encoding."""
        return entry_bytes(self)


def new_entry(term: int, index: int, data: bytes, kind: EntryKind) -> Entry:
    """Create an entry faster than `Entry(...)` does."""
    return _new(Entry, (term, index, data, kind))


def encode_entry(entry: Entry) -> bytes:
    """Serialize an entry for storage and transfer."""
    return encode_header(entry) + entry.data


def encode_header(entry: Entry) -> bytes:
    """Return the part of `encode_entry` before the data."""
    header = _HEADER.pack(ENTRY_VERSION, entry.kind, entry.term, entry.index)
    return header + _CHECKSUM.pack(crc32(entry.data, crc32(header)))


def entry_bytes(entry: Entry) -> int:
    """Return the length of an encoded entry, without encoding it."""
    return _DATA_OFFSET + len(entry.data)


def entries_bytes(entries: Sequence[Entry]) -> int:
    """Return the total encoded size of `entries`."""
    return sum(entry_bytes(entry) for entry in entries)


def decode_entry(encoded: bytes) -> Entry:
    """Return the entry with this encoding.

    Raise `CorruptEntry` if it is too short, fails its checksum, or has an unknown version or kind.
    """
    return decode_entry_in(encoded, 0, len(encoded))


def decode_entry_in(encoded: bytes, start: int, end: int) -> Entry:
    """Return `decode_entry(encoded[start:end])`, copying the data once instead of twice."""
    if end - start < _DATA_OFFSET:
        raise _too_short(encoded[start:end])
    header, data = encoded[start : start + _DATA_OFFSET], encoded[start + _DATA_OFFSET : end]
    return _checked(header, data, crc32(data, crc32(header[:_CHECKSUM_OFFSET])))


class EntryDecoder:
    """An incremental decoder for an entry that arrives in chunks. The first chunk must contain the whole header.

    The checksum is computed chunk by chunk, and the data is joined only once.
    """

    __slots__ = ("_checksum", "_header", "_parts", "size_bytes")

    def __init__(self) -> None:
        self._header = b""
        self._parts: list[bytes] = []
        self._checksum = 0
        self.size_bytes = 0
        """Bytes received so far."""

    def feed(self, part: bytes) -> None:
        """Add the next chunk. Raise `CorruptEntry` if the first chunk is shorter than the header."""
        self.size_bytes += len(part)
        if not self._header:
            if len(part) < _DATA_OFFSET:
                raise _too_short(part)
            self._header, part = part[:_DATA_OFFSET], part[_DATA_OFFSET:]
            self._checksum = crc32(self._header[:_CHECKSUM_OFFSET])
        self._checksum = crc32(part, self._checksum)
        self._parts.append(part)

    def end(self) -> Entry:
        """Return the assembled entry, after at least one `feed`. Raise `CorruptEntry` as `decode_entry` does."""
        return _checked(self._header, b"".join(self._parts), self._checksum)


def _too_short(encoded: bytes) -> CorruptEntry:
    return CorruptEntry(f"an entry of {len(encoded)} bytes is shorter than its {_DATA_OFFSET} byte header")


def _checked(header: bytes, data: bytes, actual: int) -> Entry:
    """Build an entry. Raise `CorruptEntry` if the header is invalid or its checksum differs from `actual`."""
    fields: tuple[int, int, int, int, int] = _CHECKED_HEADER.unpack_from(header)
    version, kind, term, index, expected = fields
    if actual != expected:
        raise CorruptEntry(f"entry {index}@{term}: checksum {actual:08x}, expected {expected:08x}")
    if version != ENTRY_VERSION or kind not in _KINDS:
        raise CorruptEntry(f"entry {index}@{term}: version {version}, kind {kind} was written by another release")
    return new_entry(term, index, data, _KINDS[kind])
