"""Conversion of Raft messages to protobuf and back. No other module knows both forms.

Entries have the same encoding as on disk, checksum included, and are always checked.

As Raft assumes, members may fail, but do not lie; so the content of messages is trusted. But messages that no member
could send are malformed: one without a term, entries with gaps or decreasing terms, numbers close to the limit of 64
bits. The core would take them for a broken invariant, and stop its node.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from meteora.errors import MeteoraError
from meteora.pb import peer_pb2
from meteora.raft.entry import Entry, EntryDecoder, decode_entry
from meteora.raft.errors import CorruptEntry
from meteora.raft.message import Message, MessageKind
from meteora.transport.interface import DiskUsage, Identity, Promises

PROTOCOL_VERSION = 1
"""Raised when an older release would misread this one's messages, so that it rejects them instead."""

REFUSAL_METADATA_KEY = "meteora-refusal"
"""Trailing metadata of a rejected stream: a `Refusal`, for programs. The status details are for people."""

INSTANCE_METADATA_KEY = "meteora-instance"
"""Metadata that opens a stream: the sender's instance id, in decimal."""

RUN_METADATA_KEY = "meteora-run"
"""Metadata that opens a stream: the sender's run id, in decimal."""

ADDRESS_METADATA_KEY = "meteora-raft-address"
"""Metadata that opens a stream: host:port of the sender, for a receiver that does not know the members."""

LEVEL_METADATA_KEY = "meteora-level"
"""Metadata that opens a stream: the feature level that the sender supports, in decimal. Absent: 0."""

VERSION_METADATA_KEY = "meteora-version"
"""Metadata that opens a stream: the version of the sender's program, for people."""

EncodedEntries = dict[int, bytes]
"""Encodings by the `id` of their entry. Valid only while the caller keeps those entries alive."""

MAX_NUMBER = 2**63 - 1
"""Highest term or index. The next number, too, fits into 64 bits."""

_WITHOUT_TERM = frozenset({MessageKind.PROPOSE, MessageKind.READ_INDEX, MessageKind.TRANSFER_LEADER})

_KINDS = {kind.value: kind for kind in MessageKind if kind is not MessageKind.SNAPSHOT}
"""All kinds but SNAPSHOT: no batch carries that message. The node passes it to the core after it has received a
snapshot."""


LONG_ENTRY_BYTES: Final = 1024 * 1024
"""An entry above this travels in parts."""

PART_BYTES: Final = 255 * 1024
"""Bytes of a long entry in one batch, which then fits into a frame of HTTP/2."""


class MalformedBatch(MeteoraError):
    """No healthy node of this protocol version sends such a batch. Ends the stream, and stays inside this package."""


class LongEntry:
    """A long entry that is sent in parts. Its data are never copied as a whole."""

    __slots__ = ("_data", "_header", "_offset")

    def __init__(self, entry: Entry, encoded: EncodedEntries) -> None:
        """`encoded` has only the headers of long entries."""
        header = encoded.get(id(entry))
        if header is None:
            header = encoded[id(entry)] = entry.encode_header()
        self._header = header
        self._data = memoryview(entry.data)
        self._offset = 0

    def next_part(self) -> peer_pb2.EntryPart:
        """Return the next part, which may be the last."""
        end = self._offset + PART_BYTES
        data = self._data[self._offset : end]
        part = data.tobytes() if self._offset else b"".join((self._header, data))
        self._offset = end
        return peer_pb2.EntryPart(data=part, is_last=end >= len(self._data))

    def whole(self) -> bytes:
        """Return the whole entry, for a receiver that does not accept parts."""
        return b"".join((self._header, self._data))


class IncomingEntries:
    """The long entries of one stream, assembled from their parts."""

    def __init__(self) -> None:
        self._whole: deque[Entry] = deque()
        self._decoder = EntryDecoder()
        self._whole_bytes = 0

    @property
    def size_bytes(self) -> int:
        """Return the bytes of entries whose message has not arrived."""
        return self._whole_bytes + self._decoder.size_bytes

    def feed(self, part: peer_pb2.EntryPart) -> None:
        """Take the next part. Raise `MalformedBatch` if the entry is damaged."""
        try:
            self._decoder.feed(part.data)
            if part.is_last:
                entry, self._decoder = self._decoder.end(), EntryDecoder()
                self._whole.append(entry)
                self._whole_bytes += entry.size_bytes()
        except CorruptEntry as error:
            raise MalformedBatch(f"an entry in parts: {error}") from error

    def take(self) -> Entry:
        """Remove and return the first complete entry. Raise `MalformedBatch` if there is none."""
        if not self._whole:
            raise MalformedBatch("a message without one of its entries")
        entry = self._whole.popleft()
        self._whole_bytes -= entry.size_bytes()
        return entry


