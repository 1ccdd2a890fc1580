"""Decides how much history of the keyspace is kept: the leader compacts what is beyond the retention.

It compacts more while the history takes over a quarter of the disk quota, or would fill it. While a voter is short of
space, it compacts all but the last seconds: only then does a delete free any.
"""

import math
from bisect import bisect_left, bisect_right
from operator import attrgetter
from typing import Final

from meteora.retention import Retention
from meteora.state.keyspace.store import HistorySize, Revisions
from meteora.state.timeline import Mark, first_from

COMPACTION_SECONDS: Final = 10.0
"""Time between two compactions, or a tenth of the history if that is less. Each leaves a removed range that reads have
to pass until tables are merged."""

QUOTA_SHARE: Final = 4
"""The quota is as large as so many times the longest history."""

FILLED_SHARE: Final = 0.95
LEAST_SHARE: Final = 0.01
"""The history yields once the state fills this share of the quota, down to the second share."""

SHORTAGE_SECONDS: Final = 2.0
"""History that is kept during a shortage, so that watches and responses can read what a delete has removed."""

DROP_SECONDS: Final = 5.0
"""Seconds of shortage without any history, after which the changes of the compacted revision go, too."""


class History:
    """The decisions of one member. Each member makes them, and the leader's count.

    Times are the cluster's running time in seconds (see `meteora.state.timeline`).
    """

    def __init__(self, retention: Retention, quota_bytes: int) -> None:
        """`quota_bytes` is that of all data; 0: none."""
        self._retention = retention
        self._quota_bytes = quota_bytes
        self._checked_at = -math.inf
        self._seen: tuple[float, int] | None = None
        """A time during the current shortage, and the revision then."""
        self._cut: tuple[float, int] | None = None
        """The time and the revision that the history begins at, if it was cut for space."""
        self.kept_seconds = retention.seconds
        """The retention's seconds. If it has none, or the history is cut: how far back the history reaches."""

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
        # The changes since the last check stay, whatever they take.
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
        """Return the oldest revision that the retention needs, but none after the last of `marks`."""
        seconds, count = self.retention
        if seconds:
            marks = _marks_until(marks, now - seconds)
        if not marks or not (seconds or count):
            return 0
        return min(marks[-1].revision, latest - count)

    def _max_bytes(self, size: HistorySize, stored_bytes: int) -> float:
        quota_bytes = self._quota_bytes
        room_bytes = size.kept_bytes + quota_bytes * FILLED_SHARE - stored_bytes
        return min(quota_bytes / QUOTA_SHARE, max(room_bytes, quota_bytes * LEAST_SHARE)) if quota_bytes else math.inf

    def check_in_shortage(self, now: float, revisions: Revisions) -> int | None:
        """As `check`, while a voter is short of space. A revision above the latest one has to be made first."""
        seen_at, revision = self._seen = self._seen or (now, revisions.latest)
        is_compacted = revision <= revisions.compacted
        # The running time begins anew when the timeline moves into the state.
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
