"""Decides how much history of the keyspace is kept: the leader compacts what is older than ten minutes.

It compacts more while the history takes over a quarter of the disk quota, or would fill it. While a voter is short of
space, it compacts all but the last seconds: only then does a delete free any.
"""

import math
from collections import deque
from typing import Final, NamedTuple

from meteora.state.keyspace.store import HistorySize, Revisions

KEPT_SECONDS: Final = 600.0
"""History that is kept. Kubernetes, which reads lists and watches from the past, needs five minutes."""

SAMPLE_SECONDS: Final = 10.0
"""Between two compactions: each leaves a removed range that reads have to pass until tables are merged."""

QUOTA_SHARE: Final = 4
"""The quota is as large as so many times the longest history."""

FILLED_SHARE: Final = 0.95
LEAST_SHARE: Final = 0.01
"""The history yields once the state fills this share of the quota, down to the second share."""

SHORTAGE_SECONDS: Final = 2.0
"""History that is kept during a shortage, so that watches and responses can read what a delete has removed."""

DROP_SECONDS: Final = 5.0
"""Seconds of shortage without any history, after which the changes of the compacted revision go, too."""


class _Sample(NamedTuple):
    """The history at one moment."""

    time: float
    revision: int
    recorded_bytes: int


class History:
    """Remembers which revision there was when. Each member does, so a new leader knows it, too."""

    def __init__(self, quota_bytes: int) -> None:
        """`quota_bytes` is that of all data; 0: none."""
        self._quota_bytes = quota_bytes
        self._seen: tuple[float, int] | None = None
        """A time during the current shortage, and the revision then."""
        self._samples: deque[_Sample] = deque()
        """Oldest first."""
        self._cut_at: float | None = None
        """The time that the history begins at, if it was cut for the quota."""
        self.kept_seconds = KEPT_SECONDS
        """How far back the history reaches, or will if it is not cut again."""

    def check(self, now: float, revisions: Revisions | None, size: HistorySize, stored_bytes: int = 0) -> int | None:
        """Return the revision to compact up to, if one is due; `now` is in seconds, of any clock."""
        samples, self._seen = self._samples, None
        if revisions is None or (samples and now < samples[-1].time + SAMPLE_SECONDS):
            return None
        samples.append(_Sample(now, revisions.latest, size.recorded_bytes))
        begin, left_bytes = None, size.kept_bytes
        while samples[0].time <= now - KEPT_SECONDS:
            begin, self._cut_at = samples.popleft(), None
            left_bytes = size.recorded_bytes - begin.recorded_bytes
        # The last interval stays, whatever it takes.
        while left_bytes > self._max_bytes(size, stored_bytes) and len(samples) > 1:
            begin = samples.popleft()
            self._cut_at = begin.time
            left_bytes = size.recorded_bytes - begin.recorded_bytes
        self.kept_seconds = KEPT_SECONDS if self._cut_at is None else now - self._cut_at
        return begin.revision if begin is not None and begin.revision > revisions.compacted else None

    def _max_bytes(self, size: HistorySize, stored_bytes: int) -> float:
        quota_bytes = self._quota_bytes
        room_bytes = size.kept_bytes + quota_bytes * FILLED_SHARE - stored_bytes
        return min(quota_bytes / QUOTA_SHARE, max(room_bytes, quota_bytes * LEAST_SHARE)) if quota_bytes else math.inf

    def check_in_shortage(self, now: float, revisions: Revisions) -> int | None:
        """As `check`, while a voter is short of space. A revision above the latest one has to be made first."""
        seen_at, revision = self._seen = self._seen or (now, revisions.latest)
        is_compacted = revision <= revisions.compacted
        if is_compacted and revision < revisions.latest:
            self._seen = now, revisions.latest
            return None
        if now < seen_at + (DROP_SECONDS if is_compacted else SHORTAGE_SECONDS):
            return None
        self._seen, self._cut_at, self.kept_seconds = (now, revisions.latest), seen_at, now - seen_at
        self._samples.clear()
        return revision + is_compacted
