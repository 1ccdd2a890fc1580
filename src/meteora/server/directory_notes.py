"""Facts that a running node records in its data directory for its next start.

- The cluster's feature level, so that an older release does not misread the data.
- Failures that must block a restart: a diverged state, a stale copy, or another cluster listing this node as a member.
- The peers' promises: the terms and indexes that they have acknowledged.
- The node's removal from the cluster, with the addresses of the members that can readmit it.
"""

import asyncio
from collections.abc import Mapping
from typing import Final

from meteora.errors import ClaimedByOtherCluster, DataDirectoryError, DirectoryDamaged, StateDiverged
from meteora.node import Node, Removal
from meteora.observability.logs import get_logger
from meteora.server.start.disk import NodeDisk
from meteora.storage.data_directory import DataDirectory
from meteora.storage.promises_file import read_promises, write_promises
from meteora.transport.interface import Promises

NOTE_PROMISES_SECONDS: Final = 1.0
"""Seconds between writes of the peers' acknowledged terms and indexes, if they have changed."""

_log = get_logger("server")


async def persist_feature_level(node: Node, disk: NodeDisk) -> None:
    """Persist the cluster's feature level when it rises, until cancelled. Raises `DataDirectoryError`."""
    directory = disk.directory
    while True:
        node.feature_level.raised.clear()
        if directory.identity is not None and node.feature_level.current > directory.identity.level:
            identity = await disk.run(directory.note_level, node.feature_level.current)
            _log.info("the feature level was raised", level=identity.level)
        await node.feature_level.raised.wait()


class PromiseStore:
    """The persisted promises (acknowledged term and indexes) of a node's peers, by instance id."""

    def __init__(self, disk: NodeDisk) -> None:
        self._disk = disk
        stored = read_promises(disk.directory.path)
        self.noted = {instance_id: Promises(*numbers) for instance_id, numbers in stored.items()}

    async def keep_current(self, node: Node) -> None:
        """Persist the peers' acknowledgements periodically, until cancelled. Raises `OSError`."""
        while True:
            await asyncio.sleep(NOTE_PROMISES_SECONDS)
            await self._note(node)

    async def persist_at_shutdown(self, node: Node) -> None:
        """Persist the peers' acknowledgements at shutdown. Log a warning if the write fails."""
        try:
            await self._note(node)
        except OSError as error:
            _log.warning("failed to persist the peers' acknowledgements", cause=error)

    async def _note(self, node: Node) -> None:
        if (known := node.promises.by_instance()) != self.noted:
            await self._disk.run(self._write, known)
            self.noted = known

    def _write(self, known: Mapping[int, Promises]) -> None:
        if not self._disk.directory.lock.is_lost():
            write_promises(self._disk.directory.path, known)


def note_failure(directory: DataDirectory, failed: "asyncio.Future[None]") -> None:
    """Persist a failure that must survive a restart. The write is synchronous, in case the process dies."""
    failure = None if failed.cancelled() else failed.exception()
    try:
        if isinstance(failure, StateDiverged):
            directory.mark_diverged(str(failure))
        elif isinstance(failure, ClaimedByOtherCluster | DirectoryDamaged):
            directory.mark_claimed(str(failure))
    except DataDirectoryError as error:
        _log.error("failed to record the failure on disk: don't restart this node", cause=error)


def note_removal(node: Node, directory: DataDirectory) -> Removal | None:
    """Persist the node's removal and return its kind, or return None if the node was not removed."""
    if not node.removed.done():
        return None
    peers = [
        member.raft_address
        for node_id, member in node.members.by_id.items()
        if node_id != node.node_id and member.raft_address
    ]
    directory.mark_removed(peers)
    _log.info("this node is no longer a member; to rejoin, start it with -p", members=", ".join(peers))
    return node.removed.result()
