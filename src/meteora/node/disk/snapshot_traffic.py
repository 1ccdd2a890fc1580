"""The link between snapshot transfers and the Raft core.

The leader's core identifies peers that need compacted entries, and the node sends each of them a snapshot. A receiver
that accepts the transfer first builds a durable state from the snapshot, and then passes the snapshot message to its
core. The core decides whether to install that state.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from meteora.errors import DiskFull, SnapshotDamaged
from meteora.node.cluster.members import Members
from meteora.node.counts import NodeCounts
from meteora.node.disk.snapshots import Outgoing, SnapshotOvertaken, Snapshots, SnapshotUnwanted
from meteora.node.lifecycle import Lifecycle
from meteora.observability.events import RecentEvents
from meteora.observability.logs import get_logger
from meteora.raft import HardState, Message, MessageKind, RawNode, Snapshot
from meteora.state.records import State
from meteora.storage.raft_log import RaftLog
from meteora.storage.snapshot_files import Manifest
from meteora.storage.snapshot_transfer import SnapshotSource
from meteora.transport.interface import IncomingSnapshot, SnapshotNotSent, SnapshotUnusable, Transport

PAUSE_SECONDS: Final = 1.0
"""Seconds before a failed snapshot transfer is retried."""

_log = get_logger("node")


class SnapshotSending:
    """Outgoing snapshot transfers, at most one per peer."""

    def __init__(
        self,
        raw: RawNode,
        log: RaftLog,
        snapshots: Snapshots,
        *,
        lifecycle: Lifecycle,
        counts: NodeCounts,
    ) -> None:
        self._raw = raw
        self._log = log
        self._outgoing = snapshots.outgoing
        self._lifecycle = lifecycle
        self._counts = counts
        self._tasks: dict[int, asyncio.Task[None]] = {}
        """Transfer tasks by peer id."""

    def begin(self, peer: int, transport: Transport) -> None:
        """Start sending a snapshot to a peer, as requested by the core."""
        # A re-elected leader may still have a transfer to this peer in progress.
        if peer not in self._tasks:
            self._tasks[peer] = self._lifecycle.own(self._send(peer, transport))

    def give_up(self) -> None:
        """Cancel all transfers."""
        for sending in self._tasks.values():
            sending.cancel()

    async def _send(self, peer: int, transport: Transport) -> None:
        try:
            is_sent = await self._is_sent(peer, transport)
        finally:
            # Do this before notifying the core, which may immediately request another snapshot for this peer.
            del self._tasks[peer]
        self._raw.snapshot_finished(peer, ok=is_sent)
        self._lifecycle.wake()

    async def _is_sent(self, peer: int, transport: Transport) -> bool:
        """Send a snapshot and return whether that succeeded. Pause after `SnapshotNotSent` or `DiskFull`."""
        try:
            # The peer continues with the entries after the snapshot, so the log must still have them.
            async with self._outgoing.lent(self._log.first_index() - 1) as source:
                return source is not None and await self._sent_to(peer, source, transport)
        except (SnapshotNotSent, DiskFull) as error:
            self._counts.snapshots_not_sent += 1
            _log.warning("failed to send a snapshot, will retry", peer=peer, cause=str(error))
            if isinstance(error, SnapshotUnusable):
                self._outgoing.doubt()
            await asyncio.sleep(PAUSE_SECONDS)
            return False

    async def _sent_to(self, peer: int, source: SnapshotSource, transport: Transport) -> bool:
        """Transfer the snapshot. Return False if the core no longer wants it sent. Raises `SnapshotNotSent`."""
        message = self._raw.snapshot_started(peer, _snapshot_of(source.manifest))
        if message is None:
            return False
        _log.info("sending a snapshot", peer=peer, index=source.manifest.index)
        await transport.send_snapshot(peer, Outgoing(message.term, source))
        self._counts.snapshots_sent += 1
        _log.info("sent a snapshot", peer=peer, index=source.manifest.index)
        return True


class SnapshotReceiving:
    """The handler of an incoming snapshot, from the leader's offer until it is installed or discarded."""

    def __init__(
        self,
        node_id: int,
        raw: RawNode,
        snapshots: Snapshots,
        *,
        lifecycle: Lifecycle,
        counts: NodeCounts,
        events: RecentEvents,
        receive: Callable[[Sequence[Message]], None],
    ) -> None:
        """Use `receive` to deliver messages to this node's core."""
        self._node_id = node_id
        self._raw = raw
        self._snapshots = snapshots
        self._lifecycle = lifecycle
        self._counts = counts
        self._events = events
        self._receive = receive
        self._built: State | None = None
        """The durable state of a received snapshot that is not installed yet."""

    def offered(self, sender: int, term: int, manifest: bytes) -> IncomingSnapshot:
        """Receive a snapshot that a leader offers. Raises `SnapshotUnwanted` or `SnapshotDamaged`."""
        if self._lifecycle.is_over or term < self._raw.term:
            raise SnapshotUnwanted("the node is stopping" if self._lifecycle.is_over else f"term {term} is stale")
        commit_index = self._raw.status().commit_index

        async def take(manifest: Manifest) -> None:
            # The snapshot remains useful even if the sender disconnects.
            damage = await asyncio.shield(self._lifecycle.own(self._take(sender, term, manifest)))
            if damage is not None:
                raise damage

        try:
            return self._snapshots.incoming.open(sender, term, manifest, commit_index, take)
        except SnapshotOvertaken as overtaken:
            # The leader missed a response and would offer this snapshot forever, so make the core respond again.
            self._ask_core(sender, term, overtaken.manifest)
            raise

    async def _take(self, sender: int, term: int, manifest: Manifest) -> SnapshotDamaged | None:
        """Build a state from a received snapshot and pass it to the core. Return an error if it is corrupt."""
        if self._lifecycle.is_over:
            # The node is stopping. The received files are reused after the restart.
            return None
        try:
            self._built = await self._snapshots.build(manifest)
        except SnapshotDamaged as damage:
            return damage
        if self._built is not None:
            self._ask_core(sender, term, manifest)
        return None

    def _ask_core(self, sender: int, term: int, manifest: Manifest) -> None:
        snapshot = _snapshot_of(manifest)
        self._receive([Message(MessageKind.SNAPSHOT, sender, self._node_id, term, snapshot=snapshot)])

    def step(self, message: Message) -> None:
        """Pass a snapshot message to the core."""
        self._raw.step(message)
        if self._matches_built_state(message) and not self._raw.is_restoring:
            # The core does not need the snapshot, usually because the log has caught up.
            self._lifecycle.own(self._snapshots.discard(self._take_built()))

    def _matches_built_state(self, message: Message) -> bool:
        state, snapshot = self._built, message.snapshot
        return state is not None and snapshot is not None and state.index == snapshot.index

    def _take_built(self) -> State:
        state, self._built = self._built, None
        assert state is not None
        return state

    async def install(self, hard_state: HardState | None) -> State:
        """Replace the log and state with the accepted snapshot. No entry may be applied during this call."""
        state = self._take_built()
        await self._snapshots.install(state, hard_state)
        self._counts.snapshots_installed += 1
        _log.info("installed a snapshot", index=state.index, term=state.term)
        self._events.note("this node was far behind and installed a snapshot")
        return state


def _snapshot_of(manifest: Manifest) -> Snapshot:
    """Return the core's record of a snapshot."""
    return Snapshot(manifest.index, manifest.term, Members.decode(manifest.membership).configuration)
