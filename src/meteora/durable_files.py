"""File and directory operations that survive a power loss.

A new directory entry is durable only after its parent directory is fsynced.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

OWNER_ONLY: Final = 0o700
"""Mode of a new data directory."""

PRIVATE_FILE: Final = 0o600
"""Mode of a file that only its owner may read."""


class SyncFailed(OSError):
    """A failed fsync. A retry may succeed even though the changes were lost, so the caller must not continue."""


def make_directory(path: Path, mode: int = 0o770) -> None:
    """Create a directory and its parents durably. Raises `OSError`.

    `mode`, less the umask, applies only if the directory is new. New parents get 0o777, less the umask.

    An existing directory's entry is also synced, unless it is a mount point or its parent is unreadable. `mkdir` or a
    killed process may have left it unsynced.
    """
    if path.is_dir():
        _sync_name(path)
        return
    make_directory(path.parent, 0o777)
    path.mkdir(mode, exist_ok=True)
    sync_directory(path.parent)


def _sync_name(directory: Path) -> None:
    above = directory / ".."
    # Skip mount points, which need no sync. If the parent is unreadable, assume another user created the directory.
    with suppress(PermissionError):
        if above.stat().st_dev == directory.stat().st_dev:
            sync_directory(above)


@contextmanager
def atomic_writer(path: Path, temporary: Path, mode: int) -> Iterator[BinaryIO]:
    """Yield a new file at `temporary`, which replaces `path` atomically and durably when the block ends.

    Both paths must be in one directory, and concurrent writers need different temporary paths. The file gets `mode`,
    less the umask. An error before the rename removes it and leaves `path` unchanged. Raises `OSError`.
    """
    # A file left by a crash could have another mode or owner.
    temporary.unlink(missing_ok=True)
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
            file.flush()
            _sync(descriptor)
        temporary.replace(path)
    except BaseException:
        with suppress(OSError):
            temporary.unlink()
        raise
    sync_directory(path.parent)


def replace_file(path: Path, content: bytes, mode: int = 0o666) -> None:
    """Replace the content of a file that has a single writer, atomically and durably. Raises `OSError`."""
    with atomic_writer(path, path.with_suffix(".new"), mode) as file:
        file.write(content)


def move(source: Path, target: Path) -> None:
    """Rename a file or directory, durably, within one file system. Raises `OSError`."""
    source.rename(target)
    sync_directory(target.parent)
    sync_directory(source.parent)


def sync_directory(path: Path) -> None:
    """Fsync a directory to make its entries durable. Raises `OSError`."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)  # type: ignore[attr-defined, unused-ignore]  # Unix only
    try:
        _sync(descriptor)
    finally:
        os.close(descriptor)


def _sync(descriptor: int) -> None:
    try:
        os.fsync(descriptor)
    except OSError as error:
        raise SyncFailed(*error.args) from error
