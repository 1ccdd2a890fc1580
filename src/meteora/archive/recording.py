"""One writer's term: from its claim on, it stores the cluster's revisions in blocks, while one connection lasts.

Rule: the writer stores one file at a time, and checks its claim before each. So its files leave no hole, and a deposed
writer adds one file at most.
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
"""Seconds between two blocks, unless their events have this many bytes.

A revision is due in the archive within two seconds. The rest of that time is for a slow cluster and location.
"""

QUIET_SECONDS: Final = 5.0
"""Seconds between reads of a quiet cluster's revision."""

UNTHINNED_MS: Final = MARK_MS / THINNED_SHARE
"""Age up to which the cluster has not thinned its times."""

MAX_SKEW_MS: Final = 60_000
"""How far a writer's start follows a cluster's clock that is ahead. Later writers can't take a lower number."""

_log = get_logger("archive")


class Deposed(Exception):
    """Another copy has claimed the line."""


def _writer_after(earlier: int) -> int:
    """Return the number of a writer that starts now."""
    return max(time.time_ns(), earlier + 1) + secrets.randbelow(1_000_000)


class Recording:
    """One term of this process as the writer of a line."""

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
        """The time of the next block. It counts from the end of the last one's events, not of its requests."""
        self._revision = timeline.recorded_revision
        """The last revision that is in a block."""
        self._unix_ms = timeline.unix_ms
        """The time that the archive has for it."""
        self._has_delayed_time = False
        """Whether the last block needs a new writer, whose start tells readers that earlier times are uncertain."""
        self.stored_revision = progress.revision = timeline.recorded_revision
        """The last revision that is in a file, or in a gap."""
        self.is_connected = False
        """Whether the term has a connection to a cluster that continues the line."""
        self.doubts_users = any(each.revision >= timeline.revision for each in timeline.users)
        """Whether the last users have yet to be compared: no later revision shows that the cluster still has them."""
        self.is_over = threading.Event()

    async def run(self, on_checked: Callable[[], object]) -> None:
        """Check the cluster, claim the line, and record. Return after a gap or a break.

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
            self._progress.lose_present()
            on_checked()
            await asyncio.to_thread(self.timeline.record_break)
            _log.warning("the cluster may have lost archived writes: starting a new timeline", reason=str(reason))
        finally:
            self.is_connected = False
            self.is_over.set()

    async def _record(self, feed: Feed) -> None:
        """Make the next block while the last one is being stored. Return if the cluster has compacted it."""
        _log.info("archiving", timeline=self.timeline.folder, after=self._revision)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._leases.keep_listing())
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
        """Move the writer's start past a delayed time. Raise `Interrupted` if a file already has its number.

        So each term stores a block, however slow the cluster is.
        """
        if self._blocks:
            raise Interrupted
        self._writer = _writer_after(max(self._writer, min(unix_ms, now_ms() + MAX_SKEW_MS) * 1_000_000))

    async def _record_gap(self) -> None:
        """A new line begins with a gap, too. The next term records from its end, while the base is being taken."""
        if self.stored_revision:
            _log.warning("revisions were compacted before they were archived", after=self.stored_revision)
        self._progress.lose_present()
        gap = Gap(self.stored_revision, await self._store.revision(), now_ms())
        await asyncio.to_thread(self._put, gap, b"")

    async def _next_block(self, feed: Feed) -> Block:
        """Return the next revisions, once they are due or many. Raises `HistoryGone`."""
        encoded, leases, revisions = bytearray(), set[int](), set[int]()
        revision, arrived_ms = self._revision, 0
        while not (revisions or self._leases.has_news(revision)) or (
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
        unix_ms = max(times[-1][1] if times else 0, now_ms() if self._leases.has_news(revision) else 0)
        facts = Facts(self._revision, revision, unix_ms, times, ttls, *self._leases.take_news(revision))
        self._revision, self._unix_ms = revision, times[-1][1] if times else self._unix_ms
        return Block(facts, bytes(encoded))

    async def _is_delayed(self, times: Numbers, arrived_ms: int) -> bool:
        """Return whether a pause, thinning or an outage may have delayed a time after the start of this writer."""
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
        """Return a block with an earlier time for the last revision, if the cluster's clock was ahead.

        Without a later revision, nothing else would show that to a reader.
        """
        ((revision, unix_ms),) = times = await self._times(range(self._revision, self._revision + 1))
        if self._unix_ms <= max(unix_ms, now_ms()) + JITTER_MS:
            return None
        self._unix_ms = unix_ms
        return Block(Facts(revision, revision, unix_ms, times, [], [], has_all_leases=False), b"")

    async def _times(self, revisions: range) -> list[tuple[int, int]]:
        """Return `Facts.times`. A revision that was compacted just now gets a later time."""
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
        """Raise `Deposed` if the claim is another writer's. Renew it if that is due."""
        if self.timeline.read_claim().copy != self._claimant.copy:
            raise Deposed
        if time.monotonic() >= self._renew_at:
            self._renew()

    def _renew(self) -> None:
        self._renew_at = time.monotonic() + RENEW_SECONDS
        self.timeline.location.put(self.timeline.claim_name, self._claimant.claim().encode())


class TermValidator:
    """Admits a backup only if it begins during a term's connection, and that term records up to its revision.

    A backup has a connection of its own, which nobody has checked. See `bases.BackupValidator`.
    """

    def __init__(self, term: Recording, check: Callable[[], object]) -> None:
        """`check` raises an error if the archiver must stop."""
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
