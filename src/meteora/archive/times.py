"""Mapping from a time to a revision of a timeline, tolerating a temporarily wrong clock. All I/O blocks.

A clock that jumps and is later corrected crosses some times twice: once while running normally, and once within the
forward jump. The forward jump is at least as large as the backward step, so a smaller step is the real crossing.
However, an idle period is indistinguishable from a jump. If that makes the revision ambiguous, the time is rejected.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import pairwise
from math import inf
from typing import Final, NamedTuple

from meteora.archive.blocks import read_blocks
from meteora.archive.claim import now_ms
from meteora.archive.layout import ArchiveTimeline
from meteora.errors import ArchiveDamaged, ArchiveRefused

JITTER_MS: Final = 2_000
"""Milliseconds by which two readings of a revision's timestamp may differ and still count as equal."""

WRONG_START_MS: Final = 86_400_000
"""Milliseconds from a timeline's start in which a backward clock step may correct a jump from before that start."""


class Stamp(NamedTuple):
    """A revision, and a time at which it was the latest."""

    revision: int
    unix_ms: float


def revision_at(timeline: ArchiveTimeline, unix_ms: float) -> int:
    """Return the latest revision at a time, or 0 if the timeline starts later. Raises `ArchiveRefused`."""
    try:
        stamps = list(_stamps_of_changes(timeline, unix_ms))
    except ArchiveDamaged:
        return revision_at(timeline.listed_again(), unix_ms)
    # Prefer the timestamps in change files, because a base backup's may come from another host's clock.
    revisions, dated = [each.revision for each in timeline.bases], set[int]()
    for file in timeline.changes:
        dated.update(revisions[bisect_right(revisions, file.after) : bisect_right(revisions, file.revision)])
    earliest = {each.revision: each.unix_ms for each in reversed(timeline.bases) if each.revision not in dated}
    stamps = [*map(Stamp._make, earliest.items()), *stamps]
    return choose_revision(sorted(stamps, key=lambda each: each.revision), unix_ms, now_ms())


def _stamps_of_changes(timeline: ArchiveTimeline, unix_ms: float) -> Iterator[Stamp]:
    """Yield the timestamps needed to locate `unix_ms`, reading only some files and using the names of the rest.

    A file's name carries the highest `Facts.unix_ms` of its blocks. Raises `ArchiveDamaged` if a merge has removed a
    file that is read.
    """
    last = Stamp(0, -inf)
    for file, next_ms in zip(timeline.changes, [*(each.unix_ms for each in timeline.changes[1:]), inf], strict=False):
        steps_back = file.unix_ms < last.unix_ms - JITTER_MS or next_ms < file.unix_ms - JITTER_MS
        stamps = [Stamp(file.revision, file.unix_ms)] if file.after < file.revision else []
        is_near = min(last.unix_ms, file.unix_ms) <= unix_ms < max(file.unix_ms, next_ms)
        may_correct_base = last.revision < file.after == file.revision
        if steps_back or is_near or may_correct_base or next_ms == inf:
            read: list[Stamp] = []
            try:
                read.extend(Stamp(*each) for block in read_blocks(timeline, file) for each in block.facts.times)
                stamps = read
            except ArchiveDamaged:
                if file not in timeline.listed_again().changes:
                    raise
                stamps = read + stamps
        for stamp in stamps:
            if stamp.revision >= last.revision:
                yield (last := stamp)


def choose_revision(stamps: Sequence[Stamp], unix_ms: float, present_ms: float) -> int:
    """Return the latest revision at a time, given stamps in revision order. Raises `ArchiveRefused`."""
    revisions, times = [0, *(each.revision for each in stamps)], [-inf]
    for time in (*(each.unix_ms for each in stamps), max(present_ms, unix_ms + 1)):
        times.append(max(time, times[-1]) if time >= times[-1] - JITTER_MS else time)
    steps = [at for at, (time, later) in enumerate(pairwise(times)) if time <= unix_ms < later]
    first, last = steps[0], steps[-1]
    if first == last:
        # If the requested time falls within a jump, the clock was wrong at that time.
        highest = max(times[: first + 1])
        is_jump = unix_ms - highest < highest - times[first] or times[first + 1] > min(times[first + 1 :])
        true = [] if is_jump and first else steps
    else:
        lengths = [later - time for time, later in pairwise(times)]
        back = min(range(first, last), key=lengths.__getitem__)
        short = [at for at in steps if lengths[at] < -lengths[back]]
        begin = 0 if times[back] - times[1] < WRONG_START_MS else 1
        sides = lengths[begin:back], lengths[back + 1 :]
        true = [] if any(_has_jump(sides[at > back], -lengths[back]) for at in short) else short
    if len(found := {revisions[at] for at in true}) == 1:
        return found.pop()
    named = " or ".join(map(str, sorted({revisions[at] for at in steps} - {0})[:4]))
    raise ArchiveRefused(
        f"a clock was wrong near revision {named}, so the archive can't map this time to a revision. Specify a "
        "revision: `meteora history --from-archive` lists them"
    )


def _has_jump(lengths: list[float], least_ms: float) -> bool:
    """Return whether the clock steps include a large forward jump without a matching backward step."""
    return sum(each >= least_ms for each in lengths) > sum(each <= -least_ms / 2 for each in lengths)
