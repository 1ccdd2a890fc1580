"""The packed wire format of Raft messages. See `docs/internals/peer-protocol.md` for the layout.

Entries use their on-disk encoding, and the receiver verifies their checksums.

Raft assumes no Byzantine faults, so message content is trusted. However, some impossible messages are rejected as
malformed, such as an append with no term, index gaps or decreasing terms, or a header number above `MAX_NUMBER`. The
Raft core could treat them as an invariant violation and stop the node.
"""

import struct
from typing import Final

from meteora.raft.entry import Entry, decode_entry_in, entry_bytes
from meteora.raft.errors import CorruptEntry
from meteora.raft.message import Message, MessageKind
from meteora.transport.codec import (
    PROTOCOL_VERSION,
    EntryHeaders,
    IncomingEntries,
    MalformedBatch,
    header_of,
    is_long,
)

MARK: Final = b"\0"
"""The first byte of a packed batch. No protobuf message starts with it."""

HEAD: Final = struct.Struct(">BBQQQQQII")
"""Message header: kind, flags, term, index, log term, commit, hint, context length, entry count."""

Head = tuple[int, int, int, int, int, int, int, int, int]

HEAD_BYTES: Final = 50

LENGTH: Final = struct.Struct(">I")
"""Length of the following entry, or 0 for a large entry that was sent ahead in chunks."""

LENGTH_BYTES: Final = 4

REJECT: Final = 0x01
"""The flag for `Message.reject`. A receiver ignores flags that it does not know."""

MAX_NUMBER: Final = 2**63 - 1
"""Maximum term or index in a message header, chosen so that incrementing it can't overflow 64 bits."""

_WITHOUT_TERM: Final = frozenset({MessageKind.PROPOSE, MessageKind.READ_INDEX, MessageKind.TRANSFER_LEADER})

_KINDS: Final = {kind.value: kind for kind in MessageKind if kind is not MessageKind.SNAPSHOT}
"""Message kinds by number, except SNAPSHOT, which no batch carries. The node passes that message to the core after
receiving a snapshot.
"""

_new: Final = tuple.__new__
_pack_head: Final = HEAD.pack
_unpack_head: Final = HEAD.unpack_from
_pack_length: Final = LENGTH.pack
_unpack_length: Final = LENGTH.unpack_from


def pack_message(message: Message, encoded: EntryHeaders, *, in_parts: bool = False) -> bytes:
    """Pack a message without sender and receiver, which the stream implies. `in_parts` omits large entries.

    `encoded` caches entry headers and is updated in place.
    """
    head = _pack_head(
        message.kind,
        REJECT if message.reject else 0,
        message.term,
        message.index,
        message.log_term,
        message.commit,
        message.hint,
        len(message.context),
        len(message.entries),
    )
    parts = [head, message.context]
    for entry in message.entries:
        if in_parts and is_long(entry):
            parts.append(_pack_length(0))
        else:
            parts += (_pack_length(entry_bytes(entry)), header_of(entry, encoded), entry.data)
    return b"".join(parts)


def pack_batch(messages: list[bytes]) -> bytes:
    """Join packed messages into the payload of one gRPC message."""
    return b"".join([MARK, *messages])


def is_packed(batch: bytes) -> bool:
    """Return whether a gRPC message is a packed batch rather than a protobuf `Batch`."""
    return batch.startswith(MARK)


def unpack_batch(batch: bytes, sender: int, receiver: int, long_entries: IncomingEntries) -> list[Message]:
    """Unpack and validate a batch's messages. Raise `MalformedBatch` if any is invalid.

    `long_entries` holds the stream's reassembled large entries.
    """
    messages: list[Message] = []
    at = len(MARK)
    while at < len(batch):
        context_at = _end_within(batch, at, HEAD_BYTES)
        head: Head = _unpack_head(batch, at)
        number, flags, term, index, log_term, commit, hint, context_bytes, count = head
        kind = _KINDS.get(number)
        if kind is None:
            raise unknown_kind(number)
        at = _end_within(batch, context_at, context_bytes)
        context = batch[context_at:at]
        entries: list[Entry] = []
        for _ in range(count):
            entry_at = _end_within(batch, at, LENGTH_BYTES)
            at = _end_within(batch, entry_at, _unpack_length(batch, at)[0])
            entries.append(long_entries.take() if at == entry_at else _decode_entry(kind, batch, entry_at, at))
        reject = flags & REJECT != 0
        fields = kind, sender, receiver, term, index, log_term, commit, tuple(entries), reject, hint, context, None
        message = _new(Message, fields)
        _ensure_possible(message)
        messages.append(message)
    return messages


def unknown_kind(number: int) -> MalformedBatch:
    """Return the error for a message of a kind that no batch carries."""
    return MalformedBatch(f"message kind {number} is not valid in protocol version {PROTOCOL_VERSION}")


def _end_within(batch: bytes, start: int, size_bytes: int) -> int:
    """Return a field's end offset. Raise `MalformedBatch` if the batch is truncated."""
    end = start + size_bytes
    if end > len(batch):
        raise MalformedBatch(f"a batch of {len(batch)} bytes ends within a message")
    return end


def _decode_entry(kind: MessageKind, batch: bytes, start: int, end: int) -> Entry:
    try:
        return decode_entry_in(batch, start, end)
    except CorruptEntry as error:
        raise MalformedBatch(f"{kind.name} message: {error}") from error


def _ensure_possible(message: Message) -> None:
    """Raise `MalformedBatch` if a message's term, numbers or entries are invalid for its kind."""
    kind = message.kind
    if (message.term == 0) != (kind in _WITHOUT_TERM):
        raise MalformedBatch(f"{kind.name} message with term {message.term}")
    if message.term | message.index | message.log_term | message.commit | message.hint > MAX_NUMBER:
        raise MalformedBatch(f"{kind.name} message with a number above {MAX_NUMBER}")
    if kind is MessageKind.APPEND:
        _ensure_log(message)
    elif message.entries and kind is not MessageKind.PROPOSE:
        raise MalformedBatch(f"{kind.name} message with entries")


def _ensure_log(message: Message) -> None:
    """Raise `MalformedBatch` unless the entries can follow the message's index and term in a log."""
    index, term = message.index, message.log_term
    for entry in message.entries:
        index += 1
        if entry.index != index or entry.term < term:
            raise MalformedBatch(
                f"APPEND message: got entry {entry.index}@{entry.term}, expected {index}@{term} or a later term"
            )
        term = entry.term
    if term > message.term:
        raise MalformedBatch(f"APPEND message of term {message.term} with an entry of term {term}")
