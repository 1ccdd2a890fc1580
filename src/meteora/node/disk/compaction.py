"""How much of the log a node keeps: it cuts off what the state has on disk, except what followers may still need.

The log keeps the last `catchup_entries`, but no more than was applied since the last `KEPT_FLUSHES` flushes of the
state. It also keeps all entries after a snapshot that is being made or sent, or is kept. A node that is short of
disk space keeps none for followers that are down, if it has space for a snapshot.
"""

import asyncio
from collections import deque
from typing import Final

from meteora.node.disk.snapshots import OutgoingSnapshots
from meteora.node.lifecycle import Lifecycle
from meteora.state.database import StateDatabase
from meteora.storage.raft_log import RaftLog

KEPT_FLUSHES: Final = 8
"""Flushes of the state that bound the log, because entries can be large. Half of `REPLAY_BOUND_BYTES` lies between two
flushes, so the log keeps about 256 MiB."""

LOG_BYTES_PER_FLUSH: Final = 64 * 1024 * 1024
"""A flush is due after so much was written to the log, too: a write takes 4 KiB there, however short it is."""


class Compaction:
    """Flushes the state of one node, cuts its log, and removes its old snapshots."""

    def __init__(
        self,
        log: RaftLog,
        database: StateDatabase,
        outgoing: OutgoingSnapshots,
        lifecycle: Lifecycle,
        catchup_entries: int,
    ) -> None:
        self._log = log
        self._database = database
        self._outgoing = outgoing
        self._lifecycle = lifecycle
        self._catchup_entries = catchup_entries
        self._flushed_indexes: deque[int] = deque(maxlen=KEPT_FLUSHES)
        """The applied indexes of the last flushes."""
        self._next_flush_bytes = LOG_BYTES_PER_FLUSH
        """`RaftLog.written_bytes` at which a flush is due."""
        self._is_under_way = False

    def begin(self, unneeded_index: int = 0) -> None:
        """Do all that is due, beside the event loop, unless that is under way.

        The log keeps no entries up to `unneeded_index` for followers.
        """
        if not self._is_under_way:
            self._is_under_way = True
            self._lifecycle.own(self._run(unneeded_index))

    async def _run(self, unneeded_index: int) -> None:
        """Raises `DiskFull` or `DiskFailure`: the node must stop."""
        if self._database.needs_flush() or self._log.written_bytes >= self._next_flush_bytes:
            self._next_flush_bytes = self._log.written_bytes + LOG_BYTES_PER_FLUSH
            await self._database.flush()
            self._flushed_indexes.append(self._database.flushed_index)
        index = self._cut_index(unneeded_index)
        # The cut costs an fsync, but comes no oftener than a flush, or the end of a snapshot.
        if index >= self._log.first_index():
            await self._log.compact(index)
        await self._outgoing.drop_unused(asyncio.get_running_loop().time())
        self._is_under_way = False

    def _cut_index(self, unneeded_index: int) -> int:
        flushed_index = self._database.flushed_index
        index = flushed_index if flushed_index <= unneeded_index else flushed_index - self._catchup_entries
        if len(self._flushed_indexes) == KEPT_FLUSHES:
            index = max(index, self._flushed_indexes[0])
        return int(min(index, self._outgoing.held_index))
