"""The names of an archive's files, and the facts that a listing of them gives.

A name is a folder and the numbers of one of the tuples here. Times are milliseconds since 1970.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from typing import Final, NamedTuple, TypeVar

from meteora.archive.claim import Claim, decode_claim
from meteora.archive.location import Location
from meteora.client.core.moments import time_text
from meteora.client.past import time_of
from meteora.errors import ArchiveDamaged, ArchiveRefused
from meteora.state.renewal import are_related

FORMAT_VERSION: Final = 1

_TIMELINE: Final = re.compile(r"v(\d+)-([0-9a-f]{16})(?=/)", re.ASCII)


class Changes(NamedTuple):
    """The blocks `first` to `last` of one writer, with the revisions after `after` up to `revision`."""

    writer: int
    first: int
    last: int
    after: int
    revision: int
    unix_ms: int


class Base(NamedTuple):
    """An empty file, which says that a backup is complete, and which moment it holds."""

    revision: int
    unix_ms: int
    backup: int

    @property
    def running_ms(self) -> int:
        """The running time of the archive at which the backup began."""
        return self.backup // 1_000_000

    def includes(self, file: Changes) -> bool:
        """Return whether the base makes a file unnecessary. Blocks after its revision's may list leases."""
        return (file.revision, file.unix_ms) <= (self.revision, self.unix_ms)


class Backup(NamedTuple):
    """A file of `meteora backup`."""

    began_ns: int
    """By the running time of the archive."""


class UsersFile(NamedTuple):
    """Users and roles at a moment. `version` rises with their changes; `previous` is that of the file before."""

    version: int
    previous: int
    revision: int
    unix_ms: int


class Gap(NamedTuple):
    """An empty file, which says that the archive never got the revisions after `after` up to `revision`."""

    after: int
    revision: int
    unix_ms: int


class Break(NamedTuple):
    """An empty file, which says that this line begins after so many breaks in its cluster's history."""

    number: int


File = Changes | Base | Backup | UsersFile | Gap | Break
_File = TypeVar("_File", Changes, Base, Backup, UsersFile, Gap, Break)

_FOLDERS: Final = {
    Changes: "changes",
    Base: "bases",
    Backup: "backups",
    UsersFile: "users",
    Gap: "gaps",
    Break: "breaks",
}


def parse(kind: type[_File], name: str) -> _File | None:
    """Return the file with a name; None if it is not of this kind."""
    numbers = "-".join([r"(\d{1,20})"] * len(kind._fields))
    found = re.fullmatch(f"[^/]+/{_FOLDERS[kind]}/{numbers}", name, re.ASCII)
    return None if found is None else kind(*map(int, found.groups()))


def moment_text(revision: int, unix_ms: int) -> str:
    """Return a moment as messages name it."""
    time = time_of(unix_ms)
    return f"revision {revision} at {time_text(time) if time else 'an unknown time'}"


