"""Conversion of OS disk errors to Meteora's errors.

Rule: an exceeded quota counts as a full disk. Use `is_full` instead of comparing error numbers or messages.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from meteora.directory_names import directory_of
from meteora.errors import DiskFailure, DiskFull, StorageError
from meteora.storage.owners import chown_advice

_FULL: Final = (errno.ENOSPC, errno.EDQUOT)
_FULL_TEXTS: Final = tuple(map(os.strerror, _FULL))


@contextmanager
def disk_errors(path: Path) -> Iterator[None]:
    """Convert an `OSError` on `path` to `DiskFull` or `DiskFailure`."""
    try:
        yield
    except OSError as error:
        raise classified(error, path) from error


def classified(error: Exception, path: Path) -> StorageError:
    """Return the `StorageError` for an `OSError`, or for a library error that contains an OS error message."""
    if is_full(error):
        return DiskFull(
            f"{path}: {error}. No acknowledged write is lost: free up disk space, then start the node again."
        )
    if os.strerror(errno.EACCES) in str(error) and (directory := directory_of(str(path))):
        return DiskFailure(f"{path}: {error}. {chown_advice(directory)}.")
    return failure(error, path)


def failure(error: Exception, path: Path) -> DiskFailure:
    """Return the `DiskFailure` for an error that leaves the on-disk state unknown."""
    return DiskFailure(f"{path}: {error}. Check the disk, then start the node again.")


def is_full(error: Exception) -> bool:
    """Return whether an error means a full disk or quota. Errors without an errno are matched by message."""
    if isinstance(error, OSError) and error.errno is not None:
        return error.errno in _FULL
    return any(text in str(error) for text in _FULL_TEXTS)
