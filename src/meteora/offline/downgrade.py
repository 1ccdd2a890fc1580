"""Prepares the directory of a stopped node for the release before this one.

Only the log has another format there. State, snapshots and messages are the same while the feature level is.
"""

from pathlib import Path

from meteora.errors import DataDirectoryError
from meteora.features import LEVEL_OF_USERS
from meteora.storage.data_directory import DataDirectory, read_identity
from meteora.storage.legacy.log_migration import has_log, move_log_back


def downgrade(root: Path) -> None:
    """Let release 0.2.0 start the node whose data is in `root`. Blocks.

    Raises `DataDirectoryError` if that release could not, or the directory is in use; `StorageError` if its log is not
    whole. Then nothing has changed.
    """
    identity = read_identity(root)
    if identity is None or not has_log(root / "raft"):
        raise DataDirectoryError(f"{root} is not the data directory of a node: there is no log to convert")
    if identity.level > LEVEL_OF_USERS:
        raise DataDirectoryError(
            f"{root} has feature level {identity.level}, which release 0.2.0 does not know: a level never falls"
        )
    directory = DataDirectory.open(root, identity.node_id)
    try:
        move_log_back(directory)
    finally:
        directory.close()
