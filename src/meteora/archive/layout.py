"""The names of an archive's files, and the facts that a listing of them gives.

A name is a folder and the numbers of one of the tuples here. Times are milliseconds since 1970.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple, TypeVar

from meteora.archive.location import Location
from meteora.client.core.moments import time_text
from meteora.client.past import time_of
from meteora.errors import ArchiveDamaged, ArchiveRefused
from meteora.state.renewal import are_related

FORMAT_VERSION: Final = 1

_LINE: Final = re.compile(r"v(\d+)-([0-9a-f]{16})(?=/)", re.ASCII)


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

    def includes(self, file: Changes) -> bool:
        """Return whether the base makes a file unnecessary. Blocks after its revision's may list leases."""
        return (file.revision, file.unix_ms) <= (self.revision, self.unix_ms)


class Backup(NamedTuple):
    """A file of `meteora backup`."""

    began_ns: int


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


File = Changes | Base | Backup | UsersFile | Gap
_File = TypeVar("_File", Changes, Base, Backup, UsersFile, Gap)

_FOLDERS: Final = {Changes: "changes", Base: "bases", Backup: "backups", UsersFile: "users", Gap: "gaps"}


def parse(kind: type[_File], name: str) -> _File | None:
    """Return the file with a name; None if it is not of this kind."""
    numbers = "-".join([r"(\d{1,20})"] * len(kind._fields))
    found = re.fullmatch(f"[^/]+/{_FOLDERS[kind]}/{numbers}", name, re.ASCII)
    return None if found is None else kind(*map(int, found.groups()))


def moment_text(revision: int, unix_ms: int) -> str:
    """Return a moment as messages name it."""
    time = time_of(unix_ms)
    return f"revision {revision} of {time_text(time) if time else 'an unknown time'}"


class Line:
    """One listing of a line of history: the files of one cluster id."""

    def __init__(self, location: Location, cluster_id: int, sizes: Mapping[str, int]) -> None:
        """`sizes` is a listing that includes the line."""
        self.location = location
        self.cluster_id = cluster_id
        self.folder = f"v{FORMAT_VERSION}-{cluster_id:016x}"
        self.claim = f"{self.folder}/writer"
        """Name of the file that names the present writer."""
        self.sizes = {name: size for name, size in sizes.items() if name.startswith(f"{self.folder}/")}
        self.bases, self.backups = self._all(Base), self._all(Backup)
        self.users, self.gaps = self._all(UsersFile), self._all(Gap)
        self.changes: list[Changes] = []
        """In the order of their revisions, without those that are `merged`."""
        self.merged: list[Changes] = []
        """Files whose blocks are in a larger one, too."""
        for file in sorted(self._all(Changes), key=lambda each: (each.writer, each.first, -each.last)):
            is_merged = self.changes and self.changes[-1].writer == file.writer and file.last <= self.changes[-1].last
            (self.merged if is_merged else self.changes).append(file)
        self.changes.sort(key=lambda each: each.after)
        stamped: list[Changes | Base | Gap] = [*self.changes, *self.bases, *self.gaps]
        self.revision = max((each.revision for each in stamped), default=0)
        """The latest revision that a name has."""
        ends = (each.revision for each in stamped if not isinstance(each, Base))
        self.recorded_revision = max(ends, default=self.revision)
        """The revision after which a writer goes on. A base may be ahead of it."""
        self.unix_ms = max((each.unix_ms for each in stamped), default=0)
        """The latest time that a name has."""
        self.first_ms = min((each.unix_ms for each in stamped), default=0)
        """The earliest one."""

    def _all(self, kind: type[_File]) -> list[_File]:
        return sorted(filter(None, (parse(kind, name) for name in self.sizes)))

    def listed_again(self) -> "Line":
        """Return a new listing; blocks."""
        return Line(self.location, self.cluster_id, self.location.sizes(self.folder))

    def name(self, file: File) -> str:
        """Return the name of a file. The names of one writer's changes sort as their numbers do."""
        return f"{self.folder}/{_FOLDERS[type(file)]}/{'-'.join(f'{number:010}' for number in file)}"

    def hole(self, after: int, revision: int) -> ArchiveDamaged:
        """Return the error for revisions that no file has."""
        lacking = f"revisions {after + 1} to {revision}"
        if self.is_gap(after):
            return ArchiveDamaged(f"{self.folder} has a gap: the cluster compacted {lacking} before they were archived")
        before = [each for each in self.changes if each.revision == after]
        name = f"the file after {self.name(before[-1])}" if before else f"a file of {self.folder}/changes"
        return ArchiveDamaged(f"{name} is missing, with {lacking}")

    def is_gap(self, revision: int) -> bool:
        """Return whether a recorded gap follows a revision."""
        return any(gap.after <= revision < gap.revision for gap in self.gaps)


def lines_of(location: Location) -> list[Line]:
    """Return all lines, in the order in which their bases begin; blocks. Raises `ArchiveRefused`."""
    sizes = location.sizes()
    found = {(int(match[1]), int(match[2], 16)) for name in sizes if (match := _LINE.match(name))}
    if newer := [version for version, _ in found if version != FORMAT_VERSION]:
        raise ArchiveRefused(f"the archive has format {max(newer)}: use the release that wrote it, or a later one")
    lines = [Line(location, cluster_id, sizes) for _, cluster_id in found]
    return sorted(lines, key=lambda line: line.bases[0].unix_ms if line.bases else line.unix_ms)


def existing_lines(location: Location) -> list[Line]:
    """Do as `lines_of`, and raise `ArchiveRefused` if there are none."""
    if lines := lines_of(location):
        return lines
    raise ArchiveRefused("there is no archive at this location: name the one that `meteora archive` was given")


def ensure_related(lines: list[Line], cluster_id: int) -> None:
    """Raise `ArchiveRefused` unless all lines are of this cluster, or of clusters with the same origin."""
    for line in lines:
        if not are_related(line.cluster_id, cluster_id):
            raise ArchiveRefused(
                f"the archive is of cluster {line.cluster_id:016x}, and cluster {cluster_id:016x} was not restored or "
                "recovered from that: choose another location"
            )
