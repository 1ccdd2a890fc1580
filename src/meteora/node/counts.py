"""Counters of a node's work. `meteora.server.web.metrics` reads them for each scrape."""

from dataclasses import dataclass, field
from typing import Final

from meteora.observability.histogram import DISK_SECONDS, Histogram
from meteora.state.keyspace.store import Revisions

SLOW_APPLY_SECONDS: Final = 0.1
"""Seconds after which applying a batch counts as slow, as in etcd. Applying blocks the loop, and so heartbeats."""


@dataclass(slots=True)
class NodeCounts:
    """Counters since the node's start."""

    leader_changes: int = 0
    applied_writes: int = 0
    """Applied writes of all nodes' clients."""
    batch_operations: int = 0
    """Operations that clients of this node sent in batches."""
    slow_applies: int = 0
    snapshots_sent: int = 0
    snapshots_not_sent: int = 0
    snapshots_installed: int = 0
    backup_sent_at: float = 0.0
    """Seconds since 1970 at which this node last sent a whole backup; 0 if it has sent none."""
    apply_seconds: Histogram = field(default_factory=lambda: Histogram(DISK_SECONDS))
    """Seconds to apply each batch of committed entries."""
    log_write_seconds: Histogram = field(default_factory=lambda: Histogram(DISK_SECONDS))
    """Seconds of each write to the log, fsync included. One write has all entries that waited for it."""

    def note_apply(self, seconds: float, writes: int) -> None:
        """Count a batch that was applied."""
        self.applied_writes += writes
        self.apply_seconds.observe(seconds)
        self.slow_applies += seconds > SLOW_APPLY_SECONDS


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The numbers of waiting requests, and of kept data, at one moment."""

    writes_pending: int
    writes_failed: int
    """Since the node was started."""
    reads_pending: int
    read_rounds: int
    """Since the node was started."""
    snapshots_created: int
    """Since the node was started."""
    first_index: int
    """Of the log."""
    unflushed_bytes: int
    commit_seconds: Histogram
    """Seconds of each write to the state's database."""
    puts: int
    """Applied puts, since the node was started or has installed a snapshot."""
    revisions: Revisions | None
    history_bytes: int
    history_seconds: float
    """How far back the history reaches that this node keeps as the leader."""
