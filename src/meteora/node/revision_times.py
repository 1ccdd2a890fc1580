"""The mapping between revisions and times. The leader updates the timeline, and any node can query it.

Revisions are timestamped after they are written, so their times tend to be late. The precision is about `MARK_SECONDS`,
and is coarser for old revisions (see `meteora.state.timeline`) or after an outage.
"""

import time
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from meteora.features import LEVEL_OF_TIMELINE
from meteora.node.cluster.releases import FeatureLevel
from meteora.node.settings import NodeSettings
from meteora.raft import RawNode
from meteora.raft.errors import ProposalDropped
from meteora.state.command import encode_batch, mark_time
from meteora.state.keyspace.store import Revisions
from meteora.state.machine import StateMachine
from meteora.state.timeline import Clocks, Timeline, first_from

MARK_SECONDS: Final = 1.0
"""Minimum seconds between the revision timestamps (marks) that a node records on one `Timeline`. A replicated mark
costs a log entry.
"""

IDLE_MARK_SECONDS: Final = 60.0
"""Seconds between clock readings while an idle cluster has history to expire. A short retention shortens the interval.
Restarting all nodes loses the running time since the last reading.
"""

MAX_QUIET_STARTS: Final = 256
"""Maximum terms remembered as having started with all revisions timestamped. No outage is reported for their start."""


