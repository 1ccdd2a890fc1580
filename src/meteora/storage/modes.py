"""File modes that keep other users of the host out of a data directory.

Rule: directories protect the data, because RocksDB chooses the modes of its own files. A directory that exists keeps
the rights of its group: backup programs and Kubernetes' `fsGroup` depend on them.
"""

import re
import stat
from pathlib import Path
from typing import Final

from meteora.observability.logs import get_logger

_WITH_DATA: Final = re.compile(r"raft|kv(-[0-9]+)?|snapshot-(in|out)|removed-.*")
"""Directories that releases up to 0.4.0 made in a data directory, and left open to all users."""

_log = get_logger("storage")


def close_to_others(root: Path) -> None:
    """Take all rights from users outside the owner and the group of a data directory. Log a warning if that fails.

    The directories in it are closed too: a volume's root often belongs to another user, and so keeps its mode.
    """
    _close(root)
    for path in root.glob("*"):
        if _WITH_DATA.fullmatch(path.name):
            _close(path)


def _close(path: Path) -> None:
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        # A sticky directory that all may write, such as /dev/shm, serves other programs too.
        is_shared = mode & stat.S_ISVTX and mode & stat.S_IWOTH
        if mode & stat.S_IRWXO and not is_shared:
            path.chmod(mode & ~stat.S_IRWXO)
    except OSError as error:
        _log.warning("directory stays open to other users: chmod o-rwx it", path=path, cause=error.strerror)
