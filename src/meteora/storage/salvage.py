"""Best-effort reading of a stopped node's database, with a report of the unreadable parts.

Rule: nothing is written to the database's directory. rocksdict writes its settings there even in read-only mode, so
this module opens a temporary directory of symlinks instead.

RocksDB verifies the checksum of each data block that it reads. It silently ignores a corrupt Bloom filter, which
affects no result. Overlapping tables are read together, so data in a corrupt table's key range may be skipped with it.

After an unreadable block, the scan skips ahead to the next table boundary.
"""

import tempfile
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from meteora.directory_names import with_names
from meteora.errors import ConfigurationError, StorageError
from meteora.storage.rocks import Profile, Rocks, without_advice

END: Final = b"\xff"
"""A key greater than every key in the log and state databases."""

_NOT_LINKED: Final = ("LOG", "LOCK", "rocksdict-config")
"""Name prefixes of the files that opening would write to: the info logs, the lock, and rocksdict's settings."""

SHARED_MEMORY: Final = Path("/dev/shm")
"""An in-memory directory that is usually available in Linux containers."""

ReportProblem = Callable[[str], None]
"""A callback that receives one line describing a problem and its location."""


class Salvage:
    """The readable part of one database."""

    def __init__(self, path: Path, links: Path, database: Rocks, on_problem: ReportProblem) -> None:
        """Wrap an open database. Callers should use `salvaged`."""
        self._path = path
        self._links = links
        self._database = database
        self._on_problem = on_problem
        self._reported: set[str] = set()
        self.has_gaps = False
        """Whether any data was skipped. If so, records that appear to be missing may exist."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it is missing or unreadable. Report read errors."""
        try:
            return self._database.get(key)
        except StorageError as error:
            self._note(error)
            return None

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs in ascending order, skipping to the next table boundary after a read error.

        Each distinct error is reported once.
        """
        bounds = self._database.table_bounds()
        position: bytes | None = b""
        while position is not None:
            last = position
            try:
                for key, value in self._database.scan(position, END, fills_cache=False):
                    last = key
                    yield key, value
                return
            except StorageError as error:
                self._note(error)
            following = bisect_right(bounds, last)
            position = bounds[following] if following < len(bounds) else None

    def _note(self, error: StorageError) -> None:
        self.has_gaps = True
        text = _plain(error, self._links, self._path)
        if text not in self._reported:
            self._reported.add(text)
            self._on_problem(text)


@contextmanager
def salvaged(path: Path, profile: Profile, on_problem: ReportProblem) -> Iterator[Salvage | None]:
    """Yield the readable part of the database at `path`. If it can't be opened, report that and yield None."""
    with _temporary_folder() as folder:
        links = Path(folder)
        try:
            for file in path.iterdir():
                if not file.name.startswith(_NOT_LINKED):
                    (links / file.name).symlink_to(file.absolute())
            database = Rocks(links, profile, read_only=True)
        except (StorageError, OSError) as error:
            on_problem(_plain(error, links, path))
            yield None
            return
        try:
            yield Salvage(path, links, database, on_problem)
        finally:
            database.close()


def _temporary_folder() -> "tempfile.TemporaryDirectory[str]":
    """Create a directory for the symlinks, even in a read-only container. Raises `ConfigurationError`."""
    for place in (None, SHARED_MEMORY):
        with suppress(OSError):
            return tempfile.TemporaryDirectory(prefix="meteora-verify-", dir=place)
    raise ConfigurationError(
        "can't create a small temporary directory: set TMPDIR to a directory writable by this user"
    )


def _plain(error: Exception, links: Path, path: Path) -> str:
    """Format an error as one line, with the real paths and without `CORRUPTION_ADVICE`."""
    return " ".join(with_names(without_advice(error).replace(str(links), str(path))).split())
