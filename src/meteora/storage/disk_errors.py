"""Errors of the system about a disk, turned into those of Meteora.

Rule: a used-up quota is a full disk. Nothing else compares error numbers, or their texts, to find out.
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
    """Raise `DiskFull` or `DiskFailure` for what the system says about `path`."""
    try:
        yield
    except OSError as error:
        raise classified(error, path) from error


def classified(error: Exception, path: Path) -> StorageError:
    """Return Meteora's error for one of the system, or for one whose text ends as the system's do."""
    if is_full(error):
        return DiskFull(
            f"{path}: {error}. No acknowledged write is lost: free up disk space, then start the node again."
        )
    if os.strerror(errno.EACCES) in str(error) and (directory := directory_of(str(path))):
        return DiskFailure(f"{path}: {error}. {chown_advice(directory)}.")
    return failure(error, path)


def failure(error: Exception, path: Path) -> DiskFailure:
    """Return Meteora's error for one after which it is not known what the disk has."""
    return DiskFailure(f"{path}: {error}. Check the disk, then start the node again.")


def is_full(error: Exception) -> bool:
    """Return whether an error says that nothing more can be stored; libraries put the system's words into theirs."""
    if isinstance(error, OSError) and error.errno is not None:
        return error.errno in _FULL
    return any(text in str(error) for text in _FULL_TEXTS)
