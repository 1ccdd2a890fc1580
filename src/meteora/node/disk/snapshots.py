"""A node's outgoing and incoming snapshots.

A snapshot is created when a peer needs compacted entries, and can be shared by such peers. It is normally cached for
`KEEP_SECONDS` after its last transfer, so that an interrupted transfer can resume. While it is cached, log compaction
keeps the entries after it, which the receivers need next.

A node receives one snapshot at a time. A later leader's snapshot supersedes an incomplete one, because the old sender
may be partitioned or paused while the cluster needs this node. So does a new offer from the same leader, which means
that the first stream broke. A complete snapshot waits for the core's decision to install it.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from math import inf
from pathlib import Path

from meteora.errors import Corruption, DiskFailure, MeteoraError, SnapshotDamaged
from meteora.node.cluster.members import Members
from meteora.observability.logs import get_logger
from meteora.raft import HardState
from meteora.state.installation import INCOMING, OUTGOING, build, install
from meteora.state.machine import StateMachine
from meteora.state.records import State
from meteora.storage.disk_thread import DiskThread
from meteora.storage.raft_log import RaftLog
from meteora.storage.snapshot_files import Manifest, decode_manifest, remove
from meteora.storage.snapshot_transfer import Chunk, Position, SnapshotReceiver, SnapshotSource
from meteora.transport.interface import SnapshotChunk, SnapshotNotSent, SnapshotPosition, SnapshotUnusable

KEEP_SECONDS = 60.0
"""Seconds to keep an unused snapshot. This exceeds the pause between transfer attempts."""

PROGRESS_SECONDS = 5.0
"""Seconds between progress log lines for an incoming snapshot."""

_log = get_logger("snapshot")


class SnapshotUnwanted(MeteoraError):
    """The rejection of an offered snapshot. The sender receives the reason."""


class SnapshotOvertaken(SnapshotUnwanted):
    """The rejection of a snapshot whose entries are all committed on this node already."""

    def __init__(self, manifest: Manifest, commit_index: int) -> None:
        super().__init__(f"the receiver's commit index {commit_index} already covers snapshot index {manifest.index}")
        self.manifest = manifest


class Outgoing:
    """A snapshot that is being sent to a peer: a `meteora.transport.interface.OutgoingSnapshot`."""

    def __init__(self, term: int, source: SnapshotSource) -> None:
        self.term = term
        self.manifest = source.manifest.encode()
        self._source = source

    async def read(self, position: SnapshotPosition) -> tuple[SnapshotChunk, SnapshotPosition] | None:
        """Return the chunk at `position` and the next position, or None at the end.

        Raises `SnapshotNotSent` if the position is invalid, and `SnapshotUnusable` if the snapshot can't be read.
        """
        wanted = Position(*position)
        if not self._source.has(wanted):
            raise SnapshotNotSent(f"the peer requested {wanted}, which the snapshot does not have")
        try:
            chunk = await self._source.read(wanted)
        except (SnapshotDamaged, DiskFailure) as error:
            # The files are only a copy, so the node can create a new snapshot from its state.
            raise SnapshotUnusable(str(error)) from error
        if chunk is None:
            return None
        table_number, end_bytes = position.table_number, position.offset_bytes + len(chunk.data)
        is_whole = end_bytes == self._source.manifest.tables[table_number].size_bytes
        after = SnapshotPosition(table_number + 1, 0) if is_whole else SnapshotPosition(table_number, end_bytes)
        return SnapshotChunk(position, chunk.data, chunk.checksum), after


class OutgoingSnapshots:
    """The outgoing snapshot, created on demand and cached for reuse."""

    def __init__(self, root: Path, state_machine: StateMachine, disk: DiskThread) -> None:
        self._directory = root / OUTGOING
        self._state_machine = state_machine
        self._disk = disk
        self._manifest: Manifest | None = None
        self.created = 0
        """The number of snapshots created."""
        self._users = 0
        self._used_at = inf
        """Event loop time at which the last transfer ended; infinity if none has since startup or the last cleanup."""
        self._changed = asyncio.Condition()
        self.held_index: float = inf
        """The index after which the log must keep entries for the snapshot's receivers; infinity without a snapshot."""

    @asynccontextmanager
    async def lent(self, least_index: int) -> AsyncIterator[SnapshotSource | None]:
        """Provide a snapshot at `least_index` or later for one transfer, or None if its creation was aborted.

        Raises `Corruption`, `DiskFull` or `DiskFailure`.
        """
        manifest = await self._take(least_index)
        if manifest is None:
            yield None
            return
        try:
            yield SnapshotSource(self._directory, manifest, self._disk)
        finally:
            self._users -= 1
            self._used_at = asyncio.get_running_loop().time()
            async with self._changed:
                self._changed.notify_all()

    async def _take(self, least_index: int) -> Manifest | None:
        async with self._changed:
            while self._manifest is None or self._manifest.index < least_index:
                if self._users:
                    # An older snapshot is still being sent from the same directory.
                    await self._changed.wait()
                    continue
                self.doubt()
                # The snapshot will be at this index or later, and its receivers need the entries after it.
                self.held_index = self._state_machine.applied_index
                try:
                    self._manifest = await self._state_machine.database.create_snapshot(self._directory)
                finally:
                    self.held_index = inf if self._manifest is None else self._manifest.index
                if self._manifest is None:
                    return None
                self.created += 1
                _log.info("created a snapshot", index=self._manifest.index, mebibytes=_mebibytes(self._manifest))
            self._users += 1
            return self._manifest

    def doubt(self) -> None:
        """Invalidate the cached snapshot, so that no new transfer uses it."""
        self._manifest, self.held_index = None, inf

    async def drop_unused(self, now: float) -> None:
        """Remove the snapshot if it has been unused for `KEEP_SECONDS`. Raises `DiskFailure`."""
        if self._users or now <= self._used_at + KEEP_SECONDS or self._changed.locked():
            return
        async with self._changed:
            self.doubt()
            self._used_at = inf
            await self._disk.run(remove, self._directory)


