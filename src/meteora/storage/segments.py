"""The Raft log as one sequence of frames across several segment files.

Invariants:

- Writing moves to the next segment only when all earlier frames are durable. So only the newest segment can have a torn
  tail, and a gap in the write numbers of consecutive segments means that frames were lost.
- A segment is recycled only when the log no longer needs it and a later segment has a durable frame.
- Opening a non-empty log for writing appends a frame without entries, which invalidates any partial frame left by a
  crash. Otherwise, blocks of later frames could complete that frame after the node has relied on its absence.

`meteora.storage.log_frames` defines the format.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from meteora.errors import Corruption
from meteora.raft.entry import Entry, decode_entry, encode_entry
from meteora.raft.errors import CorruptEntry, InvariantViolation, ensure
from meteora.storage.entry_places import EntryPlaces, Place
from meteora.storage.log_frames import (
    BLOCK_BYTES,
    HEADER_BYTES,
    Frame,
    Link,
    LogState,
    Malformed,
    decode_content,
    decode_frames,
    decode_header,
    encode_frame,
    encode_header,
    frame_bytes,
)
from meteora.storage.rocks import CORRUPTION_ADVICE
from meteora.storage.segment_files import SegmentFile, SegmentFolder

SEGMENT_BYTES: Final = 16 * 1024 * 1024

FIRST_SEGMENT_BYTES: Final = 1024 * 1024
"""Default size of the first segment. The default then doubles up to `SEGMENT_BYTES`, so that a small log uses little
disk space and the next segment can be preallocated in time.
"""

MAX_AHEAD: Final = 4
"""Number of spare segments at which obsolete segments are deleted instead of recycled."""

Write = Callable[[SegmentFile, int, bytes], None]
"""A function that writes whole blocks to a file at an offset."""

_NO_STATE: Final = "no log record is readable, although the log has been written to"


_new: Final = tuple.__new__
"""Builds a named tuple from all its fields, four times as fast as calling the class."""


class Segments:
    """The frames of one log.

    Not thread-safe: only `preallocate_segment`, `stop_filling` and `free` may run concurrently with other methods.
    """

    def __init__(self, folder: SegmentFolder, opening: int, segment_bytes: int = SEGMENT_BYTES) -> None:
        """Initialize without any I/O. For writing, `opening` must be a random 32-bit number.

        Before the first write, the caller must call `load` and `secure`, or `begin_after`.
        """
        self._folder = folder
        self._opening = opening
        self._segment_bytes = segment_bytes
        self._files: dict[int, SegmentFile] = {}
        """The segments in use, oldest first."""
        self._newest = 0
        self._with_state = 0
        """The segment with the last frame. A crash may leave later ones that have only their header."""
        self._end = 0
        """Offset of the next frame in the newest segment."""
        self._link = Link()
        self._synced_number = 0
        self._ahead: deque[SegmentFile] = deque()
        """The spare segments that follow the newest."""
        self._last_ahead = 0
        """Number of the last spare segment, or of the newest segment if there are no spares."""
        self._changing_files = threading.Lock()
        self.places = EntryPlaces()
        self.state = LogState()
        """The state recorded in the last frame."""
        self.term_runs: list[tuple[int, int]] = []
        """The (term, first index) of each term in the log as loaded. Writes don't update it."""
        self.written_bytes = 0
        """Bytes of new frames written since the log was opened, including padding."""

    def begin_after(self, write_number: int) -> None:
        """Initialize a new log whose first write follows `write_number`.

        This call blocks. Raises `DiskFull` or `DiskFailure`.
        """
        self._link = Link(write_number)
        self.secure(write_number)

    # Reading

    def load(self, durable_number: int) -> None:
        """Read all frames. This call blocks, and changes nothing on disk.

        Raises `Corruption` for invalid or missing frames, except in a torn tail after `durable_number`. May raise
        `DiskFailure`.
        """
        begun = self._begun()
        first = self._link = begun[min(begun)] if begun else Link()
        for number, link in begun.items():
            if link != self._link:
                raise self._lost(f"{link.number} writes were finished")
            self._load_segment(number)
        if self._link == first != Link():
            raise Corruption(f"{self._folder.path}: {_NO_STATE}. {CORRUPTION_ADVICE}")
        if self._link.number < durable_number:
            raise self._lost(f"{durable_number} writes were acknowledged")

    def _lost(self, known: str) -> Corruption:
        return Corruption(
            f"{self._folder.path}: {known}, but only {self._link.number} are readable. {CORRUPTION_ADVICE}"
        )

    def _begun(self) -> dict[int, Link]:
        """Open the newest consecutive segments in use. Return the `Link` in each header, by segment number.

        A crash during the removal of old segments may have left some before a gap. They are ignored.
        """
        begun: dict[int, Link] = {}
        for number in reversed(self._folder.numbers()):
            if begun and number + 1 not in begun:
                break
            file = self._folder.open(number)
            link = decode_header(number, file.read(0, BLOCK_BYTES))
            if link is None:
                file.close()
                if begun:
                    raise Corruption(
                        f"{self._folder.path}: segment {number} has no header, and later ones are in use. "
                        f"{CORRUPTION_ADVICE}"
                    )
                continue
            begun[number] = link
            self._files[number] = file
        self._files = dict(sorted(self._files.items()))
        return dict(sorted(begun.items()))

    def _load_segment(self, number: int) -> None:
        self._newest, self._end = number, BLOCK_BYTES
        file = self._files[number]
        try:
            for offset, frame in decode_frames(self._link, file.read(0, file.size_bytes)):
                self._take(frame, Place(number, offset))
                self._link = frame.link
                self._end = offset + frame.size_bytes
        except (Malformed, CorruptEntry, InvariantViolation) as error:
            write = self._link.number + 1
            raise Corruption(f"{self._folder.path}: write {write}: {error}. {CORRUPTION_ADVICE}") from error

    def _take(self, frame: Frame, place: Place) -> None:
        entries = [decode_entry(each) for each in frame.entries]
        self._note(frame.state, entries, place)
        if entries:
            while self.term_runs and self.term_runs[-1][1] >= entries[0].index:
                self.term_runs.pop()
        for entry in entries:
            if not self.term_runs or self.term_runs[-1][0] != entry.term:
                self.term_runs.append((entry.term, entry.index))
        if frame.state.last_index == frame.state.base.index:
            self.term_runs.clear()

    def _tidy(self) -> None:
        """Open up to `MAX_AHEAD` spare segments, and remove other unused segments and unfinished files."""
        self._folder.remove_unfinished()
        self._last_ahead = self._newest
        for number in self._folder.numbers():
            if number == self._last_ahead + 1 and len(self._ahead) < MAX_AHEAD:
                self._ahead.append(self._folder.open(number))
                self._last_ahead = number
            elif number not in self._files:
                self._folder.remove(number)

    def read(self, low: int, high: int) -> Iterator[tuple[int, bytes]]:
        """Yield (index, encoded entry) for the entries in [low, high). Raises `Malformed` or `DiskFailure`."""
        for indexes, place in self.places.between(low, high):
            for index, entry in zip(indexes, self._entries_at(place), strict=False):
                if low <= index < high:
                    yield index, entry

    def _entries_at(self, place: Place) -> Sequence[bytes]:
        file = self._files[place.segment]
        frame = file.read(place.offset, BLOCK_BYTES)
        size_bytes = frame_bytes(frame, file.size_bytes - place.offset)
        if size_bytes > len(frame):
            frame += file.read(place.offset + len(frame), size_bytes - len(frame))
        return decode_content(0, frame[HEADER_BYTES:size_bytes])[1]

    # Writing

    def secure(self, durable_number: int) -> None:
        """Prepare for writing: make the loaded frames durable, and clean up after any crash.

        This call blocks. Raises `DiskFull` or `DiskFailure`.
        """
        if self._newest:
            self._rewrite_tail(durable_number)
        self.note_synced()
        self._tidy()
        self.free(self.unneeded())
        if self._newest:
            self.write_all([(self.state, ())])
            for file in (self.newest, *self._ahead):
                file.open_direct()
        elif not self._ahead:
            self._make(self._next_bytes)

    def _rewrite_tail(self, durable_number: int) -> None:
        """Rewrite and fsync the newest segment's frames after `durable_number`.

        After a failed fsync, the page cache may hold pages marked clean that never reached the disk. If the segment has
        no durable frame, that may include its header.
        """
        file = self.newest
        data = file.read(0, self._end)
        offset = 0
        for offset_of_frame, frame in decode_frames(decode_header(self._newest, data) or Link(), data):
            if frame.link.number <= durable_number:
                offset = offset_of_frame + frame.size_bytes
        file.write(offset, data[offset:])
        file.sync()

    @property
    def write_number(self) -> int:
        """Number of the latest write."""
        return self._link.number

    def write(self, state: LogState, entries: Sequence[Entry], write: Write | None = None) -> int:
        """Write the next frame using `write`, or to the page cache. It is durable once `newest` is synced.

        Return 0 on success. If the frame needs a new segment that can't be started yet, write nothing and return the
        required size. The caller must then call `sync` and `make_space`. Raises `DiskFull` or `DiskFailure`.
        """
        link, data = encode_frame(self._link, self._opening, state, [encode_entry(entry) for entry in entries])
        offset = self._end
        if not self._newest or offset + len(data) > self.newest.size_bytes:
            needed_bytes = BLOCK_BYTES + len(data)
            if self._synced_number < self._link.number or not self._ahead or self._ahead[0].size_bytes < needed_bytes:
                return needed_bytes
            self._begin_next()
            # A direct write makes only its own blocks durable, so it must include the header.
            offset, data = 0, encode_header(self._newest, self._link) + data
        if write is None:
            self.newest.write(offset, data)
        else:
            write(self.newest, offset, data)
        self._note(state, entries, _new(Place, (self._newest, self._end)))
        self._link = link
        self.written_bytes += offset + len(data) - self._end
        self._end = offset + len(data)
        return 0

    def write_all(self, frames: Iterable[tuple[LogState, Sequence[Entry]]]) -> None:
        """Write frames, and make them durable. This call blocks. Raises `DiskFull` or `DiskFailure`."""
        for state, entries in frames:
            if needed_bytes := self.write(state, entries):
                self.sync()
                self.make_space(needed_bytes)
                ensure(not self.write(state, entries), "a write does not fit in the segment that was made for it")
        self.sync()

    def _begin_next(self) -> None:
        if self._newest:
            self.newest.close_direct()
        self._files[self._newest + 1] = self._ahead.popleft()
        self._newest += 1
        self._end = BLOCK_BYTES

    def _note(self, state: LogState, entries: Sequence[Entry], place: Place) -> None:
        if entries:
            self.places.put(entries[0].index, entries[-1].index, place)
        if state.base != self.state.base:
            self.places.truncate(state.last_index)
            self.places.compact(state.base.index)
        self.state = state
        self._with_state = place.segment

    @property
    def newest(self) -> SegmentFile:
        """The segment that is currently being written."""
        return self._files[self._newest]

    def sync(self) -> None:
        """Block until all writes are durable. Raises `DiskFull` or `DiskFailure`; the caller must not retry."""
        if self._synced_number < self._link.number:
            self.newest.sync()
            self.note_synced()

    def note_synced(self) -> None:
        """Record that all writes are durable."""
        self._synced_number = self._link.number

    # Files

    @property
    def number_without_successor(self) -> int:
        """The newest segment's number if it is full enough to need a spare and none exists, otherwise 0."""
        is_due = 2 * self._end > min(self.newest.size_bytes, FIRST_SEGMENT_BYTES)
        return self._newest if is_due and not self._ahead else 0

    def preallocate_segment(self) -> None:
        """Preallocate a spare segment unless one exists. This call is slow. Raises `DiskFull` or `DiskFailure`."""
        # Calls queue up when writes outpace preallocation.
        if self._ahead or not self._folder.fill(self._next_bytes):
            return
        with self._changing_files:
            file = self._folder.adopt(self._last_ahead + 1)
            file.open_direct()
            self._ahead.append(file)
            self._last_ahead += 1

    def stop_filling(self) -> None:
        """Abort current and future `preallocate_segment` calls, because the log is closing."""
        self._folder.stop_filling()

    def make_space(self, needed_bytes: int) -> None:
        """Ensure that a next segment of at least `needed_bytes` exists.

        This call blocks. Raises `DiskFull` or `DiskFailure`.
        """
        with self._changing_files:
            if not self._ahead or self._ahead[0].size_bytes < needed_bytes:
                self._make(max(needed_bytes, self._next_bytes))

    @property
    def _next_bytes(self) -> int:
        """Default size in bytes of the next segment."""
        return min(2 * self.newest.size_bytes if self._newest else FIRST_SEGMENT_BYTES, self._segment_bytes)

    def _make(self, size_bytes: int) -> None:
        """Create the next segment, replacing a spare that is too small."""
        file = self._folder.make(self._newest + 1, size_bytes)
        if self._ahead:
            self._ahead.popleft().close()
        self._ahead.appendleft(file)
        self._last_ahead = max(self._last_ahead, self._newest + 1)

    def unneeded(self) -> Sequence[int]:
        """Return the numbers of the obsolete segments. Call this only while all writes are durable."""
        first = self.places.first
        needed = self._with_state if first is None else first.segment
        # Iterate over a copy, because `free` may run concurrently.
        return [number for number in list(self._files) if number < needed]

    def free(self, numbers: Sequence[int]) -> None:
        """Recycle or delete these segments. This call blocks. Raises `DiskFull` or `DiskFailure`."""
        with self._changing_files:
            for number in numbers:
                file = self._files.pop(number, None)
                if file is None:
                    continue
                if file.size_bytes == self._segment_bytes and len(self._ahead) < MAX_AHEAD:
                    self._folder.reuse(number, self._last_ahead + 1)
                    self._last_ahead += 1
                    file.open_direct()
                    self._ahead.append(file)
                else:
                    file.close()
                    self._folder.remove(number)

    def close(self) -> None:
        """Close all files."""
        for file in (*self._files.values(), *self._ahead):
            file.close()


def read_last_state(folder: SegmentFolder) -> LogState:
    """Return the state in the last readable frame, or an empty state if there is none.

    This call blocks. Raises `Malformed` if it decodes a malformed frame, or if no frame is readable although a header
    shows earlier writes. May raise `DiskFailure`.
    """
    first = Link()
    for number in reversed(folder.numbers()):
        file = folder.open(number)
        try:
            data = file.read(0, file.size_bytes)
        finally:
            file.close()
        before = decode_header(number, data)
        frames = [] if before is None else [frame for _, frame in decode_frames(before, data)]
        if frames:
            return frames[-1].state
        first = before or first
    if first != Link():
        raise Malformed(_NO_STATE)
    return LogState()
