"""Checks that reject a data directory that is ambiguous or belongs to another member or program.

Rule: these checks raise `DirectoryDamaged` only for a missing or corrupt identity, because auto-replace and installers
discard such stores.
"""

import errno
import os
import shlex
from pathlib import Path

from meteora.directory_names import with_names
from meteora.errors import DataDirectoryError, DirectoryDamaged
from meteora.storage import etcd_files
from meteora.storage.directory_lock import DirectoryLock, directory_errors, may_write, unusable
from meteora.storage.identity import Identity, read_identity
from meteora.storage.layout import ALLOWED_NAMES, NESTED, SWAP, UNFINISHED_RESTORE, databases, member_files


def checked_identity(lock: DirectoryLock, node_id: int, *, is_etcds: bool) -> Identity | None:
    """Return the identity in a locked store. Raise `DataDirectoryError` unless node `node_id` may use the store."""
    with directory_errors(lock.root):
        _refuse_unwritable_databases(lock)
        refuse_unfinished_restore(lock.path)
        refuse_unfinished_reset(lock)
        identity = read_identity(lock.path)
        _refuse_two_stores(lock, identity)
        if not is_etcds:
            refuse_etcd(lock.root)
        _refuse_foreign(lock, identity, node_id)
    return identity


def _refuse_unwritable_databases(lock: DirectoryLock) -> None:
    """Raise `DataDirectoryError` if the log or state is not writable, so that it isn't mistaken for lost data."""
    for part in databases(lock.path):
        if part.is_dir() and not may_write(part):
            raise unusable(lock.root, PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(part)))


def refuse_foreign_files(path: Path) -> None:
    """Raise `DataDirectoryError` if the directory belongs to another program. Call this before writing to it."""
    try:
        names = sorted(each.name for each in path.iterdir()) if path.is_dir() else []
        if "identity" in names or etcd_files.is_taken_over(path) or (path / NESTED).is_dir():
            return
        refuse_etcd(path)
    except OSError as error:
        raise unusable(path, error) from error
    foreign_names = [name for name in names if not ALLOWED_NAMES.fullmatch(name)]
    if foreign_names:
        more = f" and {len(foreign_names) - 3} more" if len(foreign_names) > 3 else ""
        raise DataDirectoryError(
            f"data directory {path} contains files that are not Meteora's ({', '.join(foreign_names[:3])}{more}): "
            "choose an empty one with -d"
        )


def refuse_etcd(path: Path) -> None:
    """Raise `DataDirectoryError` with migration instructions if `path` holds etcd data. May raise `OSError`."""
    if etcd_files.has_etcd_data(path):
        raise DataDirectoryError(
            f"data directory {path} contains etcd data; nothing was changed. To use that data, run meteora etcd with "
            "etcd's flags on every member. To use a snapshot instead, save it while etcd is running: `etcdctl "
            f"snapshot save etcd.db`. Stop etcd, and on every member run `{_hide_command(path)}`. Then, on one member "
            f"only, run `meteora restore etcd.db -d {_quoted(path)}`, and start that member first"
        )


def _hide_command(path: Path) -> str:
    """Return the command that moves etcd's data to a hidden name on the same volume, which these checks ignore."""
    return f"mv {_quoted(path / etcd_files.MEMBER)} {_quoted(path / etcd_files.HIDDEN)}"


def _quoted(path: Path) -> str:
    return shlex.quote(with_names(str(path)))


def _refuse_two_stores(lock: DirectoryLock, identity: Identity | None) -> None:
    """Raise `DataDirectoryError` if etcd data and a member's state coexist, except during an in-place migration."""
    root, is_member = lock.root, identity is not None and identity.cluster_id != 0
    is_swapping = (lock.path / SWAP).exists() and etcd_files.has_guard_file(root) and not etcd_files.is_taken_over(root)
    if is_member and not is_swapping and etcd_files.has_etcd_data(root):
        # If the operator now removes etcd's files to keep this node's state, that must not look like a reset.
        etcd_files.forget_member(root)
        raise two_stores_error(root)


def two_stores_error(root: Path) -> DataDirectoryError:
    """Return the error for a directory that holds both etcd data and a member's state. Raises `OSError`."""
    own = [each.name for each in member_files(root)] + [NESTED] * (root / NESTED).exists()
    of_etcd = [each for each in (etcd_files.SNAPSHOTS, etcd_files.LOG, etcd_files.MARK) if (root / each).exists()]
    return DataDirectoryError(
        f"data directory {root} has both Meteora's data and etcd's, and this node can't tell which to use. If etcd's "
        f"was restored to replace Meteora's, move {', '.join(own)} out of the directory. If etcd was started here by "
        f"accident, move only {', '.join(of_etcd)} out"
    )


def refuse_unfinished_reset(lock: DirectoryLock) -> None:
    """Raise `DataDirectoryError` if member/ or member/wal was wiped but the store remains. May raise `OSError`."""
    root, own = lock.root, [each.name for each in member_files(lock.path)]
    if not own or etcd_files.has_guard_file(root) or etcd_files.has_etcd_data(root):
        return
    if lock.layout == NESTED and etcd_files.is_taken_over(root):
        raise DataDirectoryError(
            f"data directory {root}: {etcd_files.LOG} was deleted or emptied, as if to reset etcd, but the data is "
            f"still in {NESTED}. To start without any data, move all contents of member/ out of the directory. To "
            f"keep the data, delete the file {etcd_files.MARK}"
        )
    if (root / etcd_files.HAS_MEMBER).exists() and not etcd_files.is_taken_over(root):
        raise DataDirectoryError(
            f"data directory {root}: member/ was deleted or emptied, as if to reset etcd, but the data is still "
            f"beside it. To start without any data, move {', '.join(own)} out of the directory. To keep the data, "
            f"delete the file {etcd_files.HAS_MEMBER}"
        )


def refuse_unfinished_restore(path: Path) -> None:
    """Raise `DataDirectoryError` if a restore into the directory is incomplete. The caller must hold the lock."""
    if (path / UNFINISHED_RESTORE).exists() and not (path / "identity").exists():
        raise DataDirectoryError(
            f"data directory {path}: a restore into it was not finished: empty the directory, and restore again"
        )


def _refuse_foreign(lock: DirectoryLock, identity: Identity | None, node_id: int) -> None:
    path = lock.path
    if identity is None:
        names = [each.name for each in databases(path)]
        # A restore builds the state before the identity.
        if names and lock.name.name != UNFINISHED_RESTORE:
            raise DirectoryDamaged(
                f"data directory {path} has {' and '.join(names)} but no identity, so it is incomplete or not "
                "Meteora's: restore the identity file from a copy, or choose another directory with -d"
            )
    elif node_id not in (0, identity.node_id) and identity.cluster_id:
        raise DataDirectoryError(
            f"data directory {path} belongs to node {identity.node_id}, but this is node {node_id}: start it with -i "
            f"{identity.node_id}, or choose another directory with -d"
        )