class Incoming:
    """A snapshot that a peer sends: a `meteora.transport.interface.IncomingSnapshot`."""

    def __init__(
        self, snapshots: "IncomingSnapshots", term: int, manifest: Manifest, take: Callable[[Manifest], Awaitable[None]]
    ) -> None:
        self.term = term
        """The sending leader's term."""
        self.is_taken = False
        """Whether the snapshot is complete and has been handed to the node."""
        self._snapshots = snapshots
        self._receiver = snapshots.receiver
        self._manifest = manifest
        self._take = take
        self._reported_at = asyncio.get_running_loop().time()

    async def begin(self) -> SnapshotPosition:
        """Return the position to start or resume from. Raises `SnapshotUnwanted` if superseded."""
        async with self._locked_receiver():
            return SnapshotPosition(*await self._receiver.begin(self._manifest))

    async def write(self, chunk: SnapshotChunk) -> SnapshotPosition:
        """Write a chunk and return the next expected position. Raises `SnapshotUnwanted` if superseded."""
        async with self._locked_receiver():
            wanted = await self._receiver.write(Chunk(Position(*chunk.position), chunk.data, chunk.checksum))
        self._report_progress()
        return SnapshotPosition(*wanted)

    @property
    def is_complete(self) -> bool:
        """Whether all chunks have been received and this snapshot is still the current one."""
        return self._is_current_snapshot and self._receiver.is_complete

    @property
    def _is_current_snapshot(self) -> bool:
        return self._snapshots.current is self

    @asynccontextmanager
    async def _locked_receiver(self) -> AsyncIterator[None]:
        """Lock the shared receiver. Raises `SnapshotUnwanted` if this snapshot has been superseded."""
        async with self._snapshots.turn:
            if not self._is_current_snapshot:
                raise SnapshotUnwanted("another snapshot has superseded this one")
            yield

    async def finish(self) -> None:
        """Pass the complete snapshot to the `take` callback, and wait for that callback."""
        self.is_taken = True
        await self._take(self._receiver.take())

    def _report_progress(self) -> None:
        now = asyncio.get_running_loop().time()
        if now - self._reported_at >= PROGRESS_SECONDS:
            self._reported_at = now
            received, size = self._receiver.received_bytes, self._manifest.size_bytes
            _log.info("receiving a snapshot", received_mebibytes=received >> 20, of_mebibytes=size >> 20)

    def close(self) -> None:
        """End the transfer, and release the receiver unless the snapshot was handed to the node."""
        if self._is_current_snapshot and not self.is_taken:
            self._snapshots.settled()


