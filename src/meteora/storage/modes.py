"""File modes that keep other local users out of a data directory.

Rule: directory modes protect the data, because RocksDB chooses the modes of its own files. An existing directory keeps
its group permissions, because backup programs and Kubernetes' `fsGroup` depend on them.
"""

import re
import stat
from pathlib import Path
from typing import Final

from meteora.observability.logs import get_logger

_WITH_DATA: Final = re.compile(r"raft|kv(-[0-9]+)?|snapshot-(in|out)|removed-.*")
"""Subdirectories that releases up to 0.4.0 created world-readable."""

_log = get_logger("storage")


def restrict_permissions(root: Path) -> None:
    """Remove all permissions for other users (o-rwx) from a data directory. Log a warning on failure.

    Subdirectories that match `_WITH_DATA` are restricted too, because a volume's root often has another owner and can't
    be changed. Sticky, world-writable directories are skipped.
    """
    _close(root)
    for path in root.glob("*"):
        if _WITH_DATA.fullmatch(path.name):
            _close(path)


def _close(path: Path) -> None:
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        # A sticky, world-writable directory, such as /dev/shm, is shared with other programs.
        is_shared = mode & stat.S_ISVTX and mode & stat.S_IWOTH
        if mode & stat.S_IRWXO and not is_shared:
            path.chmod(mode & ~stat.S_IRWXO)
    except OSError as error:
        _log.warning("directory stays open to other users: chmod o-rwx it", path=path, cause=error.strerror)
