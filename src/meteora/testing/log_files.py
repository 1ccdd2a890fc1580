"""A block-level model of the Raft log's files.

A process reads all written data. A power loss keeps an arbitrary subset of the blocks written since the last sync.
After a failed sync, the kernel marks unwritten blocks as clean, so the next sync skips them.

A rename or a removal is guaranteed to be durable only after an fsync of the directory.
"""

from collections.abc import Callable, Collection
from pathlib import Path
from random import Random
from typing import NamedTuple

from meteora.storage.log_frames import BLOCK_BYTES
from meteora.storage.segment_files import SegmentFile, SegmentFolder


class Hooks(NamedTuple):
    """Callbacks around file changes and syncs, which may raise to inject a fault."""

    before_change: Callable[[], object] = lambda: None
    """Called before a file is created, removed or renamed."""
    before_names_sync: Callable[[], object] = lambda: None
    before_write: Callable[[], object] = lambda: None
    before_sync: Callable[["BlockFile"], object] = lambda _: None
    synced: Callable[[], object] = lambda: None


class BlockFile(SegmentFile):
    """An in-memory segment file that tracks which blocks are durable."""

    __slots__ = ("_dirty", "_durable", "_hooks", "content")

    def __init__(self, size_bytes: int, hooks: Hooks) -> None:
        """Create a durable, zero-filled file."""
        self.size_bytes = size_bytes
        self.direct = None
        self._hooks = hooks
        self.content = bytearray(size_bytes)
        """Content as a process reads it."""
        self._durable = bytearray(size_bytes)
        """The content on disk."""
        self._dirty: set[int] = set()
        """Offsets of the blocks that the next sync writes."""

    def copy(self, hooks: Hooks) -> "BlockFile":
        """Return a durable copy."""
        copy = BlockFile(self.size_bytes, hooks)
        copy.content[:] = copy._durable[:] = self.content
        return copy

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Read bytes, including unsynced data."""
        return bytes(self.content[offset : offset + size_bytes])

    def write(self, offset: int, data: bytes) -> None:
        """Write bytes, and mark their blocks as dirty."""
        self._hooks.before_write()
        self.content[offset : offset + len(data)] = data
        self._dirty.update(range(offset, offset + len(data), BLOCK_BYTES))

    def sync(self) -> None:
        """Make all dirty blocks durable."""
        self._hooks.before_sync(self)
        self._keep(self._dirty)
        self._hooks.synced()

    def open_direct(self) -> None:
        """Do nothing, as on a system without direct I/O."""

    def keep_some(self, random: Random) -> None:
        """Persist a random subset of the dirty blocks, and mark all blocks as clean."""
        self._keep(random.sample(sorted(self._dirty), random.randint(0, len(self._dirty))))

    def _keep(self, blocks: Collection[int]) -> None:
        for offset in blocks:
            self._durable[offset : offset + BLOCK_BYTES] = self.content[offset : offset + BLOCK_BYTES]
        self._dirty.clear()

    def lose_power(self, random: Random) -> None:
        """Discard a random subset of the unsynced blocks."""
        self.keep_some(random)
        self.content[:] = self._durable

    def close(self) -> None:
        """Do nothing: the content must outlive the process."""


class BlockFolder(SegmentFolder):
    """The files of one log. They outlive processes."""

    def __init__(self, path: Path, hooks: Hooks = Hooks()) -> None:  # noqa: B008  immutable
        """Create an empty in-memory folder whose file paths start with `path`."""
        super().__init__(path)
        self._hooks = hooks
        self.files: dict[Path, BlockFile] = {}
        """The files as a process sees them."""
        self._durable: dict[Path, BlockFile] = {}
        """The files by their durable names."""
        self._changes: list[tuple[BlockFile, Path | None]] = []
        """The files renamed or removed since the last directory fsync, each with its new name or None."""

    def copy_from(self, other: "BlockFolder") -> None:
        """Fill this empty folder with durable copies of another one's files."""
        for path, file in other.files.items():
            self.files[self.path / path.name] = file.copy(self._hooks)
        self._durable = dict(self.files)

    def numbers(self) -> list[int]:
        """Return the segment numbers in ascending order."""
        return sorted(int(path.stem, 16) for path in self.files if path.suffix == ".segment")

    def open(self, number: int) -> BlockFile:
        """Return the segment file with this number."""
        return self.files[self._file(number)]

    def fill(self, size_bytes: int) -> bool:
        """Preallocate a zero-filled file in one step, and return True."""
        self._create(self._filled, size_bytes)
        return True

    def remove(self, number: int) -> None:
        """Remove a segment file. A power loss may undo this until the directory is fsynced."""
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
        """Discard a random subset of the unsynced renames, removals and blocks."""
        for file, target in self._changes:
            if random.random() < 0.5:
                self._durable = {path: each for path, each in self._durable.items() if each is not file}
                if target is not None:
                    self._durable[target] = file
        self._changes.clear()
        self.files = dict(self._durable)
        for file in self.files.values():
            file.lose_power(random)
