"""Archive maintenance: scheduling base backups, merging small files, and retention. All I/O blocks.

These rules guard against crashes, concurrent readers, and concurrent maintenance by another process:

- A merge only adds a file. A later round removes the inputs, once a listing shows both them and the output.
- A merged file holds consecutive blocks of one writer, so its name identifies its inputs.
- Files that end on different sides of a listed base backup are not merged. Otherwise deleted secrets would be retained
  until the whole merged file expires.
- `trim` keeps files of lease lists at the last base backup's revision, because only timestamps show that they predate
  it.
- Retention first verifies the base backup that supersedes the older files. It then removes their base backup markers
  before the other files.
- Retention uses the lesser of two ages: the running-time age, and the distance from the wall clock in either direction.
  For another timeline, the longer of the two retention periods applies.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby, pairwise
from typing import Final

from meteora.archive import bases
from meteora.archive.blocks import read_blocks
from meteora.archive.claim import Claim
from meteora.archive.layout import ArchiveTimeline, Backup, Base, Break, Changes, File, UsersFile
from meteora.errors import ArchiveDamaged
from meteora.observability.logs import get_logger

BASE_MS: Final = 86_400_000
"""Milliseconds between base backups of a changing cluster, capped at half the retention period."""

BUSY_BASE_MS: Final = 3_600_000
"""Shorter base backup interval, used once the changes outgrow the last backup, as a restore must read them all."""

SILENCE_MS: Final = 600_000
"""Claim age in milliseconds below which a timeline counts as live, however short its retention period."""

SPANS: Final = (32_768, 1_024, 32)
"""Maximum blocks per merged file at each level. At two blocks per second: 4.6 hours, 8.5 minutes, 16 seconds."""

MERGED_BYTES: Final = 32 << 20
"""Maximum size of a merged file."""

_log = get_logger("archive")


class Upkeep:
    """One process's maintenance state.

    `check` runs between steps and may raise. `now` is a claim that supplies the time and the retention period.
    """

    def __init__(self, check: Callable[[], object]) -> None:
        self._check = check
        self._damaged: set[File] = set()
        """Files that this process found missing or corrupt."""
        self._verified: set[Base] = set()
        """Base backups that retention verified since the last backup or audit. Cached, as deletes may keep failing."""
        self._audit_at_ms = 0

    def lacks_base(self, timeline: ArchiveTimeline) -> bool:
        """Return whether the latest revision or users cannot be restored from the newest usable base backup, if any."""
        if not (usable := self._usable_bases(timeline)):
            return True
        revision = usable[-1].revision
        for file in timeline.changes:
            if file in self._damaged and not usable[-1].includes(file):
                return True
            if file.after <= revision:
                revision = max(revision, file.revision)
        return revision < timeline.revision or not self._damaged.isdisjoint(_users_after(timeline, usable[-1]))

    def is_base_due(self, timeline: ArchiveTimeline, now: Claim) -> bool:
        """Return whether the last base backup is old and the cluster has changed since."""
        base = max(timeline.bases, key=lambda each: (each.revision, each.backup))
        later_bytes = sum(timeline.sizes[timeline.name(each)] for each in timeline.changes if not base.includes(each))
        is_busy = later_bytes > timeline.sizes.get(timeline.name(Backup(base.backup)), 0)
        due_ms = min(BUSY_BASE_MS if is_busy else BASE_MS, now.keep_ms / 2)
        return later_bytes > 0 and now.running_ms - base.running_ms >= due_ms

    def _usable_bases(self, timeline: ArchiveTimeline) -> list[Base]:
        return [
            each for each in timeline.bases if each not in self._damaged and Backup(each.backup) in timeline.backups
        ]

    def audit(self, timeline: ArchiveTimeline, now: Claim) -> None:
        """Verify the files that the latest state needs, if it is restorable and an audit is due (once a day)."""
        if now.running_ms < self._audit_at_ms or self.lacks_base(timeline):
            return
        base = self._usable_bases(timeline)[-1]
        files: list[Base | UsersFile | Changes] = [base, *_users_after(timeline, base)]
        for file in files + [each for each in timeline.changes if not base.includes(each)]:
            self._is_whole(timeline, file)
        self.postpone_audit(now)

    def postpone_audit(self, now: Claim) -> None:
        """Schedule the next audit in a day. Call this after an audit or a new base backup."""
        self._audit_at_ms = now.running_ms + BASE_MS
        self._verified.clear()

    def remove_redundant_files(self, timeline: ArchiveTimeline) -> None:
        """Remove abandoned partial files and the inputs of completed merges."""
        timeline.location.remove_partial_files()
        self._delete(timeline, timeline.merged)

    def trim(self, timeline: ArchiveTimeline, now: Claim) -> None:
        """Remove files superseded by the oldest base backup that retention needs, if that backup is intact."""
        if (first := self._first_kept(timeline, now)) is None:
            return
        has_later_base = any(each > first and each.backup > first.backup for each in timeline.bases)
        needed = {each.backup for each in timeline.bases if each >= first}
        old: list[File] = [
            *(each for each in timeline.bases if each < first),
            *(
                each
                for each in timeline.changes
                if first.includes(each) and (each.after < first.revision or has_later_base)
            ),
            *[each for each in timeline.users if (each.revision, each.unix_ms) <= first[:2]][:-1],
            *(each for each in timeline.gaps if each.revision < first.revision),
            *(each for each in timeline.backups if each.began_ns < first.backup and each.began_ns not in needed),
        ]
        if old and self._is_verified_base(timeline, first):
            self._delete(timeline, old)

    def retire(self, other: ArchiveTimeline, own: ArchiveTimeline, now: Claim) -> None:
        """Trim another timeline, or delete it once it has expired and `own` covers the whole retention period."""
        now = now._replace(keep_ms=max(now.keep_ms, other.claim.keep_ms))
        first = self._first_kept(own, now)
        silent_ms = _age_ms(other.claim.unix_ms or other.unix_ms, other.running_ms, now)
        if first is None or silent_ms < max(now.keep_ms, SILENCE_MS) or not self._is_verified_base(own, first):
            self.trim(other, now)
            return
        self._delete(other, [*other.bases, *other.merged, *other.changes, *other.users, *other.backups, *other.gaps])
        other.location.delete(other.claim_name)
        self._delete(other, [Break(other.breaks)])

    def _first_kept(self, timeline: ArchiveTimeline, now: Claim) -> Base | None:
        """Return the newest usable base backup whose `_age_ms` has reached the retention period, or None."""
        old = (
            each for each in self._usable_bases(timeline) if _age_ms(each.unix_ms, each.running_ms, now) >= now.keep_ms
        )
        return max(old, default=None)

    def _is_verified_base(self, timeline: ArchiveTimeline, base: Base) -> bool:
        if base not in self._verified and self._is_whole(timeline, base):
            self._verified.add(base)
        return base in self._verified

    def _is_whole(self, timeline: ArchiveTimeline, file: Base | UsersFile | Changes) -> bool:
        try:
            for _ in read_blocks(timeline, file) if isinstance(file, Changes) else bases.records_of(timeline, file):
                self._check()
        except ArchiveDamaged as error:
            self._record_corruption(file, error)
            return False
        return True

    def _delete(self, timeline: ArchiveTimeline, files: Sequence[File]) -> None:
        for file in files:
            self._check()
            timeline.location.delete(timeline.name(file))

    def merge(self, timeline: ArchiveTimeline) -> None:
        """Merge small change files. The newest file is left alone, because standbys list the names after it."""
        files = sorted(timeline.changes)
        for span in SPANS:
            for group in self._groups(timeline, files, span):
                self._join(timeline, group)
                files = [each for each in files if not group[0] <= each <= group[-1]]

    def _groups(self, timeline: ArchiveTimeline, files: list[Changes], span: int) -> Iterator[list[Changes]]:
        revisions = [base.revision for base in timeline.bases]

        def part_of(file: Changes) -> tuple[int, ...]:
            is_list_of_base = file.after == file.revision and file.revision in revisions
            return file.writer, file.first // span, bisect_left(revisions, file.revision), is_list_of_base

        for group in [list(each) for _, each in groupby(files, part_of)][:-1]:
            is_whole = all(one.last + 1 == other.first for one, other in pairwise(group))
            is_small = sum(timeline.sizes[timeline.name(each)] for each in group) <= MERGED_BYTES
            if len(group) > 1 and is_whole and is_small and self._damaged.isdisjoint(group):
                yield group

    def _join(self, timeline: ArchiveTimeline, group: list[Changes]) -> None:
        file, last = group[0], group[-1]
        merged = file._replace(last=last.last, revision=last.revision, unix_ms=max(each.unix_ms for each in group))

        def blocks() -> Iterator[bytes]:
            nonlocal file
            for file in group:
                self._check()
                yield from (block.encode() for block in read_blocks(timeline, file))

        try:
            timeline.location.write(timeline.name(merged), blocks())
        except ArchiveDamaged as error:
            self._record_corruption(file, error)

    def _record_corruption(self, file: File, error: ArchiveDamaged) -> None:
        self._damaged.add(file)
        _log.error("archive file is missing or corrupt", error=str(error))


def _age_ms(unix_ms: int, running_ms: int, now: Claim) -> int:
    """Return the lesser of the wall-clock and running-time ages. A far-future timestamp must not pin a file."""
    return min(abs(now.unix_ms - unix_ms), now.running_ms - running_ms)


def _users_after(timeline: ArchiveTimeline, base: Base) -> list[UsersFile]:
    """Return the latest user file, if it is newer than the base backup."""
    return [each for each in timeline.users[-1:] if (each.revision, each.unix_ms) > base[:2]]
