"""The settings that a node gets at its start."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

from meteora.features import OWN_RELEASE, Release
from meteora.retention import DEFAULT_HISTORY, Retention, parse_retention
from meteora.storage.disk_space import DiskSpace
from meteora.transport.interface import Promises

_DEFAULT_RETENTION = parse_retention(DEFAULT_HISTORY)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSettings:
    """The settings of a node, besides its disk and its peers."""

    node_id: int
    instance_id: int
    """The id of this node's data directory."""
    run_id: int
    """A random number other than 0 that names this run of the node."""
    tick_seconds: float
    election_ticks: int
    heartbeat_ticks: int
    snapshot_catchup_entries: int
    """Applied entries that the log keeps for slow followers. A follower that lacks more gets a snapshot."""
    is_founder: bool = False
    """Whether this data directory was empty when it founded its cluster: not joined, restored or recovered."""
    note_caught_up: Callable[[], Awaitable[bool]] | None = None
    """Stores that this new member has caught up. None if the data directory has no mark of a new member."""
    is_id_given: bool = True
    """Whether the node was started with its id. Otherwise it may have had any other one before it lost its data."""
    known_promises: Mapping[int, Promises] = field(default_factory=dict)
    """The promises of the other members by their instance ids, as the node's last run has noted them."""
    lease_reads: bool
    """See `meteora.raft.core.Settings`: it needs good clocks, and the same setting on all members."""
    clock: Callable[[], float]
    """A clock in seconds that goes on while this process, or the machine, stands still. It measures the leader's lease,
    and the age of a read."""
    wall_clock: Callable[[], float] | None = None
    """Unix time in seconds, which only dates revisions, and may jump. None: the node proposes no marks."""
    random_below: Callable[[int], int]
    release: Release = OWN_RELEASE
    """The release of this node, which has its feature level."""
    reads_at_once: int = 1_024
    """Values that are read together at most: all of them are in memory then."""
    history: Retention = _DEFAULT_RETENTION
    quota_bytes: int = 0
    """Quota of the state; 0: none."""
    min_free_bytes: int | None = 0
    """Space that has to stay free on the disk; None: the default for its size."""
    watch_progress_seconds: float = 600.0
    """Seconds after which a quiet watch gets its progress, and up to a tenth more."""
    disk_space: Callable[[], DiskSpace] | None = None
    """Measures the disk, on a thread; None: the disk is not measured."""

    @property
    def election_seconds(self) -> float:
        """Seconds of an election timeout: a request without an answer for as long may be lost."""
        return self.election_ticks * self.tick_seconds
