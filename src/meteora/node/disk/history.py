"""Automatic history compaction: the leader compacts revisions that are past the retention.

The leader may compact further while the history uses more than a quarter of the quota or would fill it. While a voter
is short of space, the leader keeps only the last few seconds, because a delete frees space only after compaction.
"""

import math
from bisect import bisect_left, bisect_right
from operator import attrgetter
from typing import Final

from meteora.retention import Retention
from meteora.state.keyspace.store import HistorySize, Revisions
from meteora.state.timeline import Mark, first_from

COMPACTION_SECONDS: Final = 10.0
"""Seconds between regular history compactions, capped at a tenth of the retention. Each one leaves a range tombstone
that reads must skip until the next RocksDB compaction.
"""

QUOTA_SHARE: Final = 4
"""Ratio of the quota to the soft limit on the history size."""

FILLED_SHARE: Final = 0.95
LEAST_SHARE: Final = 0.01
"""Once the state fills `FILLED_SHARE` of the quota, the history shrinks, down to `LEAST_SHARE` of the quota."""

SHORTAGE_SECONDS: Final = 2.0
"""Seconds of history kept during a space shortage, so that watches and responses can still read deleted values."""

DROP_SECONDS: Final = 5.0
"""Seconds of space shortage with an empty history after which the compacted revision's events may be dropped."""


class History:
    """The history compaction policy. Every member evaluates it, but only the leader acts on it.

    Times are the cluster's running time in seconds (see `meteora.state.timeline`).
    """

    def __init__(self, retention: Retention, quota_bytes: int) -> None:
        """Set the limits. `quota_bytes` covers all data, and 0 disables it."""
        self._retention = retention
        self._quota_bytes = quota_bytes
        self._checked_at = -math.inf
        self._seen: tuple[float, int] | None = None
        """A (time, latest revision) sample from the current space shortage."""
        self._cut: tuple[float, int] | None = None
        """The time and revision at which the history starts, if it was shortened to save space."""
        self.kept_seconds = retention.seconds
        """The retention in seconds, or the history's actual age if it is shortened or not limited by time."""

    @property
    def retention(self) -> Retention:
        """The history to keep while there is space for it."""
        return self._retention

    @property
    def is_cut(self) -> bool:
        """Whether the history is shorter than the retention, to save space."""
        return self._cut is not None

    def check(
        self, now: float, marks: list[Mark], revisions: Revisions, size: HistorySize, stored_bytes: int = 0
    ) -> int | None:
        """Return the revision to compact up to, if one is due."""
        self._seen, kept_seconds = None, self.retention.seconds
        pause_seconds = min(COMPACTION_SECONDS, kept_seconds / 10 or math.inf)
        if self._checked_at <= now < self._checked_at + pause_seconds:
            return None
        self._checked_at = now
        # Changes from the last `pause_seconds` are kept regardless of their size.
        old = _marks_until(marks, now - pause_seconds)
        begin = max(self._expired(now, old, revisions.latest), revisions.compacted)
        if self._cut is not None and (begin > self._cut[1] or 0 < kept_seconds <= now - self._cut[0]):
            self._cut = None
        max_bytes = self._max_bytes(size, stored_bytes)
        if old and size.kept_bytes > max_bytes:
            fitting = bisect_left(old, size.recorded_bytes - max_bytes, key=attrgetter("recorded_bytes"))
            mark = old[min(fitting, len(old) - 1)]
            if mark.revision > begin:
                begin, self._cut = mark.revision, (mark.running_ms / 1000, mark.revision)
        if self._cut is not None:
            self.kept_seconds = now - self._cut[0]
        else:
            self.kept_seconds = kept_seconds or _age_seconds(now, marks, begin)
        return begin if begin > revisions.compacted else None

    def _expired(self, now: float, marks: list[Mark], latest: int) -> int:
        """Return the oldest revision to retain, capped at the last revision in `marks`. 0 or less retains all."""
        seconds, count = self.retention
        if seconds:
            marks = _marks_until(marks, now - seconds)
        if not marks or not (seconds or count):
            return 0
        return min(marks[-1].revision, latest - count)

    def _max_bytes(self, size: HistorySize, stored_bytes: int) -> float:
        quota_bytes = self._quota_bytes
        available_bytes = size.kept_bytes + quota_bytes * FILLED_SHARE - stored_bytes
        return (
            min(quota_bytes / QUOTA_SHARE, max(available_bytes, quota_bytes * LEAST_SHARE)) if quota_bytes else math.inf
        )

    def check_in_shortage(self, now: float, revisions: Revisions) -> int | None:
        """Return the revision to compact up to during a space shortage, if one is due.

        If it is above the latest revision, the caller must create it first.
        """
        seen_at, revision = self._seen = self._seen or (now, revisions.latest)
        is_compacted = revision <= revisions.compacted
        # The running time restarts when the timeline becomes part of the replicated state.
        if now < seen_at or (is_compacted and revision < revisions.latest):
            self._seen = now, revisions.latest
            return None
        if now < seen_at + (DROP_SECONDS if is_compacted else SHORTAGE_SECONDS):
            return None
        self._seen, self.kept_seconds = (now, revisions.latest), now - seen_at
        self._cut = seen_at, revision + is_compacted
        return revision + is_compacted


def _marks_until(marks: list[Mark], time: float) -> list[Mark]:
    return marks[: bisect_right(marks, time * 1000, key=attrgetter("running_ms"))]


def _age_seconds(now: float, marks: list[Mark], revision: int) -> float:
    position = first_from(marks, revision)
    return now - marks[position].running_ms / 1000 if position < len(marks) else 0.0
