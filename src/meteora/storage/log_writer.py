"""The write path of the Raft log.

Invariants:

- Every prefix of the writes is a valid log, so a crash at any point leaves a valid log.
- The watermark never exceeds the number of the last durable write.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from meteora.errors import DiskFull, StorageError
from meteora.raft.entry import Entry
from meteora.raft.message import HardState
from meteora.storage.disk_thread import DiskThread
from meteora.storage.fsyncs import Ended, Fsyncs
from meteora.storage.log_frames import Base, LogState
from meteora.storage.segments import Segments
from meteora.storage.watermark import Watermark

BATCH_BYTES: Final = 1024 * 1024
"""Target bytes per write: a write ends with the entry that reaches this size. Only smaller appends can be issued
directly from the event loop.
"""


_new: Final = tuple.__new__
"""Builds a named tuple from all its fields, four times as fast as calling the class."""


class LogWriter:
    """The writer that persists one Raft log."""

    def __init__(
        self, segments: Segments, disk: DiskThread, file_thread: DiskThread, fsyncs: Fsyncs, watermark: Watermark
    ) -> None:
        """Use `disk` for blocking writes, and `file_thread` to create and remove files in the background."""
        self._segments = segments
        self._disk = disk
        self._file_thread = file_thread
        self._fsyncs = fsyncs
        self.watermark = watermark
        self._newest_filled_for = 0
        """The last segment for which preallocation of a successor was started."""
        self._unneeded: Sequence[int] = ()
        """Segments made obsolete by the last compaction or reset."""
        self._failure: BaseException | None = None
        """The error from a background file operation, other than `DiskFull`. Later writes raise it."""
        self._is_closed = False

    @property
    def write_number(self) -> int:
        """Number of the latest write."""
        return self._segments.write_number

    def end_fsyncs(self) -> None:
        """Wait for the AIO request in flight. Call this on the event loop's thread, before `close`."""
        self._is_closed = True
        self._fsyncs.close()

    def close(self) -> None:
        """Close the watermark and the file thread. The log owns the segments and closes them."""
        self._segments.stop_filling()
        self._file_thread.close()
        self.watermark.close()

    async def persist(self, entries: Sequence[Entry], state: HardState) -> None:
        """Durably write `entries` as the log's tail and `state` as its hard state."""
        self._refuse_after_failure()
        await self._disk.run(self._write_all, list(self._frames(entries, state)))
        self._start_preallocation()

    def begin_persist(self, entries: Sequence[Entry], state: HardState, done: Ended) -> bool:
        """Start persisting entries that fit in one write, and call `done` on completion.

        Return False without writing if a segment must be created first.
        """
        self._refuse_after_failure()
        before = self._segments.state
        frame = _state_after(before, entries[-1].index if entries else before.last_index, state)
        return not self._segments.write(frame, entries, partial(self._fsyncs.begin, partial(self._end_persist, done)))

    def _end_persist(self, done: Ended, error: BaseException | None) -> None:
        if self._is_closed:
            # The watermark's descriptor may have been reused for another file.
            return
        if error is None:
            try:
                self._note_durable()
            except StorageError as failure:
                error = failure
        done(error)
        self._start_preallocation()

    async def persist_base(self, base: Base, is_here: bool, state: HardState, state_directory: str | None) -> None:
        """Persist a new compaction point and hard state. If `base` is in the log (`is_here`), keep later entries."""
        self._refuse_after_failure()
        before = self._segments.state
        frame = before._replace(
            last_index=before.last_index if is_here else base.index,
            hard_state=state,
            base=base,
            state_directory=before.state_directory if state_directory is None else state_directory,
        )
        await self._disk.run(self._write_all, [(frame, ())])
        self._unneeded = self._segments.unneeded()

    def free(self) -> None:
        """Start freeing obsolete segments in the background. This may queue behind a segment's preallocation."""
        numbers, self._unneeded = self._unneeded, ()
        if numbers:
            self._file_thread.begin(partial(self._segments.free, numbers), self._note_files)

    def _frames(self, entries: Sequence[Entry], state: HardState) -> Iterator[tuple[LogState, Sequence[Entry]]]:
        """Split the entries into writes, each of which leaves a valid log if it is the last to reach the disk.

        Each write carries the new term, so that no entry's term exceeds it, and caps the commit index at its last
        entry.
        """
        before = self._segments.state
        begins_at = size_bytes = 0
        for position, entry in enumerate(entries):
            if size_bytes >= BATCH_BYTES:
                yield _state_after(before, entries[position - 1].index, state), entries[begins_at:position]
                begins_at, size_bytes = position, 0
            size_bytes += entry.size_bytes()
        yield _state_after(before, entries[-1].index if entries else before.last_index, state), entries[begins_at:]

    def _write_all(self, frames: Sequence[tuple[LogState, Sequence[Entry]]]) -> None:
        """Write frames, and make them durable, on the disk thread."""
        self._segments.write_all(frames)
        self._note_durable()

    def _note_durable(self) -> None:
        self._segments.note_synced()
        self.watermark.advance(self._segments.write_number)

    def _start_preallocation(self) -> None:
        """Start preallocating the next segment, at most once per segment."""
        number = self._segments.number_without_successor
        if number > self._newest_filled_for and not self._is_closed:
            self._newest_filled_for = number
            self._file_thread.begin(self._segments.preallocate_segment, self._note_files)

    def _note_files(self, error: BaseException | None) -> None:
        # Ignore a full disk: the write that needs the segment tries to create it, and reports any error.
        if error is not None and not isinstance(error, DiskFull):
            self._failure = error

    def _refuse_after_failure(self) -> None:
        if self._failure is not None:
            raise self._failure


def _state_after(before: LogState, last_index: int, state: HardState) -> LogState:
    if state.commit > last_index:
        state = HardState(state.term, state.vote, last_index)
    return _new(LogState, (last_index, state, before.base, before.state_directory))
