"""The disk of a simulated node: what survives a crash, and when it has it.

Rules of the model, each of them what a real disk may do:

- Of the log, a loss of power leaves any of the blocks that were written since the last sync (`BlockFolder`). The log
  must then be as it was after one of these writes, or before them.
- A loss of power may undo a rename until its directory is fsynced (`BlockFolder`, `Renames`).
- A sync takes as long as the disk is slow. It may fail; then nobody knows what is there until the next start, and who
  writes on is wrong (`meteora.testing.invariants`).
- A full disk takes no writes and no flushes, until there is space again. It keeps its data.
- Data that is read back may have a flipped bit.
- The state machine's database has no write-ahead log: a crash takes it back to some batch at or after its last flush.
- The files of snapshots are real ones, in a directory that is thrown away. A crash may cut them short or spoil them:
  nobody may believe in them without a look.
- The power may be lost, or the process die, at any step of what is done on the disk, in the middle of a function, too.
  The disk then stays as it was at that step, whatever the function does as it ends.

The models in `meteora.testing.databases` read and write it.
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
"""A key with its new value; None: it is deleted."""

FIRST_STATE = "kv"
"""The directory of the state that a node begins with."""

USUAL_SYNC_SECONDS = 0.002

POWER_LOSS_RATE = 0.7
"""Of all crashes. In the others only the process dies, and the next one reads all that was written."""


class PowerLost(BaseException):
    """The machine is off: what was being done ends in the middle."""


class NoLock(DirectoryLock):
    """Stands for the lock of a directory: a killed process would keep a real one."""

    def __init__(self, name: Path) -> None:
        self.name = self.root = self.path = self._absolute_name = name
        self.layout = FLAT
        self.is_pinned = True

    def close(self) -> None:
        """As `DirectoryLock`."""

    def _is_in(self, directory: Path) -> bool:  # noqa: ARG002  no directory moves
        return True


class LogWrite(NamedTuple):
    """One write to the log, on its way to the platter."""

    entries: Sequence[Entry]
    """They replace what was at or after the first of them."""
    state: LogState


@dataclass(slots=True)
class StateFiles:
    """One database of a state machine."""

    pairs: dict[bytes, bytes] = field(default_factory=dict)
    """As of the last flush."""
    unflushed: list[tuple[PairOrKey, ...]] = field(default_factory=list)
    """The batches since."""
    dead_bytes: int = 0
    """Bytes of replaced and deleted pairs that are flushed. They take space until a merge."""

    def keep(self, count: int) -> None:
        """The first `count` of the unflushed batches are durable."""
        for batch in self.unflushed[:count]:
            self.dead_bytes += sum(len(key) + len(self.pairs[key]) for key in dict(batch) if key in self.pairs)
            apply_batch(batch, self.pairs)
        del self.unflushed[:count]


class Disk:
    """The data that a node leaves when its process dies. It outlives processes, and one at a time uses it."""

    def __init__(self, random: Random, root: Path) -> None:
        """Its files are in the directory `root`, which is made."""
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
        """As the process sees it."""
        self.log_state = LogState()
        """That of the log as far as it is synced."""
        self.entries: list[Entry] = []
        """The log after the base as far as it is synced."""
        self.unsynced: list[LogWrite] = []
        self.damage = ""
        """How the log differs from all that a loss of power may leave; empty if it does not."""
        self.states: dict[str, StateFiles] = {}
        """The state machine's databases, by directory."""
        self.sync_seconds = USUAL_SYNC_SECONDS
        self.fails_next_sync = False
        self.fails_next_flush = False
        self.corrupts_next_read = False
        self.corrupts_next_get = False
        self.is_full = False
        self.has_failed = False
        """A sync or a write has failed in the life of the present process."""
        self.has_corrupted_read = False
        """The present process was given other bytes of an entry than there are."""
        self._working: dict[asyncio.Future[None], None] = {}
        self.power_lost: Callable[[], None] = lambda: None
        """Called when the power is lost in the middle of something."""
        self.steps = 0
        """Fsyncs, flushes and changes of files so far."""
        self._steps_left = 0
        """Until the power is lost; 0: it is not going to be."""
        self._counts_snapshots_only = False
        self._files_at_loss: dict[Path, bytes | None] | None = None
        """Of the files below `root`, None for a directory, when the power was lost; None while it is on."""

    def copy_from(self, other: "Disk") -> None:
        """Fill this empty disk with the files of another one, as a process reads them at this instant."""
        shutil.copytree(other.root, self.root, dirs_exist_ok=True)
        self.log_files.copy_from(other.log_files)
        self.log_state, self.entries = read_log(self.log_files)
        self.watermark = other.watermark
        self.states = {
            name: StateFiles(dict(files.pairs), [], files.dead_bytes) for name, files in other.states.items()
        }

    # Power

    def lose_power_after(self, steps: int, *, of_snapshots_only: bool) -> None:
        """The power is lost at the step after so many others; in what is done about snapshots, or in anything."""
        self._steps_left, self._counts_snapshots_only = steps, of_snapshots_only

    def step(self, *, of_snapshot: bool = True) -> None:
        """Between this and the next call, something is done that survives a crash. Raises `PowerLost` at the time."""
        self.steps += 1
        if self._files_at_loss is not None:
            raise PowerLost
        if self._steps_left and (of_snapshot or not self._counts_snapshots_only):
            self._steps_left -= 1
            if not self._steps_left:
                self._files_at_loss = _files_below(self.root)
                raise PowerLost

    async def guarded(self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Call the function; if the power is lost in it, never return."""
        try:
            return function(*arguments)
        except PowerLost:
            self.power_lost()
            return await _forever()

    # Time

    async def work(self, share: float = 1.0) -> None:
        """Take as long as this disk takes for a sync, or a share of that."""
        loop = asyncio.get_running_loop()
        done: asyncio.Future[None] = loop.create_future()
        self._working[done] = None
        loop.call_later(self._random.expovariate(1 / self.sync_seconds) * share, _finish, done)
        await done
        self._working.pop(done, None)

    def change_speed(self, sync_seconds: float) -> None:
        """From now on a sync takes about so long; those that are under way end now."""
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
        """Raise `DiskFailure` if it is time.

        The kernel then takes for clean what it could not write, and the next sync would not tell.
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
        """All writes to the log are durable."""
        for write in self.unsynced:
            self.entries = after(self.entries, write)
            self.log_state = write.state
        self.unsynced.clear()

    @property
    def base(self) -> Base:
        """The last entry that was cut off the log."""
        return self.log_state.base

    @property
    def hard_state(self) -> HardState:
        """Term, vote and commit as far as they are synced."""
        return self.log_state.hard_state

    @property
    def state_directory(self) -> str:
        """Which of the states the log continues."""
        return self.log_state.state_directory or FIRST_STATE

    @property
    def last_index(self) -> int:
        """Of the log as far as it is synced."""
        return self.base.index + len(self.entries)

    def read_entry(self, encoded: bytes) -> bytes:
        """Return the bytes of an entry, or something like them."""
        if not self.corrupts_next_read:
            return encoded
        self.corrupts_next_read = False
        self.has_corrupted_read = True
        flipped = bytearray(encoded)
        flipped[self._random.randrange(len(encoded))] ^= 1 << self._random.randrange(8)
        return bytes(flipped)

    def term(self, index: int) -> int:
        """The term at `index`, from the base to the last index."""
        return self.entries[index - 1 - self.base.index].term if index > self.base.index else self.base.term

    def holds(self, index: int, term: int) -> bool:
        """Whether the entry of `term` is durable at `index`, or what came of it is, or of another one."""
        if index <= self.base.index:
            return index < self.base.index or term == self.base.term
        return index <= self.last_index and self.entries[index - 1 - self.base.index].term == term

    # The state machine's databases

    def open_state(self, path: Path) -> StateFiles:
        """The database in the directory `path`, made if it isn't there. Raises `DiskFull`."""
        if not path.is_dir():
            self.write_file()
            path.mkdir()
            self.states[path.name] = StateFiles()
            self.step()
        return self.states[path.name]

    def durable_position(self, name: str) -> tuple[int, int]:
        """Index and term up to which the state in the directory `name` would be there after a crash."""
        files = self.states.get(name)
        return (0, 0) if files is None else decode_position(self.root / name, files.pairs.get(APPLIED_KEY))

    def flush(self, files: StateFiles) -> None:
        """All of a database is durable. Raises `DiskFull`, or `DiskFailure` if it is time."""
        self.step(of_snapshot=False)
        if self.is_full:
            raise DiskFull("simulated: no space left")
        self.fail_flush_if_due()
        files.keep(len(files.unflushed))

    def fail_flush_if_due(self) -> None:
        """Raise `DiskFailure` if it is time."""
        if self.fails_next_flush:
            self.fails_next_flush = False
            raise DiskFailure("simulated: a flush failed")

    def write_file(self) -> None:
        """A file of a snapshot is about to be written. Raises `DiskFull`."""
        self.step()
        if self.is_full:
            raise DiskFull("simulated: no space left")

    # Crashes

    def crash(self) -> None:
        """The process is dead, or the machine: what was not durable is kept as far as chance will have it."""
        if self._files_at_loss is not None:
            _restore(self.root, self._files_at_loss)
            self._files_at_loss = None
        if self._random.random() < POWER_LOSS_RATE:
            self.renames.lose_power(self._random)
            self._lose_log()
        self._steps_left = 0
        for files in self.states.values():
            # RocksDB may have flushed on its own account at any batch.
            files.keep(self._random.choice([0, 0, self._random.randint(0, len(files.unflushed))]))
            files.unflushed.clear()
        if self._random.random() < 0.5:
            self.spoil_snapshots()
        self.has_failed = self.has_corrupted_read = False
        self._working.clear()

    @property
    def has_snapshot(self) -> bool:
        """Whether files of a snapshot are here, to be sent or being received."""
        return any((self.root / name).is_dir() for name in (INCOMING, OUTGOING))

    def spoil_snapshots(self) -> None:
        """Cut short, or spoil, some of their files."""
        for name in (INCOMING, OUTGOING):
            for path in sorted((self.root / name).glob("*")):
                if self._random.random() < 0.5:
                    self._spoil(path)

    def _spoil(self, path: Path) -> None:
        content = bytearray(path.read_bytes())
        if content and self._random.random() < 0.5:
            content[self._random.randrange(len(content))] ^= 1 << self._random.randrange(8)
        else:
            del content[self._random.randint(0, len(content)) :]
        path.write_bytes(content)

    def mend(self) -> None:
        """Nothing fails any more, and nothing is slow."""
        self.fails_next_sync = self.fails_next_flush = self.is_full = False
        self.corrupts_next_read = self.corrupts_next_get = False
        self._steps_left = 0
        self.change_speed(USUAL_SYNC_SECONDS)

    def _lose_log(self) -> None:
        """The power is lost: of the log, blocks that were not synced may be missing."""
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
    """The entries of a log after a write."""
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
    """Make the changes of a batch."""
    for key, value in batch:
        if value is None:
            pairs.pop(key, None)
        else:
            pairs[key] = value


class SimulatedThread(DiskThread):
    """A disk thread without a thread: what it runs takes as long as the disk says, and the loop goes on meanwhile.

    As on a real one, one thing runs at a time, in the order in which it was handed over, whether or not the caller
    still waits for it.
    """

    def __init__(self, disk: Disk, random: Random) -> None:
        self._disk = disk
        self._random = random
        self._waiting: deque[_Job] = deque()
        self._worker: asyncio.Task[None] | None = None
        self._is_closed = False

    async def run(self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Run the function at some instant of the time that it takes."""
        answer: T = await self._handed_over(lambda: function(*arguments))
        return answer

    def begin(self, function: Callable[[], object], done: Callable[[BaseException | None], object]) -> None:
        """Run the function at some instant of the time that it takes, and tell `done` of its end."""
        # Not a closure: a traceback would hold on to it, and so to the whole node, after `SimulatedLoop.forget`.
        self._handed_over(function).add_done_callback(partial(_tell, done))

    def _handed_over(self, function: Callable[[], Any]) -> "asyncio.Future[Any]":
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
        """Run at once what was handed over before."""
        self._is_closed = True
        while self._waiting:
            self._waiting.popleft().run()()


class _Job(NamedTuple):
    """A function for a thread, and the future of its result."""

    function: Callable[[], Any]
    answer: asyncio.Future[Any]

    def run(self) -> Callable[[], None]:
        """Run it; what tells the one who waits."""
        try:
            result = self.function()
        except Exception as error:  # noqa: BLE001  the caller gets it, whatever it is
            failure = error
            return lambda: None if self.answer.done() else self.answer.set_exception(failure)
        return lambda: None if self.answer.done() else self.answer.set_result(result)


async def _forever() -> NoReturn:
    while True:
        await asyncio.get_running_loop().create_future()


def _files_below(root: Path) -> dict[Path, bytes | None]:
    """The content of every file, None for a directory; what holds others comes before them."""
    return {path: None if path.is_dir() else path.read_bytes() for path in sorted(root.rglob("*"))}


def _restore(root: Path, files: dict[Path, bytes | None]) -> None:
    make_empty(root)
    for path, content in files.items():
        if content is None:
            path.mkdir()
        else:
            path.write_bytes(content)
