"""Selection of the timeline and revision for a point in time. Lookups block, and can raise `ArchiveRefused`.

Rule: a timeline supersedes another only if it started after the other one ended. If overlapping timelines are both
candidates, one may belong to a restore drill, so the user must choose.
"""

from itertools import combinations
from math import inf
from typing import NamedTuple

from meteora.archive.layout import ArchiveTimeline, ensure_related, existing_timelines, moment_text, timeline_of
from meteora.archive.location import Location
from meteora.archive.times import revision_at
from meteora.errors import ArchiveRefused
from meteora.migrate.etcd_store import Warn


class Target(NamedTuple):
    """The point that the user requested, by revision or by time. The default is the end of the archive."""

    revision: float = inf
    unix_ms: float = inf


class Place(NamedTuple):
    """A point on a timeline: a revision, and a time that distinguishes lease and user states within it."""

    timeline: ArchiveTimeline
    revision: float = inf
    unix_ms: float = inf

    def includes(self, revision: int, unix_ms: int) -> bool:
        """Return whether the given revision and time are at or before this point."""
        return (revision, unix_ms) <= (self.revision, self.unix_ms)


def place_of(location: Location, target: Target, warn: Warn) -> Place:
    """Resolve `target` to a point on one timeline."""
    timelines = existing_timelines(location)
    place = _only(_places(timelines, target), timelines)
    newer = timelines[timelines.index(place.timeline) + 1 :]
    if newer and max(place.timeline.unix_ms, place.timeline.claim.unix_ms) < target.unix_ms < newer[0].first_ms:
        warn(
            f"this time is between two timelines: using the end of {place.timeline.folder}, although the cluster may "
            "have been restored by then"
        )
    for other in newer:
        if target.revision == inf and other.first_ms <= target.unix_ms:
            if other.follows(place.timeline) and target.unix_ms < inf:
                raise ArchiveRefused(
                    f"the newer timeline {other.folder} covers this time, but has no base backup for it: choose a "
                    f"time that `meteora archive --list` shows, or add /{place.timeline.folder} to the location for "
                    "the earlier state"
                )
            warn(
                f"the newer timeline {other.folder} has no base backup for this point in time: using "
                f"{place.timeline.folder}"
            )
    for other in timelines[: timelines.index(place.timeline)] if target.revision == inf else ():
        # The earlier cluster may still be running while its archiver is down.
        if other.cluster_id != place.timeline.cluster_id and other.bases:
            warn(
                f"using timeline {place.timeline.folder}, which belongs to a restored cluster. If that was a drill, "
                f"add /{other.folder} to the location"
            )
    return place


def own_place_of(location: Location, target: Target, cluster_id: int, revision: int, warn: Warn) -> Place:
    """Resolve `target` within the history of a cluster whose current revision is `revision`."""
    timelines = existing_timelines(location)
    ensure_related(timelines, cluster_id)
    if location.timeline:
        return _only(_places(timelines, target), timelines)
    own, latest = (
        [each for each in timelines if each.cluster_id == cluster_id],
        timeline_of(location, timelines, cluster_id),
    )
    if places := _places(own, target):
        if places[0].timeline is not latest:
            raise question("this point in time is on an earlier timeline, whose writes the cluster may have lost", own)
        if any(gap.after >= places[0].revision for gap in latest.gaps):
            warn(
                "a gap follows this point in time: if the cluster's disks were rolled back during the gap, the point "
                "belongs to the lost history"
            )
        return _only(places, own)
    # A restored cluster starts above its source's revisions, so a timeline that starts higher cannot be its source.
    sources = [
        each for each in timelines if each not in own and each.first_revision < (latest.first_revision or revision)
    ]
    place = _only([place for each in sources for place in _places([each], target)], own + sources)
    if own and not latest.follows(place.timeline):
        raise question("only a cluster that ran concurrently with this one has this point in time", [place.timeline])
    warn(
        f"this point in time belongs to cluster {place.timeline.cluster_id:016x}: check that this cluster was "
        "restored from it"
    )
    return place


def successive_timelines(location: Location) -> list[ArchiveTimeline]:
    """Return all non-empty timelines in order. Raise `ArchiveRefused` if any overlap."""
    timelines = [each for each in existing_timelines(location) if each.revision]
    if not all(later.follows(earlier) for earlier, later in combinations(timelines, 2)):
        raise question("the archive has timelines that overlap", timelines)
    return timelines


def _places(timelines: list[ArchiveTimeline], target: Target) -> list[Place]:
    """Return the target's point on each timeline that contains it, newest first.

    Superseded timelines are skipped unless the target is a revision.
    """
    places: list[Place] = []
    for timeline in reversed(timelines):
        if not timeline.bases or (target.revision == inf and any(each.timeline.follows(timeline) for each in places)):
            continue
        revision = target.revision if target.unix_ms == inf else revision_at(timeline, target.unix_ms)
        if timeline.bases[0].revision <= revision and not timeline.revision < target.revision < inf:
            places.append(Place(timeline, revision, target.unix_ms))
    return places


def _only(places: list[Place], timelines: list[ArchiveTimeline]) -> Place:
    if len(places) == 1:
        return places[0]
    if places:
        raise question("several timelines contain this point in time", [each.timeline for each in reversed(places)])
    if spans := [_span(each) for each in timelines if each.bases]:
        raise ArchiveRefused(f"the archive does not contain this point in time: it ranges {', and '.join(spans)}")
    raise ArchiveRefused(
        "the archive has no complete base backup of the cluster: wait until `meteora archive` has taken one"
    )


def question(reason: str, timelines: list[ArchiveTimeline]) -> ArchiveRefused:
    """Return an error that asks the user to choose one of these timelines."""
    choices = "".join(f"\n  /{each.folder}: cluster {each.cluster_id:016x}, {_span(each)}" for each in timelines)
    return ArchiveRefused(f"{reason}. Append one of these timelines to the location:{choices}")


def _span(timeline: ArchiveTimeline) -> str:
    if not timeline.bases:
        return "without a base backup"
    return f"from {moment_text(*timeline.bases[0][:2])} to {moment_text(timeline.revision, timeline.unix_ms)}"
