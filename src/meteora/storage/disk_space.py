"""Free and total disk space."""

import os
from pathlib import Path
from typing import NamedTuple

from meteora.errors import DiskFailure


class DiskSpace(NamedTuple):
    """The free and total space of a file system."""

    free_bytes: int
    """Bytes available to non-root users."""
    size_bytes: int


def disk_space(folder: Path) -> DiskSpace:
    """Return the current disk space. May block for a long time on a slow disk.

    Raises `DiskFailure` if the directory no longer exists, and `OSError` if `statvfs` fails for another reason.
    """
    try:
        status = os.statvfs(folder)
    except (FileNotFoundError, NotADirectoryError) as error:
        # Writes to open files would still succeed, but would be lost when the process exits.
        raise DiskFailure(f"{folder}: {error.strerror}. Check the disk, then start the node again.") from error
    return DiskSpace(status.f_bavail * status.f_frsize, status.f_blocks * status.f_frsize)
