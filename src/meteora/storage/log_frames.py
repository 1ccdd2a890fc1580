"""The on-disk format of the Raft log: segment files and their frames.

    segment  a header, zeros up to the next block, frames
    header   magic (8 bytes), segment number (8), number and checksum of the preceding frame (8 and 4),
             CRC-32 of these fields (4)
    frame    CRC-32 of the rest (4), content length (4), number (8), content, zeros up to the next block
    content  opening (4), last index, term, vote, commit, base index and base term (8 each), length (1) and name of
             the state directory (empty for `kv`), entries
    entry    length (4), the entry as `meteora.raft.entry` encodes it

A frame is one write. It records the log's full extent after that write, from the base to the last index. Its entries
replace all existing entries from its first index onward. The base is the index and term of the entry before the log's
first: (0, 0) until the log is compacted or reset.

A block is 4 KiB. Frames are block-aligned, so an append never rewrites a block of a durable frame.

Files are recycled, and any subset of unsynced blocks may survive a power loss. A reader must therefore distinguish the
next frame from a stale one:

- Frames are numbered consecutively across all segments.
- Each frame's checksum is seeded with the previous frame's.
- `opening` is a random number chosen each time the log is opened, and an existing log syncs a frame with it before use.
  A frame cut off by a crash can thus neither chain onto a later frame nor be completed by its blocks.

Numbers are big-endian.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from zlib_ng.zlib_ng import crc32

from meteora.raft.message import HardState

BLOCK_BYTES: Final = 4096

_MAGIC: Final = b"METLOG\0\1"
"""The magic number, which ends with the format version."""

_SEGMENT: Final = struct.Struct(">8sQQI")
_CHECKSUM: Final = struct.Struct(">I")
_FRAME: Final = struct.Struct(">IQ")
_STATE: Final = struct.Struct(">IQQQQQQB")
_LENGTH: Final = struct.Struct(">I")

HEADER_BYTES: Final = _CHECKSUM.size + _FRAME.size
"""Length of a frame's fields before its content."""


_ZEROS: Final = memoryview(bytes(BLOCK_BYTES))

_new: Final = tuple.__new__
"""Builds a named tuple from all its fields, four times as fast as calling the class."""


class Malformed(Exception):
    """Data that is not a valid frame or segment."""


class Base(NamedTuple):
    """The index and term of the entry before a log's first entry."""

    index: int = 0  # type: ignore[assignment]  # shadows tuple.index, which is unused here
    term: int = 0


class LogState(NamedTuple):
    """The log's metadata after a write. Every write stores it in full."""

    last_index: int = 0
    hard_state: HardState = HardState()
    base: Base = Base()
    state_directory: str = ""
    """The name of the directory that holds the state machine's database; empty for the initial `kv`."""


class Link(NamedTuple):
    """A frame's number and checksum, to which the next frame is chained."""

    number: int = 0
    checksum: int = 0


class Frame(NamedTuple):
    """One decoded write."""

    link: Link
    """This frame's number and checksum."""
    state: LogState
    entries: Sequence[bytes]
    """The entries, still encoded."""
    size_bytes: int
    """Size on disk, including the padding to whole blocks."""


