"""The leader's view of one peer's log, and the limits for sending to it.

The leader *probes* a peer with one message at a time until it knows where the logs match. Then it *replicates*: it
pipelines appends, up to a window of messages and bytes in flight (thesis 10.2.1). A peer that needs compacted entries
gets a *snapshot*, and no appends until the transfer ends or the peer no longer needs those entries.

Invariants: match < next; match never decreases within a term; no more appends with entries are pipelined than the
window allows.
"""

from collections import deque
from enum import Enum

from meteora.raft.errors import ensure


class ProgressState(Enum):
    """How the leader sends to a peer."""

    PROBE = "probe"
    """One message at a time: the matching index is unknown."""
    REPLICATE = "replicate"
    """Pipelined appends, sent without waiting for acknowledgements."""
    SNAPSHOT = "snapshot"
    """No appends: the peer is getting a snapshot."""


class Inflights:
    """The unacknowledged, non-empty pipelined appends to one peer, oldest first: the last index and size of each."""

    def __init__(self, max_messages: int, max_bytes: int) -> None:
        self._max_messages = max_messages
        self._max_bytes = max_bytes
        self._window: deque[tuple[int, int]] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._window)

    @property
    def is_full(self) -> bool:
        """Whether the window is full. The last message may exceed the byte limit, so large ones can still be sent."""
        return len(self._window) >= self._max_messages or self._bytes >= self._max_bytes

    def add(self, last_index: int, size_bytes: int) -> None:
        """Record a sent message."""
        ensure(not self.is_full, "can't send a message: the in-flight window is full")
        self._window.append((last_index, size_bytes))
        self._bytes += size_bytes

    def free_up_to(self, index: int) -> None:
        """Remove the messages that an acknowledgement of `index` covers."""
        while self._window and self._window[0][0] <= index:
            self._bytes -= self._window.popleft()[1]

    def clear(self) -> None:
        """Remove all messages."""
        self._window.clear()
        self._bytes = 0


class Progress:
    """The leader's view of one peer."""

    __slots__ = (
        "answers",
        "fetching",
        "has_probed",
        "inflights",
        "match",
        "next",
        "paused",
        "recent_active",
        "responsive_ticks",
        "snapshot_index",
        "state",
        "was_active",
    )

    def __init__(self, next_index: int, inflights: Inflights, *, match: int = 0, recent_active: bool = False) -> None:
        self.match = match
        """The highest index that is known to be durable on the peer."""
        self.next = next_index
        """The first index of the next append."""
        self.state = ProgressState.PROBE
        self.inflights = inflights
        self.recent_active = recent_active
        """Whether the peer has responded, or was added, since the last quorum check."""
        self.answers = 0
        """Number of append and heartbeat responses from the peer in this term."""
        self.was_active = False
        """The value of `recent_active` at the last quorum check."""
        self.responsive_ticks = 0
        """Remaining ticks for which the peer counts as responsive. Reset to 0 when it is reported unreachable."""
        self.paused = False
        """Whether the next append must wait for an append or heartbeat response."""
        self.has_probed = False
        """Whether a probe at `next` may be in flight. Retries carry no entries, to avoid saturating a slow link."""
        self.fetching = False
        """Whether the peer's next entries are being read from disk."""
        self.snapshot_index = 0
        """Index of the snapshot being sent, or 0 before its transfer starts. Only used in the SNAPSHOT state."""

    def __repr__(self) -> str:
        marks = " paused" * self.paused + " inactive" * (not self.recent_active)
        return f"{self.state.value} match={self.match} next={self.next} inflight={len(self.inflights)}{marks}"

    def become_probe(self) -> None:
        """Enter the PROBE state, at the first index that is not known to match."""
        self._enter(ProgressState.PROBE, self.match + 1)

    def become_replicate(self) -> None:
        """Enter the REPLICATE state, in which appends are pipelined."""
        self._enter(ProgressState.REPLICATE, self.match + 1)

    def become_snapshot(self) -> None:
        """Send no appends until the snapshot transfer ends, or the peer no longer needs the snapshot."""
        self._enter(ProgressState.SNAPSHOT, self.match + 1)
        self.snapshot_index = 0

    def snapshot_finished(self, *, ok: bool) -> None:
        """Return to probing after a snapshot transfer, unless the peer's acknowledgement arrived first.

        Whether or not the transfer succeeded, the next append waits for that acknowledgement or a heartbeat response.
        This avoids a tight retry loop with a peer that can't install the snapshot.
        """
        if self.state is ProgressState.SNAPSHOT:
            self._enter(ProgressState.PROBE, max(self.match, self.snapshot_index if ok else 0) + 1)
            self.paused = True

    def _enter(self, state: ProgressState, next_index: int) -> None:
        self.state = state
        self.next = next_index
        self.paused = False
        self.has_probed = False
        self.inflights.clear()

    def sent(self, count: int, size_bytes: int) -> None:
        """Record that an append with `count` entries was sent."""
        if self.state is ProgressState.PROBE:
            self.paused = self.has_probed = True
            return
        if count:
            self.next += count
            self.inflights.add(self.next - 1, size_bytes)
        # While the window is full, each heartbeat response allows one empty append, which carries the commit index and
        # prompts a response.
        self.paused = self.inflights.is_full

    def unreachable(self) -> None:
        """Fall back from replicating to probing, because messages to the peer may have been lost."""
        if self.state is ProgressState.REPLICATE:
            self.become_probe()

    def acknowledged(self, index: int) -> bool:
        """Record that the peer has all entries up to `index`. Return whether `match` advanced."""
        self.next = max(self.next, index + 1)
        if index <= self.match:
            return False
        self.match = index
        self.paused = False
        return True

    def rejected(self, index: int, probe_at: int) -> bool:
        """Record that the peer rejected an append after `index` and may match at `probe_at`.

        Return False if the rejection is ignored, because it is stale or the peer is waiting for a snapshot.
        """
        if self.state is ProgressState.SNAPSHOT:
            return False
        if self.state is ProgressState.REPLICATE:
            if index <= self.match:
                return False
            self.become_probe()
            return True
        if index != self.next - 1:
            return False
        self.next = max(min(index, probe_at + 1), self.match + 1)
        self.paused = False
        self.has_probed = False
        return True
