"""The node's view of its peers' connections: a `Transport` for sending, and the `Inbox` that the node provides."""

from collections.abc import Collection, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple, Protocol

from meteora.errors import MeteoraError
from meteora.features import FIRST_RELEASE, Release
from meteora.raft.message import Message


class Identity(NamedTuple):
    """This node as its peers know it."""

    cluster_id: int
    node_id: int
    instance_id: int
    """A random number, drawn once per data directory. It distinguishes a removed node from a later one with the same
    id."""
    raft_address: str
    """host:port of this node for its peers."""
    release: Release = FIRST_RELEASE
    """The release and feature level that this node reports."""
    run_id: int = 0
    """A random number, drawn for each start. It distinguishes two processes on copies of one data directory."""


class Refusal(StrEnum):
    """Reason why a node rejects another one. The values are sent to peers, and never change their meaning."""

    PROTOCOL_VERSION = "protocol-version"
    """The two nodes have different versions of the peers' protocol."""
    FOREIGN_CLUSTER = "foreign-cluster"
    """The two nodes belong to different clusters."""
    WRONG_RECEIVER = "wrong-receiver"
    """The batch is addressed to another node than the one that listens there."""
    FORGED_SENDER = "forged-sender"
    """The batch names its receiver, or no node, as its sender."""
    REMOVED_SENDER = "removed-sender"
    """The sender was removed from the cluster."""
    REMOVED_LONG_AGO = "removed-long-ago"
    """The sender was removed, and another member after it; a majority knew of the first removal before the second."""
    RELEASE_TOO_OLD = "release-too-old"
    """The cluster is at a feature level that the sender's release does not support."""
    SECOND_PROCESS = "second-process"
    """The receiver is connected to another process with the sender's data directory."""


REMOVALS = frozenset({Refusal.REMOVED_SENDER, Refusal.REMOVED_LONG_AGO})


class DiskUsage(NamedTuple):
    """The disk usage of a member, as reported by that member; 0 means no limit."""

    stored_bytes: int = 0
    quota_bytes: int = 0
    free_bytes: int = 0
    """Free bytes on its disk."""
    min_free_bytes: int = 0
    """Bytes that must stay free on its disk."""
    is_over_quota: bool = False
    """Not computed from the numbers alone, so that it does not change constantly. The same holds for `is_disk_low`."""
    is_disk_low: bool = False


class Promises(NamedTuple):
    """The least that the data directory of a member has on its disk."""

    term: int = 0
    committed_index: int = 0
    """The log reaches this index for good."""
    accepted_index: int = 0
    """The log reaches this index for as long as the member stays in `term`."""


class SnapshotNotSent(MeteoraError):
    """A snapshot did not reach its receiver completely. The next attempt continues after the received part."""


class SnapshotUnusable(SnapshotNotSent):
    """The snapshot can't be read, or the receiver found that it does not match its manifest."""


class SnapshotPosition(NamedTuple):
    """A place in a snapshot: a number of complete tables, and of bytes in the next one."""

    table_number: int
    offset_bytes: int


class SnapshotChunk(NamedTuple):
    """Bytes of a snapshot, with their position."""

    position: SnapshotPosition
    data: bytes
    checksum: int
    """CRC-32 of the data."""


class OutgoingSnapshot(Protocol):
    """A snapshot to send, readable from any position."""

    @property
    def term(self) -> int:
        """Return the term of the leader that sends the snapshot."""

    @property
    def manifest(self) -> bytes:
        """Return the description of the snapshot, which the receiver needs first."""

    async def read(self, position: SnapshotPosition) -> tuple[SnapshotChunk, SnapshotPosition] | None:
        """Return the chunk at `position`, and the next position; None at the end. Raise `SnapshotNotSent`."""


