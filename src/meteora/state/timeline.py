"""Revision timestamps. The leader proposes its clock readings, and applying them timestamps the latest revision.

A timestamp (`Mark`) has two times. The *running time* is the cluster's uptime: it comes from monotonic clocks and
advances only while there is a leader. History retention uses it, so a wrong wall clock cannot shorten or extend the
history. The *Unix time* is for users.

    "mclocks"          ->  running time, Unix time of the last clock reading (ms, u64 each)
    "muntimed"         ->  the last revision from before timestamps were enabled (u64), if there is one
    "mtime" revision   ->  bytes of history ever recorded, running time, Unix time (u64 each)

Timestamps before the compacted revision are dropped, and old ones are downsampled to about 4,500 for a day of writes,
or 9,000 for a year.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable
from itertools import accumulate, pairwise
from operator import attrgetter
from typing import Final, NamedTuple

from meteora.errors import Corruption
from meteora.state.keyspace.records import decode_revision
from meteora.state.keyspace.store import Revisions

CLOCKS_KEY: Final = b"mclocks"
UNTIMED_KEY: Final = b"muntimed"
MARKS: Final = b"mtime"
MARKS_END: Final = b"mtimf"

AGE_SHARE: Final = 512
"""Precision of downsampling: a time bucket spans at most a timestamp's age divided by this, but at least 1 ms."""

THINNING_MS: Final = 1_000_000
"""Milliseconds of cluster uptime between downsampling passes. Each pass takes a few milliseconds."""

MAX_MARKS: Final = 16_384
"""Maximum timestamps left after downsampling. Only thousands of restarts or clock jumps produce this many."""

_CLOCKS: Final = struct.Struct(">QQ")
_MARK: Final = struct.Struct(">QQQQ")
_REVISION_BYTES: Final = 8

Records = list[tuple[bytes, bytes | None]]
"""Records to write, by their keys; None deletes one."""


class Clocks(NamedTuple):
    """A reading of the cluster's uptime and of the wall clock, normally taken by the leader."""

    running_ms: int = 0
    unix_ms: int = 0

    def encode(self) -> bytes:
        """Return the value of the command, and the record under `CLOCKS_KEY`."""
        return _CLOCKS.pack(*self)


class Mark(NamedTuple):
    """A revision's timestamp: the first clock reading that was applied while the revision was the latest."""

    revision: int
    recorded_bytes: int
    """Bytes of all history up to this revision."""
    running_ms: int
    unix_ms: int


def decode_clocks(record: bytes) -> Clocks:
    """Return the clocks in a command or a record. Raises `Corruption`."""
    if len(record) != _CLOCKS.size:
        raise Corruption(f"{record.hex()} is not a valid clock reading")
    return Clocks(*_CLOCKS.unpack(record))


def decode_mark(key: bytes, record: bytes) -> Mark:
    """Decode a revision timestamp record. Raises `Corruption`."""
    if len(key) != len(MARKS) + _REVISION_BYTES or len(record) != _MARK.size - _REVISION_BYTES:
        raise Corruption(f"{record.hex()} is not a valid revision timestamp")
    return Mark(*_MARK.unpack(key[len(MARKS) :] + record))


def _key_of(mark: Mark) -> bytes:
    return MARKS + mark.revision.to_bytes(_REVISION_BYTES)


def first_from(marks: list[Mark], revision: int) -> int:
    """Return the position of the first timestamp at or after a revision, or `len(marks)` if there is none."""
    return bisect_left(marks, revision, key=attrgetter("revision"))


class Timeline:
    """The revision timestamps of one state."""

    def __init__(
        self, clocks: bytes | None = None, untimed: bytes | None = None, records: Iterable[tuple[bytes, bytes]] = ()
    ) -> None:
        """Load the records under `CLOCKS_KEY`, `UNTIMED_KEY` and `MARKS`. Raises `Corruption`."""
        self.untimed = 0 if untimed is None else decode_revision(untimed)
        """The last revision that was written before timestamps were enabled, or 0."""
        self.clocks = Clocks() if clocks is None else decode_clocks(clocks)
        """The last clock reading."""
        self.marks = [decode_mark(key, record) for key, record in records]
        """The timestamps in revision order."""
        self._unix_times: list[int] | None = None

    def add(self, clocks: Clocks, revisions: Revisions, recorded_bytes: int) -> Records:
        """Apply a clock reading, and timestamp the latest revision if it is new. Return the records to write."""
        before, marks = self.clocks, self.marks
        self.clocks = Clocks(max(clocks.running_ms, before.running_ms), clocks.unix_ms)
        self._unix_times = None
        records: Records = [(CLOCKS_KEY, self.clocks.encode())]
        if not marks or marks[-1].revision < revisions.latest:
            marks.append(Mark(revisions.latest, recorded_bytes, *self.clocks))
            records.append((_key_of(marks[-1]), _MARK.pack(*marks[-1])[_REVISION_BYTES:]))
        compacted = first_from(marks, revisions.compacted)
        dropped = marks[:compacted]
        del marks[:compacted]
        if self.clocks.running_ms // THINNING_MS > before.running_ms // THINNING_MS:
            dropped += self._thin()
        return records + [(_key_of(mark), None) for mark in dropped]

    def _thin(self) -> list[Mark]:
        """Downsample the timestamps, and return the dropped ones.

        The last timestamp in each time bucket is kept, up to `MAX_MARKS` in total. Buckets widen with age.
        """
        kept, dropped = [], []
        for (mark, time), (_, next_time) in pairwise(zip(self.marks, self.unix_times(), strict=True)):
            width_bits = max(((self.clocks.running_ms - mark.running_ms) // AGE_SHARE).bit_length() - 1, 0)
            if time >> width_bits == next_time >> width_bits:
                dropped.append(mark)
            else:
                kept.append(mark)
        while len(kept) >= MAX_MARKS:
            dropped += kept[1::2]
            del kept[1::2]
        self.marks[:-1], self._unix_times = kept, None
        return dropped

    def unix_times(self) -> list[int]:
        """Return the Unix time of each mark in milliseconds, in ascending order even if a wall clock has jumped.

        The offset of Unix time from running time can only grow, by the cluster's downtime. A mark whose offset is below
        an earlier mark's or above the last reading's indicates a wrong clock, so its offset is clamped.
        """
        if self._unix_times is None:
            last_lead = self.clocks.unix_ms - self.clocks.running_ms
            leads = accumulate((min(mark.unix_ms - mark.running_ms, last_lead) for mark in self.marks), max)
            self._unix_times = [mark.running_ms + lead for mark, lead in zip(self.marks, leads, strict=True)]
        return self._unix_times
