"""The on-disk Raft log: entries, term and vote, stored in segments in the directory `raft/`.

Every change is written, then fsynced, and only then applied in memory. The Raft core reads from memory
(`meteora.raft.log_reader`), so it sees only durable data.

- A batch of entries that fits in the current segment costs one fsync or synchronous write.
- Every entry read from disk is verified by checksum and position. Opening also verifies the frame checksums, and checks
  the end of the log against the watermark.
- A write or fsync is not retried after a disk fault, because the retry may falsely report success. Later disk reads and
  writes raise the same error.

The log starts after its base, the last compacted entry. The state machine holds the effects of earlier entries.
`compact` advances the base, and `reset` moves it to an installed snapshot. Each is a single write, and so is atomic
across crashes. A `reset` also records the snapshot's state directory, so the log and the state switch together. See
`meteora.state.installation` for details.
"""

import secrets
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from meteora.durable_files import make_directory
from meteora.errors import Corruption, DiskFailure, StorageError
from meteora.raft.entry import Entry, decode_entry, entries_bytes, entry_bytes
from meteora.raft.errors import Compacted, CorruptEntry, InvariantViolation, ensure
from meteora.raft.message import HardState
from meteora.storage.disk_errors import disk_errors
from meteora.storage.disk_thread import DiskThread
from meteora.storage.entry_cache import EntryCache
from meteora.storage.fsyncs import Ended, Fsyncs, aio_for
from meteora.storage.log_frames import Base, Malformed
from meteora.storage.log_writer import BATCH_BYTES, LogWriter
from meteora.storage.mutex import Mutex
from meteora.storage.open_directory import OpenDirectory
from meteora.storage.rocks import CORRUPTION_ADVICE
from meteora.storage.segment_files import SegmentFolder, has_segments
from meteora.storage.segments import Segments, read_last_state
from meteora.storage.term_runs import TermRuns
from meteora.storage.watermark import Watermark

DEFAULT_CACHE_BYTES: Final = 32 * 1024 * 1024
"""Cache size in bytes up to which applied entries stay in memory, for followers that lag slightly."""


