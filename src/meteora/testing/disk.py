"""The disk of a simulated node: its latency, its failures, and the data that survives a crash.

Each rule models behaviour that a real disk may show:

- A power loss keeps any subset of the log blocks written since the last sync (`BlockFolder`). The log must then match
  its state before these writes or after one of them.
- A power loss may undo a rename until its directory is fsynced (`BlockFolder`, `Renames`).
- A sync may be slow or fail. After a failure, the contents are unknown until the next start, and a further log write
  violates an invariant (`meteora.testing.invariants`).
- A full disk rejects log writes, snapshot writes and flushes, but keeps its data.
- A read may return a flipped bit.
- The state machine's database has no write-ahead log: a crash reverts it to some batch at or after its last flush.
- Snapshots are real files in a temporary directory. A crash may truncate or corrupt them, so they must be verified.
- The power may fail, or the process may die, at any disk step, even inside a function. The crash then starts from the
  disk's state at that step, regardless of the function's cleanup code.

The models in `meteora.testing.databases` read and write this disk.
"""

import asyncio
import shutil
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, NoReturn, TypeVar, TypeVarTuple

from meteora.errors import DiskFailure, DiskFull, StorageError
from meteora.raft.entry import Entry, decode_entry
from meteora.raft.message import HardState
from meteora.state.installation import INCOMING, OUTGOING
from meteora.state.records import APPLIED_KEY, decode_position
from meteora.storage.directory_lock import DirectoryLock
from meteora.storage.disk_thread import DiskThread
from meteora.storage.layout import FLAT
from meteora.storage.log_frames import Base, LogState
from meteora.storage.segments import Segments
from meteora.storage.snapshot_files import make_empty
from meteora.testing.log_files import BlockFile, BlockFolder, Hooks
from meteora.testing.renames import Renames

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

PairOrKey = tuple[bytes, bytes | None]
"""A key and its new value, or None for a deletion."""

FIRST_STATE = "kv"
"""The name of a node's initial state directory."""

USUAL_SYNC_SECONDS = 0.002

POWER_LOSS_RATE = 0.7
"""Fraction of crashes that are power losses. Other crashes kill only the process, so unsynced log writes survive."""


class PowerLost(BaseException):
    """A simulated power loss, which interrupts the current operation."""


class NoLock(DirectoryLock):
    """A stub for the directory lock, because a killed simulated process would never release a real lock."""

    def __init__(self, name: Path) -> None:
        self.name = self.root = self.path = self._absolute_name = name
        self.layout = FLAT
        self.is_pinned = True

    def close(self) -> None:
        """Do nothing: no lock is held."""

    def _is_in(self, directory: Path) -> bool:  # noqa: ARG002  no directory moves
        return True


class LogWrite(NamedTuple):
    """A log write that is not synced yet."""

    entries: Sequence[Entry]
    """The new entries, which replace all existing entries from their first index on."""
    state: LogState


@dataclass(slots=True)
class StateFiles:
    """One database of a state machine."""

    pairs: dict[bytes, bytes] = field(default_factory=dict)
    """The durable pairs."""
    unflushed: list[tuple[PairOrKey, ...]] = field(default_factory=list)
    """The batches that are written but not yet durable."""
    dead_bytes: int = 0
    """Bytes of flushed pairs that were overwritten or deleted. They use space until a compaction."""

    def keep(self, count: int) -> None:
        """Make the first `count` unflushed batches durable."""
        for batch in self.unflushed[:count]:
            self.dead_bytes += sum(len(key) + len(self.pairs[key]) for key in dict(batch) if key in self.pairs)
            apply_batch(batch, self.pairs)
        del self.unflushed[:count]


