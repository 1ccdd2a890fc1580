"""The restorable ranges of a timeline, and its missing or corrupt files. All I/O blocks."""

from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

from meteora.archive import bases
from meteora.archive.blocks import read_blocks
from meteora.archive.layout import ArchiveTimeline, Backup, Base, Changes, UsersFile
from meteora.archive.location import missing
from meteora.errors import ArchiveDamaged


class Span(NamedTuple):
    """A contiguous restorable range, from a base backup to a revision and its timestamp."""

    base: Base
    revision: int
    unix_ms: int


class Coverage:
    """The coverage of one timeline. File contents are verified with `reads_files`, otherwise only file names."""

    def __init__(self, timeline: ArchiveTimeline, *, reads_files: bool, has_ended: bool = False) -> None:
        """Scan the timeline. With `has_ended`, its last revision need not be restorable."""
        self._has_ended = has_ended
        self._reads_files = reads_files
        self._verified: set[Base | Changes | UsersFile] = set()
        self.timeline = timeline
        self.problems: list[str] = []
        self.spans: list[Span] = []
        self._survey()
        # The writer may have merged or removed a listed file, so a problem counts only if two listings show it.
        earlier: set[str] = set()
        while self.problems and not earlier.issuperset(self.problems):
            earlier.update(self.problems)
            self.timeline, self.problems, self.spans = timeline.listed_again(), [], []
            self._survey()

    def _survey(self) -> None:
        timeline = self.timeline
        usable = [each for each in timeline.bases if self._is_whole(each)]
        if not timeline.bases:
            self.problems += [] if self._has_ended else [f"{timeline.folder} has no complete base backup"]
            return
        for file in timeline.users:
            self._is_whole(file)
        # No restore needs the change files that precede the oldest base backup.
        needed = [each for each in timeline.changes if not timeline.bases[0].includes(each)]
        self.problems += self._holes(needed)
        readable = [self._readable(each) for each in needed]
        for base in usable:
            if not self.spans or base.revision > self.spans[-1].revision:
                self.spans.append(_span_from(base, readable))
            elif (span := _span_from(base, readable))[1:] > self.spans[-1][1:]:
                self.spans[-1] = span._replace(base=self.spans[-1].base)
        if not self._has_ended and not (self.spans and self.spans[-1].revision >= timeline.revision):
            self.problems.append(
                f"the latest revision of {timeline.folder} can't be restored: restart the archiver to take a new base "
                "backup"
            )

    def _holes(self, files: list[Changes]) -> Iterator[str]:
        timeline, revision = self.timeline, self.timeline.bases[0].revision
        for after, end in [*((each.after, each.revision) for each in files), (timeline.recorded_revision, 0)]:
            if after > revision and not timeline.is_gap(revision):
                yield str(timeline.hole(revision, after))
            revision = max(revision, end)
        for one, other in pairwise(sorted(files)):
            if one.writer == other.writer and one.last + 1 < other.first and one.revision == other.after:
                yield f"the file after {timeline.name(one)} is missing: it held a lease list"
        for earlier, later in pairwise(timeline.users):
            if later.previous > earlier.version:
                yield f"the file after {timeline.name(earlier)} is missing"

    def _is_whole(self, file: Base | UsersFile) -> bool:
        try:
            if self._reads_files and file not in self._verified:
                bases.verify(self.timeline, file)
                self._verified.add(file)
            elif isinstance(file, Base) and Backup(file.backup) not in self.timeline.backups:
                raise missing(self.timeline.name(Backup(file.backup)))
        except ArchiveDamaged as error:
            self.problems.append(str(error))
            return False
        return True

    def _readable(self, file: Changes) -> Changes:
        """Return `file` with its revision range reduced to the readable blocks."""
        if not self._reads_files or file in self._verified:
            return file
        part = file._replace(revision=file.after, unix_ms=0)
        try:
            for facts, _ in read_blocks(self.timeline, file):
                part = part._replace(revision=facts.revision, unix_ms=facts.unix_ms)
            self._verified.add(file)
        except ArchiveDamaged as error:
            self.problems.append(str(error))
        return part


def _span_from(base: Base, files: list[Changes]) -> Span:
    revision, unix_ms = base.revision, base.unix_ms
    for file in files:
        if file.after <= revision <= file.revision:
            revision, unix_ms = max((revision, unix_ms), (file.revision, file.unix_ms))
    return Span(base, revision, unix_ms)
