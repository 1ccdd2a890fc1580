"""A directory that a process reaches by its descriptor, wherever its name leads later.

A mount, an unmount or a rename gives a name to another directory. RocksDB opens each new table by its path, so it would
write into that directory, and delete files there. A path below `/proc/self/fd/N` always leads to the open one.

Rules: nothing resolves such a path, and all that uses it ends before `close`, because the number is then reused.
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
        """Open the directory that `path` leads to now. Raises `OSError`."""
        self.name = Path(with_names(str(path)))
        """The path as the user knows it."""
        self._descriptor = os.open(path, getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY | os.O_CLOEXEC)
        self._own_path = DESCRIPTORS / str(self._descriptor)
        self.is_pinned = False
        """Whether `path` stays with the directory. On a host without /proc, it is the name."""
        with suppress(OSError):
            self.is_pinned = os.path.samestat(os.fstat(self._descriptor), self._own_path.stat())
        self.path = self._own_path if self.is_pinned else path
        """The path for all access."""
        NAMES[str(self._own_path)] = str(self.name)

    def close(self) -> None:
        """Close the descriptor."""
        del NAMES[str(self._own_path)]
        os.close(self._descriptor)


def nameless_file(directory: Path) -> BinaryIO:
    """Return a new file without a name. Where the system has no such files, it has a hidden one for a moment."""
    # The path of an open directory is a link, and `TemporaryFile` follows none at the end of a path.
    return TemporaryFile(prefix=".scratch-", dir=f"{directory}/.")