def is_long(entry: Entry) -> bool:
    """Return whether an entry is sent in parts."""
    return entry.size_bytes() > LONG_ENTRY_BYTES


def encode_message(message: Message, encoded: EncodedEntries) -> peer_pb2.Message:
    """Return the message without its sender and receiver, which its batch has, and with its long entries empty.

    Reads encodings from `encoded`, and adds new ones to it.
    """
    return peer_pb2.Message(
        kind=message.kind,
        term=message.term,
        index=message.index,
        log_term=message.log_term,
        commit=message.commit,
        entries=[b"" if is_long(entry) else _encode_once(entry, encoded) for entry in message.entries],
        reject=message.reject,
        hint=message.hint,
        context=message.context,
    )


def encode_batch(
    identity: Identity,
    receiver: int,
    messages: Iterable[peer_pb2.Message],
    state_report: bytes = b"",
    *,
    usage: DiskUsage | None = None,
    promises: Promises | None = None,
    entry_part: peer_pb2.EntryPart | None = None,
) -> peer_pb2.Batch:
    """Return the content of one gRPC message. Without messages, it is an introduction."""
    return peer_pb2.Batch(
        protocol_version=PROTOCOL_VERSION,
        cluster_id=identity.cluster_id,
        sender=identity.node_id,
        receiver=receiver,
        messages=messages,
        state_report=state_report,
        room=None if usage is None else peer_pb2.Room(**usage._asdict()),
        promises=None if promises is None else encode_promises(promises),
        entry_part=entry_part,
    )


def decode_messages(batch: peer_pb2.Batch, long_entries: IncomingEntries | None = None) -> list[Message]:
    """Return the messages of a batch, all checked. Raise `MalformedBatch` if one of them can't be read.

    `long_entries` are those of its stream.
    """
    long_entries = long_entries or IncomingEntries()
    return [_decode_message(message, batch.sender, batch.receiver, long_entries) for message in batch.messages]


def decode_disk_usage(usage: peer_pb2.Room) -> DiskUsage:
    """Return a peer's report of its disk space."""
    return DiskUsage(*[getattr(usage, field) for field in DiskUsage._fields])


def encode_promises(promises: Promises) -> peer_pb2.Promises:
    """Return a member's promises as a message."""
    return peer_pb2.Promises(**promises._asdict())


def decode_promises(promises: peer_pb2.Promises) -> Promises:
    """Return the promises in a message."""
    return Promises(promises.term, promises.committed_index, promises.accepted_index)


def _encode_once(entry: Entry, encoded: EncodedEntries) -> bytes:
    known = encoded.get(id(entry))
    if known is None:
        known = encoded[id(entry)] = entry.encode()
    return known


def _decode_message(message: peer_pb2.Message, sender: int, receiver: int, long_entries: IncomingEntries) -> Message:
    kind = _KINDS.get(message.kind)
    if kind is None:
        raise MalformedBatch(f"a message of kind {message.kind}, which is not in version {PROTOCOL_VERSION}")
    try:
        entries = tuple([decode_entry(encoded) if encoded else long_entries.take() for encoded in message.entries])
    except CorruptEntry as error:
        raise MalformedBatch(f"{kind.name} message: {error}") from error
    _ensure_possible(kind, message, entries)
    return Message(
        kind,
        sender,
        receiver,
        message.term,
        message.index,
        message.log_term,
        message.commit,
        entries,
        message.reject,
        message.hint,
        message.context,
    )


def _ensure_possible(kind: MessageKind, message: peer_pb2.Message, entries: tuple[Entry, ...]) -> None:
    """Raise `MalformedBatch` for a message that no member sends in any state."""
    if (message.term == 0) != (kind in _WITHOUT_TERM):
        raise MalformedBatch(f"{kind.name} message with term {message.term}")
    if max(message.term, message.index, message.log_term, message.commit, message.hint) > MAX_NUMBER:
        raise MalformedBatch(f"{kind.name} message with a number above {MAX_NUMBER}")
    if kind is MessageKind.APPEND:
        _ensure_log(message, entries)
    elif entries and kind is not MessageKind.PROPOSE:
        raise MalformedBatch(f"{kind.name} message with entries")


def _ensure_log(message: peer_pb2.Message, entries: tuple[Entry, ...]) -> None:
    """Raise `MalformedBatch` unless the entries can follow the message's index and term in a log."""
    index, term = message.index, message.log_term
    for entry in entries:
        index += 1
        if entry.index != index or entry.term < term:
            raise MalformedBatch(
                f"APPEND message: entry {entry.index}@{entry.term} where {index}@{term} or later must be"
            )
        term = entry.term
    if term > message.term:
        raise MalformedBatch(f"APPEND message of term {message.term} with an entry of term {term}")
