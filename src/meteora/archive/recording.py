"""One writer term: claim the timeline, then store revisions in blocks for the lifetime of one connection.

Rule: the writer stores one block at a time, and checks its claim before each. Its blocks therefore leave no holes, and
a deposed writer adds at most one block.
"""

import asyncio
import secrets
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from itertools import pairwise
from typing import Final

from meteora.archive.blocks import Block, Facts, Numbers
from meteora.archive.claim import RENEW_SECONDS, Claimant, now_ms
from meteora.archive.continuity import TIMED_REVISIONS, Broken, CheckedFeed, Interrupted
from meteora.archive.layout import ArchiveTimeline, Changes, Gap
from meteora.archive.leases import ArchivedLeases
from meteora.archive.progress import Progress
from meteora.archive.times import JITTER_MS
from meteora.client.core.etcd_methods import REVISION_TIMES
from meteora.client.core.precision import MARK_MS, THINNED_SHARE, TOLERANCE_MS
from meteora.errors import ChangeRefused, HistoryGone
from meteora.migrate.etcd_store import EtcdStore
from meteora.migrate.feed import Feed
from meteora.observability.logs import get_logger
from meteora.pb import maintenance_pb2
from meteora.pb.etcd import rpc_pb2

BLOCK_SECONDS: Final = 0.5
BLOCK_BYTES: Final = 3 << 20
"""Target seconds between blocks, and the event bytes that trigger a block earlier.

A revision should reach the archive within two seconds. The remainder allows for a slow cluster or slow storage.
"""

QUIET_SECONDS: Final = 5.0
"""Seconds between revision checks on an idle cluster."""

UNTHINNED_MS: Final = MARK_MS / THINNED_SHARE
"""Age in milliseconds below which the cluster does not downsample its timestamps."""

MAX_SKEW_MS: Final = 60_000
"""Approximate limit in milliseconds on how far a cluster's timestamp pushes a writer's start time ahead.

The start time is also the writer's number, and later writers must exceed the numbers in the timeline.
"""

_log = get_logger("archive")


class Deposed(Exception):
    """This archiver no longer holds the timeline's claim."""


def _writer_after(earlier: int) -> int:
    """Return a writer number: about the current Unix time in nanoseconds, but greater than `earlier`."""
    return max(time.time_ns(), earlier + 1) + secrets.randbelow(1_000_000)


