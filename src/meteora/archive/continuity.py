"""Checks that a cluster continues its line. One whose disks were put back has the same id, and other revisions.

Such a cluster has made all its other revisions after the line's end. So the check looks for a revision that the cluster
dates as the line does, well before that end, and compares all later events. Where the times do not agree, it compares
all events that both have.
"""

import asyncio
from collections import deque
from contextlib import closing, suppress
from typing import Final

from meteora.archive.blocks import Block, read_blocks
from meteora.archive.layout import ArchiveTimeline, Changes
from meteora.archive.times import JITTER_MS
from meteora.client.core.etcd_methods import RANGE, REVISION_TIMES
from meteora.client.core.methods import AUTH_STATUS
from meteora.errors import ArchiveDamaged, HistoryGone
from meteora.migrate.etcd_store import ALL, EtcdStore
from meteora.migrate.feed import Feed
from meteora.pb import common_pb2, maintenance_pb2
from meteora.pb.etcd import kv_pb2, rpc_pb2

COMPARED_MS: Final = 2 * JITTER_MS
"""Time at the end of a line whose events are always compared."""

TIMED_REVISIONS: Final = 5_000
"""Revisions in one request for their times."""


class Broken(Exception):
    """The cluster does not continue the line. The message says how that shows."""


class Interrupted(Exception):
    """The term must begin again, with a new check."""


class CheckedFeed(Feed):
    """The revisions after the end of a line, from one connection."""

    def __init__(self, store: EtcdStore, timeline: ArchiveTimeline, check_seconds: float) -> None:
        super().__init__(store, timeline.recorded_revision, check_seconds)
        self._timeline = timeline
        self._has_connected = False

    async def connect(self) -> None:
        """Connect, and check. Raises `Broken`, `HistoryGone`, or at a second call `Interrupted`."""
        if self._has_connected:
            raise Interrupted
        self._has_connected = True
        await _ensure_not_behind(self._source, self._timeline)
        # The watch comes first. If the disks change after the comparison, it has ended.
        await super().connect()
        await ensure_same_history(self._source, self._timeline)


async def _ensure_not_behind(store: EtcdStore, timeline: ArchiveTimeline) -> None:
    if (revision := await store.revision()) < timeline.revision:
        raise Broken(f"the cluster has gone back from revision {timeline.revision} to {revision}")
    if (await store.ask(AUTH_STATUS, common_pb2.Null())).revision < timeline.users_version:
        raise Broken("the cluster's users and roles were rolled back")


async def ensure_same_history(store: EtcdStore, timeline: ArchiveTimeline) -> None:
    """Compare a cluster that is not behind a line. Raises `Broken`, `HistoryGone` or `Interrupted`."""
    files = [each for each in timeline.changes if each.after < each.revision]
    archived = {each.revision: each.unix_ms for each in timeline.bases} | {
        each.revision: each.unix_ms for each in files
    }
    unbroken = _start_of_last_run(timeline)
    revisions = sorted(each for each in archived if each >= unbroken)[-TIMED_REVISIONS:]
    reply = await store.ask(REVISION_TIMES, maintenance_pb2.RevisionTimesReq(revisions=revisions))
    kept = {revision: unix_ms for revision, unix_ms in zip(revisions, reply.unix_ms, strict=True) if unix_ms}
    # This raises `HistoryGone` if nothing is left to compare.
    await store.ask(RANGE, rpc_pb2.RangeRequest(key=ALL, revision=timeline.recorded_revision, count_only=True))
    if not kept:
        return
    if min(kept.values()) > timeline.unix_ms + JITTER_MS:
        raise Broken(f"the cluster wrote revision {min(kept)} after the end of the timeline")
    agreed = [each for each, unix_ms in kept.items() if abs(unix_ms - archived[each]) <= JITTER_MS]
    early = [each for each in agreed if archived[each] <= archived[revisions[-1]] - COMPARED_MS]
    first = max(early, default=min(kept))
    if files := [each for each in files if each.revision >= first]:
        try:
            await _compare(store, timeline, files, max(first - 1, files[0].after))
        except HistoryGone:
            raise Interrupted from None


def _start_of_last_run(timeline: ArchiveTimeline) -> int:
    """Return the revision after which the line has all events. Equal ones before a hole say nothing of its end."""
    start = timeline.revision
    for file in reversed(timeline.changes):
        if file.revision >= start:
            start = min(start, file.after)
    return start


async def _compare(store: EtcdStore, timeline: ArchiveTimeline, files: list[Changes], after: int) -> None:
    """Raise `Broken` unless the cluster has the events of these files that follow a revision."""
    live: deque[kv_pb2.Event] = deque()
    with closing(Feed(store, after)) as feed:
        for file in files:
            for block in await asyncio.to_thread(_whole_blocks, timeline, file):
                after, last = max(after, block.facts.after), block.facts.revision
                if last <= after:
                    continue
                found = []
                while live or feed.revision < last:
                    if not live:
                        live += await feed.next()
                    elif live[0].kv.mod_revision > last:
                        break
                    elif (event := live.popleft()).kv.mod_revision > after:
                        found.append(event)
                if found != [each for each in block.events() if each.kv.mod_revision > after]:
                    raise Broken(f"the cluster has different changes in revisions {after + 1} to {last}")
                after = last


def _whole_blocks(timeline: ArchiveTimeline, file: Changes) -> list[Block]:
    """Return the blocks before any damage: no reader gets past that, so it can't join two histories."""
    blocks: list[Block] = []
    with suppress(ArchiveDamaged):
        blocks.extend(read_blocks(timeline, file))
        return blocks
    if file not in timeline.listed_again().changes:
        raise Interrupted  # Another copy has merged it.
    return blocks
