"""The writes of a raft log to its segments.

Invariants:

- Every prefix of the writes is a valid log: a crash at any instant leaves one.
- The watermark has the number of the last write that is known to be durable.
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
"""One write ends with the entry that reaches this. The event loop writes less than that itself."""


_new: Final = tuple.__new__
"""Makes a named tuple of all its fields, in a quarter of the time that its class takes."""


class LogWriter:
    """Writes one raft log, and makes it durable."""

    def __init__(
        self, segments: Segments, disk: DiskThread, file_thread: DiskThread, fsyncs: Fsyncs, watermark: Watermark
    ) -> None:
        """`disk` does long writes, `file_thread` makes and removes files beside them."""
        self._segments = segments
        self._disk = disk
        self._file_thread = file_thread
        self._fsyncs = fsyncs
        self.watermark = watermark
        self._newest_filled_for = 0
        """The last segment that was given a successor ahead."""
        self._unneeded: Sequence[int] = ()
        """Segments that the last cut has left behind."""
        self._failure: BaseException | None = None
        """Failure to change the files of the log. The next write raises it."""
        self._is_closed = False

    @property
    def write_number(self) -> int:
        """Number of the latest write."""
        return self._segments.write_number

    def end_fsyncs(self) -> None:
        """Wait for the fsync under way. Call it on the thread of the event loop, and `close` after it."""
        self._is_closed = True
        self._fsyncs.close()

    def close(self) -> None:
        """Let go of the watermark and the thread; the segments belong to the log."""
        self._segments.stop_filling()
        self._file_thread.close()
        self.watermark.close()

    async def persist(self, entries: Sequence[Entry], state: HardState) -> None:
        """Make `entries` the end of the log, and `state` its hard state; durably, with one fsync for each segment."""
        self._refuse_after_failure()
        await self._disk.run(self._write_all, list(self._frames(entries, state)))
        self._make_ahead()

    def begin_persist(self, entries: Sequence[Entry], state: HardState, done: Ended) -> bool:
        """Begin what `persist` does, for entries of one write; `done` is called at the end.

        Return False, and do nothing, if a segment has to be made first.
        """
        self._refuse_after_failure()
        before = self._segments.state
        frame = _state_after(before, entries[-1].index if entries else before.last_index, state)
        return not self._segments.write(frame, entries, partial(self._fsyncs.begin, partial(self._end_persist, done)))

    def _end_persist(self, done: Ended, error: BaseException | None) -> None:
        if self._is_closed:
            # The watermark's descriptor may be another file's.
            return
        if error is None:
            try:
                self._note_durable()
            except StorageError as failure:
                error = failure
        done(error)
        self._make_ahead()

    async def persist_base(self, base: Base, is_here: bool, state: HardState, state_directory: str | None) -> None:
        """Make `base` the base, with `state`, durably. If `base` is in the log, the entries after it stay."""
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
        """Begin to give back the disk space of what was cut off. It may have to wait until a segment is filled."""
        numbers, self._unneeded = self._unneeded, ()
        if numbers:
            self._file_thread.begin(partial(self._segments.free, numbers), self._note_files)

    def _frames(self, entries: Sequence[Entry], state: HardState) -> Iterator[tuple[LogState, Sequence[Entry]]]:
        """Return the writes, in order, such that each leaves a valid log, should it be the last that the disk sees.

        Each carries the new term, without which its entries would be from the future, and only as much of the commit
        as it has entries for.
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

    def _make_ahead(self) -> None:
        """Have the next segment filled in time, once for each segment."""
        number = self._segments.number_without_successor
        if number > self._newest_filled_for and not self._is_closed:
            self._newest_filled_for = number
            self._file_thread.begin(self._segments.make_ahead, self._note_files)

    def _note_files(self, error: BaseException | None) -> None:
        # On a full disk, the write that needs a segment makes one, and has the error itself.
        if error is not None and not isinstance(error, DiskFull):
            self._failure = error

    def _refuse_after_failure(self) -> None:
        if self._failure is not None:
            raise self._failure


def _state_after(before: LogState, last_index: int, state: HardState) -> LogState:
    if state.commit > last_index:
        state = HardState(state.term, state.vote, last_index)
    return _new(LogState, (last_index, state, before.base, before.state_directory))
