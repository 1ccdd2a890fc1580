"""Raft log compaction, which drops old entries that the flushed state covers.

For slow followers, the log normally keeps `catchup_entries` before the flushed index, limited by `KEPT_FLUSHES`. A node
that is low on disk space may drop those entries early. The log also keeps the entries after a snapshot that is being
created or is cached for sending.
"""

import asyncio
from collections import deque
from typing import Final

from meteora.node.disk.snapshots import OutgoingSnapshots
from meteora.node.lifecycle import Lifecycle
from meteora.state.database import StateDatabase
from meteora.storage.raft_log import RaftLog

KEPT_FLUSHES: Final = 8
"""Log retention limit for slow followers, in state flushes. An entry count alone would not bound disk usage."""

LOG_BYTES_PER_FLUSH: Final = 64 * 1024 * 1024
"""Bytes written to the log that also trigger a state flush. Even the smallest log write uses 4 KiB."""


class Compaction:
    """The background task that flushes the state, compacts the log and removes unused snapshots."""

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
        self._is_in_progress = False

    def begin(self, unneeded_index: int = 0) -> None:
        """Start the background task unless it is already running.

        Entries up to `unneeded_index` need not be kept for followers.
        """
        if not self._is_in_progress:
            self._is_in_progress = True
            self._lifecycle.own(self._run(unneeded_index))

    async def _run(self, unneeded_index: int) -> None:
        """Flush and compact if due. Raises `DiskFull` or `DiskFailure`, which stops the node."""
        if self._database.needs_flush() or self._log.written_bytes >= self._next_flush_bytes:
            self._next_flush_bytes = self._log.written_bytes + LOG_BYTES_PER_FLUSH
            await self._database.flush()
            self._flushed_indexes.append(self._database.flushed_index)
        index = self._cut_index(unneeded_index)
        # Compaction costs an fsync, but is only needed about once per flush or released snapshot.
        if index >= self._log.first_index():
            await self._log.compact(index)
        await self._outgoing.drop_unused(asyncio.get_running_loop().time())
        self._is_in_progress = False

    def _cut_index(self, unneeded_index: int) -> int:
        flushed_index = self._database.flushed_index
        index = flushed_index if flushed_index <= unneeded_index else flushed_index - self._catchup_entries
        if len(self._flushed_indexes) == KEPT_FLUSHES:
            index = max(index, self._flushed_indexes[0])
        return int(min(index, self._outgoing.held_index))
