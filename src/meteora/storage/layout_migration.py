"""Migration of a store into member/store/ when `meteora etcd` starts, and back out for `meteora downgrade`.

The store moves by durable renames, with both locations locked. After a crash, either direction can resume:

- The guard file has its nested name before any data moves in, and until all data has moved out. Releases 0.5.0 and
  0.6.0 mistake that file for etcd's log, and reject the directory. Without it, they would serve an empty cluster.
- `identity` moves in last and out first, so a nested store with an identity is complete.
- No rename overwrites any data, and no data is copied.

`meteora restore` usually creates a flat store, so this migration is not only for old directories.
"""

import errno
import os
import shlex
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from meteora.durable_files import OWNER_ONLY, SyncFailed, make_directory, move, sync_directory
from meteora.errors import DataDirectoryError
from meteora.observability.logs import get_logger
from meteora.storage import etcd_files
from meteora.storage.directory_checks import refuse_unfinished_reset, refuse_unfinished_restore, two_stores_error
from meteora.storage.directory_lock import LOCK, DirectoryLock, directory_errors
from meteora.storage.etcd_files import GUARD_FILES, LOG, MEMBER
from meteora.storage.identity import identity_or_unknown
from meteora.storage.layout import (
    AUTO_TLS,
    FLAT,
    MEMBER_FILE_NAMES,
    NESTED,
    STAMP,
    give_to_owner,
    is_half_moved,
    layout_of,
    member_files,
)

_IMPOSSIBLE: Final = frozenset(
    (errno.EXDEV, errno.EBUSY, errno.ELOOP, errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EACCES, errno.EPERM)
)
"""Errors after which a step has had no effect. Causes: mounts, overlayfs, relative links, a full disk, permissions."""

_COPY_IN: Final = (
    f"names=$(command ls | command grep -xE '{MEMBER_FILE_NAMES.pattern}|{AUTO_TLS}') && "
    f"rm -rf {NESTED}.new && mkdir {NESTED}.new && "
    f"cp -aL $names {NESTED}.new && cp {LOG}/{GUARD_FILES[FLAT]} {LOG}/{GUARD_FILES[NESTED]} && sync && "
    f"mv -T {NESTED}.new {NESTED} && sync && rm -r $names"
)
_COPY_OUT: Final = f"cp -aL {NESTED}/* . && sync && mv -T {NESTED} {NESTED}.old && rm -r {NESTED}.old"
"""Shell commands for operators. Even if one is interrupted, member/store is either complete or absent."""

_log = get_logger("storage")


def nest_store(name: Path) -> None:
    """Create a nested store, or move an existing flat store into place. Raises `DataDirectoryError`.

    If the flat store can't be renamed, keep it and log a warning.
    """
    with directory_errors(name):
        if name.absolute().match(NESTED) and etcd_files.is_taken_over(name.absolute().parents[1]):
            raise DataDirectoryError(f"{name} is a store: set --data-dir to the directory above member/")
        if not (name / LOCK).exists() and _is_nested(name):
            return
        with closing(DirectoryLock.for_writing(name, layout=FLAT)) as lock, directory_errors(lock.root):
            root = lock.root
            try:
                if member_files(root) and not _is_nested(root):
                    _migrate(lock)
                else:
                    _make_store(root)
                if _is_nested(root):
                    # A killed process may have left its last rename without an fsync.
                    sync_directory(root / NESTED)
                    etcd_files.rename_guard_file(root, NESTED)  # After a manual move.
                    etcd_files.forget_member(root)
                    (root / LOCK).unlink()
            finally:
                give_to_owner(root)


def flatten_store(name: Path) -> None:
    """Convert a `meteora etcd` directory to the layout of releases 0.5.0 and 0.6.0. Raises `DataDirectoryError`."""
    with closing(DirectoryLock.for_writing(name, layout=FLAT)) as lock, directory_errors(lock.root):
        root = lock.root
        try:
            is_half_moved(root)  # Raises if there are two stores.
            if etcd_files.has_etcd_data(root):
                raise DataDirectoryError(
                    f"data directory {root} also contains etcd data: start `meteora etcd` first, to finish its "
                    "migration"
                )
            _move_out(root)
            etcd_files.write_guard_file(root, None, FLAT)
        except OSError as error:
            if error.errno not in (errno.EXDEV, errno.EBUSY, errno.ELOOP):
                raise
            raise DataDirectoryError(
                f"data directory {root}: can't rename {error.filename} ({error.strerror}). Earlier releases keep the "
                f"data beside member/, so {root} must be on a persistent disk. Then "
                f"{_remedy(name, error, _COPY_OUT)}, and repeat this command"
            ) from error
        finally:
            give_to_owner(root)


