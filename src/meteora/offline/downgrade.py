"""Conversion of a stopped node's data directory for an earlier release.

There are two conversions: to the directory layout of `meteora etcd` up to 0.6.0, and to the log format of 0.2.0.
"""

from contextlib import closing
from pathlib import Path

from meteora.errors import DataDirectoryError
from meteora.features import LEVEL_OF_USERS
from meteora.storage.data_directory import DataDirectory
from meteora.storage.directory_lock import directory_errors
from meteora.storage.etcd_files import has_guard_file
from meteora.storage.identity import read_identity
from meteora.storage.layout import NESTED, has_member_files
from meteora.storage.layout_migration import flatten_store
from meteora.storage.legacy.log_migration import downgrade_log, has_log


def downgrade(root: Path) -> bool:
    """Convert the directory as far back as its feature level allows. Return whether 0.2.0 can start on it.

    This call blocks. Raises `DataDirectoryError` if no conversion applies or the directory is in use, and
    `StorageError` if it finds the log corrupt.
    """
    with directory_errors(root):
        is_etcds = has_member_files(root) and (has_guard_file(root) or (root / NESTED).exists())
    if is_etcds:
        flatten_store(root)
    identity = read_identity(root)
    if identity is not None and has_log(root / "raft") and identity.level <= LEVEL_OF_USERS:
        with closing(DataDirectory.open(root, identity.node_id)) as directory:
            downgrade_log(directory)
        return True
    if is_etcds:
        return False
    if identity is None or not has_log(root / "raft"):
        raise DataDirectoryError(f"{root} is not the data directory of a node: there is no log to convert")
    raise DataDirectoryError(
        f"{root} has feature level {identity.level}, which release 0.2.0 does not support, and the level can't be "
        "lowered. Any release that supports this level can use the directory without conversion"
    )
