"""The node's interface to its peers: a `Transport` for sending, and the node's `Inbox` for receiving."""

from collections.abc import Collection, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple, Protocol

from meteora.errors import MeteoraError
from meteora.features import FIRST_RELEASE, Release
from meteora.raft.message import Message


class Identity(NamedTuple):
    """The identity that this node presents to its peers."""

    cluster_id: int
    node_id: int
    instance_id: int
    """A persistent random number that distinguishes a removed node from a later node with the same id."""
    raft_address: str
    """The host:port that this node advertises to its peers, unless the transport overrides it."""
    release: Release = FIRST_RELEASE
    """The release and feature level that this node reports."""
    run_id: int = 0
    """A random number generated at each start. It distinguishes processes running on copies of one data directory."""


class Refusal(StrEnum):
    """The reason why a node rejects a peer. The values are sent on the wire and must keep their meaning."""

    PROTOCOL_VERSION = "protocol-version"
    """The two nodes use different peer protocol versions."""
    FOREIGN_CLUSTER = "foreign-cluster"
    """The two nodes belong to different clusters."""
    WRONG_RECEIVER = "wrong-receiver"
    """The batch is addressed to a different node than the one that received it."""
    FORGED_SENDER = "forged-sender"
    """The batch's sender id is 0 or the receiver's own id."""
    REMOVED_SENDER = "removed-sender"
    """The sender was removed from the cluster."""
    REMOVED_LONG_AGO = "removed-long-ago"
    """The sender was removed, and so was another member later. A quorum therefore knows of the sender's removal."""
    RELEASE_TOO_OLD = "release-too-old"
    """The cluster is at a feature level that the sender's release does not support."""
    SECOND_PROCESS = "second-process"
    """The receiver is connected to another process with the sender's node id and instance id."""


REMOVALS = frozenset({Refusal.REMOVED_SENDER, Refusal.REMOVED_LONG_AGO})


class DiskUsage(NamedTuple):
    """The disk usage that a member reports. A `quota_bytes` or `min_free_bytes` of 0 means no limit."""

    stored_bytes: int = 0
    quota_bytes: int = 0
    free_bytes: int = 0
    """Free disk space, in bytes."""
    min_free_bytes: int = 0
    """Minimum disk space to keep free, in bytes."""
    is_over_quota: bool = False
    """Whether the quota is exceeded. This flag and `is_disk_low` use hysteresis to avoid flapping."""
    is_disk_low: bool = False


class Promises(NamedTuple):
    """Lower bounds on the term and log that a member has persisted."""

    term: int = 0
    committed_index: int = 0
    """A committed index that the member has persisted. Its last log index must never fall below this."""
    accepted_index: int = 0
    """An index that the member acknowledged in `term`. Its last log index must not fall below this during that term."""


class SnapshotNotSent(MeteoraError):
    """A snapshot transfer did not complete. A retry may be able to resume where it stopped."""


class SnapshotUnusable(SnapshotNotSent):
    """The snapshot can't be read, or the receiver found that it does not match its manifest."""


class SnapshotPosition(NamedTuple):
    """A position in a snapshot: the number of complete tables, and a byte offset in the next table."""

    table_number: int
    offset_bytes: int


class SnapshotChunk(NamedTuple):
    """A chunk of snapshot data with its position."""

    position: SnapshotPosition
    data: bytes
    checksum: int
    """CRC-32 of the data."""


class OutgoingSnapshot(Protocol):
    """A snapshot to send, readable from any position."""

    @property
    def term(self) -> int:
        """The term of the leader that sends the snapshot."""

    @property
    def manifest(self) -> bytes:
        """The encoded snapshot manifest, which is sent first."""

    async def read(self, position: SnapshotPosition) -> tuple[SnapshotChunk, SnapshotPosition] | None:
        """Return the chunk at `position` and the next position, or None at the end.

        Raise `SnapshotNotSent` on failure.
        """


