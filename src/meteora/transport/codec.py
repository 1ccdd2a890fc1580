"""Encoding of peer stream content other than Raft messages: metadata, reports and large entries."""

from collections import deque
from collections.abc import Iterable
from typing import Final

from meteora.errors import MeteoraError
from meteora.pb import peer_pb2
from meteora.raft.entry import Entry, EntryDecoder, encode_header, entry_bytes
from meteora.raft.errors import CorruptEntry
from meteora.transport.interface import DiskUsage, Identity, Promises

PROTOCOL_VERSION = 1
"""The peer protocol version. Increment it if older releases would misread new messages, so that they reject them."""

REFUSAL_METADATA_KEY = "meteora-refusal"
"""Trailing metadata key for a rejected stream's machine-readable `Refusal`. The status details are human-readable."""

INSTANCE_METADATA_KEY = "meteora-instance"
"""Request metadata key for the sender's instance id, in decimal."""

RUN_METADATA_KEY = "meteora-run"
"""Request metadata key for the sender's run id, in decimal."""

ADDRESS_METADATA_KEY = "meteora-raft-address"
"""Request metadata key for the sender's host:port, for a receiver that does not know the membership."""

LEVEL_METADATA_KEY = "meteora-level"
"""Request metadata key for the sender's supported feature level, in decimal. The default is 0."""

VERSION_METADATA_KEY = "meteora-version"
"""Request metadata key for the sender's human-readable version."""

EntryHeaders = dict[int, bytes]
"""Encoded headers by the `id` of their entry. Valid only while the caller keeps those entries alive."""

LONG_ENTRY_BYTES: Final = 1024 * 1024
"""Entry size in bytes above which an entry is sent in chunks, if the peer supports them."""

PART_BYTES: Final = 255 * 1024
"""Maximum bytes of entry data per chunk, chosen so that a batch with one chunk can fit in one HTTP/2 frame."""


class MalformedBatch(MeteoraError):
    """A batch is invalid or exceeds a reassembly limit. The receiver closes the stream."""


def header_of(entry: Entry, encoded: EntryHeaders) -> bytes:
    """Return an entry's encoded header. `encoded` caches it, to avoid computing the checksum per receiver."""
    key = id(entry)
    header = encoded.get(key)
    if header is None:
        header = encoded[key] = encode_header(entry)
    return header


class LongEntry:
    """A large entry that is sent in chunks. This class copies one chunk at a time."""

    __slots__ = ("_data", "_header", "_offset")

    def __init__(self, entry: Entry, encoded: EntryHeaders) -> None:
        self._header = header_of(entry, encoded)
        self._data = memoryview(entry.data)
        self._offset = 0

    def next_part(self) -> peer_pb2.EntryPart:
        """Return the next chunk. The final chunk has `is_last` set."""
        end = self._offset + PART_BYTES
        data = self._data[self._offset : end]
        part = data.tobytes() if self._offset else b"".join((self._header, data))
        self._offset = end
        return peer_pb2.EntryPart(data=part, is_last=end >= len(self._data))


class IncomingEntries:
    """One stream's reassembly buffer for large entries."""

    def __init__(self) -> None:
        self._whole: deque[Entry] = deque()
        self._decoder = EntryDecoder()
        self._whole_bytes = 0

    @property
    def size_bytes(self) -> int:
        """The buffered bytes of partial entries, and of complete entries that await their Raft message."""
        return self._whole_bytes + self._decoder.size_bytes

    def feed(self, part: peer_pb2.EntryPart) -> None:
        """Add the next chunk. Raise `MalformedBatch` if the entry is corrupt."""
        try:
            self._decoder.feed(part.data)
            if part.is_last:
                entry, self._decoder = self._decoder.end(), EntryDecoder()
                self._whole.append(entry)
                self._whole_bytes += entry_bytes(entry)
        except CorruptEntry as error:
            raise MalformedBatch(f"corrupt chunked entry: {error}") from error

    def take(self) -> Entry:
        """Remove and return the first complete entry. Raise `MalformedBatch` if there is none."""
        if not self._whole:
            raise MalformedBatch("a message is missing one of its entries")
        entry = self._whole.popleft()
        self._whole_bytes -= entry_bytes(entry)
        return entry


def is_long(entry: Entry) -> bool:
    """Return whether an entry is large enough to be sent in chunks."""
    return entry_bytes(entry) > LONG_ENTRY_BYTES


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
    """Build a protobuf `Batch`. An empty batch opens a stream. `messages` is only for earlier releases."""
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


def decode_disk_usage(usage: peer_pb2.Room) -> DiskUsage:
    """Decode a peer's disk usage report."""
    return DiskUsage(*[getattr(usage, field) for field in DiskUsage._fields])


def encode_promises(promises: Promises) -> peer_pb2.Promises:
    """Convert `Promises` to protobuf."""
    return peer_pb2.Promises(**promises._asdict())


def decode_promises(promises: peer_pb2.Promises) -> Promises:
    """Convert protobuf to `Promises`."""
    return Promises(promises.term, promises.committed_index, promises.accepted_index)
