"""The data directory lock, which gives one process exclusive use of a store.

The process first opens the directory and its store, and locks the file `LOCK` in the store. Where /proc is available,
it then accesses files through those open directories (`meteora.storage.open_directory`).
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
        """Lock the store in the directory `name`, unless `check` raises. `flags` are the open flags for `LOCK`.

        If `layout` is given, lock that layout's location regardless of where the data is.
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
                """The store's path. `root` is the data directory, and `name` is its path as the user gave it."""
                if flags & os.O_CREAT and not may_write(self.path):
                    raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(self.path))
                self._file = os.open(self.path / LOCK, flags | os.O_CLOEXEC, 0o644)
            except OSError as error:
                error.filename = with_names(str(error.filename))
                raise
            parts.callback(os.close, self._file)
            self._acquire()
            if self.layout != (layout or layout_of(self.root)):
                raise DataDirectoryError(f"another process has just moved the data in {self.name}: try again")
            self._parts = parts.pop_all()

    @classmethod
    def for_writing(
        cls, name: Path, check: Callable[[Path], None] = lambda _: None, *, layout: str | None = None
    ) -> Self:
        """Create the directory if necessary and lock it, unless `check` raises. Raises `DataDirectoryError`."""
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
        """Release the lock. `path` must not be used afterwards."""
        self._parts.close()

    def sign(self) -> None:
        """Write this process's pid to the lock file. Raises `DataDirectoryError`."""
        try:
            os.ftruncate(self._file, 0)
            os.pwrite(self._file, f"{os.getpid()}\n".encode(), 0)
        except OSError as error:
            raise unusable(self.name, error) from error

    def is_lost(self) -> bool:
        """Return whether the lock file is no longer under `root`, so another process may own the directory."""
        return not self._is_in(self.root)

    def ensure_held(self) -> None:
        """Raise `DirectoryMoved` if the lock `is_lost`."""
        self._ensure_in(self.root)

    def ensure_in_place(self) -> None:
        """Raise `DirectoryMoved` if the user's path no longer leads to the lock file. This call blocks."""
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
            # Other errors, such as a lost search permission on a parent directory, don't prove a move.
            return error.errno not in (errno.ENOENT, errno.ENOTDIR)

    def _acquire(self) -> None:
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            holder = os.pread(self._file, 20, 0).decode("ascii", "replace").strip()
            raise DataDirectoryError(
                f"data directory {self.name} is in use by another process{f' (pid {holder})' if holder else ''}: stop "
                "that process, or choose another directory with -d"
            ) from error
        except OSError as error:
            raise DataDirectoryError(
                f"data directory {self.name} can't be locked ({error.strerror}): choose one on a local disk with -d"
            ) from error


@contextmanager
def lock_new_directory(name: Path, check: Callable[[Path], None] = lambda _: None) -> Iterator[DirectoryLock]:
    """Lock an existing directory that has no lock file, unless `check` raises.

    Raises `DataDirectoryError` if another process created the lock file first.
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
def lock_read_only(name: Path) -> Iterator[DirectoryLock]:
    """Lock a directory without writing to it.

    Raises `DataDirectoryError` if it is in use or has no lock file.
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
    """Return whether the current user can create files in `directory`."""
    return os.access(directory, os.W_OK | os.X_OK, effective_ids=os.access in os.supports_effective_ids)


@contextmanager
def directory_errors(path: Path) -> Iterator[None]:
    """Convert an `OSError` to a `DataDirectoryError` with `unusable`."""
    try:
        yield
    except OSError as error:
        raise unusable(path, error) from error


def store_of(name: Path) -> Path:
    """Return the path of a data directory's store without locking it. Raises `DataDirectoryError`."""
    with directory_errors(name):
        return name / layout_of(name)


def unusable(path: Path, error: OSError) -> DataDirectoryError:
    """Convert an `OSError` on the data directory to a `DataDirectoryError` that suggests a fix."""
    remedy = "free up disk space" if is_full(error) else "make it a directory writable by this user"
    remedy = remedy_for_denial(error, path) or remedy
    return DataDirectoryError(
        f"data directory {path} can't be used ({error.strerror}): {remedy}, or choose another with -d"
    )