class IncomingSnapshot(Protocol):
    """A snapshot that this node receives. Its positions always match the data on disk."""

    async def begin(self) -> SnapshotPosition:
        """Return the first missing position. Raise `MeteoraError`."""

    async def write(self, chunk: SnapshotChunk) -> SnapshotPosition:
        """Write a chunk if it is the expected one. Return the next missing position. Raise `MeteoraError`."""

    @property
    def is_complete(self) -> bool:
        """Return whether no data is missing."""

    async def finish(self) -> None:
        """Install the complete snapshot; return when the node has done so. Raise `MeteoraError`."""

    def close(self) -> None:
        """End the transfer."""


class Transport(Protocol):
    """Sends messages to the other members. Used on one event loop only."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages to their receivers. Never wait: drop those for a full queue or an unknown receiver.

        Entries in several messages of one call are encoded once.
        """

    def report(self, report: bytes) -> None:
        """Send a report of the node's state to every peer. A newer report replaces it; any may be lost."""

    def report_disk_usage(self, usage: DiskUsage) -> None:
        """Send the node's disk space to every peer, as `report` does."""

    def report_promises(self, promises: Promises) -> None:
        """Send the node's own promises to every peer, as `report` does."""

    def set_peers(self, addresses: Mapping[int, str]) -> None:
        """Replace the peers: node id to Raft address (host:port) of every other member.

        Opens, closes and moves connections as needed. Unchanged ones are not disturbed.
        """

    def disconnected(self) -> Collection[int]:
        """Return the peers to which no stream is open."""

    async def send_snapshot(self, peer: int, snapshot: OutgoingSnapshot) -> None:
        """Return when the peer has the whole snapshot. There is no time limit, and `send` is not delayed.

        Raises `SnapshotNotSent`, or `SnapshotUnusable` if the node should make another snapshot.
        """

    async def close(self) -> None:
        """End all connections, and wait for their end. Queued and later messages are dropped."""


class Inbox(Protocol):
    """The node's methods for messages from peers. Called on the event loop, never from within `Transport.send`."""

    def admits(self, sender: int, instance_id: int, level: int, run_id: int) -> Refusal | None:
        """Return why the node rejects a sender's messages; None if it accepts them. Runs for each batch: must be quick.

        `instance_id` and `run_id` are the sender's, and `level` the feature level that its program supports, as stated
        for this stream; 0 if it stated none.
        """

    def called_by_other_cluster(self, cluster_id: int, receiver: int) -> None:
        """Take note of a rejected call: another cluster expects its member `receiver` at this node's address."""

    def introduced(self, sender: int, instance_id: int, raft_address: str, release: Release) -> Promises:
        """Take note of an accepted stream, and of the sender's address, which is empty if it has stated none.

        `instance_id` is as in `admits`. Return the sender's promises, as far as the node knows them.
        """

    def welcomed(self, peer: int, run_id: int, promises: Promises) -> bool:
        """Take a peer's answer to a new stream: its run id, and this node's promises. Return whether to send on it."""

    def receive(self, sender: int, messages: Sequence[Message], instance_id: int) -> None:
        """Take a batch of checked messages for this node, in order. `instance_id` is as in `admits`."""

    def reported(self, sender: int, report: bytes) -> None:
        """Take a peer's report of its state, as given to `Transport.report`."""

    def disk_usage_reported(self, sender: int, usage: DiskUsage) -> None:
        """Take a peer's report of its disk space."""

    def promises_reported(self, sender: int, instance_id: int, promises: Promises) -> None:
        """Take a peer's report of its own promises. `instance_id` is as in `admits`."""

    def offered(self, sender: int, term: int, manifest: bytes) -> IncomingSnapshot:
        """Return the receiver of a snapshot from a leader of `term`. Raise `MeteoraError` to reject it."""

    def unreachable(self, peer: int) -> None:
        """Take note of lost messages to a peer: its stream has ended or could not be opened, or its queue was full.

        Called once per attempt to connect and per full queue, not per message.
        """

    def refused(self, peer: int, refusal: Refusal, detail: str) -> None:
        """Take note that a peer rejects this node's messages. Called once, not per attempt."""
