"""The raft log on disk: entries, term and vote, in the segments of the directory `raft/`.

The order of everything here: write, fsync, and only then believe. The core's reads (`meteora.raft.log_reader`) come
from memory, and memory changes only after the disk has answered.

- However many entries come together, they cost one fsync.
- Nothing is read back unverified: each frame and entry by its checksum and place, the end of the log by the watermark.
- A write or fsync that failed is never tried again: the page cache may say that all is well when it is not. From then
  on every call to the disk raises that error.

The log begins after its base, the last entry that was cut off: what came up to there is in the state machine only.
`compact` moves the base up; `reset` puts it where an installed snapshot is. Either is one write, so a crash leaves the
log before it or after it; and with a `reset` goes the name of the directory that holds the snapshot's state, so log and
state change together. (`meteora.state.installation` tells the whole story.)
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
"""Entries that are applied stay in memory up to this, for followers that are a little behind."""


class RaftLog:
    """The log and the hard state of one node. Implements `meteora.raft.log_reader.LogReader`.

    Invariants, in memory and on disk alike: indexes have no gap; terms never fall along the log, nor does the last
    exceed that of the hard state; commit is not beyond the last index; what is committed is never overwritten.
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
        # First come, first served: a fetch gets in between two appends, and sees the log as the one before left it.
        self._mutex = Mutex()

    @classmethod
    def open(
        cls, path: Path, disk: DiskThread, applied_index: int = 0, cache_bytes: int = DEFAULT_CACHE_BYTES
    ) -> "RaftLog":
        """Open the log in the directory `path`, made if it isn't there; blocks. Writes will be done on `disk`.

        The entries above `applied_index` are loaded. Raises `Corruption` if what is there can't be believed, or ends
        below what was acknowledged or applied; `DiskFull` or `DiskFailure`.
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
        """Do what `open` says, with files that are open. Nothing is changed before all was found whole."""
        watermark = self._writer.watermark
        self._segments.load(watermark.number)
        self._load(applied_index, cache_bytes)
        self._segments.secure(watermark.number)
        watermark.advance(self._segments.write_number)

    @property
    def hard_state(self) -> HardState:
        """Term, vote and commit as they are on disk."""
        return self._hard_state

    def first_index(self) -> int:
        """The index of the oldest entry, or the one that would be, if the log is empty: 1 until the log is cut."""
        return self._terms.base_index + 1

    def last_index(self) -> int:
        """The index of the newest durable entry; first_index() - 1 in an empty log."""
        return self._terms.last_index

    def term(self, index: int) -> int:
        """The term at `index`, from first_index() - 1 to last_index().

        Raises `Compacted` below, `InvariantViolation` above.
        """
        if index < self._terms.base_index:
            raise Compacted(f"the term at {index} is compacted: the log begins at {self.first_index()}")
        return self._terms.term(index)

    def entries(self, low: int, high: int, max_bytes: int) -> Sequence[Entry] | None:
        """The entries low <= index < high, at most `max_bytes` of them but at least one; None if not in memory.

        Raises `Compacted` if low < first_index(), `InvariantViolation` if high > last_index() + 1.
        """
        self._check_range(low, high)
        if low < self._cache.first_index and low < high:
            return None
        return self._cache.entries(low, high, max_bytes)

    @property
    def written_bytes(self) -> int:
        """Bytes of the disk that writes have taken since the log was opened, also those that were given back."""
        return self._segments.written_bytes

    def release(self, applied_index: int) -> None:
        """Allow the entries up to `applied_index` to leave memory when the cache is full."""
        self._cache.release(applied_index)

    def read(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """As `fetch`, but blocks: for the replay before serving."""
        self._refuse_after_failure()
        self._check_range(low, high)
        return self._read(low, high, max_bytes)

    async def fetch(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """The entries low <= index < high from disk, at most `max_bytes` of them but at least one.

        The log may have been cut back since they were asked for: then those that are left, or none. Raises `Compacted`
        as `entries` does; `Corruption` or `DiskFailure`, and then ever after.
        """
        async with self._mutex:
            self._refuse_after_failure()
            high = min(high, self.last_index() + 1)
            if low >= high:
                return []
            self._check_range(low, high)
            return await self._disk.run(self._read, low, high, max_bytes)

    async def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        """Make `entries` the end of the log and `hard_state` (None: as it is) durable, together, with one fsync.

        Entries at and after the index of the first are replaced. Raises `InvariantViolation` if that would break an
        invariant of this class; `DiskFull` or `DiskFailure`, and from then on always. Cancelled on the way, it is a
        `DiskFailure`, too: what is on disk is not known.
        """
        async with self._mutex:
            self._refuse_after_failure()
            state = self._checked(entries, self._hard_state if hard_state is None else hard_state)
            if not entries and state == self._hard_state:
                return
            with self._failing_for_good():
                await self._writer.persist(entries, state)
            self._believe(entries, state)

    def begin_append(self, entries: Sequence[Entry], hard_state: HardState | None, ended: Ended) -> bool:
        """Begin what `append` does, without a task. `ended` is called when the entries are durable, or with the error.

        Return False, and do nothing, if nothing is new, or if the write has to wait for more than the fsync: then call
        `append`. Else the write is under way when this returns.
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

    # These two need no `_failing_for_good`: a context manager is slow, and each write comes through here.

    def _begin_persist(self, entries: Sequence[Entry], state: HardState, done: Ended) -> bool:
        try:
            return self._writer.begin_persist(entries, state, done)
        except BaseException as error:
            self._fail_for_good(error)
            raise

    def _end_append(
        self, entries: Sequence[Entry], state: HardState, ended: Ended, error: BaseException | None
    ) -> None:
        if error is None:
            try:
                self._believe(entries, state)
            except BaseException as failure:  # noqa: BLE001  whatever it is, who waits is told
                error = failure
        if error is not None:
            self._fail_for_good(error)
        self._mutex.release()
        ended(error)

    async def compact(self, index: int) -> None:
        """Cut off the entries up to `index`, durably: first_index() becomes index + 1, and term(index) stays known.

        Nothing happens if that much is cut off already. They must be released, and the caller knows that the state that
        they led to is durable: nothing brings them back. Raises `InvariantViolation` if they are not released;
        otherwise as `append`.
        """
        async with self._mutex:
            self._refuse_after_failure()
            if index <= self._terms.base_index:
                return
            released = min(self._cache.released_index, self.last_index())
            ensure(index <= released, f"can't compact at {index}: entries are only applied up to {released}")
            base = Base(index, self._terms.term(index))
            with self._failing_for_good():
                await self._writer.persist_base(base, True, self._hard_state, None)
            self._terms.compact(index)
            self._cache.compact(index)
        self._writer.free()

    async def reset(self, index: int, term: int, hard_state: HardState | None, state_directory: str) -> None:
        """Begin anew after (index, term), where the state in `state_directory` is; durably, and all at once.

        A log that has an entry of `term` at `index` keeps what follows it; any other is emptied. `hard_state` (None: as
        it is) comes with it, and commit is at least `index` from now on. Raises `InvariantViolation` if something
        committed would be lost; otherwise as `append`.
        """
        async with self._mutex:
            self._refuse_after_failure()
            base = Base(index, term)
            is_here = self._terms.base_index <= index <= self.last_index() and self._terms.term(index) == term
            state = self._checked_for_reset(base, is_here, self._hard_state if hard_state is None else hard_state)
            with self._failing_for_good():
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
    def _failing_for_good(self) -> Iterator[None]:
        """Let the log fail for good after any error on the way to the disk, a cancellation among them."""
        try:
            yield
        except BaseException as error:
            self._fail_for_good(error)
            raise

    def _fail_for_good(self, error: BaseException) -> None:
        self._failure = error if isinstance(error, StorageError) else _abandoned(self._path, error)

    def close(self) -> None:
        """Close the files, once what was begun has ended; blocks. Call it on the thread of the event loop."""
        self._writer.end_fsyncs()
        self._disk.call(self._close)

    def _close(self) -> None:
        self._writer.close()
        self._segments.close()
        if self._directory is not None:
            self._directory.close()
            self._directory = None

    # Before the disk: what may be asked.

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
        """The state to write with these entries; raises `InvariantViolation` unless both may be written."""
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
            ensure(first <= last_index + 1, "a gap: entry {} after {}", first, last_index)
            committed = max(old.commit, self._cache.released_index)
            ensure(first > committed, "entry {} can't be replaced: {} is committed", first, committed)
            self._ensure_a_run(entries, self._terms.term(first - 1), state.term)
            last_index = entries[-1].index
        # The core may learn of a commit before the entries are here; on disk the one never goes ahead of the other.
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

    def _ensure_a_run(self, entries: Sequence[Entry], term: int, newest_term: int) -> None:
        for index, entry in enumerate(entries, entries[0].index):
            ensure(entry.index == index, "entry {} where {} should be", entry.index, index)
            is_of_term = term <= entry.term <= newest_term
            ensure(is_of_term, "entry {}@{} must have a term between {} and {}", index, entry.term, term, newest_term)
            term = entry.term

    # From the disk.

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
        """The verified entries low <= index < high. Raises `Corruption` if one is missing or not what it should be."""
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
            raise self._corrupt(
                f"entry {entry.index}@{entry.term} is where {index}@{self._terms.term(index)} should be"
            )
        return entry

    def _corrupt(self, what: str) -> Corruption:
        return Corruption(f"{self._path}: {what}. {CORRUPTION_ADVICE}")

    # After the disk has answered.

    def _believe(self, entries: Sequence[Entry], state: HardState) -> None:
        self._hard_state = state
        if not entries:
            return
        self._terms.truncate(entries[0].index)
        self._cache.truncate(entries[0].index)
        for entry in entries:
            self._terms.append(entry.term)
            self._cache.append(entry)

    # At the opening.

    def _load(self, applied_index: int, cache_bytes: int) -> None:
        last_index, self._hard_state, base, _ = self._segments.state
        places = self._segments.places
        first_index = max(places.first_index, base.index + 1)
        if places.last_index + 1 - first_index != last_index - base.index:
            raise self._corrupt(
                f"the log has the entries {first_index} to {places.last_index}, and should have {base.index + 1} to "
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
    """Return which directory holds the state that the log in `path` continues; None: the first one.

    Blocks, and changes nothing. Raises `Corruption`, `DiskFull` or `DiskFailure`.
    """
    if not has_segments(path):
        return None
    try:
        return read_last_state(SegmentFolder(path, read_only=True)).state_directory or None
    except Malformed as error:
        raise Corruption(f"{path}: {error}. {CORRUPTION_ADVICE}") from error


def _runs_after(base: Base, runs: Sequence[tuple[int, int]]) -> Sequence[tuple[int, int]]:
    """The terms of the entries after the base, each with its first index. That of the base itself is left out."""
    first_index = base.index + 1
    begun_before = [term for term, index in runs if index <= first_index]
    later = [run for run in runs if run[1] > first_index]
    return [(term, first_index) for term in begun_before[-1:] if term != base.term] + later


def _abandoned(path: Path, cause: BaseException) -> DiskFailure:
    return DiskFailure(
        f"{path}: an append was abandoned ({cause!r}): the on-disk state is unknown until the log is reopened."
    )
