"""File ownership in a data directory.

Rule: files created as root are chowned to the directory's owner. Operators run commands as root, and the service must
still start afterwards.
"""

import os
import shlex
import stat
from collections.abc import Iterable
from pathlib import Path

from meteora.directory_names import with_names
from meteora.observability.logs import get_logger

_ROOT = 0

_log = get_logger("storage")


def give_to_owner_of(directory: Path, paths: Iterable[Path]) -> None:
    """Chown root-owned files at and under `paths` to the owner of `directory`, if running as root.

    Log a warning on failure. Symlinks are not followed and files with several hard links are skipped, because the owner
    could link to any file.
    """
    if os.geteuid() != _ROOT:
        return
    try:
        owner = directory.stat()
        for path in paths if owner.st_uid != _ROOT else ():
            _give(path, None, owner)
            for _, folders, files, descriptor in os.fwalk(path) if path.is_dir() else ():
                for name in (*folders, *files):
                    _give(name, descriptor, owner)
    except OSError as error:
        _log.warning("files are still owned by root: chown -R them to the node's user", path=directory, cause=error)


def _give(name: Path | str, folder: int | None, owner: os.stat_result) -> None:
    found = os.stat(name, dir_fd=folder, follow_symlinks=False)
    has_other_names = found.st_nlink > 1 and not stat.S_ISDIR(found.st_mode)
    if found.st_uid == _ROOT and not has_other_names:
        os.chown(name, owner.st_uid, owner.st_gid, dir_fd=folder, follow_symlinks=False)


def remedy_for_denial(error: OSError, directory: Path) -> str:
    """Return advice for a permission error on a file in `directory`, or an empty string for any other error."""
    name = with_names(str(directory))
    if not isinstance(error, PermissionError) or not with_names(str(error.filename)).startswith(f"{name}/"):
        return ""
    return f"this user can't access {error.filename}. {chown_advice(name)}"


def chown_advice(directory: str) -> str:
    """Return a sentence explaining how to chown a directory's files to the current user."""
    command = f"chown -R {os.geteuid()}:{os.getegid()} {shlex.quote(directory + '/')}"
    return f"If another user created it, run `{command}` as root"
