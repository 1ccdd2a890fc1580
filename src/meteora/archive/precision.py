"""The range of archived revisions that a requested time may correspond to. All I/O blocks.

An archiver that is catching up copies timestamps that may be late, because the cluster downsampled them or had an
outage. The archive does not record the delay, so timestamps from before their writer started are uncertain. A writer's
number approximates its start time in nanoseconds. A writer that sees a delayed timestamp later restarts under a new
number: see `recording`.
"""

from collections.abc import Iterator
from contextlib import suppress
from math import inf
from typing import Final

from meteora.archive.claim import RENEW_SECONDS, now_ms
from meteora.archive.layout import ArchiveTimeline, Base, moment_text
from meteora.archive.moment import Moment, blocks_after
from meteora.client.core.precision import SAME_MARK_MS, Match, match_of
from meteora.errors import ArchiveDamaged
from meteora.migrate.etcd_store import Warn
from meteora.pb.etcd import kv_pb2

STOPPED_MS: Final = 2 * RENEW_SECONDS * 1_000
"""Milliseconds without a new file or a claim renewal after which the archiver counts as stopped."""


def match_in(moment: Moment, unix_ms: float) -> Match:
    """Return the candidate revisions for the requested time `unix_ms`, which is `inf` if no time was given."""
    match = Match(moment.revision, moment.unix_ms, moment.revision)
    next_ms = 0
    # Revisions that share one timestamp may span several blocks.
    for revision, marked_ms, started_ms in _times_after(moment) if unix_ms < inf else ():
        next_ms = next_ms or marked_ms
        if abs(marked_ms - next_ms) > SAME_MARK_MS:
            break
        # After an outage, a writer can start before the cluster has timestamped the last writes.
        delay_ms = inf if unix_ms < started_ms and next_ms < started_ms + STOPPED_MS else 0
        match = match_of(unix_ms, (moment.revision, moment.unix_ms), (revision, next_ms), started_ms, delay_ms)
    return match


def _times_after(moment: Moment) -> Iterator[tuple[int, int, int]]:
    """Yield each later entry of `Facts.times` with its writer's start time. Stop silently at corruption."""
    last = moment.revision
    with suppress(ArchiveDamaged):
        for file, block in blocks_after(moment.timeline, Base(moment.revision, moment.unix_ms, 0)):
            for revision, unix_ms in block.facts.times:
                if revision > last:
                    yield (last := revision), unix_ms, min(file.writer // 1_000_000, now_ms())


def warn_if_uncertain(moment: Moment, unix_ms: float, warn: Warn) -> None:
    """Warn if the requested time may correspond to a later revision than the selected one."""
    timeline = moment.timeline
    if timeline.unix_ms + STOPPED_MS < unix_ms < inf and timeline.claim.unix_ms + STOPPED_MS < unix_ms:
        used = moment_text(moment.revision, moment.unix_ms)
        warn(f"archiving had stopped before the requested time: using {used}, so later writes may be missing")
    elif not (match := match_in(moment, unix_ms)).is_certain:
        warn(match.warning())


def uncertain_events(timeline: ArchiveTimeline, match: Match) -> Iterator[kv_pb2.Event]:
    """Yield the events that may be on either side of the requested time. Raises `ArchiveDamaged`."""
    if match.is_certain:
        return
    for _, block in blocks_after(timeline, Base(match.revision, match.unix_ms, 0)):
        yield from (each for each in block.events() if match.revision < each.kv.mod_revision <= match.last_revision)
        if block.facts.revision >= match.last_revision:
            return