class RevisionTimes:
    """One node's view of the timeline. `now` is an event loop time; revision times are Unix seconds."""

    def __init__(self, settings: NodeSettings, raw: RawNode, state_machine: StateMachine, level: FeatureLevel) -> None:
        self._settings = settings
        self._wall_clock = settings.wall_clock or time.time
        self._raw = raw
        self._state_machine = state_machine
        self._level = level
        self.timeline = Timeline()
        """The replicated timeline. Below its feature level or without a wall clock, an in-memory one for history
        retention.
        """
        self._started_at: float | None = None
        """The event loop time at which the running time was 0."""
        self._checked_at = 0.0
        self._marked_at: float | None = None
        self._marked_term = 0
        self._reading = self.timeline.clocks
        """The timeline's latest clock reading, as of the last `check`."""
        self._seen_term = 0
        self._inherited = 0
        """The latest revision when `check` first saw an applied entry of `_seen_term`."""
        self._quiet_start: int | None = None
        """The revision at the start of `_seen_term` if it already had a timestamp. A newer timestamped revision or an
        outage clears it.
        """
        self._quiet_starts: deque[int] = deque(maxlen=MAX_QUIET_STARTS)
        """Earlier `_quiet_start` revisions whose next timestamp was in the same term, with no outage in between."""

    def check(self, now: float, revisions: Revisions) -> float:
        """Timestamp the latest revision if that is due, and return the cluster's running time in seconds."""
        state = self._state_machine
        is_replicated = state.level >= LEVEL_OF_TIMELINE and self._settings.wall_clock is not None
        if is_replicated and self.timeline is not state.timeline:
            self.timeline, self._started_at, self._marked_at = state.timeline, None, None
        before, self._reading = self._reading, self.timeline.clocks
        if is_replicated and self._reading != before and self._marked_term != self._raw.term:
            # Adopt the other leader's running time. It is lower if that leader restarted while the cluster was idle.
            self._started_at = None
        self._note_outage(now, revisions.latest)
        # A reading arrives with a replication delay, so the earliest start time is the most accurate.
        started_at = now - self._reading.running_ms / 1000
        self._started_at = started_at if self._started_at is None else min(self._started_at, started_at)
        running_seconds = now - self._started_at
        # A new leader has seen all earlier readings once it has applied an entry of its own term.
        may_mark = not is_replicated or (self._raw.leads and state.applied_term == self._raw.term)
        if may_mark and self._is_due(now, running_seconds, revisions):
            self._marked_at, self._marked_term = now, self._raw.term
            clocks = Clocks(int(running_seconds * 1000), max(int(self._wall_clock() * 1000), 0))
            if is_replicated:
                with suppress(ProposalDropped):
                    self._raw.propose([encode_batch([mark_time(clocks.encode())])])
            else:
                self.timeline.add(clocks, revisions, state.history_size.recorded_bytes)
        if state.applied_term == self._raw.term and self.timeline.marks:
            self._note_quiet_start(self.timeline.marks[-1].revision, revisions.latest)
        return running_seconds

    def _note_outage(self, now: float, latest: int) -> None:
        """Exclude from the running time periods without a leader, and long process pauses that delay a timestamp."""
        seconds, self._checked_at = now - self._checked_at, now
        has_leader, marks = self._raw.leader_id, self.timeline.marks
        if has_leader and seconds <= MARK_SECONDS + self._settings.election_seconds:
            return
        self._quiet_start = None
        if self._started_at is not None and (not has_leader or (marks and marks[-1].revision < latest)):
            self._started_at += seconds

    def _note_quiet_start(self, marked: int, latest: int) -> None:
        if self._seen_term != self._raw.term:
            self._seen_term, self._quiet_start = self._raw.term, marked if marked == latest else None
            self._inherited = latest
        elif self._quiet_start is not None and marked > self._quiet_start:
            self._quiet_starts.append(self._quiet_start)
            self._quiet_start = None

    def _is_due(self, now: float, running_seconds: float, revisions: Revisions) -> bool:
        marks, kept_seconds = self.timeline.marks, self._settings.history.seconds
        if self._marked_at is not None and now < self._marked_at + MARK_SECONDS:
            return False
        if not marks or marks[-1].revision < revisions.latest:
            return True
        idle_seconds = running_seconds - self.timeline.clocks.running_ms / 1000
        is_ageing = kept_seconds > 0 and revisions.compacted < revisions.latest
        return is_ageing and idle_seconds >= min(IDLE_MARK_SECONDS, kept_seconds / 10)

    def times_of(self, revisions: Iterable[int]) -> list[float | None]:
        """Return the time of each revision; None if it is compacted, in the future, or older than the timeline.

        Raises `ChangeRefused` below the timeline's feature level.
        """
        timeline, (latest, compacted) = self._replicated()
        marks, times = timeline.marks, timeline.unix_times()

        def time_of(revision: int) -> float | None:
            if not max(compacted, timeline.untimed + 1) <= revision <= latest:
                return None
            position = first_from(marks, revision)
            if position == len(marks):
                return max(self._wall_clock(), timeline.clocks.unix_ms / 1000)
            return times[position] / 1000

        return [time_of(revision) for revision in revisions]

    def revision_at(self, unix_time: float) -> int | None:
        """Return the latest revision known to exist at a time, or None if no uncompacted one is known.

        See `times_of` for errors.
        """
        timeline, (latest, compacted) = self._replicated()
        if unix_time >= self._wall_clock():
            return latest
        position = bisect_right(timeline.unix_times(), unix_time, key=lambda unix_ms: unix_ms / 1000) - 1
        if position < 0 or timeline.marks[position].revision < compacted:
            return None
        return timeline.marks[position].revision

    def outage_after(self, revision: int) -> float:
        """Return the seconds by which an outage may have delayed the next revision's timestamp.

        See `times_of` for errors.
        """
        timeline, (latest, _) = self._replicated()
        marks, times = timeline.marks, timeline.unix_times()
        after = first_from(marks, revision + 1)
        inherited = self._inherited if self._seen_term == self._raw.term else latest
        if 0 < after == len(marks) and revision < inherited:
            # The new leader has not yet timestamped the last writes of an earlier term.
            return max(self._wall_clock() - times[-1] / 1000, 0.0)
        if not 0 < after < len(marks) or revision in self._quiet_starts:
            return 0.0
        stopped_ms = times[after] - times[after - 1] - (marks[after].running_ms - marks[after - 1].running_ms)
        if stopped_ms <= MARK_SECONDS * 1000:
            return 0.0
        # A node needs up to two election timeouts to notice that it has no leader.
        return stopped_ms / 1000 + 2 * self._settings.election_seconds

    def oldest_time(self) -> float | None:
        """Return the oldest timestamp of an uncompacted revision, or None. See `times_of` for errors."""
        timeline, (_, compacted) = self._replicated()
        timed = zip(timeline.marks, timeline.unix_times(), strict=True)
        return next((unix_ms / 1000 for mark, unix_ms in timed if mark.revision >= compacted), None)

    def _replicated(self) -> tuple[Timeline, Revisions]:
        self._level.ensure(LEVEL_OF_TIMELINE)
        revisions = self._state_machine.revisions()
        assert revisions is not None
        return self._state_machine.timeline, revisions
