"""File renames on a simulated disk. A power loss may undo a rename until its directory is fsynced."""

from collections.abc import Callable
from os import replace
from pathlib import Path
from random import Random
from typing import NamedTuple


class _Rename(NamedTuple):
    source: Path
    target: Path
    replaced: bytes | None
    """The content of the overwritten file, or None if there was none."""


class Renames:
    """The renames on one disk that are not durable."""

    def __init__(self, step: Callable[[], None]) -> None:
        """Track renames. `step` runs before each rename and fsync, and raises on a power loss."""
        self._step = step
        self._unsynced: list[_Rename] = []

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file or a directory."""
        self._step()
        replaced = target.read_bytes() if target.is_file() else None
        replace(source, target)  # noqa: PTH105  the patched `Path` methods would recurse
        self._unsynced.append(_Rename(source, target, replaced))

    def sync(self, directory: Path) -> None:
        """Make the renames into a directory durable."""
        self._step()
        self._unsynced = [each for each in self._unsynced if each.target.parent != directory]

    def lose_power(self, random: Random) -> None:
        """Undo a random number of the most recent unsynced renames."""
        kept = random.randint(0, len(self._unsynced)) if self._unsynced else 0
        for source, target, replaced in reversed(self._unsynced[kept:]):
            if target.exists():
                source.parent.mkdir(parents=True, exist_ok=True)
                replace(target, source)  # noqa: PTH105  as above
                if replaced is not None:
                    target.write_bytes(replaced)
        self._unsynced.clear()
