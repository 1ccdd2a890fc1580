"""Replication of the leader's log to its peers (paper 5.3), by appends or by a snapshot.

Each peer's `Progress` provides the flow control.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from meteora.raft.entry import Entry, entries_bytes
from meteora.raft.errors import ensure
from meteora.raft.message import Message, MessageKind
from meteora.raft.progress import Inflights, Progress, ProgressState
from meteora.raft.ready import Fetch
from meteora.raft.snapshot import Snapshot

if TYPE_CHECKING:
    from meteora.raft.core import Raft


class Replication:
    """The part of a leader that sends appends and requests snapshot transfers."""

    def __init__(self, raft: "Raft") -> None:
        self._raft = raft
        self.progress: dict[int, Progress] = {}
        """The progress of each member, the leader included."""
        for member in raft.configuration.members:
            self.track(member, match=raft.log.stable_index if member == raft.node_id else 0)

    def track(self, member: int, *, match: int = 0, recent_active: bool = False) -> None:
        """Begin to replicate to a member, whose log is known to match up to `match`."""
        settings = self._raft.settings
        inflights = Inflights(settings.max_inflight_messages, settings.max_inflight_bytes)
        next_index = self._raft.log.last_index + 1
        self.progress[member] = Progress(next_index, inflights, match=match, recent_active=recent_active)

    def peers(self) -> list[int]:
        """Return the ids of the other members, in order."""
        me = self._raft.node_id
        return [peer for peer in sorted(self.progress) if peer != me]

    def broadcast_append(self) -> None:
        """Send each peer at most one append, with its next entries or just the commit index."""
        for peer in self.peers():
            self.send_append(peer)

    def send_append(self, peer: int, *, even_if_empty: bool = True) -> bool:
        """Send the next entries, or just the commit index. Return whether a message was sent."""
        progress = self.progress[peer]
        raft = self._raft
        if progress.paused or progress.fetching or progress.state is ProgressState.SNAPSHOT:
            return False
        if progress.next < raft.log.first_index:
            self._want_snapshot(peer, progress)
            return False
        entries: Sequence[Entry] = ()
        if progress.next <= raft.log.last_index and not (progress.has_probed or progress.inflights.is_full):
            high, max_bytes = raft.log.last_index + 1, raft.settings.max_append_bytes
            found = raft.log.entries(progress.next, high, max_bytes)
            if found is None:
                progress.fetching = True
                raft.fetches.append(Fetch(peer, progress.next, raft.log.stable_index + 1, max_bytes))
                return False
            entries = found
        if not entries and not even_if_empty:
            return False
        self._send_entries(peer, entries)
        return True

    def _send_entries(self, peer: int, entries: Sequence[Entry]) -> None:
        raft, progress = self._raft, self.progress[peer]
        base = progress.next - 1
        raft.send(
            MessageKind.APPEND,
            peer,
            index=base,
            log_term=raft.log.term(base),
            entries=tuple(entries),
            commit=raft.log.settled,
        )
        progress.sent(len(entries), entries_bytes(entries))

    def fetched(self, fetch: Fetch, entries: Sequence[Entry]) -> None:
        """Send entries that were read from disk, if they are still the peer's next entries and it is not paused."""
        progress = self.progress.get(fetch.peer)
        if progress is None:
            return
        progress.fetching = False
        if not entries:
            return  # Retry on the next heartbeat response. An immediate retry would loop on a failing disk.
        # The entries may have been replaced if this node lost and regained leadership during the fetch.
        log = self._raft.log
        is_current = log.matches(entries[-1].index, entries[-1].term) and fetch.low >= log.first_index
        if is_current and progress.next == fetch.low and not progress.paused:
            self._send_entries(fetch.peer, entries)
        else:
            self.send_append(fetch.peer, even_if_empty=False)

    def proceed(self, progress: Progress) -> None:
        """Update a peer's replication state after an acknowledgement."""
        match progress.state:
            case ProgressState.REPLICATE:
                progress.inflights.free_up_to(progress.match)
            case ProgressState.PROBE:
                progress.become_replicate()
            case ProgressState.SNAPSHOT if progress.match + 1 >= self._raft.log.first_index:
                progress.become_replicate()
            # Otherwise, the peer still needs a snapshot.

    def handle_rejection(self, message: Message, progress: Progress) -> None:
        """Handle a rejected append: unless the rejection is ignored, probe for the index at which the logs match."""
        probe_at = message.hint
        if message.log_term:
            # The hint includes the peer's term, so skip all of the leader's entries with higher terms at once.
            probe_at, _ = self._raft.log.find_conflict_by_term(message.hint, message.log_term)
        if progress.rejected(message.index, probe_at):
            self.send_append(message.sender)

    def peer_unreachable(self, peer: int) -> None:
        """Mark the peer as unresponsive, and probe its log before pipelining again."""
        progress = self.progress.get(peer)
        if progress is not None:
            progress.responsive_ticks = 0
            progress.unreachable()

    def _want_snapshot(self, peer: int, progress: Progress) -> None:
        # An inactive peer can't receive a snapshot. Its next heartbeat response triggers another attempt.
        if progress.recent_active:
            progress.become_snapshot()
            self._raft.snapshots_wanted.append(peer)

    def snapshot_started(self, peer: int, snapshot: Snapshot) -> Message | None:
        """Return the SNAPSHOT message for `peer`, or None if the peer is not waiting for a snapshot."""
        raft, progress = self._raft, self.progress.get(peer)
        ensure(
            snapshot.index <= raft.log.committed,
            f"a snapshot at {snapshot.index} includes entries that are not committed: {raft}",
        )
        if progress is None or progress.state is not ProgressState.SNAPSHOT:
            return None
        progress.snapshot_index = snapshot.index
        return Message(MessageKind.SNAPSHOT, raft.node_id, peer, raft.term, snapshot=snapshot)

    def snapshot_finished(self, peer: int, *, ok: bool) -> None:
        """Record that the snapshot transfer has succeeded or failed."""
        progress = self.progress.get(peer)
        if progress is not None:
            progress.snapshot_finished(ok=ok)