class ArchiveTimeline:
    """One listing of a timeline: the files of one cluster, from one break of its history to the next."""

    def __init__(self, location: Location, timeline_id: int, sizes: Mapping[str, int]) -> None:
        """`sizes` is a listing that includes the line."""
        self.location = location
        self.id = timeline_id
        self.folder = f"v{FORMAT_VERSION}-{timeline_id:016x}"
        self.claim_name = f"{self.folder}/writer"
        self.sizes = {name: size for name, size in sizes.items() if name.startswith(f"{self.folder}/")}
        self.bases, self.backups = self._all(Base), self._all(Backup)
        self.users, self.gaps = self._all(UsersFile), self._all(Gap)
        self.users_version = self.users[-1].version if self.users else 0
        self.breaks = max((each.number for each in self._all(Break)), default=0)
        self.cluster_id = timeline_id ^ self.breaks
        self.changes: list[Changes] = []
        """In the order of their revisions, without those that are `merged`."""
        self.merged: list[Changes] = []
        """Files whose blocks are in a larger one, too."""
        for file in sorted(self._all(Changes), key=lambda each: (each.writer, each.first, -each.last)):
            is_merged = self.changes and self.changes[-1].writer == file.writer and file.last <= self.changes[-1].last
            (self.merged if is_merged else self.changes).append(file)
        self.changes.sort(key=lambda each: each.after)
        stamped: list[Changes | Base | Gap] = [*self.changes, *self.bases, *self.gaps]
        moments = [(each.revision, each.unix_ms) for each in stamped]
        self.revision, self.unix_ms = max(moments, default=(0, 0))
        """The latest moment that a name has."""
        self.first_revision, self.first_ms = min(moments, default=(0, 0))
        """The earliest one."""
        ends = (each.revision for each in stamped if not isinstance(each, Base))
        self.recorded_revision = max(ends, default=self.revision)
        """The revision after which a writer goes on. A base may be ahead of it."""

    def read_claim(self) -> Claim:
        """Return the present claim; blocks."""
        with suppress(ArchiveDamaged), self.location.open(self.claim_name) as source:
            return decode_claim(source.read(100))
        return Claim()

    @cached_property
    def claim(self) -> Claim:
        """The claim at the first use, which blocks."""
        return self.read_claim()

    @property
    def running_ms(self) -> int:
        """The latest running time that the line has; blocks."""
        return max([self.claim.running_ms, *(each.running_ms for each in self.bases[-1:])])

    def follows(self, earlier: "ArchiveTimeline") -> bool:
        """Return whether this line began after the last sign of life of one that `timelines_of` puts before it; blocks."""
        return self.first_ms > max(earlier.unix_ms, earlier.claim.unix_ms)

    def record_break(self) -> None:
        """Begin the cluster's next line; blocks."""
        following = ArchiveTimeline(self.location, self.cluster_id ^ (self.breaks + 1), {})
        self.location.put(following.name(Break(self.breaks + 1)))

    def _all(self, kind: type[_File]) -> list[_File]:
        return sorted(filter(None, (parse(kind, name) for name in self.sizes)))

    def listed_again(self) -> "ArchiveTimeline":
        """Return a new listing; blocks."""
        return ArchiveTimeline(self.location, self.id, self.location.sizes(self.folder))

    def name(self, file: File) -> str:
        """Return the name of a file. The names of one writer's changes sort as their numbers do."""
        return f"{self.folder}/{_FOLDERS[type(file)]}/{'-'.join(f'{number:010}' for number in file)}"

    def hole(self, after: int, revision: int) -> ArchiveDamaged:
        """Return the error for revisions that no file has."""
        lacking = f"revisions {after + 1} to {revision}"
        if self.is_gap(after):
            return ArchiveDamaged(f"{self.folder} has a gap: the cluster compacted {lacking} before they were archived")
        before = [each for each in self.changes if each.revision == after]
        name = f"the file after {self.name(before[-1])}" if before else f"a file in {self.folder}/changes"
        return ArchiveDamaged(f"{name} is missing, so the archive lacks {lacking}")

    def is_gap(self, revision: int) -> bool:
        """Return whether a recorded gap follows a revision."""
        return any(gap.after <= revision < gap.revision for gap in self.gaps)


def timelines_of(location: Location) -> list[ArchiveTimeline]:
    """Return all lines, each after those that it may come from; blocks. Raises `ArchiveRefused`."""
    sizes = location.sizes(location.timeline)
    found = {(int(match[1]), int(match[2], 16)) for name in sizes if (match := _TIMELINE.match(name))}
    if newer := [version for version, _ in found if version != FORMAT_VERSION]:
        raise ArchiveRefused(f"the archive has format {max(newer)}: use the release that wrote it, or a later one")
    timelines = [ArchiveTimeline(location, timeline_id, sizes) for _, timeline_id in found]
    # A restore raises the revision, whatever the clocks say. A break does not.
    latest = {
        timeline.cluster_id: timeline.revision for timeline in sorted(timelines, key=lambda timeline: timeline.revision)
    }
    return sorted(timelines, key=lambda timeline: (latest[timeline.cluster_id], timeline.cluster_id, timeline.breaks))


def timeline_of(location: Location, timelines: list[ArchiveTimeline], cluster_id: int) -> ArchiveTimeline:
    """Return the latest line of a cluster, which may be empty."""
    return next(
        (each for each in reversed(timelines) if each.cluster_id == cluster_id),
        ArchiveTimeline(location, cluster_id, {}),
    )


def existing_timelines(location: Location) -> list[ArchiveTimeline]:
    """Do as `timelines_of`, and raise `ArchiveRefused` if there are none."""
    if timelines := timelines_of(location):
        return timelines
    raise ArchiveRefused("there is no archive at this location: specify the location that `meteora archive` writes to")


def ensure_related(timelines: list[ArchiveTimeline], cluster_id: int) -> None:
    """Raise `ArchiveRefused` unless all lines are of this cluster, or of clusters with the same origin."""
    for timeline in timelines:
        if not are_related(timeline.cluster_id, cluster_id):
            raise ArchiveRefused(
                f"the archive belongs to cluster {timeline.cluster_id:016x}, and cluster {cluster_id:016x} was not "
                "restored or recovered from it: choose another location"
            )