class IncomingSnapshots:
    """The slot for the one snapshot that a node receives at a time."""

    def __init__(self, root: Path, disk: DiskThread) -> None:
        self.receiver = SnapshotReceiver(root / INCOMING, disk)
        self.turn = asyncio.Lock()
        """The lock that guards `receiver`."""
        self.current: Incoming | None = None
        """The snapshot that is being received, or waits to be installed or dropped."""

    def open(
        self,
        sender: int,
        term: int,
        encoded_manifest: bytes,
        commit_index: int,
        take: Callable[[Manifest], Awaitable[None]],
    ) -> Incoming:
        """Start receiving a snapshot. `take` is called once it is complete, and `settled` frees the slot.

        Raises `SnapshotUnwanted` (including `SnapshotOvertaken`), or `SnapshotDamaged` if the manifest or its
        membership record can't be read.
        """
        manifest = _readable(encoded_manifest)
        if manifest.index <= commit_index:
            raise SnapshotOvertaken(manifest, commit_index)
        current = self.current
        if current is not None and (current.is_taken or term < current.term):
            raise SnapshotUnwanted("another snapshot is already being received")
        _log.info("receiving a snapshot", sender=sender, index=manifest.index, mebibytes=_mebibytes(manifest))
        self.current = Incoming(self, term, manifest, take)
        return self.current

    def settled(self) -> None:
        """Free the slot after the current snapshot was installed, discarded or interrupted."""
        self.current = None


class Snapshots:
    """A node's snapshot operations. The callers decide when to run them."""

    def __init__(self, root: Path, log: RaftLog, state_machine: StateMachine, disk: DiskThread) -> None:
        """Keep snapshots under the data directory `root`. Transfers do their file I/O on the thread `disk`."""
        self.outgoing = OutgoingSnapshots(root, state_machine, disk)
        self.incoming = IncomingSnapshots(root, disk)
        self._root = root
        self._log = log
        self._state_machine = state_machine

    async def build(self, manifest: Manifest) -> State | None:
        """Build and open a durable state from the received snapshot. Return None if the node stops.

        Raises `SnapshotDamaged`, `DiskFull` or `DiskFailure`.
        """
        state: State | None = None
        try:
            state = await build(self._root, manifest, self._state_machine)
        finally:
            if state is None:
                self.incoming.settled()
        return state

    async def install(self, state: State, hard_state: HardState | None) -> None:
        """Replace the log and the state. No entry may be applied during this call.

        See `meteora.state.installation.install` for errors.
        """
        await install(state, self._state_machine, self._log, hard_state)
        self.incoming.settled()

    async def discard(self, state: State) -> None:
        """Remove a state that will not be installed. Raises `DiskFailure`."""
        await self._state_machine.database.discard(state.path, state.database)
        self.incoming.settled()

    def abandon(self) -> None:
        """Abort the database's background work, including snapshots, because the node is stopping."""
        self._state_machine.database.abandon()


def _readable(encoded_manifest: bytes) -> Manifest:
    manifest = decode_manifest(encoded_manifest)
    try:
        Members.decode(manifest.membership)
    except Corruption as error:
        raise SnapshotDamaged(f"the manifest of a snapshot can't be used: {error}") from error
    return manifest


def _mebibytes(manifest: Manifest) -> float:
    return round(manifest.size_bytes / (1 << 20), 1)
