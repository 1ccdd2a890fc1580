"""One writer's term: from its claim on, it stores the cluster's revisions in blocks, until an error or its deposal.

Rule: the writer stores one file at a time, and checks its claim before each. So its files leave no hole, and a deposed
writer adds one file at most.
"""

import asyncio
import secrets
import time
from contextlib import closing, suppress
from typing import Final

from meteora.archive.bases import now_ms
from meteora.archive.blocks import Block, Facts, read_blocks
from meteora.archive.layout import Changes, Gap, Line
from meteora.archive.leases import ArchivedLeases
from meteora.archive.progress import Progress
from meteora.client.core.etcd_methods import RANGE, REVISION_TIMES
from meteora.errors import ArchiveDamaged, ArchiveRefused, HistoryGone
from meteora.migrate.etcd_store import EtcdStore
from meteora.migrate.feed import Feed
from meteora.observability.logs import get_logger
from meteora.pb import maintenance_pb2
from meteora.pb.etcd import kv_pb2, rpc_pb2

BLOCK_SECONDS: Final = 0.5
BLOCK_BYTES: Final = 3 << 20
"""Seconds between two blocks, unless their events have this many bytes.

A revision is due in the archive within two seconds. The rest of that time is for a slow cluster and location.
"""

QUIET_SECONDS: Final = 5.0
"""Seconds between reads of a quiet cluster's revision."""

RENEW_SECONDS: Final = 60.0
"""Seconds between renewals of the claim. They show other copies that the writer of an idle cluster is alive."""

TIMED_REVISIONS: Final = 5_000
"""Revisions in one request for their times."""

_log = get_logger("archive")


class Deposed(Exception):
    """Another copy has claimed the line."""


def read_claim(line: Line) -> bytes:
    """Return the name of the writing process and the time of its last renewal; nothing if there is no claim. Blocks."""
    with suppress(ArchiveDamaged), line.location.open(line.claim) as source:
        return source.read(100)
    return b""


class Recording:
    """One term of this process as the writer of a line."""

    def __init__(self, store: EtcdStore, line: Line, progress: Progress, copy: bytes) -> None:
        """`copy` names this process."""
        self._store = store
        self._line = line
        self._progress = progress
        self._leases = ArchivedLeases(store)
        earlier = max((each.writer for each in line.changes), default=0)
        self._writer = max(time.time_ns(), earlier + 1) + secrets.randbelow(1_000_000)
        self._copy = copy
        self._blocks = 0
        self._renew_at = 0.0
        self._due_at = 0.0
        """The time of the next block. It counts from the end of the last one's events, not of its requests."""
        self._revision = progress.revision = line.recorded_revision
        """The last revision that is in a block."""

    async def run(self) -> None:
        """Claim the line, and record. Return after a gap. Raises `Deposed`, or any `MeteoraError`."""
        await asyncio.to_thread(self._renew)
        if self._revision:
            _log.info("archiving", line=self._line.folder, after=self._revision)
            try:
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(self._leases.keep_listing())
                    await self._record(tasks)
            except ExceptionGroup as errors:
                if not isinstance(errors.exceptions[0], HistoryGone):
                    raise errors.exceptions[0] from None
                _log.warning("a compaction has overtaken the archive", after=self._progress.revision)
        # A new line begins with a gap, too. The next term records from its end, while the base is being taken.
        gap = Gap(self._progress.revision, await self._store.revision(), now_ms())
        await asyncio.to_thread(self._put, gap, b"")

    async def ensure_same_history(self) -> None:
        """Refuse a cluster whose disks were put back to an earlier state: it has the same id, and other revisions."""
        line, revision = self._line, await self._store.revision()
        is_same = revision >= line.revision
        files = [each for each in line.changes if each.after < each.revision]
        if is_same and files:
            with suppress(ArchiveDamaged, HistoryGone):
                event = await asyncio.to_thread(_last_event, line, files[-1])
                request = rpc_pb2.RangeRequest(key=event.kv.key, revision=event.kv.mod_revision)
                found = list((await self._store.ask(RANGE, request)).kvs)
                is_same = found == ([] if event.type == kv_pb2.Event.DELETE else [event.kv])
        if not is_same:
            raise ArchiveRefused(
                f"the cluster lacks revisions that {line.folder} has, up to {line.revision}: its disks were put back "
                "to an earlier state. Choose a new location"
            )

    async def _record(self, tasks: asyncio.TaskGroup) -> None:
        """Make the next block while the last one is being stored."""
        storing = tasks.create_task(asyncio.sleep(0))
        with closing(Feed(self._store, self._revision, QUIET_SECONDS)) as feed:
            while True:
                block = await self._next_block(feed)
                await storing
                storing = tasks.create_task(self._store_block(block))

    async def _next_block(self, feed: Feed) -> Block:
        """Return the next revisions, once they are due or many. Raises `HistoryGone`."""
        encoded, leases, revisions = bytearray(), set[int](), set[int]()
        revision = self._revision
        while not (revisions or self._leases.has_news(revision)) or (
            time.monotonic() < self._due_at and len(encoded) < BLOCK_BYTES
        ):
            if events := await feed.next():
                self._progress.fall_behind()
                encoded += rpc_pb2.WatchResponse(events=events).SerializeToString()
                for pair in [each.kv for each in events]:
                    leases.add(pair.lease)
                    revisions.add(pair.mod_revision)
                revision = events[-1].kv.mod_revision
            elif revision == self._progress.revision:
                self._progress.complete_until(feed.quiet_at + QUIET_SECONDS + 2 * BLOCK_SECONDS)
                if time.monotonic() >= self._renew_at:
                    await asyncio.to_thread(self._check_claim)
        self._due_at = time.monotonic() + BLOCK_SECONDS
        if len(revisions) != revision - self._revision:
            raise HistoryGone("some revisions have no events")
        times = await self._times(range(self._revision + 1, revision + 1))
        ttls = await self._leases.ttls(leases - {0})
        unix_ms = max(times[-1][1] if times else 0, now_ms() if self._leases.has_news(revision) else 0)
        facts = Facts(self._revision, revision, unix_ms, times, ttls, *self._leases.take_news(revision))
        self._revision = revision
        return Block(facts, bytes(encoded))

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
        self._line.location.put(self._line.name(file), content)

    def _check_claim(self) -> None:
        """Raise `Deposed` if the claim is another writer's. Renew it if that is due."""
        if not read_claim(self._line).startswith(self._copy):
            raise Deposed
        if time.monotonic() >= self._renew_at:
            self._renew()

    def _renew(self) -> None:
        self._renew_at = time.monotonic() + RENEW_SECONDS
        self._line.location.put(self._line.claim, b"%s %d\n" % (self._copy, now_ms()))


def _last_event(line: Line, file: Changes) -> kv_pb2.Event:
    last = max(read_blocks(line, file), key=lambda block: block.facts.revision)
    return last.events()[-1]