class Recording:
    """One term of this process as a timeline's writer."""

    def __init__(self, store: EtcdStore, timeline: ArchiveTimeline, progress: Progress, claimant: Claimant) -> None:
        self._store = store
        self.timeline = timeline
        self._progress = progress
        self._leases = ArchivedLeases(store)
        self._writer = _writer_after(max((each.writer for each in timeline.changes), default=0))
        self._claimant = claimant
        self._blocks = 0
        self._renew_at = 0.0
        self._due_at = 0.0
        """Monotonic time when the next block is due, counted from when the last block stopped collecting events."""
        self._revision = timeline.recorded_revision
        """The last revision added to a block."""
        self._unix_ms = timeline.unix_ms
        """The archived timestamp of that revision. Initially the timeline's end time."""
        self._has_delayed_time = False
        """Whether the last block needs a new writer number, which marks earlier timestamps as uncertain."""
        self.stored_revision = progress.revision = timeline.recorded_revision
        """The last revision covered by a stored change file or a gap."""
        self.is_connected = False
        """Whether the term is connected to a cluster that passed the continuity check."""
        self.must_compare_users = any(each.revision >= timeline.revision for each in timeline.users)
        """Whether to compare the archived users with the cluster's, as no later revision rules out a disk rollback."""
        self.is_over = threading.Event()

    async def run(self, on_checked: Callable[[], object]) -> None:
        """Check the cluster, claim the timeline, and record revisions. Return after a gap or a break.

        Raises `Deposed`, `Interrupted`, or any `MeteoraError`.
        """
        try:
            with closing(CheckedFeed(self._store, self.timeline, QUIET_SECONDS)) as feed:
                if self._revision:
                    with suppress(HistoryGone):
                        await feed.connect()
                        self.is_connected = True
                on_checked()
                await asyncio.to_thread(self._renew)
                if self.is_connected:
                    await self._record(feed)
            await self._record_gap()
        except Broken as reason:
            self._progress.mark_unrestorable()
            on_checked()
            await asyncio.to_thread(self.timeline.record_break)
            _log.warning("the cluster may have lost archived writes: starting a new timeline", reason=str(reason))
        finally:
            self.is_connected = False
            self.is_over.set()

    async def _record(self, feed: Feed) -> None:
        """Build each block while the previous one is being stored. Return if the next revisions were compacted."""
        _log.info("archiving", timeline=self.timeline.folder, after=self._revision)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._leases.poll_leases())
                storing = tasks.create_task(asyncio.sleep(0))
                while True:
                    block = await self._next_block(feed)
                    await storing
                    if self._has_delayed_time:
                        self._restart_after(block.facts.times[-1][1])
                    storing = tasks.create_task(self._store_block(block))
        except ExceptionGroup as errors:
            if not isinstance(errors.exceptions[0], HistoryGone):
                raise errors.exceptions[0] from None

    def _restart_after(self, unix_ms: int) -> None:
        """Advance the writer's number (its start time) to a delayed timestamp, within `MAX_SKEW_MS`.

        Raise `Interrupted` if a file already uses the old number. A delayed timestamp thus never rejects a term's first
        block, so archiving progresses even on a slow cluster.
        """
        if self._blocks:
            raise Interrupted
        self._writer = _writer_after(max(self._writer, min(unix_ms, now_ms() + MAX_SKEW_MS) * 1_000_000))

    async def _record_gap(self) -> None:
        """Record a gap up to the cluster's current revision, where the next term resumes.

        A new timeline also starts with a gap.
        """
        if self.stored_revision:
            _log.warning("revisions were compacted before they were archived", after=self.stored_revision)
        self._progress.mark_unrestorable()
        gap = Gap(self.stored_revision, await self._store.revision(), now_ms())
        await asyncio.to_thread(self._put, gap, b"")

    async def _next_block(self, feed: Feed) -> Block:
        """Return the next block once it is due or full. Raises `HistoryGone`."""
        encoded, leases, revisions = bytearray(), set[int](), set[int]()
        revision, arrived_ms = self._revision, 0
        while not (revisions or self._leases.has_lease_update(revision)) or (
            time.monotonic() < self._due_at and len(encoded) < BLOCK_BYTES
        ):
            if events := await feed.next():
                self._progress.fall_behind()
                arrived_ms = arrived_ms or now_ms()
                encoded += rpc_pb2.WatchResponse(events=events).SerializeToString()
                for pair in [each.kv for each in events]:
                    leases.add(pair.lease)
                    revisions.add(pair.mod_revision)
                revision = events[-1].kv.mod_revision
            elif revision == self._progress.revision:
                self._progress.complete_until(feed.quiet_at + QUIET_SECONDS + 2 * BLOCK_SECONDS)
                if time.monotonic() >= self._renew_at:
                    await asyncio.to_thread(self._check_claim)
                    if correction := await self._correction():
                        return correction
        self._due_at = time.monotonic() + BLOCK_SECONDS
        if len(revisions) != revision - self._revision:
            raise HistoryGone("some revisions have no events")
        times = await self._times(range(self._revision + 1, revision + 1))
        self._has_delayed_time = await self._is_delayed(times, arrived_ms)
        ttls = await self._leases.ttls(leases - {0})
        unix_ms = max(times[-1][1] if times else 0, now_ms() if self._leases.has_lease_update(revision) else 0)
        facts = Facts(self._revision, revision, unix_ms, times, ttls, *self._leases.take_lease_update(revision))
        self._revision, self._unix_ms = revision, times[-1][1] if times else self._unix_ms
        return Block(facts, bytes(encoded))

    async def _is_delayed(self, times: Numbers, arrived_ms: int) -> bool:
        """Return whether a pause, downsampling or an outage may have delayed a timestamp since this writer started."""
        present_ms = now_ms()
        for before_ms, unix_ms in pairwise([self._unix_ms, *(unix_ms for _, unix_ms in times)]):
            if unix_ms <= max(before_ms + TOLERANCE_MS, self._writer // 1_000_000):
                continue
            if min(unix_ms, present_ms) > arrived_ms + TOLERANCE_MS or unix_ms < present_ms - UNTHINNED_MS:
                return True
            request = maintenance_pb2.RevisionTimesReq(at_unix_ms=unix_ms - TOLERANCE_MS, include_outage=True)
            if (await self._store.ask(REVISION_TIMES, request)).outage_ms:
                return True
        return False

    async def _correction(self) -> Block | None:
        """Return a block that corrects the last revision's timestamp, if the cluster's clock was ahead.

        Without a later revision, a reader could not otherwise detect the wrong clock.
        """
        ((revision, unix_ms),) = times = await self._times(range(self._revision, self._revision + 1))
        if self._unix_ms <= max(unix_ms, now_ms()) + JITTER_MS:
            return None
        self._unix_ms = unix_ms
        return Block(Facts(revision, revision, unix_ms, times, [], [], has_all_leases=False), b"")

    async def _times(self, revisions: range) -> list[tuple[int, int]]:
        """Return `Facts.times`. A revision that was just compacted gets a later timestamp."""
        times: list[int] = []
        for start in range(0, len(revisions), TIMED_REVISIONS):
            request = maintenance_pb2.RevisionTimesReq(revisions=revisions[start : start + TIMED_REVISIONS])
            times += (await self._store.ask(REVISION_TIMES, request)).unix_ms
        found = {time: revision for revision, time in zip(revisions, times, strict=True) if time}
        if times and not times[-1]:
            found[now_ms()] = revisions[-1]
        return sorted((revision, time) for time, revision in found.items())

    async def _store_block(self, block: Block) -> None:
        facts = block.facts
        self._blocks += 1
        file = Changes(self._writer, self._blocks, self._blocks, facts.after, facts.revision, facts.unix_ms)
        await asyncio.to_thread(lambda: self._put(file, block.encode()))
        self._progress.stored(facts.revision, facts.times[-1][1] if facts.times else 0)

    def _put(self, file: Changes | Gap, content: bytes) -> None:
        self._check_claim()
        self.timeline.location.put(self.timeline.name(file), content)
        self.stored_revision = max(self.stored_revision, file.revision)

    def _check_claim(self) -> None:
        """Raise `Deposed` unless this process holds the claim. Renew the claim when due."""
        if self.timeline.read_claim().copy != self._claimant.copy:
            raise Deposed
        if time.monotonic() >= self._renew_at:
            self._renew()

    def _renew(self) -> None:
        self._renew_at = time.monotonic() + RENEW_SECONDS
        self.timeline.location.put(self.timeline.claim_name, self._claimant.claim().encode())


class TermValidator:
    """Accepts a backup only if it starts while the term is connected and the term archives up to its revision.

    A backup uses a separate connection, which has no continuity check. See `bases.BackupValidator`.
    """

    def __init__(self, term: Recording, check: Callable[[], object]) -> None:
        """Create a validator for `term`. `check` raises an error if the archiver must stop."""
        self._term = term
        self._check = check
        self._earliest = term.stored_revision

    def note_beginning(self) -> None:
        """See `bases.BackupValidator`."""
        if not self._term.is_connected:
            raise ChangeRefused("archiving was interrupted at the start of a backup")

    def note_part(self) -> None:
        """See `bases.BackupValidator`."""
        self._check()

    def note_end(self, revision: int) -> None:
        """See `bases.BackupValidator`."""
        while self._term.stored_revision < revision and not self._term.is_over.wait(0.05):
            self._check()
        if not self._earliest <= revision <= self._term.stored_revision:
            raise ChangeRefused("archiving was interrupted before it reached the backup's revision")
