"""The batches of one stream, on their way from the connection to the node's `Inbox`.

Rule: the node is asked about the sender for every batch, because a node can be removed while its stream is open.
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
"""Bytes of the long entries of one message."""

MAX_INCOMPLETE_BYTES = 4 * MAX_MESSAGE_BYTES
"""Bytes of incomplete messages on all streams together."""

MAX_COUNTED_SENDERS = 1024
"""Senders whose bytes are counted: more than a cluster has members."""


class Stated(NamedTuple):
    """The facts about a sender in the metadata of its stream."""

    instance_id: int
    """0 if it is missing or malformed."""
    run_id: int
    """Likewise."""
    release: Release


class Refused(Exception):
    """The sender of this batch is rejected."""

    def __init__(self, refusal: Refusal, batch: peer_pb2.Batch) -> None:
        super().__init__(refusal)
        self.refusal = refusal
        self.batch = batch


class Reception:
    """The part of a node that all incoming streams share."""

    def __init__(self, identity: Identity, inbox: Inbox) -> None:
        self.identity = identity
        self.inbox = inbox
        self.incomplete: set[IncomingEntries] = set()
        """Incomplete entries of all open streams."""
        self.received_bytes: dict[int, int] = {}
        """Received bytes by sender."""

    def refusal_of(self, batch: peer_pb2.Batch | peer_pb2.SnapshotOffer, stated: Stated) -> Refusal | None:
        """Return why the node rejects a message with this sender, receiver and cluster; None if it accepts it."""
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
        """Count the bytes of an accepted batch."""
        before = self.received_bytes.get(sender, 0)
        # This node may not know the members at this point, and a sender may lie. So the number of senders is limited.
        if before or len(self.received_bytes) < MAX_COUNTED_SENDERS:
            self.received_bytes[sender] = before + size_bytes


class Intake:
    """Checks the batches of one stream, and passes their content on. Methods raise `Refused` or `MalformedBatch`."""

    def __init__(self, reception: Reception, stated: Stated, introduction: peer_pb2.Batch) -> None:
        """`introduction` is the first batch. It names the sender of packed batches, and must be `checked` first."""
        self._reception = reception
        self._stated = stated
        self._introduction = introduction
        self._sender: int = introduction.sender
        self._entries = IncomingEntries()
        reception.incomplete.add(self._entries)

    def close(self) -> None:
        """Free the incomplete entries."""
        self._reception.incomplete.discard(self._entries)

    def take(self, encoded: bytes) -> None:
        """Take a later batch, in either form."""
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
        """Check a batch of protobuf, and keep its part of a long entry. Return its messages."""
        refusal = self._reception.refusal_of(batch, self._stated)
        if refusal is not None:
            raise Refused(refusal, batch)
        if batch.HasField("entry_part"):
            self._put_together(batch.entry_part)
        return unpack_batch(from_protobuf(batch.messages), batch.sender, batch.receiver, self._entries)

    def pass_on(self, batch: peer_pb2.Batch, messages: list[Message], size_bytes: int) -> None:
        """Pass the messages and the reports of a `checked` batch to the node."""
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

    def _put_together(self, part: peer_pb2.EntryPart) -> None:
        size_bytes = len(part.data)
        if self._entries.size_bytes + size_bytes > MAX_PARTS_BYTES:
            raise MalformedBatch(f"a message with more than {MAX_PARTS_BYTES} bytes")
        if sum(each.size_bytes for each in self._reception.incomplete) + size_bytes > MAX_INCOMPLETE_BYTES:
            raise MalformedBatch(f"more than {MAX_INCOMPLETE_BYTES} bytes of incomplete messages")
        self._entries.feed(part)


def _parsed(encoded: bytes) -> peer_pb2.Batch:
    try:
        return peer_pb2.Batch.FromString(encoded)
    except DecodeError as error:
        raise MalformedBatch(f"a batch that is neither packed nor protobuf: {error}") from error