class Disk:
    """A node's persistent data. It outlives processes, and only one process uses it at a time."""

    def __init__(self, random: Random, root: Path) -> None:
        """Create an empty disk that keeps its real files in `root`."""
        self._random = random
        self.root = root
        make_empty(root)
        step = partial(self.step, of_snapshot=False)
        self.log_files = BlockFolder(
            root / "raft", Hooks(self._before_change, step, self._before_write, self._before_sync, self._synced)
        )
        self.renames = Renames(step)
        """The renames of real files below `root`."""
        self.watermark = 0
        """The log's watermark as the process sees it."""
        self.log_state = LogState()
        """The log state as of the last sync."""
        self.entries: list[Entry] = []
        """The synced entries after the log's base."""
        self.unsynced: list[LogWrite] = []
        self.damage = ""
        """A description of why the log is invalid after a power loss; empty if it is valid."""
        self.states: dict[str, StateFiles] = {}
        """The state machine's databases, by directory."""
        self.sync_seconds = USUAL_SYNC_SECONDS
        self.fails_next_sync = False
        self.fails_next_flush = False
        self.corrupts_next_read = False
        self.corrupts_next_get = False
        self.is_full = False
        self.has_failed = False
        """Whether a log sync or write has failed since the current process started."""
        self.has_corrupted_read = False
        """Whether the current process has read an entry with injected corruption."""
        self._working: dict[asyncio.Future[None], None] = {}
        self.power_lost: Callable[[], None] = lambda: None
        """Callback for a power loss during a disk operation."""
        self.steps = 0
        """Number of disk steps so far. A step is a possible crash point around an fsync, flush or file change."""
        self._steps_left = 0
        """Steps until the scheduled power loss; 0 if none is scheduled."""
        self._counts_snapshots_only = False
        self._files_at_loss: dict[Path, bytes | None] | None = None
        """The contents of `root` at the power loss (see `_files_below`); None while the power is on."""

    def copy_from(self, other: "Disk") -> None:
        """Copy another disk to this empty disk, including unsynced log writes but not unflushed batches."""
        shutil.copytree(other.root, self.root, dirs_exist_ok=True)
        self.log_files.copy_from(other.log_files)
        self.log_state, self.entries = read_log(self.log_files)
        self.watermark = other.watermark
        self.states = {
            name: StateFiles(dict(files.pairs), [], files.dead_bytes) for name, files in other.states.items()
        }

    # Power

    def lose_power_after(self, steps: int, *, snapshot_steps_only: bool) -> None:
        """Schedule a power loss in `steps` disk steps, optionally counting only snapshot steps. 0 cancels it."""
        self._steps_left, self._counts_snapshots_only = steps, snapshot_steps_only

    def step(self, *, of_snapshot: bool = True) -> None:
        """Mark a possible crash point between durable changes. Raises `PowerLost` if a power loss is due."""
        self.steps += 1
        if self._files_at_loss is not None:
            raise PowerLost
        if self._steps_left and (of_snapshot or not self._counts_snapshots_only):
            self._steps_left -= 1
            if not self._steps_left:
                self._files_at_loss = _files_below(self.root)
                raise PowerLost

    async def guarded(self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Call the function. If the power fails during the call, run `power_lost` and never return."""
        try:
            return function(*arguments)
        except PowerLost:
            self.power_lost()
            return await _forever()

    # Time

    async def work(self, share: float = 1.0) -> None:
        """Sleep for a random sync latency, scaled by `share`."""
        loop = asyncio.get_running_loop()
        done: asyncio.Future[None] = loop.create_future()
        self._working[done] = None
        loop.call_later(self._random.expovariate(1 / self.sync_seconds) * share, _finish, done)
        await done
        self._working.pop(done, None)

    def change_speed(self, sync_seconds: float) -> None:
        """Set the mean sync latency, and complete all syncs in progress."""
        self.sync_seconds = sync_seconds
        for done in self._working:
            _finish(done)

    # The log

    def _before_change(self) -> None:
        self.step(of_snapshot=False)
        if self.is_full:
            raise DiskFull("simulated: no space left")

    def _before_write(self) -> None:
        if self._files_at_loss is not None:
            raise PowerLost
        if self.is_full:
            self.has_failed = True
            raise DiskFull("simulated: no space left")

    def _before_sync(self, file: BlockFile) -> None:
        """Raise `DiskFailure` if a sync failure is scheduled.

        The kernel then marks the unwritten pages as clean, so the next sync would report no error.
        """
        self.step(of_snapshot=self._is_being_cut)
        if self.fails_next_sync:
            self.fails_next_sync = False
            self.has_failed = True
            file.keep_some(self._random)
            raise DiskFailure("simulated: fsync failed")

    def _synced(self) -> None:
        is_cut = self._is_being_cut
        if not self.has_failed:
            self.settle()
        self.step(of_snapshot=is_cut)

    @property
    def _is_being_cut(self) -> bool:
        return any(write.state.base != self.log_state.base for write in self.unsynced)

    def settle(self) -> None:
        """Mark all log writes as durable."""
        for write in self.unsynced:
            self.entries = after(self.entries, write)
            self.log_state = write.state
        self.unsynced.clear()

    @property
    def base(self) -> Base:
        """The position of the last entry that was compacted from the log."""
        return self.log_state.base

    @property
    def hard_state(self) -> HardState:
        """The term, vote and commit index as of the last sync."""
        return self.log_state.hard_state

    @property
    def state_directory(self) -> str:
        """The name of the state directory that the synced log refers to."""
        return self.log_state.state_directory or FIRST_STATE

    @property
    def last_index(self) -> int:
        """The index of the last synced entry."""
        return self.base.index + len(self.entries)

    def read_entry(self, encoded: bytes) -> bytes:
        """Return an encoded entry, with one bit flipped if a corrupt read is scheduled."""
        if not self.corrupts_next_read:
            return encoded
        self.corrupts_next_read = False
        self.has_corrupted_read = True
        flipped = bytearray(encoded)
        flipped[self._random.randrange(len(encoded))] ^= 1 << self._random.randrange(8)
        return bytes(flipped)

    def term(self, index: int) -> int:
        """Return the term at `index`, which must be between the base and the last index."""
        return self.entries[index - 1 - self.base.index].term if index > self.base.index else self.base.term

    def holds(self, index: int, term: int) -> bool:
        """Return whether the entry (index, term) is durable. Before the log's base, any term matches."""
        if index <= self.base.index:
            return index < self.base.index or term == self.base.term
        return index <= self.last_index and self.entries[index - 1 - self.base.index].term == term

    # The state machine's databases

    def open_state(self, path: Path) -> StateFiles:
        """Return the database in the directory `path`, creating it if needed. Raises `DiskFull`."""
        if not path.is_dir():
            self.write_file()
            path.mkdir()
            self.states[path.name] = StateFiles()
            self.step()
        return self.states[path.name]

    def durable_position(self, name: str) -> tuple[int, int]:
        """Return the durable applied index and term of the state in the directory `name`."""
        files = self.states.get(name)
        return (0, 0) if files is None else decode_position(self.root / name, files.pairs.get(APPLIED_KEY))

    def flush(self, files: StateFiles) -> None:
        """Make a whole database durable. Raises `DiskFull`, or `DiskFailure` if a failure is scheduled."""
        self.step(of_snapshot=False)
        if self.is_full:
            raise DiskFull("simulated: no space left")
        self.fail_flush_if_due()
        files.keep(len(files.unflushed))

    def fail_flush_if_due(self) -> None:
        """Raise `DiskFailure` if a flush failure is scheduled."""
        if self.fails_next_flush:
            self.fails_next_flush = False
            raise DiskFailure("simulated: a flush failed")

    def write_file(self) -> None:
        """Take the disk step that precedes a snapshot file write or a new database. Raises `DiskFull`."""
        self.step()
        if self.is_full:
            raise DiskFull("simulated: no space left")

    # Crashes

    def crash(self) -> None:
        """Simulate a process crash or a power loss, keeping a random part of the data that is not durable."""
        if self._files_at_loss is not None:
            _restore(self.root, self._files_at_loss)
            self._files_at_loss = None
        if self._random.random() < POWER_LOSS_RATE:
            self.renames.lose_power(self._random)
            self._lose_log()
        self._steps_left = 0
        for files in self.states.values():
            # RocksDB may have flushed automatically after any batch.
            files.keep(self._random.choice([0, 0, self._random.randint(0, len(files.unflushed))]))
            files.unflushed.clear()
        if self._random.random() < 0.5:
            self.corrupt_snapshots()
        self.has_failed = self.has_corrupted_read = False
        self._working.clear()

    @property
    def has_snapshot(self) -> bool:
        """Whether the disk has a directory for an incoming or outgoing snapshot."""
        return any((self.root / name).is_dir() for name in (INCOMING, OUTGOING))

    def corrupt_snapshots(self) -> None:
        """Truncate or corrupt a random subset of the snapshot files."""
        for name in (INCOMING, OUTGOING):
            for path in sorted((self.root / name).glob("*")):
                if self._random.random() < 0.5:
                    self._corrupt_file(path)

    def _corrupt_file(self, path: Path) -> None:
        content = bytearray(path.read_bytes())
        if content and self._random.random() < 0.5:
            content[self._random.randrange(len(content))] ^= 1 << self._random.randrange(8)
        else:
            del content[self._random.randint(0, len(content)) :]
        path.write_bytes(content)

    def mend(self) -> None:
        """Cancel scheduled faults, end a disk-full condition, and restore the normal latency."""
        self.fails_next_sync = self.fails_next_flush = self.is_full = False
        self.corrupts_next_read = self.corrupts_next_get = False
        self._steps_left = 0
        self.change_speed(USUAL_SYNC_SECONDS)

    def _lose_log(self) -> None:
        """Drop random unsynced log blocks, and set `damage` if the remaining log is invalid."""
        self.log_files.lose_power(self._random)
        self.watermark = self._random.randint(0, self.watermark)
        possible = [(self.log_state, self.entries)]
        for write in self.unsynced:
            possible.append((write.state, after(possible[-1][1], write)))
        self.unsynced.clear()
        try:
            self.log_state, self.entries = read_log(self.log_files)
        except StorageError as error:
            self.damage = str(error)
        else:
            if (self.log_state, self.entries) not in possible:
                self.damage = f"{self.log_state} is not one of {[state for state, _ in possible]}"


def after(entries: Sequence[Entry], write: LogWrite) -> list[Entry]:
    """Return the entries of a log after a write."""
    first_index = write.entries[0].index if write.entries else write.state.last_index + 1
    kept = [entry for entry in entries if write.state.base.index < entry.index < first_index]
    return [*kept, *write.entries]


def read_log(files: BlockFolder) -> tuple[LogState, list[Entry]]:
    """Return the state and the entries in the files of a log, as a node reads them."""
    segments = Segments(files, opening=0)
    segments.load(0)
    last_index = segments.state.last_index
    entries = segments.read(segments.state.base.index + 1, last_index + 1)
    return segments.state, [decode_entry(encoded) for _, encoded in entries]


def _tell(done: Callable[[BaseException | None], object], answer: "asyncio.Future[Any]") -> None:
    done(answer.exception())


def _finish(done: "asyncio.Future[None]") -> None:
    if not done.done():
        done.set_result(None)


def apply_batch(batch: Sequence[PairOrKey], pairs: dict[bytes, bytes]) -> None:
    """Apply a batch to `pairs` in place."""
    for key, value in batch:
        if value is None:
            pairs.pop(key, None)
        else:
            pairs[key] = value


class SimulatedThread(DiskThread):
    """A `DiskThread` without a real thread. Until `close`, queued jobs take simulated disk time.

    As on a real thread, queued jobs run one at a time in submission order, even if the caller has stopped waiting.
    """

    def __init__(self, disk: Disk, random: Random) -> None:
        self._disk = disk
        self._random = random
        self._waiting: deque[_Job] = deque()
        self._worker: asyncio.Task[None] | None = None
        self._is_closed = False

    async def run(self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Run the function at a random instant within its simulated duration, and return its result."""
        answer: T = await self._submit_job(lambda: function(*arguments))
        return answer

    def begin(self, function: Callable[[], object], done: Callable[[BaseException | None], object]) -> None:
        """Submit the function like `run`, and call `done` with its exception or None."""
        # Avoid a closure: a traceback would keep it, and thus the whole node, alive after `SimulatedLoop.forget`.
        self._submit_job(function).add_done_callback(partial(_tell, done))

    def _submit_job(self, function: Callable[[], Any]) -> "asyncio.Future[Any]":
        if self._is_closed:
            raise RuntimeError("a simulated thread is closed")
        job = _Job(function, asyncio.get_running_loop().create_future())
        self._waiting.append(job)
        if self._worker is None or self._worker.done():
            self._worker = asyncio.ensure_future(self._run_all())
        return job.answer

    async def _run_all(self) -> None:
        while self._waiting:
            before = self._random.random()
            await self._disk.work(before)
            if not self._waiting:
                return
            job = self._waiting.popleft()
            settle = await self._disk.guarded(job.run)
            await self._disk.work(1 - before)
            settle()

    def call(self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Run the function at once."""
        return function(*arguments)

    def close(self) -> None:
        """Run all queued jobs immediately, and reject new ones."""
        self._is_closed = True
        while self._waiting:
            self._waiting.popleft().run()()


class _Job(NamedTuple):
    """A function for a thread, and the future of its result."""

    function: Callable[[], Any]
    answer: asyncio.Future[Any]

    def run(self) -> Callable[[], None]:
        """Run the function, and return a callback that completes the future."""
        try:
            result = self.function()
        except Exception as error:  # noqa: BLE001  the future passes every error to the caller
            failure = error
            return lambda: None if self.answer.done() else self.answer.set_exception(failure)
        return lambda: None if self.answer.done() else self.answer.set_result(result)


async def _forever() -> NoReturn:
    while True:
        await asyncio.get_running_loop().create_future()


def _files_below(root: Path) -> dict[Path, bytes | None]:
    """Map each path below `root` to its content, or to None for a directory. Parents precede their children."""
    return {path: None if path.is_dir() else path.read_bytes() for path in sorted(root.rglob("*"))}


def _restore(root: Path, files: dict[Path, bytes | None]) -> None:
    make_empty(root)
    for path, content in files.items():
        if content is None:
            path.mkdir()
        else:
            path.write_bytes(content)
