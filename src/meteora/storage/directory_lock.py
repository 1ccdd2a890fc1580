"""The lock of a data directory: one process uses the directory, and writes into no other one.

The process opens the directory and its store first, and locks the file `LOCK` in the store. It then reaches all files
through the open directories (`meteora.storage.open_directory`).
"""

import errno
import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final, Self

from meteora.directory_names import with_names
from meteora.durable_files import OWNER_ONLY, make_directory
from meteora.errors import DataDirectoryError, DirectoryMoved
from meteora.storage.disk_errors import is_full
from meteora.storage.layout import FLAT, layout_of
from meteora.storage.open_directory import OpenDirectory
from meteora.storage.owners import remedy_for_denial

LOCK: Final = "LOCK"


class DirectoryLock:
    """A directory that this process has locked."""

    def __init__(
        self, name: Path, flags: int, check: Callable[[Path], None] = lambda _: None, *, layout: str | None = None
    ) -> None:
        """Lock the store of the directory `name`, unless `check` refuses that. `flags` are those for the file `LOCK`.

        With `layout`, lock that place, wherever the data is.
        Raises `DataDirectoryError` if the directory is in use, or `OSError`.
        """
        with ExitStack() as parts:
            directory = parts.enter_context(closing(OpenDirectory(name)))
            self.name, self.root, self.is_pinned = directory.name, directory.path, directory.is_pinned
            self._absolute_name = name.absolute()
            try:
                check(self.root)
                self.layout = layout or layout_of(self.root)
                if self.layout != FLAT:
                    directory = parts.enter_context(closing(OpenDirectory(self.root / self.layout)))
                self.path = directory.path
                """The store. `root` is the data directory, and `name` the user's path of that."""
                if flags & os.O_CREAT and not may_write(self.path):
                    raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(self.path))
                self._file = os.open(self.path / LOCK, flags | os.O_CLOEXEC, 0o644)
            except OSError as error:
                error.filename = with_names(str(error.filename))
                raise
            parts.callback(os.close, self._file)
            self._take()
            if self.layout != (layout or layout_of(self.root)):
                raise DataDirectoryError(f"another process has just moved the data in {self.name}: try again")
            self._parts = parts.pop_all()

    @classmethod
    def for_writing(
        cls, name: Path, check: Callable[[Path], None] = lambda _: None, *, layout: str | None = None
    ) -> Self:
        """Lock a directory, made if it is missing, unless `check` refuses it. Raises `DataDirectoryError`."""
        try:
            make_directory(name, OWNER_ONLY)
            lock = cls(name, os.O_RDWR | os.O_CREAT, check, layout=layout)
        except OSError as error:
            raise unusable(name, error) from error
        try:
            if lock.is_lost():
                raise DataDirectoryError(
                    f"data directory {name} was emptied just now, possibly by a failed restore: start the node again"
                )
            lock.sign()
        except BaseException:
            lock.close()
            raise
        return lock

    def close(self) -> None:
        """Let another process use the directory. Nothing may use `path` afterwards."""
        self._parts.close()

    def sign(self) -> None:
        """Write into the file which process has locked it. Raises `DataDirectoryError`."""
        try:
            os.ftruncate(self._file, 0)
            os.pwrite(self._file, f"{os.getpid()}\n".encode(), 0)
        except OSError as error:
            raise unusable(self.name, error) from error

    def is_lost(self) -> bool:
        """Return whether the locked file is no longer below `root`: the directory may then be another process's."""
        return not self._is_in(self.root)

    def ensure_held(self) -> None:
        """Raise `DirectoryMoved` if the lock `is_lost`."""
        self._ensure_in(self.root)

    def ensure_in_place(self) -> None:
        """Raise `DirectoryMoved` unless the directory's name still leads to the lock. Blocks."""
        self._ensure_in(self._absolute_name)

    def _ensure_in(self, directory: Path) -> None:
        if not self._is_in(directory):
            raise DirectoryMoved(
                f"{self.name / self.layout} no longer points to the data directory that this process has locked: a "
                "volume was mounted or unmounted there, or the directory was moved or emptied. Point the path to "
                "this member's latest data, and start again"
            )

    def _is_in(self, directory: Path) -> bool:
        try:
            return os.path.samestat(os.fstat(self._file), (directory / self.layout / LOCK).stat())
        except OSError as error:
            # Other errors, such as a lost right to search a directory above, don't say where the name leads.
            return error.errno not in (errno.ENOENT, errno.ENOTDIR)

    def _take(self) -> None:
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            holder = os.pread(self._file, 20, 0).decode("ascii", "replace").strip()
            raise DataDirectoryError(
                f"data directory {self.name} is in use by another process{f' (pid {holder})' if holder else ''}: stop "
                "that one, or choose another directory with -d"
            ) from error
        except OSError as error:
            raise DataDirectoryError(
                f"data directory {self.name} can't be locked ({error.strerror}): choose one on a local disk with -d"
            ) from error


@contextmanager
def held_anew(name: Path, check: Callable[[Path], None] = lambda _: None) -> Iterator[DirectoryLock]:
    """Be the first to have a directory that exists, unless `check` refuses it, and keep all others out of it.

    Raises `DataDirectoryError` if another process was first.
    """
    try:
        lock = DirectoryLock(name, os.O_RDWR | os.O_CREAT | os.O_EXCL, check)
    except FileExistsError as error:
        raise DataDirectoryError(
            f"data directory {name} is no longer empty: another process has started using it"
        ) from error
    except OSError as error:
        raise unusable(name, error) from error
    with closing(lock):
        try:
            lock.sign()
        except DataDirectoryError:
            (lock.path / LOCK).unlink()
            raise
        yield lock


@contextmanager
def held_still(name: Path) -> Iterator[DirectoryLock]:
    """Keep every node out of a directory without writing anything there.

    Raises `DataDirectoryError` if one is using it, or none ever has.
    """
    try:
        lock = DirectoryLock(name, os.O_RDONLY)
    except FileNotFoundError as error:
        raise DataDirectoryError(f"{name} is not the data directory of a node: there is no LOCK in it") from error
    except OSError as error:
        raise unusable(name, error) from error
    with closing(lock):
        yield lock


def may_write(directory: Path) -> bool:
    """Return whether this user may make files in a directory."""
    return os.access(directory, os.W_OK | os.X_OK, effective_ids=os.access in os.supports_effective_ids)


@contextmanager
def directory_errors(path: Path) -> Iterator[None]:
    """Turn an `OSError` into the `DataDirectoryError` of `unusable`."""
    try:
        yield
    except OSError as error:
        raise unusable(path, error) from error


def store_of(name: Path) -> Path:
    """Return the store of a data directory, for a look without its lock. Raises `DataDirectoryError`."""
    with directory_errors(name):
        return name / layout_of(name)


def unusable(path: Path, error: OSError) -> DataDirectoryError:
    """Return the error for a directory that the system refuses to open or to make, with a remedy."""
    remedy = "free up disk space" if is_full(error) else "make it a directory writable by this user"
    remedy = remedy_for_denial(error, path) or remedy
    return DataDirectoryError(
        f"data directory {path} can't be used ({error.strerror}): {remedy}, or choose another with -d"
    )
