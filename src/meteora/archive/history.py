"""Key history from an archive, newest change first. All I/O blocks."""

from collections.abc import Iterator
from math import inf

from meteora.archive.blocks import read_blocks
from meteora.archive.choice import successive_timelines
from meteora.archive.layout import ArchiveTimeline, Changes
from meteora.archive.location import Location
from meteora.archive.moment import Wants
from meteora.client.past import PastChange, past_change
from meteora.errors import ArchiveDamaged
from meteora.migrate.etcd_store import Warn
from meteora.pb import history_pb2
from meteora.pb.etcd import kv_pb2


def history_of(location: Location, wants: Wants, warn: Warn) -> Iterator[PastChange]:
    """Yield the changes to the selected keys across all timelines. Warn about holes and corrupt change files."""
    timelines = successive_timelines(location)
    for timeline in reversed(timelines):
        for number, change in enumerate(_of_timeline(timeline, wants, warn)):
            if number == 0 and timeline is not timelines[-1]:
                warn(
                    f"the changes up to revision {change.revision} belong to the earlier timeline {timeline.folder}: "
                    "a restore may have reverted them"
                )
            yield past_change(change)


def _of_timeline(timeline: ArchiveTimeline, wants: Wants, warn: Warn) -> Iterator[history_pb2.Change]:
    files, last, failed_at = _by_end(timeline), timeline.recorded_revision, inf
    while files:
        file = files.pop()
        if file.after >= min(last, file.revision):
            continue
        changes: list[history_pb2.Change] = []
        try:
            if file.revision < last and failed_at != last:
                raise timeline.hole(file.revision, last)
            for block in read_blocks(timeline, file):
                events = (each for each in block.events() if each.kv.mod_revision <= last and wants(each.kv.key))
                changes += (_change(each, block.facts.time_of(each.kv.mod_revision)) for each in events)
        except ArchiveDamaged as error:
            if failed_at != last:
                # A merge may have removed a listed file.
                timeline, failed_at = timeline.listed_again(), last
                files = _by_end(timeline)
                continue
            warn(str(error))
        if file.revision < last:
            warn(str(timeline.hole(file.revision, last)))
        yield from reversed(changes)
        last = file.after


def _by_end(timeline: ArchiveTimeline) -> list[Changes]:
    return sorted(timeline.changes, key=lambda each: each.revision)


def _change(event: kv_pb2.Event, unix_ms: int) -> history_pb2.Change:
    pair = event.kv
    return history_pb2.Change(
        key=pair.key,
        revision=pair.mod_revision,
        unix_ms=unix_ms,
        deleted=event.type == kv_pb2.Event.DELETE,
        value=pair.value,
        create_revision=pair.create_revision,
        lease=pair.lease,
    )
