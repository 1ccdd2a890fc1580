"""Decides when a line needs a base, merges its small files, and removes those that no kept moment needs. Blocks.

Rules, which hold at any kill, beside readers, and beside another process that does the same:

- A merge only adds a file. A later round removes the files within it, after a listing has shown both.
- A merged file holds successive blocks of one writer, so its name shows which files are within it.
- No merge reaches across a base, or retention would keep deleted secrets for the whole time of that file.
- Retention first reads the base that replaces the older files. It removes their bases first, and the rest after.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby, pairwise
from typing import Final

from meteora.archive import bases
from meteora.archive.blocks import read_blocks
from meteora.archive.layout import Backup, Base, Changes, File, Line
from meteora.errors import ArchiveDamaged
from meteora.observability.logs import get_logger

BASE_MS: Final = 86_400_000
"""Age of the last base at which a changed cluster gets a new one; half of the kept time if that is less."""

BUSY_BASE_MS: Final = 3_600_000
"""The same if the changes since the base are larger than it: a restore has to read them all."""

SPANS: Final = (32_768, 1_024, 32)
"""Blocks in a merged file at most, for each level: about five hours, ten minutes and 20 seconds of writes."""

MERGED_BYTES: Final = 32 << 20
"""Bytes of a merged file at most."""

_log = get_logger("archive")


class Upkeep:
    """The upkeep by one process. `check` is called between steps, and may raise an error."""

    def __init__(self, keep_ms: int, check: Callable[[], object]) -> None:
        self._keep_ms = keep_ms
        self._check = check
        self._damaged: set[File] = set()
        """Files that this process could not read."""

    def lacks_base(self, line: Line) -> bool:
        """Return whether no base leads to the latest revision."""
        if (base := self._last_base(line, line.unix_ms)) is None:
            return True
        revision = base.revision
        for file in line.changes:
            if file.after <= revision and file not in self._damaged:
                revision = max(revision, file.revision)
        return revision < line.revision

    def is_base_due(self, line: Line, now_ms: int) -> bool:
        """Return whether the last base is old, and the cluster has changed since."""
        base = line.bases[-1]
        later_bytes = sum(line.sizes[line.name(each)] for each in line.changes if not base.includes(each))
        is_busy = later_bytes > line.sizes.get(line.name(Backup(base.backup)), 0)
        return later_bytes > 0 and now_ms - base.unix_ms >= min(BUSY_BASE_MS if is_busy else BASE_MS, self._keep_ms / 2)

    def _last_base(self, line: Line, unix_ms: int) -> Base | None:
        """Return the last base up to a time that seems whole."""
        usable = (each for each in line.bases if each not in self._damaged and Backup(each.backup) in line.backups)
        return max((each for each in usable if each.unix_ms <= unix_ms), default=None)

    def remove(self, line: Line, others: list[Line], now_ms: int) -> None:
        """Remove merged files, and all files that only moments before the kept time need, also of other lines."""
        line.location.remove_partial_files()
        self._delete(line, line.merged)
        for each in others:
            self._trim(each, now_ms)
        first = self._trim(line, now_ms)
        for ended in others:
            if first is None or ended.unix_ms >= first.unix_ms or not self._is_whole(line, first):
                continue
            self._delete(ended, [*ended.bases, *ended.merged, *ended.changes, *ended.users, *ended.backups])
            ended.location.delete(ended.claim)
            self._delete(ended, ended.gaps)

    def _trim(self, line: Line, now_ms: int) -> Base | None:
        """Remove the files before the base of the first kept moment. Return that base; None if all are later."""
        if (first := self._last_base(line, now_ms - self._keep_ms)) is None:
            return None
        needed = {each.backup for each in line.bases if each >= first}
        old: list[File] = [
            *(each for each in line.bases if each < first),
            *(each for each in line.changes if first.includes(each)),
            *[each for each in line.users if each.unix_ms <= first.unix_ms][:-1],
            *(each for each in line.gaps if each.revision < first.revision),
            *(each for each in line.backups if each.began_ns < first.backup and each.began_ns not in needed),
        ]
        if old and not self._is_whole(line, first):
            return None
        self._delete(line, old)
        return first

    def _is_whole(self, line: Line, base: Base) -> bool:
        try:
            bases.verify(line, base)
        except ArchiveDamaged as error:
            self._note_damage(base, error)
            return False
        return True

    def _delete(self, line: Line, files: Sequence[File]) -> None:
        for file in files:
            self._check()
            line.location.delete(line.name(file))

    def merge(self, line: Line) -> None:
        """Join small files of changes. The newest file stays, because other copies list the names after it."""
        files = sorted(line.changes)
        for span in SPANS:
            for group in self._groups(line, files, span):
                self._join(line, group)
                files = [each for each in files if not group[0] <= each <= group[-1]]

    def _groups(self, line: Line, files: list[Changes], span: int) -> Iterator[list[Changes]]:
        revisions = [base.revision for base in line.bases]
        groups = groupby(files, lambda each: (each.writer, each.first // span, bisect_left(revisions, each.revision)))
        for group in [list(each) for _, each in groups][:-1]:
            is_whole = all(one.last + 1 == other.first for one, other in pairwise(group))
            is_small = sum(line.sizes[line.name(each)] for each in group) <= MERGED_BYTES
            if len(group) > 1 and is_whole and is_small and self._damaged.isdisjoint(group):
                yield group

    def _join(self, line: Line, group: list[Changes]) -> None:
        file, last = group[0], group[-1]
        merged = file._replace(last=last.last, revision=last.revision, unix_ms=max(each.unix_ms for each in group))

        def blocks() -> Iterator[bytes]:
            nonlocal file
            for file in group:
                self._check()
                yield from (block.encode() for block in read_blocks(line, file))

        try:
            line.location.write(line.name(merged), blocks())
        except ArchiveDamaged as error:
            self._note_damage(file, error)

    def _note_damage(self, file: File, error: ArchiveDamaged) -> None:
        self._damaged.add(file)
        _log.error("a file of the archive can't be used", error=str(error))
