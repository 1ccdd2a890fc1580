"""Counters of a node's work, for monitoring."""

from dataclasses import dataclass, field
from typing import Final

from meteora.observability.histogram import DISK_SECONDS, Histogram
from meteora.state.keyspace.store import Revisions

SLOW_APPLY_SECONDS: Final = 0.1
"""Seconds after which applying a batch counts as slow, as in etcd. Applying blocks the event loop and delays
heartbeats.
"""


@dataclass(slots=True)
class NodeCounts:
    """Counters since the node's start."""

    leader_changes: int = 0
    applied_writes: int = 0
    """Applied writes, whichever node received them."""
    batch_operations: int = 0
    """Operations in the `Batch` requests that this node has started to serve."""
    slow_applies: int = 0
    snapshots_sent: int = 0
    snapshots_not_sent: int = 0
    snapshots_installed: int = 0
    backup_sent_at: float = 0.0
    """Unix time at which this node last finished sending a backup; 0 if it has sent none since startup."""
    apply_seconds: Histogram = field(default_factory=lambda: Histogram(DISK_SECONDS))
    """Seconds per batch of commands that the main loop applies, excluding long-running commands."""
    log_write_seconds: Histogram = field(default_factory=lambda: Histogram(DISK_SECONDS))
    """Seconds per log write, including fsync. One write can cover many entries."""

    def note_apply(self, seconds: float, writes: int) -> None:
        """Count a batch that was applied."""
        self.applied_writes += writes
        self.apply_seconds.observe(seconds)
        self.slow_applies += seconds > SLOW_APPLY_SECONDS


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """A point-in-time sample of request counts and data sizes."""

    writes_pending: int
    writes_failed: int
    """The value of `PendingWrites.failed`, counted since startup."""
    reads_pending: int
    read_rounds: int
    """ReadIndex rounds since startup."""
    snapshots_created: int
    """Snapshots created since startup."""
    first_index: int
    """The first index in the Raft log."""
    unflushed_bytes: int
    commit_seconds: Histogram
    """Seconds per write to the state database."""
    puts: int
    """Puts applied to the versioned keyspace since startup or the last snapshot installation."""
    revisions: Revisions | None
    history_bytes: int
    history_seconds: float
    """Seconds of history that this node retains when it is the leader."""
