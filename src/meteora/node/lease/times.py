"""The leader's in-memory timer wheel for lease expiry.

This module reads no clock: the caller passes the time in seconds. A renewal only updates the expiry time. A lease is
scheduled in the slot of its next event: expiry, or a checkpoint that records its remaining TTL. When the slot fires, a
lease that has not expired is rescheduled. A removed lease stays in its slot until then.

After a short term, the next term may also end before a checkpoint is normally due. So the new leader checkpoints
unrenewed leases early, at intervals that double up to the normal one.

While the log is slow, a renewal would wait a long time for the entry that clears a checkpoint. So the leader then
postpones checkpoints, once its term has outlasted the lease's TTL. Another such term is long enough for an unrenewed
lease to expire.
"""

import math
from collections.abc import Mapping
from typing import Final, NamedTuple

from meteora.state.keyspace.records import Lease

SLOT_SECONDS: Final = 0.1
"""Seconds per timer slot. The leases in a slot become due at its end."""

RECORDED_AFTER: Final = 0.4
"""Fraction of the TTL without a renewal after which the remaining TTL is normally recorded. Clients typically renew
after a third.
"""

MIN_RECORDED_AFTER_SECONDS: Final = 1.0
MAX_RECORDED_AFTER_SECONDS: Final = 60.0
"""Bounds of the normal delay before a remaining TTL is recorded. Recorded TTLs have a resolution of one second."""


class Due(NamedTuple):
    """One batch of leases that are due."""

    over: list[int]
    """The expired leases."""
    to_record: list[tuple[int, int]]
    """The (lease id, remaining seconds) pairs to record."""
    has_more: bool
    """Whether more leases may be due."""


class LeaseTimes:
    """The expiry times of all leases that a leader tracks."""

    def __init__(self, now: float, last_term_seconds: float = math.inf) -> None:
        self._began_at = now
        self._last_term_seconds = last_term_seconds
        self._ends: dict[int, float] = {}
        self._recorded: set[int] = set()
        """Leases whose remaining TTL is recorded, or is about to be."""
        self._slots: dict[int, dict[int, float]] = {}
        """The leases in each slot, with their expiry times as of when they were scheduled."""
        self._slot = int(now / SLOT_SECONDS)
        """The next slot to process."""

    def __len__(self) -> int:
        return len(self._ends)

    def __contains__(self, lease: int) -> bool:
        return lease in self._ends

    def begin(self, lease: int, times: Lease, now: float) -> None:
        """Start tracking a newly granted lease, with its recorded remaining TTL if it has one."""
        self._add(lease, times, now, now + _recorded_after(times.ttl_seconds))

    def take_over(self, lease: int, times: Lease, recorded_end: float = math.inf) -> None:
        """Start tracking a lease from an earlier term. `recorded_end` is its checkpointed expiry time, if any."""
        now = self._began_at
        is_urgent = self._is_unsteady(times.ttl_seconds) and recorded_end == math.inf
        self._add(lease, times, now, now if is_urgent else self._next_record(times.ttl_seconds, now), recorded_end)

    def _add(self, lease: int, times: Lease, now: float, record_at: float, latest_end: float = math.inf) -> None:
        if times.remaining_seconds:
            self._recorded.add(lease)
        self._ends[lease] = min(now + (times.remaining_seconds or times.ttl_seconds), latest_end)
        self._wait(lease, record_at)

    def remove(self, lease: int) -> None:
        """Stop tracking a lease that has expired or was revoked."""
        self._ends.pop(lease, None)
        self._recorded.discard(lease)

    def renew(self, lease: int, ttl_seconds: int, now: float) -> bool:
        """Reset a lease to its full TTL unless it has expired. Return whether it was renewed."""
        if self._ends[lease] <= now:
            return False
        self._ends[lease] = now + ttl_seconds
        return True

    def is_recorded(self, lease: int) -> bool:
        """Return whether the remaining TTL of `lease` is recorded, or is about to be."""
        return lease in self._recorded

    def take_back(self, lease: int) -> None:
        """Mark a lease's recorded remaining TTL as cleared."""
        self._recorded.discard(lease)

    def remaining_seconds(self, lease: int, now: float) -> float:
        """Return the remaining TTL of a lease, or 0 if it has expired."""
        return max(self._ends[lease] - now, 0.0)

    def collect_due(
        self, leases: Mapping[int, Lease], now: float, max_leases: int, *, is_log_slow: bool = False
    ) -> Due:
        """Check up to `max_leases` leases from elapsed slots. `leases` is the complete lease table."""
        over: list[int] = []
        to_record: list[tuple[int, int]] = []
        last = int(now / SLOT_SECONDS)
        while self._slot < last:
            waiting = self._slots.get(self._slot)
            while waiting:
                if not max_leases:
                    return Due(over, to_record, has_more=True)
                max_leases -= 1
                lease, end_before = waiting.popitem()
                end = self._ends.get(lease)
                if end is None:
                    continue
                if end <= now:
                    over.append(lease)
                    continue
                ttl_seconds = leases[lease].ttl_seconds
                if end == end_before:
                    if not (is_log_slow and now - self._began_at > ttl_seconds):
                        self._recorded.add(lease)
                        to_record.append((lease, math.ceil(end - now)))
                    self._wait(lease, self._next_record(ttl_seconds, now))
                else:
                    self._wait(lease, end - ttl_seconds + _recorded_after(ttl_seconds))
            self._slots.pop(self._slot, None)
            self._slot += 1
        return Due(over, to_record, has_more=False)

    def _is_unsteady(self, ttl_seconds: int) -> bool:
        """Return whether the previous term may have been too short to checkpoint a lease with this TTL."""
        return self._last_term_seconds < 2 * _recorded_after(ttl_seconds)

    def _next_record(self, ttl_seconds: int, now: float) -> float:
        """Return when to record the remaining TTL of a lease that is not renewed."""
        seconds = _recorded_after(ttl_seconds)
        if self._is_unsteady(ttl_seconds):
            seconds = min(seconds, max(now - self._began_at, MIN_RECORDED_AFTER_SECONDS))
        return now + seconds

    def _wait(self, lease: int, record_at: float) -> None:
        """Schedule a lease for its expiry or `record_at`, whichever is earlier."""
        end = self._ends[lease]
        slot = max(int(min(end, record_at) / SLOT_SECONDS), self._slot)
        waiting = self._slots.get(slot)
        if waiting is None:
            waiting = self._slots[slot] = {}
        waiting[lease] = end


def _recorded_after(ttl_seconds: int) -> float:
    return max(min(RECORDED_AFTER * ttl_seconds, MAX_RECORDED_AFTER_SECONDS), MIN_RECORDED_AFTER_SECONDS)
