"""The files of a simulated raft log, block by block.

A process sees all that was written. A loss of power leaves less: of the blocks that were written
since the last sync, any may be there and any may be missing. After a sync that failed, the system takes blocks for
clean that the disk never got: the next sync does not write them.

A rename or a removal is durable only after the fsync of the directory.
"""

from collections.abc import Callable, Collection
from pathlib import Path
from random import Random
from typing import NamedTuple

from meteora.storage.log_frames import BLOCK_BYTES
from meteora.storage.segment_files import SegmentFile, SegmentFolder


class Hooks(NamedTuple):
    """Functions that are called at each step of what is done to the files. All but the last may raise."""

    before_change: Callable[[], object] = lambda: None
    """Before a file is made, removed, or gets another number."""
    before_names_sync: Callable[[], object] = lambda: None
    before_write: Callable[[], object] = lambda: None
    before_sync: Callable[["BlockFile"], object] = lambda _: None
    synced: Callable[[], object] = lambda: None


class BlockFile(SegmentFile):
    """One file."""

    __slots__ = ("_dirty", "_durable", "_hooks", "content")

    def __init__(self, size_bytes: int, hooks: Hooks) -> None:
        """Make a durable file of zeros."""
        self.size_bytes = size_bytes
        self.direct = None
        self._hooks = hooks
        self.content = bytearray(size_bytes)
        """Content as a process reads it."""
        self._durable = bytearray(size_bytes)
        """Content as the disk has it."""
        self._dirty: set[int] = set()
        """Offsets of the blocks that the next sync writes."""

    def copy(self, hooks: Hooks) -> "BlockFile":
        """Return a durable copy."""
        copy = BlockFile(self.size_bytes, hooks)
        copy.content[:] = copy._durable[:] = self.content
        return copy

    def read(self, offset: int, size_bytes: int) -> bytes:
        """As `SegmentFile`."""
        return bytes(self.content[offset : offset + size_bytes])

    def write(self, offset: int, data: bytes) -> None:
        """As `SegmentFile`."""
        self._hooks.before_write()
        self.content[offset : offset + len(data)] = data
        self._dirty.update(range(offset, offset + len(data), BLOCK_BYTES))

    def sync(self) -> None:
        """As `SegmentFile`."""
        self._hooks.before_sync(self)
        self._keep(self._dirty)
        self._hooks.synced()

    def open_direct(self) -> None:
        """As `SegmentFile` on a system without direct writes."""

    def keep_some(self, random: Random) -> None:
        """Let the disk have any of the blocks that it has not yet, and forget the others."""
        self._keep(random.sample(sorted(self._dirty), random.randint(0, len(self._dirty))))

    def _keep(self, blocks: Collection[int]) -> None:
        for offset in blocks:
            self._durable[offset : offset + BLOCK_BYTES] = self.content[offset : offset + BLOCK_BYTES]
        self._dirty.clear()

    def lose_power(self, random: Random) -> None:
        """Lose some of the blocks that were not synced, or none."""
        self.keep_some(random)
        self.content[:] = self._durable

    def close(self) -> None:
        """As `SegmentFile`: the file stays."""


class BlockFolder(SegmentFolder):
    """The files of one log. They outlive processes."""

    def __init__(self, path: Path, hooks: Hooks = Hooks()) -> None:  # noqa: B008  it can't change
        """`path` is only a name."""
        super().__init__(path)
        self._hooks = hooks
        self.files: dict[Path, BlockFile] = {}
        """The files as a process finds them."""
        self._durable: dict[Path, BlockFile] = {}
        """The files at the last fsync of the directory."""
        self._changes: list[tuple[BlockFile, Path | None]] = []
        """The files that were renamed since then, with their new names; None for a removal."""

    def copy_from(self, other: "BlockFolder") -> None:
        """Fill this empty folder with durable copies of another one's files."""
        for path, file in other.files.items():
            self.files[self.path / path.name] = file.copy(self._hooks)
        self._durable = dict(self.files)

    def numbers(self) -> list[int]:
        """As `SegmentFolder`."""
        return sorted(int(path.stem, 16) for path in self.files if path.suffix == ".segment")

    def open(self, number: int) -> BlockFile:
        """As `SegmentFolder`."""
        return self.files[self._file(number)]

    def fill(self, size_bytes: int) -> bool:
        """As `SegmentFolder`."""
        self._create(self._filled, size_bytes)
        return True

    def remove(self, number: int) -> None:
        """As `SegmentFolder`."""
        self._hooks.before_change()
        self._changes.append((self.files.pop(self._file(number)), None))

    def _create(self, path: Path, size_bytes: int) -> None:
        self._hooks.before_change()
        self.files[path] = BlockFile(size_bytes, self._hooks)

    def _rename(self, source: Path, target: Path) -> None:
        self._hooks.before_change()
        self.files[target] = self.files.pop(source)
        self._changes.append((self.files[target], target))

    def _sync_names(self) -> None:
        self._hooks.before_names_sync()
        self._durable = dict(self.files)
        self._changes.clear()

    def lose_power(self, random: Random) -> None:
        """Lose any of the renames, removals and blocks that were not synced."""
        for file, target in self._changes:
            if random.random() < 0.5:
                self._durable = {path: each for path, each in self._durable.items() if each is not file}
                if target is not None:
                    self._durable[target] = file
        self._changes.clear()
        self.files = dict(self._durable)
        for file in self.files.values():
            file.lose_power(random)