class IncomingSnapshot(Protocol):
    """A snapshot that this node receives and writes to disk."""

    async def begin(self) -> SnapshotPosition:
        """Return the first missing position. Raise `MeteoraError` on failure."""

    async def write(self, chunk: SnapshotChunk) -> SnapshotPosition:
        """Write a chunk if it is the expected one. Return the next missing position. May raise `MeteoraError`."""

    @property
    def is_complete(self) -> bool:
        """Whether all data has been received."""

    async def finish(self) -> None:
        """Pass the complete snapshot to the node and wait until it is processed. May raise `MeteoraError`."""

    def close(self) -> None:
        """End the transfer."""


class Transport(Protocol):
    """The interface for sending messages to other members. It must be used on a single event loop."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages without blocking.

        A message is dropped if its queue is full, or its receiver is unknown or unreachable. Entry headers and
        checksums are cached across the messages of one call.
        """

    def report(self, report: bytes) -> None:
        """Send a state report to every peer. Reports may be lost, and a newer one replaces an unsent one."""

    def report_disk_usage(self, usage: DiskUsage) -> None:
        """Send the node's disk usage to every peer, like `report`."""

    def report_promises(self, promises: Promises) -> None:
        """Send the node's own `Promises` to every peer, like `report`."""

    def set_peers(self, addresses: Mapping[int, str]) -> None:
        """Replace the peer set. `addresses` maps each peer's id to its Raft address (host:port).

        Connections are opened and closed as needed. Connections to unchanged peers are kept.
        """

    def disconnected(self) -> Collection[int]:
        """Return the peers to which this node has no established outgoing link."""

    async def send_snapshot(self, peer: int, snapshot: OutgoingSnapshot) -> None:
        """Send a snapshot and wait for completion. There is no overall timeout, and `send` is not delayed.

        Raise `SnapshotNotSent` on failure, or `SnapshotUnusable` if the node should create a new snapshot.
        """

    async def close(self) -> None:
        """Close the peer links and wait until they are closed. Queued and later messages are dropped."""


class Inbox(Protocol):
    """The node's callbacks for peer events. They run on the event loop, never inside `Transport.send`."""

    def admits(self, sender: int, instance_id: int, level: int, run_id: int) -> Refusal | None:
        """Return the reason to reject a sender, or None to accept it. This runs per batch and must be fast.

        `instance_id`, `run_id` and `level` (the sender's supported feature level) come from the stream's metadata, and
        are 0 if absent.
        """

    def called_by_other_cluster(self, cluster_id: int, receiver: int) -> None:
        """Handle a rejected call from another cluster that expects its member `receiver` at this address."""

    def introduced(self, sender: int, instance_id: int, raft_address: str, release: Release) -> Promises:
        """Record an accepted stream and the sender's address, which is empty if the sender omitted it.

        Return the sender's last known `Promises`. For `instance_id`, see `admits`.
        """

    def welcomed(self, peer: int, run_id: int, promises: Promises) -> bool:
        """Handle a peer's `Welcome` on a new stream. Return whether to use the stream.

        `run_id` is the peer's run id, and `promises` is the peer's record of this node's `Promises`.
        """

    def receive(self, sender: int, messages: Sequence[Message], instance_id: int) -> None:
        """Process a batch of validated messages, in order. For `instance_id`, see `admits`."""

    def reported(self, sender: int, report: bytes) -> None:
        """Handle a state report that a peer sent with `Transport.report`."""

    def disk_usage_reported(self, sender: int, usage: DiskUsage) -> None:
        """Handle a peer's disk usage report."""

    def promises_reported(self, sender: int, instance_id: int, promises: Promises) -> None:
        """Handle a peer's report of its own `Promises`. For `instance_id`, see `admits`."""

    def offered(self, sender: int, term: int, manifest: bytes) -> IncomingSnapshot:
        """Accept a snapshot offered by the leader of `term`, or raise `MeteoraError` to reject it."""

    def unreachable(self, peer: int) -> None:
        """Handle possible message loss to a peer whose stream closed or failed to open, or whose queue was full.

        One call may cover many lost messages.
        """

    def refused(self, peer: int, refusal: Refusal, detail: str) -> None:
        """Handle a peer's rejection of this node. Called when the link's state changes, not per attempt."""
