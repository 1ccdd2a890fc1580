"""Access to a directory through its file descriptor, even if its path later points elsewhere.

A mount, unmount or rename can point a path at another directory. RocksDB opens each new table by path, so it would
write and delete files in the wrong directory. A path under `/proc/self/fd/N` always refers to the open one.

Rules: never resolve such a path, and stop using it before `close`, because the descriptor number is then reused.
"""

import os
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import BinaryIO, Final

from meteora.directory_names import NAMES, with_names

DESCRIPTORS: Final = Path("/proc/self/fd")


class OpenDirectory:
    """One open directory."""

    def __init__(self, path: Path) -> None:
        """Open the directory currently at `path`. Raises `OSError`."""
        self.name = Path(with_names(str(path)))
        """The path as the user knows it."""
        self._descriptor = os.open(path, getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY | os.O_CLOEXEC)
        self._own_path = DESCRIPTORS / str(self._descriptor)
        self.is_pinned = False
        """Whether `path` goes through the descriptor. Without /proc, it is the ordinary path."""
        with suppress(OSError):
            self.is_pinned = os.path.samestat(os.fstat(self._descriptor), self._own_path.stat())
        self.path = self._own_path if self.is_pinned else path
        """The path to use for all file access."""
        NAMES[str(self._own_path)] = str(self.name)

    def close(self) -> None:
        """Close the descriptor."""
        del NAMES[str(self._own_path)]
        os.close(self._descriptor)


def anonymous_file(directory: Path) -> BinaryIO:
    """Return a new anonymous file. If the OS doesn't support those, the file briefly has a hidden name."""
    # An open directory's path is a symlink, which `TemporaryFile` doesn't follow as the last path component.
    return TemporaryFile(prefix=".scratch-", dir=f"{directory}/.")