def _is_nested(root: Path) -> bool:
    return not is_half_moved(root) and layout_of(root) == NESTED


def _make_store(root: Path) -> None:
    make_directory(root / MEMBER, OWNER_ONLY)
    make_directory(root / NESTED)


def _lock_store(root: Path) -> closing[DirectoryLock]:
    return closing(DirectoryLock(root, os.O_RDWR | os.O_CREAT, layout=NESTED))


def _migrate(lock: DirectoryLock) -> None:
    root = lock.root
    refuse_unfinished_restore(root)
    refuse_unfinished_reset(lock)
    identity_or_unknown(root)  # Raises if the directory requires a newer release.
    if etcd_files.has_etcd_data(root):
        if is_half_moved(root):
            raise two_stores_error(root)
        # Startup either rejects the two stores, or resumes an in-place migration begun by an earlier release.
        _warn_of_flat_store("member/ contains etcd data", "restart the node after it starts serving")
        return
    if is_half_moved(root) and not etcd_files.can_rename(root, root / NESTED):
        rest = ", ".join(each.name for each in member_files(root))
        raise DataDirectoryError(f"data directory {root}: part of the data is in {NESTED}: move {rest} there, too")
    try:
        _move_in(root)
    except OSError as error:
        if isinstance(error, SyncFailed) or error.errno not in _IMPOSSIBLE:
            raise
        _move_out(root)
        etcd_files.rename_guard_file(root, FLAT)
        remedy = f"stop the node, {_remedy(lock.name, error, _COPY_IN)}, and start it again"
        _warn_of_flat_store(f"{error.filename or root / MEMBER}: {error.strerror}", remedy)
    else:
        _log.info("moved the data into member/store", note="an earlier release needs `meteora downgrade` first")


def _move_in(root: Path) -> None:
    _make_store(root)
    with _lock_store(root):
        if etcd_files.is_taken_over(root):
            etcd_files.write_mark(root)
        etcd_files.write_guard_file(root, None, NESTED)
        _move_all(root.glob(f"etcd-{STAMP}"), root / MEMBER)
        _move_all([*root.glob(AUTO_TLS), *member_files(root)], root / NESTED)


def _move_out(root: Path) -> None:
    store = root / NESTED
    if store.is_dir():
        with _lock_store(root):
            own = member_files(store)
            if clashes := [each.name for each in own if os.path.lexists(root / each.name)]:
                raise DataDirectoryError(f"move {', '.join(clashes)} out of {root}: {NESTED} has the same names")
            _move_all([*reversed(own), *store.glob(AUTO_TLS)], root)
            (store / LOCK).unlink()
        with suppress(OSError):
            store.rmdir()  # Fails if it contains unrelated files.
    if (root / MEMBER).exists() and etcd_files.can_rename(root / MEMBER, root):
        _move_all(root.glob(f"{MEMBER}/etcd-{STAMP}"), root)
    # A killed process may have left its last rename without an fsync.
    sync_directory(root)


def _move_all(paths: Iterable[Path], directory: Path) -> None:
    """Move each path into `directory`, skipping names that exist there. Callers rule that out for member files."""
    for path in list(paths):
        if path.is_symlink() and not path.readlink().is_absolute():
            raise OSError(errno.ELOOP, "a relative link would break", str(path))
        if not os.path.lexists(directory / path.name):
            move(path, directory / path.name)


def _remedy(name: Path, error: OSError, script: str) -> str:
    """Return manual instructions for a rename that is impossible. `script` copies the store to the other mount."""
    if error.errno == errno.EXDEV:
        return f"run `cd {shlex.quote(str(name.absolute()))} && {script}` as the node's user"
    if error.errno == errno.EBUSY:
        return "replace that mount with a plain directory holding a copy of its contents"
    return "make that link absolute" if error.errno == errno.ELOOP else "fix that error"


def _warn_of_flat_store(cause: str, remedy: str) -> None:
    _log.warning(
        "the data stays outside member/: copies and volumes of member/ won't include it", cause=cause, remedy=remedy
    )
