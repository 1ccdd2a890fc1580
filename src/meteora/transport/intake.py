"""Validation of a stream's batches and their delivery to the node's `Inbox`.

Rule: the sender is checked for every batch, because a member can be removed while its stream is open.
"""

from typing import NamedTuple

from google.protobuf.message import DecodeError

from meteora.features import Release
from meteora.pb import peer_pb2
from meteora.raft.message import Message
from meteora.transport.channel import MAX_MESSAGE_BYTES
from meteora.transport.codec import (
    PROTOCOL_VERSION,
    IncomingEntries,
    MalformedBatch,
    decode_disk_usage,
    decode_promises,
)
from meteora.transport.interface import Identity, Inbox, Refusal
from meteora.transport.legacy import from_protobuf
from meteora.transport.packed import is_packed, unpack_batch

MAX_PARTS_BYTES = MAX_MESSAGE_BYTES
"""Maximum bytes in one stream's reassembly buffer for chunked entries."""

MAX_INCOMPLETE_BYTES = 4 * MAX_MESSAGE_BYTES
"""Maximum total bytes in the reassembly buffers of all streams."""

MAX_COUNTED_SENDERS = 1024
"""Maximum number of senders with byte counters, well above any cluster's size."""


class Stated(NamedTuple):
    """The sender's self-reported identity, from the stream's metadata."""

    instance_id: int
    """The sender's instance id, or 0 if missing or malformed."""
    run_id: int
    """The sender's run id, or 0 if missing or malformed."""
    release: Release


class Refused(Exception):
    """The sender of this batch is rejected."""

    def __init__(self, refusal: Refusal, batch: peer_pb2.Batch) -> None:
        super().__init__(refusal)
        self.refusal = refusal
        self.batch = batch


class Reception:
    """The state shared by all of a node's incoming streams."""

    def __init__(self, identity: Identity, inbox: Inbox) -> None:
        self.identity = identity
        self.inbox = inbox
        self.incomplete: set[IncomingEntries] = set()
        """The reassembly buffers of the open `Exchange` streams."""
        self.received_bytes: dict[int, int] = {}
        """Bytes of accepted batches by sender, excluding snapshots."""

    def refusal_of(self, batch: peer_pb2.Batch | peer_pb2.SnapshotOffer, stated: Stated) -> Refusal | None:
        """Check a message's version, cluster, receiver and sender. Return the rejection reason, or None."""
        if batch.protocol_version != PROTOCOL_VERSION:
            return Refusal.PROTOCOL_VERSION
        if batch.cluster_id != self.identity.cluster_id:
            self.inbox.called_by_other_cluster(batch.cluster_id, batch.receiver)
            return Refusal.FOREIGN_CLUSTER
        if batch.receiver != self.identity.node_id:
            return Refusal.WRONG_RECEIVER
        if batch.sender in (0, self.identity.node_id):
            return Refusal.FORGED_SENDER
        return self.inbox.admits(batch.sender, stated.instance_id, stated.release.level, stated.run_id)

    def count(self, sender: int, size_bytes: int) -> None:
        """Count the bytes of an accepted batch, for up to `MAX_COUNTED_SENDERS` senders."""
        before = self.received_bytes.get(sender, 0)
        # Bound the number of counters: the membership may be unknown here, and sender ids can be forged.
        if before or len(self.received_bytes) < MAX_COUNTED_SENDERS:
            self.received_bytes[sender] = before + size_bytes


class Intake:
    """The receiver for one stream's batches. `take` and `checked` may raise `Refused` or `MalformedBatch`."""

    def __init__(self, reception: Reception, stated: Stated, introduction: peer_pb2.Batch) -> None:
        """Create the receiver for a stream whose first batch is `introduction`.

        That batch identifies the sender of packed batches, so it must be passed to `checked` first.
        """
        self._reception = reception
        self._stated = stated
        self._introduction = introduction
        self._sender: int = introduction.sender
        self._entries = IncomingEntries()
        reception.incomplete.add(self._entries)

    def close(self) -> None:
        """Stop counting this stream's reassembly buffer toward `MAX_INCOMPLETE_BYTES`."""
        self._reception.incomplete.discard(self._entries)

    def take(self, encoded: bytes) -> None:
        """Process a packed or protobuf batch that follows the first batch."""
        if not is_packed(encoded):
            batch = _parsed(encoded)
            self.pass_on(batch, self.checked(batch), len(encoded))
            return
        reception, sender, stated = self._reception, self._sender, self._stated
        refusal = reception.inbox.admits(sender, stated.instance_id, stated.release.level, stated.run_id)
        if refusal is not None:
            raise Refused(refusal, self._introduction)
        messages = unpack_batch(encoded, sender, reception.identity.node_id, self._entries)
        self._deliver(sender, messages, len(encoded))

    def checked(self, batch: peer_pb2.Batch) -> list[Message]:
        """Validate a protobuf batch, buffer its entry chunk if any, and return its messages."""
        refusal = self._reception.refusal_of(batch, self._stated)
        if refusal is not None:
            raise Refused(refusal, batch)
        if batch.HasField("entry_part"):
            self._reassemble(batch.entry_part)
        return unpack_batch(from_protobuf(batch.messages), batch.sender, batch.receiver, self._entries)

    def pass_on(self, batch: peer_pb2.Batch, messages: list[Message], size_bytes: int) -> None:
        """Deliver a validated batch's messages and reports to the node."""
        inbox = self._reception.inbox
        self._deliver(batch.sender, messages, size_bytes)
        if batch.state_report:
            inbox.reported(batch.sender, batch.state_report)
        if batch.HasField("room"):
            inbox.disk_usage_reported(batch.sender, decode_disk_usage(batch.room))
        if batch.HasField("promises"):
            inbox.promises_reported(batch.sender, self._stated.instance_id, decode_promises(batch.promises))

    def _deliver(self, sender: int, messages: list[Message], size_bytes: int) -> None:
        self._reception.count(sender, size_bytes)
        if messages:
            self._reception.inbox.receive(sender, messages, self._stated.instance_id)

    def _reassemble(self, part: peer_pb2.EntryPart) -> None:
        size_bytes = len(part.data)
        if self._entries.size_bytes + size_bytes > MAX_PARTS_BYTES:
            raise MalformedBatch(f"a message exceeds {MAX_PARTS_BYTES} bytes")
        if sum(each.size_bytes for each in self._reception.incomplete) + size_bytes > MAX_INCOMPLETE_BYTES:
            raise MalformedBatch(f"more than {MAX_INCOMPLETE_BYTES} bytes of incomplete messages")
        self._entries.feed(part)


def _parsed(encoded: bytes) -> peer_pb2.Batch:
    try:
        return peer_pb2.Batch.FromString(encoded)
    except DecodeError as error:
        raise MalformedBatch(f"the batch is neither packed nor valid protobuf: {error}") from error