class RaftLog:
    """The log and the hard state of one node. Implements `meteora.raft.log_reader.LogReader`.

    Invariants, both in memory and on disk: indexes are contiguous; entry terms never decrease or exceed the hard
    state's term; the commit index never exceeds the last index; committed entries are never overwritten.
    """

    def __init__(self, path: Path, disk: DiskThread, segments: Segments, writer: LogWriter) -> None:
        """Use `open`."""
        self._path = path
        self._disk = disk
        self._segments = segments
        self._writer = writer
        self._hard_state = HardState()
        self._terms = TermRuns()
        self._cache = EntryCache(0, 0, 0)
        self._failure: StorageError | None = None
        self._directory: OpenDirectory | None = None
        # The mutex is FIFO, so a fetch runs between two appends and sees the result of the first.
        self._mutex = Mutex()

    @classmethod
    def open(
        cls, path: Path, disk: DiskThread, applied_index: int = 0, cache_bytes: int = DEFAULT_CACHE_BYTES
    ) -> "RaftLog":
        """Open or create the log in the directory `path`. This call blocks. Later blocking I/O runs on `disk`.

        Loads the entries above `applied_index`. Raises `Corruption` if the log is invalid or lacks acknowledged or
        applied entries. May also raise `DiskFull` or `DiskFailure`.
        """
        with ExitStack() as parts:
            with disk_errors(path):
                make_directory(path)
                directory = OpenDirectory(path)
            parts.callback(directory.close)
            path = directory.path
            watermark = Watermark(path / "watermark")
            parts.callback(watermark.close)
            segments = Segments(SegmentFolder(path), opening=secrets.randbits(32))
            parts.callback(segments.close)
            file_thread = DiskThread("raft log files")
            parts.callback(file_thread.close)
            fsyncs = Fsyncs(disk, aio_for(path / "watermark"))
            parts.callback(fsyncs.close)
            log = cls(path, disk, segments, LogWriter(segments, disk, file_thread, fsyncs, watermark))
            log.load(applied_index, cache_bytes)
            log._directory = directory
            parts.pop_all()
        return log

    def load(self, applied_index: int, cache_bytes: int) -> None:
        """Load the log from open files, as described in `open`. Nothing is modified until verification passes."""
        watermark = self._writer.watermark
        self._segments.load(watermark.number)
        self._load(applied_index, cache_bytes)
        self._segments.secure(watermark.number)
        watermark.advance(self._segments.write_number)

    @property
    def hard_state(self) -> HardState:
        """The persisted term, vote and commit index."""
        return self._hard_state

    def first_index(self) -> int:
        """Return the index after the last compacted entry, even if the log is empty. This is 1 for a new log."""
        return self._terms.base_index + 1

    def last_index(self) -> int:
        """Return the index of the newest durable entry, or first_index() - 1 if the log is empty."""
        return self._terms.last_index

    def term(self, index: int) -> int:
        """Return the term at `index`, which may range from first_index() - 1 to last_index().

        Raises `Compacted` below that range, and `InvariantViolation` above it.
        """
        if index < self._terms.base_index:
            raise Compacted(f"the term at {index} is compacted: the log begins at {self.first_index()}")
        return self._terms.term(index)

    def entries(self, low: int, high: int, max_bytes: int) -> Sequence[Entry] | None:
        """Return the entries in [low, high), up to `max_bytes`, or None if they aren't all cached.

        The first entry may exceed `max_bytes`. Raises `Compacted` if low < first_index(), and `InvariantViolation` if
        high > last_index() + 1.
        """
        self._check_range(low, high)
        if low < self._cache.first_index and low < high:
            return None
        return self._cache.entries(low, high, max_bytes)

    @property
    def written_bytes(self) -> int:
        """Bytes of frames written since the log was opened, including padding and frames freed since."""
        return self._segments.written_bytes

    def release(self, applied_index: int) -> None:
        """Allow the entries up to `applied_index` to be evicted when the cache is full."""
        self._cache.release(applied_index)

    def read(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Read the entries in [low, high) from disk. The first may exceed `max_bytes`. This call blocks."""
        self._refuse_after_failure()
        self._check_range(low, high)
        return self._read(low, high, max_bytes)

    async def fetch(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Read the entries in [low, high) from disk, up to `max_bytes` but at least one.

        If the log was truncated since the request, return the remaining entries, possibly none. Raises `Compacted` like
        `entries`. After `Corruption` or `DiskFailure`, every later call raises the same error.
        """
        async with self._mutex:
            self._refuse_after_failure()
            high = min(high, self.last_index() + 1)
            if low >= high:
                return []
            self._check_range(low, high)
            return await self._disk.run(self._read, low, high, max_bytes)

    async def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        """Persist `entries` as the log's tail, together with `hard_state` (None leaves it unchanged).

        Existing entries from the first new index onward are replaced. Raises `InvariantViolation` if that would break a
        class invariant. `DiskFull` and `DiskFailure` are permanent. After a cancellation during the write, later calls
        raise `DiskFailure`, because the on-disk state is unknown.
        """
        async with self._mutex:
            self._refuse_after_failure()
            state = self._checked(entries, self._hard_state if hard_state is None else hard_state)
            if not entries and state == self._hard_state:
                return
            with self._failing_permanently():
                await self._writer.persist(entries, state)
            self._update_memory(entries, state)

    def begin_append(self, entries: Sequence[Entry], hard_state: HardState | None, ended: Ended) -> bool:
        """Start an append without a task. `ended` is called once the entries are durable, or with the error.

        Return True if the write is in flight. Return False without writing if nothing has changed, the log is busy or
        has failed, the entries reach `BATCH_BYTES`, or a segment must be created first. The caller must then use
        `append`.
        """
        size_bytes = entries_bytes(entries)
        if self._failure is not None or size_bytes >= BATCH_BYTES or not self._mutex.try_take():
            return False
        has_begun = False
        try:
            state = self._checked(entries, self._hard_state if hard_state is None else hard_state)
            if entries or state != self._hard_state:
                has_begun = self._begin_persist(entries, state, partial(self._end_append, entries, state, ended))
        finally:
            if not has_begun:
                self._mutex.release()
        return has_begun

    # These two methods avoid `_failing_permanently`, because a context manager is too slow for the hot path.

    def _begin_persist(self, entries: Sequence[Entry], state: HardState, done: Ended) -> bool:
        try:
            return self._writer.begin_persist(entries, state, done)
        except BaseException as error:
            self._fail_permanently(error)
            raise

    def _end_append(
        self, entries: Sequence[Entry], state: HardState, ended: Ended, error: BaseException | None
    ) -> None:
        if error is None:
            try:
                self._update_memory(entries, state)
            except BaseException as failure:  # noqa: BLE001  passed to the callback
                error = failure
        if error is not None:
            self._fail_permanently(error)
        self._mutex.release()
        ended(error)

    async def compact(self, index: int) -> None:
        """Durably discard the entries up to `index`. first_index() becomes index + 1; term(index) stays known.

        Does nothing if they are already compacted. This is irreversible, so the caller must ensure that the state they
        produced is durable. Raises `InvariantViolation` unless `release` has marked them as applied. Other errors are
        as for `append`.
        """
        async with self._mutex:
            self._refuse_after_failure()
            if index <= self._terms.base_index:
                return
            released = min(self._cache.released_index, self.last_index())
            ensure(index <= released, f"can't compact at {index}: entries are only applied up to {released}")
            base = Base(index, self._terms.term(index))
            with self._failing_permanently():
                await self._writer.persist_base(base, True, self._hard_state, None)
            self._terms.compact(index)
            self._cache.compact(index)
        self._writer.free()

    async def reset(self, index: int, term: int, hard_state: HardState | None, state_directory: str) -> None:
        """Atomically and durably restart the log after (index, term), the snapshot in `state_directory`.

        If the log has an entry with `term` at `index`, later entries are kept. Otherwise the log is emptied. The same
        write stores the term and vote of `hard_state`, if given, and raises the commit index to at least `index`.
        Raises `InvariantViolation` if committed entries would be lost. Other errors are as for `append`.
        """
        async with self._mutex:
            self._refuse_after_failure()
            base = Base(index, term)
            is_here = self._terms.base_index <= index <= self.last_index() and self._terms.term(index) == term
            state = self._checked_for_reset(base, is_here, self._hard_state if hard_state is None else hard_state)
            with self._failing_permanently():
                await self._writer.persist_base(base, is_here, state, state_directory)
            self._hard_state = state
            if is_here:
                self._terms.compact(index)
                self._cache.release(index)
                self._cache.compact(index)
            else:
                self._terms = TermRuns((), index, index, term)
                self._cache = EntryCache(self._cache.limit_bytes, index, index)
        self._writer.free()

    @contextmanager
    def _failing_permanently(self) -> Iterator[None]:
        """Mark the log as permanently failed if the enclosed write raises or is cancelled."""
        try:
            yield
        except BaseException as error:
            self._fail_permanently(error)
            raise

    def _fail_permanently(self, error: BaseException) -> None:
        self._failure = error if isinstance(error, StorageError) else _abandoned(self._path, error)

    def close(self) -> None:
        """Block until the operations in flight finish, then close the files. Call this on the event loop's thread."""
        self._writer.end_fsyncs()
        self._disk.call(self._close)

    def _close(self) -> None:
        self._writer.close()
        self._segments.close()
        if self._directory is not None:
            self._directory.close()
            self._directory = None

    # Precondition checks.

    def _refuse_after_failure(self) -> None:
        if self._failure is not None:
            raise self._failure

    def _check_range(self, low: int, high: int) -> None:
        if low <= self._terms.base_index:
            raise Compacted(f"entry {low} is compacted: the log begins at {self.first_index()}")
        last_index = self._terms.last_index
        ensure(
            high <= last_index + 1, "entries {} to {} were requested, but the log ends at {}", low, high - 1, last_index
        )

    def _checked(self, entries: Sequence[Entry], state: HardState) -> HardState:
        """Validate an append, and return the hard state to write with it. Raises `InvariantViolation`."""
        old = self._hard_state
        last_index = self._terms.last_index
        ensure(state.term >= old.term, "the term decreases from {} to {}", old.term, state.term)
        ensure(
            state.term > old.term or old.vote in (0, state.vote),
            "a second vote in term {}: for {} after {}",
            old.term,
            state.vote,
            old.vote,
        )
        if entries:
            first = entries[0].index
            ensure(first <= last_index + 1, "log gap: entry {} after {}", first, last_index)
            committed = max(old.commit, self._cache.released_index)
            ensure(first > committed, "entry {} can't be replaced: {} is committed", first, committed)
            self._ensure_contiguous(entries, self._terms.term(first - 1), state.term)
            last_index = entries[-1].index
        # The core may learn of a commit before the entries are stored. On disk, commit never exceeds the last index.
        commit = max(old.commit, min(state.commit, last_index))
        return state if commit == state.commit else HardState(state.term, state.vote, commit)

    def _checked_for_reset(self, base: Base, is_here: bool, state: HardState) -> HardState:
        committed = max(self._hard_state.commit, self._cache.released_index)
        ensure(
            is_here or base.index > committed,
            f"a snapshot at {base.index} can't replace entries committed up to {committed}",
        )
        state = self._checked((), state._replace(commit=self._hard_state.commit))
        ensure(base.term <= state.term, f"snapshot term {base.term} exceeds the current term {state.term}")
        return state._replace(commit=max(state.commit, base.index))

    def _ensure_contiguous(self, entries: Sequence[Entry], term: int, newest_term: int) -> None:
        for index, entry in enumerate(entries, entries[0].index):
            ensure(entry.index == index, "got entry {}, expected {}", entry.index, index)
            is_of_term = term <= entry.term <= newest_term
            ensure(is_of_term, "entry {}@{} must have a term between {} and {}", index, entry.term, term, newest_term)
            term = entry.term

    # Disk reads.

    def _read(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        taken: list[Entry] = []
        size_bytes = 0
        try:
            for entry in self._scan(low, high):
                size_bytes += entry_bytes(entry)
                if size_bytes > max_bytes and taken:
                    break
                taken.append(entry)
        except StorageError as error:
            self._failure = error
            raise
        return taken

    def _scan(self, low: int, high: int) -> Iterator[Entry]:
        """Yield the verified entries in [low, high). Raises `Corruption` if one is missing or invalid."""
        index = low
        try:
            for found, encoded in self._segments.read(low, high):
                ensure(found == index, f"entry {index} is missing")
                yield self._verified(index, encoded)
                index += 1
        except (Malformed, InvariantViolation) as error:
            raise self._corrupt(f"entry {index}: {error}") from error
        if index < high:
            raise self._corrupt(f"entry {index} is missing")

    def _verified(self, index: int, encoded: bytes) -> Entry:
        try:
            entry = decode_entry(encoded)
        except CorruptEntry as error:
            raise self._corrupt(f"entry {index}: {error}") from error
        if entry.index != index or entry.term != self._terms.term(index):
            raise self._corrupt(f"found entry {entry.index}@{entry.term}, expected {index}@{self._terms.term(index)}")
        return entry

    def _corrupt(self, what: str) -> Corruption:
        return Corruption(f"{self._path}: {what}. {CORRUPTION_ADVICE}")

    # In-memory updates after a durable write.

    def _update_memory(self, entries: Sequence[Entry], state: HardState) -> None:
        self._hard_state = state
        if not entries:
            return
        self._terms.truncate(entries[0].index)
        self._cache.truncate(entries[0].index)
        for entry in entries:
            self._terms.append(entry.term)
            self._cache.append(entry)

    # Loading.

    def _load(self, applied_index: int, cache_bytes: int) -> None:
        last_index, self._hard_state, base, _ = self._segments.state
        places = self._segments.places
        first_index = max(places.first_index, base.index + 1)
        if places.last_index + 1 - first_index != last_index - base.index:
            raise self._corrupt(
                f"the log has entries {first_index} to {places.last_index}, but should have {base.index + 1} to "
                f"{last_index}"
            )
        try:
            self._terms = TermRuns(_runs_after(base, self._segments.term_runs), last_index, *base)
        except InvariantViolation as error:
            raise self._corrupt(str(error)) from error
        self._verify_ends(last_index, applied_index)
        self._cache = EntryCache(cache_bytes, min(applied_index, last_index), applied_index)
        for entry in self._scan(applied_index + 1, last_index + 1):
            self._cache.append(entry)

    def _verify_ends(self, last_index: int, applied_index: int) -> None:
        state = self._hard_state
        if applied_index > last_index or state.commit > last_index:
            raise self._corrupt(
                f"the log ends at {last_index}, but {state.commit} was committed and {applied_index} applied"
            )
        first_index = self.first_index()
        if applied_index < first_index - 1:
            raise self._corrupt(f"the log begins at {first_index}, but only {applied_index} entries were applied")
        if self._terms.term(last_index) > state.term:
            raise self._corrupt(
                f"the log ends in term {self._terms.term(last_index)}, but the current term is {state.term}"
            )


def read_state_directory(path: Path) -> str | None:
    """Return the name of the state directory recorded in the log at `path`, or None for the initial `kv`.

    This call blocks, and changes nothing. Raises `Corruption`, `DiskFull` or `DiskFailure`.
    """
    if not has_segments(path):
        return None
    try:
        return read_last_state(SegmentFolder(path, read_only=True)).state_directory or None
    except Malformed as error:
        raise Corruption(f"{path}: {error}. {CORRUPTION_ADVICE}") from error


def _runs_after(base: Base, runs: Sequence[tuple[int, int]]) -> Sequence[tuple[int, int]]:
    """Return (term, first index) for each term after the base, excluding the base's own term."""
    first_index = base.index + 1
    begun_before = [term for term, index in runs if index <= first_index]
    later = [run for run in runs if run[1] > first_index]
    return [(term, first_index) for term in begun_before[-1:] if term != base.term] + later


def _abandoned(path: Path, cause: BaseException) -> DiskFailure:
    return DiskFailure(
        f"{path}: a write was abandoned ({cause!r}): the on-disk state is unknown until the log is reopened."
    )
