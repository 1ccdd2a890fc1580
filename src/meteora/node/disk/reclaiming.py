"""Scheduling of manual RocksDB compactions, which reclaim the space of deleted data.

RocksDB's automatic compactions are driven by writes. A manual compaction can rewrite the whole state, so the node
normally waits until enough history has been removed. The threshold drops as space runs out.

Scans must skip the tombstones in their range until those are compacted. So many deletions can also trigger a
compaction, of the records from the `DELETED` prefix on. That also rewrites unchanged keys, so it waits until the number
of deletions, or the scan time lost to them, justifies the cost.
"""

import asyncio
import math
from typing import Final

from meteora.node.disk.disk_space import CHECK_SECONDS, SpaceMonitor
from meteora.node.lifecycle import Lifecycle
from meteora.observability.logs import get_logger
from meteora.observability.sizes import size_text
from meteora.state.keyspace.records import DELETED
from meteora.state.machine import StateMachine

LEAST_REMOVED_BYTES: Final = 1 << 20
REMOVED_SHARE: Final = 1 / 4
"""Removed history that normally triggers a RocksDB compaction: this fraction of the stored bytes, but at least
`LEAST_REMOVED_BYTES`.
"""

NEAR_QUOTA: Final = 0.9
REMOVED_SHARE_NEAR_QUOTA: Final = 1 / 100
"""The lower threshold that replaces `REMOVED_SHARE` once the state exceeds `NEAR_QUOTA` of the quota."""

PAUSE_FACTOR: Final = 9
"""Pause between full compactions, as a multiple of the last one's duration. It does not apply in a space shortage."""

MANY_DELETIONS: Final = 5_000
"""Minimum tombstones that justify a compaction. A scan skips this many in 2 ms."""

BURST_DELETIONS: Final = 50_000
BURST_GAP_SECONDS: Final = 0.25
"""The minimum rises to `BURST_DELETIONS` while no scan is slow and deletions are less than this many seconds apart."""

MAX_DELETIONS: Final = 500_000
"""Tombstones that justify a compaction of any size, because the first scan would block the event loop for too long."""

BYTES_PER_DELETION: Final = 512
BYTES_PER_LOST_SECOND: Final = 256 << 20
"""Bytes that a compaction may rewrite per tombstone, and per second of lost scan time."""

DELETIONS_SHARE: Final = 1 / 20
SAVED_SECONDS: Final = 120.0
"""The fraction of time that tombstone compactions may use, and the seconds over which unused budget accumulates."""

_log = get_logger("node")


class Reclaiming:
    """The scheduler of manual RocksDB compactions, one at a time. Times are event loop times in seconds."""

    def __init__(self, monitor: SpaceMonitor, state_machine: StateMachine, lifecycle: Lifecycle) -> None:
        self._monitor = monitor
        self._state_machine = state_machine
        self._lifecycle = lifecycle
        self._is_in_progress = False
        self._was_short = False
        self._merged_bytes = 0
        """Bytes of history removed before the last full compaction. Unknown at startup, so assumed to be 0."""
        self._urgent_at = self._usual_at = 0.0
        """End of the pause after a full compaction, with and without a space shortage."""
        self._is_blocked = False
        """Whether the last full compaction lacked disk space."""
        self._compacted_deletions = -sum(table.deletions for table in state_machine.database.rocks.tables())
        """The deletion count at the last compaction. It starts negative to account for tombstones found at startup."""
        self._deletions_at = -math.inf
        """Earliest time of the next tombstone compaction."""
        self._seen_deletions = state_machine.deletions
        self._burst_until = -math.inf

    def check(self, now: float) -> None:
        """Start a RocksDB compaction if one is due."""
        state = self._state_machine
        if self._is_in_progress or state.has_work:
            return
        self._compacted_deletions = min(self._compacted_deletions, state.deletions)
        if state.deletions != self._seen_deletions:
            self._seen_deletions, self._burst_until = state.deletions, now + BURST_GAP_SECONDS
        if self._is_due(now):
            self._is_in_progress = True
            self._lifecycle.own(self._run(now))
        elif self._are_deletions_due(now):
            self._is_in_progress = not self._monitor.is_short and not state.is_applying_long
            if self._is_in_progress:
                self._lifecycle.own(self._compact_tombstones(now))

    def _are_deletions_due(self, now: float) -> bool:
        database = self._state_machine.database
        rocks, deletions = database.rocks, self._state_machine.deletions - self._compacted_deletions
        if deletions < MANY_DELETIONS:
            rocks.lost_seconds = 0.0
            return False
        is_early = deletions < BURST_DELETIONS and now < self._burst_until and not rocks.lost_seconds
        if is_early or now < self._deletions_at:
            return False
        size_bytes = database.unflushed_bytes + sum(
            each.size_bytes for each in rocks.tables() if each.last_key >= DELETED
        )
        allowed_bytes = deletions * BYTES_PER_DELETION + rocks.lost_seconds * BYTES_PER_LOST_SECOND
        return size_bytes <= allowed_bytes or deletions >= MAX_DELETIONS

    async def _compact_tombstones(self, began_at: float) -> None:
        state = self._state_machine
        self._compacted_deletions = state.deletions
        if not self._lifecycle.is_over:
            await state.database.reclaim(self._monitor.free_bytes, state.history_size.kept_bytes, DELETED)
        state.database.rocks.lost_seconds = 0.0
        took_seconds = asyncio.get_running_loop().time() - began_at
        self._deletions_at = max(self._deletions_at, began_at - SAVED_SECONDS) + took_seconds / DELETIONS_SHARE
        self._is_in_progress = False

    def _is_due(self, now: float) -> bool:
        removed_bytes = self._state_machine.history_size.removed_bytes - self._merged_bytes
        was_short, self._was_short = self._was_short, self._monitor.is_short
        if self._monitor.is_short:
            # With revisions, only a history compaction removes data. A RocksDB compaction right after a delete would
            # delay the useful one.
            may_help = self._is_blocked or removed_bytes > 0 or not self._state_machine.history_size.kept_bytes
            return not was_short or (may_help and now >= self._urgent_at)
        if removed_bytes <= 0 or now < self._usual_at:
            return False
        stored_bytes = self._state_machine.database.stored_bytes
        if stored_bytes > self._monitor.own.quota_bytes * NEAR_QUOTA > 0:
            return removed_bytes >= stored_bytes * REMOVED_SHARE_NEAR_QUOTA
        return removed_bytes >= max(stored_bytes * REMOVED_SHARE, LEAST_REMOVED_BYTES)

    async def _run(self, began_at: float) -> None:
        if self._lifecycle.is_over or self._state_machine.has_work:
            # Shutdown only aborts work that has already started, and a new sweep must finish first.
            self._is_in_progress = False
            return
        history, free_bytes = self._state_machine.history_size, self._monitor.free_bytes
        deletions = self._state_machine.deletions
        needed_bytes = await self._state_machine.database.reclaim(free_bytes, history.kept_bytes)
        if not needed_bytes:
            self._merged_bytes, self._compacted_deletions = history.removed_bytes, deletions
        elif not self._is_blocked:
            _log.warning("RocksDB compaction needs more free disk space", needed=size_text(needed_bytes))
        self._is_blocked = bool(needed_bytes)
        now = asyncio.get_running_loop().time()
        self._urgent_at = now + CHECK_SECONDS
        self._usual_at = now + max((now - began_at) * PAUSE_FACTOR, CHECK_SECONDS)
        self._is_in_progress = False
