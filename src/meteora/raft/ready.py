"""The work that the core hands to its node."""

from collections.abc import Sequence
from typing import NamedTuple

from meteora.raft.entry import Entry
from meteora.raft.message import HardState, Message
from meteora.raft.reads import ReadState
from meteora.raft.snapshot import Snapshot


class Persist(NamedTuple):
    """One write to the log. The caller must fsync it, then send its messages, then call `RawNode.persisted`."""

    hard_state: HardState | None
    """The new hard state, or None if there is nothing to write. A commit index change alone needs an fsync only if it
    covers a membership change or a `must_settle` command. Otherwise, the node relearns it after a crash.
    """
    entries: tuple[Entry, ...]
    """Entries to append. They replace any existing entries from entries[0].index onward."""
    messages: tuple[Message, ...]
    """Messages that must not be sent until this write is durable."""
    snapshot: Snapshot | None = None
    """Snapshot to install before the entries are appended. Its state replaces the state machine's, and its (index,
    term) replaces the log. It contains all entries that were handed out but are not applied."""

    @property
    def writes(self) -> bool:
        """Whether there is data to write. If not, the messages may be sent immediately."""
        return self.hard_state is not None or bool(self.entries) or self.snapshot is not None


class Fetch(NamedTuple):
    """Entries that a peer needs but that are not in memory."""

    peer: int
    low: int
    high: int
    max_bytes: int


class Ready(NamedTuple):
    """A batch of work for the node. `meteora.node` defines the processing order."""

    messages: Sequence[Message]
    """Messages that may be sent at once, before any data is durable."""
    persist: Persist | None
    """The next write. None if no data or messages are waiting for one, or the previous write is still in flight."""
    committed: Sequence[Entry]
    """Entries to apply, in this order; all of them are durable here."""
    read_states: Sequence[ReadState]
    fetches: Sequence[Fetch]
    """Entries to read from disk, for `RawNode.fetched`."""
    snapshots_wanted: Sequence[int]
    """Peers that need a snapshot. The caller must call `RawNode.snapshot_started` before sending one, and always
    `RawNode.snapshot_finished`. Until then, these peers get no appends unless they catch up.
    """
