"""The startup settings of a node."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

from meteora.features import OWN_RELEASE, Release
from meteora.retention import DEFAULT_HISTORY, Retention, parse_retention
from meteora.storage.disk_space import DiskSpace
from meteora.transport.interface import Promises

_DEFAULT_RETENTION = parse_retention(DEFAULT_HISTORY)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSettings:
    """The settings and host callbacks that a node starts with."""

    node_id: int
    instance_id: int
    """The id of this node's data directory."""
    run_id: int
    """A random nonzero id that changes at every start."""
    tick_seconds: float
    election_ticks: int
    heartbeat_ticks: int
    snapshot_catchup_entries: int
    """Entries before the flushed index that the log normally keeps for slow followers. A follower that needs compacted
    entries gets a snapshot.
    """
    is_founder: bool = False
    """Whether the data directory records that it bootstrapped its cluster from empty, as opposed to a join, restore or
    recovery.
    """
    note_caught_up: Callable[[], Awaitable[bool]] | None = None
    """The callback that persists that this new member has caught up. None if the directory is not marked as a new
    member.
    """
    is_id_given: bool = True
    """Whether the node id was set explicitly. If not, the node may have had any other id before it lost its data."""
    known_promises: Mapping[int, Promises] = field(default_factory=dict)
    """The other members' acknowledged terms and log positions by instance id, as saved by an earlier run."""
    lease_reads: bool
    """Whether to use lease reads, which need reliable clocks and the same setting on all members. See
    `meteora.raft.core.Settings`.
    """
    clock: Callable[[], float]
    """A clock in seconds that keeps running while the process or machine is suspended. It measures the leader lease and
    the age of stale reads.
    """
    wall_clock: Callable[[], float] | None = None
    """A Unix clock in seconds for revision timestamps. It may jump. If None, the node proposes no timestamps."""
    random_below: Callable[[int], int]
    release: Release = OWN_RELEASE
    """This node's release, including the feature level that it supports."""
    reads_at_once: int = 1_024
    """Maximum reads that a reader thread gets in one batch. Their results are in memory at the same time."""
    history: Retention = _DEFAULT_RETENTION
    quota_bytes: int = 0
    """The storage quota in bytes; 0 disables it."""
    min_free_bytes: int | None = 0
    """Minimum free bytes on the disk; None derives it from the disk size."""
    watch_progress_seconds: float = 600.0
    """Seconds between progress notifications for an idle watch, plus up to 10% jitter."""
    disk_space: Callable[[], DiskSpace] | None = None
    """The function that measures the disk, called on a thread. None disables measurement."""

    @property
    def election_seconds(self) -> float:
        """The election timeout in seconds. A request with no response for this long may be lost."""
        return self.election_ticks * self.tick_seconds
