"""Archive file names, and the timeline metadata derived from a listing.

Except for the claim's, a name consists of a folder and the fields of one of the tuples below. Times are Unix
milliseconds unless noted.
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
    """A change file: blocks `first` to `last` of one writer, covering the revisions (`after`, `revision`]."""

    writer: int
    first: int
    last: int
    after: int
    revision: int
    unix_ms: int


class Base(NamedTuple):
    """An empty file that marks a base backup as complete and records its point in time."""

    revision: int
    unix_ms: int
    backup: int

    @property
    def running_ms(self) -> int:
        """The archive's running time when the backup started."""
        return self.backup // 1_000_000

    def includes(self, file: Changes) -> bool:
        """Return whether this backup makes `file` redundant. Later blocks at its revision may hold lease lists."""
        return (file.revision, file.unix_ms) <= (self.revision, self.unix_ms)


class Backup(NamedTuple):
    """A backup file in the format of `meteora backup`."""

    began_ns: int
    """The archive's running time when the backup started, in nanoseconds."""


class UsersFile(NamedTuple):
    """Users and roles at a point in time. `version` is their auth revision; `previous` is the prior file's."""

    version: int
    previous: int
    revision: int
    unix_ms: int


class Gap(NamedTuple):
    """An empty file that records that a writer skipped the revisions (`after`, `revision`]."""

    after: int
    revision: int
    unix_ms: int


class Break(NamedTuple):
    """An empty file that records how many breaks (divergences of the cluster's history) precede this timeline."""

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
    """Parse a file name. Return None if it does not match `kind`."""
    numbers = "-".join([r"(\d{1,20})"] * len(kind._fields))
    found = re.fullmatch(f"[^/]+/{_FOLDERS[kind]}/{numbers}", name, re.ASCII)
    return None if found is None else kind(*map(int, found.groups()))


def moment_text(revision: int, unix_ms: int) -> str:
    """Format a revision and its timestamp for messages."""
    time = time_of(unix_ms)
    return f"revision {revision} at {time_text(time) if time else 'an unknown time'}"


class ArchiveTimeline:
    """One listing of a timeline: the files for one continuous part of a cluster's history."""

    def __init__(self, location: Location, timeline_id: int, sizes: Mapping[str, int]) -> None:
        """Pick the timeline's files from the listing `sizes`, which may include other timelines."""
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
        """Change files in revision order, excluding those in `merged`."""
        self.merged: list[Changes] = []
        """Change files whose blocks a larger file also contains."""
        for file in sorted(self._all(Changes), key=lambda each: (each.writer, each.first, -each.last)):
            is_merged = self.changes and self.changes[-1].writer == file.writer and file.last <= self.changes[-1].last
            (self.merged if is_merged else self.changes).append(file)
        self.changes.sort(key=lambda each: each.after)
        stamped: list[Changes | Base | Gap] = [*self.changes, *self.bases, *self.gaps]
        moments = [(each.revision, each.unix_ms) for each in stamped]
        self.revision, self.unix_ms = max(moments, default=(0, 0))
        """The latest point in time in the names of change files, base backups and gaps."""
        self.first_revision, self.first_ms = min(moments, default=(0, 0))
        """The earliest such point."""
        ends = (each.revision for each in stamped if not isinstance(each, Base))
        self.recorded_revision = max(ends, default=self.revision)
        """The revision after which a writer resumes. A base backup may be ahead of it."""

    def read_claim(self) -> Claim:
        """Read the current claim. This call blocks."""
        with suppress(ArchiveDamaged), self.location.open(self.claim_name) as source:
            return decode_claim(source.read(100))
        return Claim()

    @cached_property
    def claim(self) -> Claim:
        """The cached claim. The first access blocks."""
        return self.read_claim()

    @property
    def running_ms(self) -> int:
        """The running time of the claim or the last base backup, whichever is later. Access may block."""
        return max([self.claim.running_ms, *(each.running_ms for each in self.bases[-1:])])

    def follows(self, earlier: "ArchiveTimeline") -> bool:
        """Return whether this timeline started after the last activity of `earlier`. This call may block.

        `earlier` must precede this timeline in the order of `timelines_of`.
        """
        return self.first_ms > max(earlier.unix_ms, earlier.claim.unix_ms)

    def record_break(self) -> None:
        """Start the cluster's next timeline. This call blocks."""
        following = ArchiveTimeline(self.location, self.cluster_id ^ (self.breaks + 1), {})
        self.location.put(following.name(Break(self.breaks + 1)))

    def _all(self, kind: type[_File]) -> list[_File]:
        return sorted(filter(None, (parse(kind, name) for name in self.sizes)))

    def listed_again(self) -> "ArchiveTimeline":
        """Return a new listing. This call blocks."""
        return ArchiveTimeline(self.location, self.id, self.location.sizes(self.folder))

    def name(self, file: File) -> str:
        """Return a file's name. One writer's change files sort by block number."""
        return f"{self.folder}/{_FOLDERS[type(file)]}/{'-'.join(f'{number:010}' for number in file)}"

    def hole(self, after: int, revision: int) -> ArchiveDamaged:
        """Return the error for a missing range of revisions."""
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
    """Return the location's timelines, sorted by their cluster's latest revision and then by number of breaks.

    This call blocks. Raises `ArchiveRefused` for an unsupported format.
    """
    sizes = location.sizes(location.timeline)
    found = {(int(match[1]), int(match[2], 16)) for name in sizes if (match := _TIMELINE.match(name))}
    if newer := [version for version, _ in found if version != FORMAT_VERSION]:
        raise ArchiveRefused(f"the archive has format {max(newer)}: use the release that wrote it, or a later one")
    timelines = [ArchiveTimeline(location, timeline_id, sizes) for _, timeline_id in found]
    # A restore raises the revision, so clusters sort by revision regardless of their clocks. A disk rollback does not,
    # so one cluster's timelines sort by their number of breaks.
    latest = {
        timeline.cluster_id: timeline.revision for timeline in sorted(timelines, key=lambda timeline: timeline.revision)
    }
    return sorted(timelines, key=lambda timeline: (latest[timeline.cluster_id], timeline.cluster_id, timeline.breaks))


def timeline_of(location: Location, timelines: list[ArchiveTimeline], cluster_id: int) -> ArchiveTimeline:
    """Return a cluster's latest timeline, or an empty one."""
    return next(
        (each for each in reversed(timelines) if each.cluster_id == cluster_id),
        ArchiveTimeline(location, cluster_id, {}),
    )


def existing_timelines(location: Location) -> list[ArchiveTimeline]:
    """Return `timelines_of(location)`, but raise `ArchiveRefused` if there are no timelines."""
    if timelines := timelines_of(location):
        return timelines
    raise ArchiveRefused("there is no archive at this location: specify the location that `meteora archive` writes to")


def ensure_related(timelines: list[ArchiveTimeline], cluster_id: int) -> None:
    """Raise `ArchiveRefused` unless every timeline belongs to this cluster or to one with the same origin."""
    for timeline in timelines:
        if not are_related(timeline.cluster_id, cluster_id):
            raise ArchiveRefused(
                f"the archive belongs to cluster {timeline.cluster_id:016x}, and cluster {cluster_id:016x} was not "
                "restored or recovered from it: choose another location"
            )
