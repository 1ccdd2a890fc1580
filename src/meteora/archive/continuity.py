"""The check that a cluster's history continues its timeline.

A cluster whose disks were rolled back keeps its id, but its revisions diverge. It wrote the diverging revisions after
the timeline's end. The check therefore samples revisions for one well before that end whose timestamp matches in the
cluster and the archive, and compares the readable events from there. If there is none, the comparison starts at the
oldest sampled revision that the cluster still has a timestamp for, if any.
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
"""Length in milliseconds of the timeline's tail, where events are compared even if the timestamps match."""

TIMED_REVISIONS: Final = 5_000
"""Maximum revisions per timestamp request."""


class Broken(Exception):
    """The cluster's history diverges from the timeline. The message gives the evidence."""


class Interrupted(Exception):
    """The writer's term must restart with a new continuity check."""


class CheckedFeed(Feed):
    """A feed of the revisions after a timeline's end, limited to one connection."""

    def __init__(self, store: EtcdStore, timeline: ArchiveTimeline, check_seconds: float) -> None:
        super().__init__(store, timeline.recorded_revision, check_seconds)
        self._timeline = timeline
        self._has_connected = False

    async def connect(self) -> None:
        """Connect and check continuity. Raises `Broken`, `HistoryGone` or `Interrupted` (always on a reconnect)."""
        if self._has_connected:
            raise Interrupted
        self._has_connected = True
        await _ensure_not_behind(self._source, self._timeline)
        # Open the watch first, so that a disk rollback after the comparison breaks the watch.
        await super().connect()
        await ensure_same_history(self._source, self._timeline)


async def _ensure_not_behind(store: EtcdStore, timeline: ArchiveTimeline) -> None:
    if (revision := await store.revision()) < timeline.revision:
        raise Broken(f"the cluster's revision decreased from {timeline.revision} to {revision}")
    if (await store.ask(AUTH_STATUS, common_pb2.Null())).revision < timeline.users_version:
        raise Broken("the cluster's users and roles were rolled back")


async def ensure_same_history(store: EtcdStore, timeline: ArchiveTimeline) -> None:
    """Compare a timeline with a cluster that is not behind it. Raises `Broken`, `HistoryGone` or `Interrupted`."""
    files = [each for each in timeline.changes if each.after < each.revision]
    archived = {each.revision: each.unix_ms for each in timeline.bases} | {
        each.revision: each.unix_ms for each in files
    }
    unbroken = _start_of_last_run(timeline)
    revisions = sorted(each for each in archived if each >= unbroken)[-TIMED_REVISIONS:]
    reply = await store.ask(REVISION_TIMES, maintenance_pb2.RevisionTimesReq(revisions=revisions))
    kept = {revision: unix_ms for revision, unix_ms in zip(revisions, reply.unix_ms, strict=True) if unix_ms}
    # This raises `HistoryGone` if the cluster has compacted the last recorded revision.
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
    """Return the revision after which the timeline has no holes. Matches before a hole do not prove continuity."""
    start = timeline.revision
    for file in reversed(timeline.changes):
        if file.revision >= start:
            start = min(start, file.after)
    return start


async def _compare(store: EtcdStore, timeline: ArchiveTimeline, files: list[Changes], after: int) -> None:
    """Raise `Broken` unless the events in `files` after revision `after` match the cluster's."""
    live: deque[kv_pb2.Event] = deque()
    with closing(Feed(store, after)) as feed:
        for file in files:
            for block in await asyncio.to_thread(_intact_blocks, timeline, file):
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


def _intact_blocks(timeline: ArchiveTimeline, file: Changes) -> list[Block]:
    """Return the blocks before any corruption. Readers stop there too, so they cannot mix two histories."""
    blocks: list[Block] = []
    with suppress(ArchiveDamaged):
        blocks.extend(read_blocks(timeline, file))
        return blocks
    if file not in timeline.listed_again().changes:
        raise Interrupted  # Another archiver has merged the file.
    return blocks
