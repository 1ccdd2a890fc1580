"""Snapshots in etcd's own format, for `etcdutl snapshot restore`.

With a leader, a snapshot contains every write acknowledged before the request. Runbooks for quorum loss start with a
snapshot, so a node that stays without a leader sends its local state, as etcd does.
"""

import asyncio
from collections.abc import AsyncGenerator, Generator
from contextlib import closing
from pathlib import Path
from typing import Final

import grpc

from meteora.errors import DiskFull
from meteora.node.disk.disk_space import DISK_CLEARED_AT
from meteora.node.node import Node
from meteora.observability.logs import get_logger
from meteora.offline.etcd.writing import SnapshotWriter
from meteora.rpc.host import aborted
from meteora.server.requests.request import Request
from meteora.state.backup import new_header
from meteora.state.keyspace.reads import View
from meteora.state.users import unknown_to_etcd
from meteora.storage.external_sort import Scratch

PAGE_STEPS: Final = 32
"""Maximum writer steps per time slice on the scan thread. Other scans and cancellation wait for the slice."""

LOGGED_USERS: Final = 20
"""Maximum number of user names in one log line."""

_log = get_logger("server")


class EtcdSnapshots:
    """The snapshots of one node."""

    def __init__(self, node: Node, cluster_id: int, directory: Path) -> None:
        """`directory` holds the scratch file of a large snapshot."""
        self._node = node
        self._cluster_id = cluster_id
        self._directory = directory
        self._warn_of_passwords()

    async def parts(self, request: Request) -> AsyncGenerator[tuple[bytes, int], None]:
        """Yield the file's chunks, each with the number of bytes remaining after it. The last chunk is the hash."""
        node = self._node
        is_current = await self._catch_up(request.deadline)
        request.ensure_allowed()
        if not is_current:
            _log.warning("no leader: the snapshot may lack writes", revision=node.revision)
        self._warn_of_passwords()
        # The margin leaves space for concurrent writes before the disk space alarm is raised.
        reserve_bytes = int(node.disk_space.usage.min_free_bytes * DISK_CLEARED_AT)
        scratch = Scratch(self._directory, reserve_bytes, has_log=True)
        size_bytes = sent_bytes = 0

        def pieces(view: View) -> Generator[bytes, None, None]:
            nonlocal size_bytes
            writer = SnapshotWriter(view, new_header(self._cluster_id, node.node_id), scratch)
            with closing(writer.pieces()) as made:
                for piece in made:
                    size_bytes = writer.size_bytes
                    yield piece

        try:
            async with node.scans.derived(pieces) as scan:
                while page := await scan.page(list, PAGE_STEPS):
                    for _, piece in page:
                        sent_bytes += len(piece)
                        yield piece, size_bytes - sent_bytes
        except DiskFull as error:
            _log.warning("the disk is too full for a snapshot", cause=str(error))
            advice = "free disk space, or run meteora backup, and meteora etcd-snapshot --from-backup elsewhere"
            raise aborted(grpc.StatusCode.RESOURCE_EXHAUSTED, f"{error}: {advice}") from None

    async def _catch_up(self, deadline: float) -> bool:
        """Return True once the node has caught up with the leader, or False if it learns of no leader in time."""
        node, loop = self._node, asyncio.get_running_loop()
        # Leave the last quarter of the time for the snapshot itself, in case the client's deadline is short.
        leader_deadline = (loop.time() + 3 * deadline) / 4
        caught_up = asyncio.create_task(node.catch_up(deadline))
        try:
            while node.leader_id or loop.time() < min(leader_deadline, node.watches.leaderless_at):
                await asyncio.wait([caught_up], timeout=node.settings.tick_seconds)
                if caught_up.done():
                    caught_up.result()
                    return True
            return False
        finally:
            caught_up.cancel()
            await asyncio.gather(caught_up, return_exceptions=True)

    def _warn_of_passwords(self) -> None:
        if names := unknown_to_etcd(self._node.users.users):
            users = ",".join(names[:LOGGED_USERS])
            _log.warning("etcd can't check some passwords: set them again", users=users, count=len(names))