def whole_blocks(size_bytes: int) -> int:
    """Round `size_bytes` up to a multiple of the block size."""
    return -(-size_bytes // BLOCK_BYTES) * BLOCK_BYTES


def encode_header(segment: int, before: Link) -> bytes:
    """Return the header block of a segment whose first frame follows `before`."""
    header = _SEGMENT.pack(_MAGIC, segment, *before)
    return (header + _CHECKSUM.pack(crc32(header))).ljust(BLOCK_BYTES, b"\0")


def decode_header(segment: int, block: bytes) -> Link | None:
    """Return the link that precedes a segment's frames, or None if `block` is not a valid header for `segment`."""
    if len(block) < _SEGMENT.size + _CHECKSUM.size:
        return None
    magic, number, last_frame, checksum = _SEGMENT.unpack_from(block)
    (expected,) = _CHECKSUM.unpack_from(block, _SEGMENT.size)
    if magic != _MAGIC or number != segment or crc32(block[: _SEGMENT.size]) != expected:
        return None
    return Link(last_frame, checksum)


def encode_frame(before: Link, opening: int, state: LogState, entries: Sequence[bytes]) -> tuple[Link, bytes]:
    """Encode the frame that follows `before`. Return its link and its bytes, padded to whole blocks."""
    number = before.number + 1
    name = state.state_directory.encode("ascii")
    hard, base = state.hard_state, state.base
    fields = _STATE.pack(opening, state.last_index, hard.term, hard.vote, hard.commit, base.index, base.term, len(name))
    parts = [fields, name]
    for entry in entries:
        parts.append(_LENGTH.pack(len(entry)))
        parts.append(entry)
    content_bytes = sum(len(part) for part in parts)
    header = _FRAME.pack(content_bytes, number)
    checksum = crc32(header, before.checksum)
    for part in parts:
        checksum = crc32(part, checksum)
    size_bytes = HEADER_BYTES + content_bytes
    padding = _ZEROS[: whole_blocks(size_bytes) - size_bytes]
    return _new(Link, (number, checksum)), b"".join([_CHECKSUM.pack(checksum), header, *parts, padding])


def frame_bytes(header: bytes, limit_bytes: int) -> int:
    """Return the length of the frame that begins with `header`. Raises `Malformed` if it is above the limit."""
    length = _FRAME.unpack_from(header, _CHECKSUM.size)[0] if len(header) >= HEADER_BYTES else limit_bytes
    if HEADER_BYTES + length > limit_bytes:
        raise Malformed(f"a frame of {length} bytes extends past the end of its segment")
    return int(HEADER_BYTES + length)


def decode_frames(before: Link, segment: bytes) -> Iterator[tuple[int, Frame]]:
    """Yield the offset and content of each frame in a segment that follows `before`. Raises `Malformed`."""
    view = memoryview(segment)
    offset = BLOCK_BYTES
    while (frame := _decode_frame(before, view, offset)) is not None:
        yield offset, frame
        before = frame.link
        offset += frame.size_bytes


def salvage_frames(before: Link, segment: bytes) -> Iterator[tuple[Link, Frame | None]]:
    """Yield (link, frame) pairs while frame numbers are consecutive. Raises `Malformed`.

    The frame is None if it is truncated or fails its checksum.
    """
    view = memoryview(segment)
    offset = BLOCK_BYTES
    while offset + HEADER_BYTES <= len(view):
        length, number = _FRAME.unpack_from(view, offset + _CHECKSUM.size)
        if number != before.number + 1:
            return
        frame = _decode_frame(before, view, offset)
        before = Link(number, _CHECKSUM.unpack_from(view, offset)[0])
        yield before, frame
        offset += whole_blocks(HEADER_BYTES + length)


def _decode_frame(before: Link, segment: memoryview, offset: int) -> Frame | None:
    """Return the frame at `offset`, or None if the data there is not a valid successor of `before`."""
    begins_at = offset + HEADER_BYTES
    if begins_at > len(segment):
        return None
    (checksum,) = _CHECKSUM.unpack_from(segment, offset)
    length, number = _FRAME.unpack_from(segment, offset + _CHECKSUM.size)
    ends_at = begins_at + length
    if number != before.number + 1 or ends_at > len(segment):
        return None
    if crc32(segment[offset + _CHECKSUM.size : ends_at], before.checksum) != checksum:
        return None
    state, entries = decode_content(number, bytes(segment[begins_at:ends_at]))
    return Frame(Link(number, checksum), state, entries, whole_blocks(ends_at - offset))


def decode_content(number: int, content: bytes) -> tuple[LogState, Sequence[bytes]]:
    """Decode the content of frame `number` into its state and entries. Raises `Malformed`."""
    try:
        _, last_index, term, vote, commit, base_index, base_term, name_bytes = _STATE.unpack_from(content)
        entries_at = _STATE.size + name_bytes
        name = content[_STATE.size : entries_at].decode("ascii")
        entries = tuple(_decode_entries(content, entries_at))
    except (struct.error, UnicodeDecodeError) as error:
        raise Malformed(f"frame {number}: {error}") from error
    return LogState(last_index, HardState(term, vote, commit), Base(base_index, base_term), name), entries


def _decode_entries(content: bytes, offset: int) -> Iterator[bytes]:
    while offset < len(content):
        (length,) = _LENGTH.unpack_from(content, offset)
        offset += _LENGTH.size + length
        if offset > len(content):
            raise struct.error("an entry is longer than its frame")
        yield content[offset - length : offset]
