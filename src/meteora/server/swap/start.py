"""The part of node startup that handles etcd's files.

1. A node with etcd data and no cluster locks etcd's database, and bootstraps or joins the new cluster (`moving`).
2. It moves etcd's files aside, leaving only the guard file in member/wal. After a crash, the next start finishes this.
3. The node runs, and the other members copy the source's state. It serves once the voters outnumber the learners that
   await promotion, so that writes are replicated. Every etcd voter must also be a voter by then, even if it is down, so
   that etcd cannot form a second quorum. Leases do not expire until then.

Under `meteora etcd`, a node with nothing to migrate still writes the guard file and the marker file.
"""

import asyncio
import fcntl
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from meteora.config import NodeConfig
from meteora.errors import BackupDamaged, DataDirectoryError
from meteora.node import Node
from meteora.observability.logs import get_logger
from meteora.pb.swap_pb2 import Report
from meteora.server.membership.joining import JoinFailureLog
from meteora.server.start.disk import NodeDisk
from meteora.server.start.host import Host
from meteora.server.swap.moving import PAUSE_SECONDS, PROGRESS_SECONDS, Move, placed
from meteora.server.swap.note import read_note, write_note
from meteora.storage import etcd_files
from meteora.storage.directory_lock import unusable
from meteora.storage.etcd_flags import EtcdFlags, note_flags
from meteora.storage.layout import NESTED

_log = get_logger("swap")


class Swap:
    """The in-place migration of one data directory, if it has one. Disk errors raise `DataDirectoryError`."""

    def __init__(self, disk: NodeDisk) -> None:
        self._disk = disk
        directory = self._directory = disk.directory
        self._root = directory.root
        with self._directory_errors():
            self._note = read_note(directory.path)
            has_only_etcd = not directory.cluster_id and etcd_files.has_etcd_data(self._root)
            self._database = _locked_database(self._root) if has_only_etcd else None

    def close(self) -> None:
        """Release etcd's database."""
        if self._database is not None:
            self._database.close()
            self._database = None

    @property
    def is_due(self) -> bool:
        """Whether the directory has etcd data that `run` must migrate."""
        return self._database is not None

    @property
    def origin(self) -> Report | None:
        """The report on the etcd data that the cluster was created from, or None if the node was not migrated."""
        return self._note.origin if 0 != self._directory.cluster_id == self._note.cluster_id else None

    @property
    def is_in_progress(self) -> bool:
        """Whether the node is a member of the new cluster but must not serve yet."""
        is_own = self._note.instance_id == self._directory.instance_id
        return self.origin is not None and is_own and not self._note.is_complete

    def amended(self, config: NodeConfig) -> NodeConfig:
        """Return the configuration, with the addresses from etcd's data while the migration is in progress."""
        return placed(config, self._note.origin, self._note.address) if self.is_in_progress else config

    async def run(self, config: NodeConfig, host: Host) -> None:
        """Bootstrap or join the new cluster. May raise any `MeteoraError`."""
        assert self._database is not None
        with self._directory_errors():
            self._note = await Move(config, self._disk, self._database, host.dialler).run(host.reception)

    def keep_etcd_out(self, config: NodeConfig) -> None:
        """Set migrated etcd files aside, and prevent etcd from starting in member/ if necessary. This call blocks."""
        layout, log = self._directory.lock.layout, config.etcd_log_directory
        self._directory.lock.ensure_held()
        with self._directory_errors():
            if (
                self.is_in_progress
                and etcd_files.has_guard_file(self._root)
                and not etcd_files.is_taken_over(self._root)
            ):
                aside = (self._root / etcd_files.MEMBER if layout == NESTED else self._root) / self._note.aside
                etcd_files.set_etcd_aside(self._root, aside)
                _log.info("etcd's files set aside", moved_to=aside)
            if config.has_etcd_flags or layout == NESTED:
                etcd_files.take_over(self._root, log, layout)
                if stray := etcd_files.set_stray_database_aside(self._root):
                    _log.warning("ignored an etcd database that has no log", moved_to=stray)
            if config.has_etcd_flags:
                data = str(config.data_directory.absolute())
                note_flags(self._root, EtcdFlags(config.peer_url.is_tls, data, str(log.absolute()) if log else ""))
        self.close()

    async def wait_for_majority(self, node: Node) -> None:
        """Wait until the migration is complete, or until the node fails or is removed."""
        if not self.is_in_progress:
            return
        troubles, began_at = JoinFailureLog(_log, self._note.address), time.monotonic()
        while not _has_majority(node):
            if node.failed.done():
                node.failed.result()
            if node.removed.done():
                return
            if time.monotonic() - began_at > PROGRESS_SECONDS:
                troubles.log_failure("waiting for a quorum to copy the data")
            await asyncio.sleep(PAUSE_SECONDS)
        self._note.is_complete = True
        with self._directory_errors():
            await self._disk.run(write_note, self._directory.path, self._note)
        node.set_withheld(is_withheld=False)

    @contextmanager
    def _directory_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise unusable(self._root, error) from error
        except BackupDamaged as error:
            raise DataDirectoryError(f"etcd's database in {self._root} can't be used: {error}") from error


def _locked_database(root: Path) -> BinaryIO:
    """Open and lock etcd's database. A running etcd holds the lock, and a starting etcd waits for it."""
    try:
        database = (root / etcd_files.DATABASE).open("rb")
    except FileNotFoundError:
        raise BackupDamaged(f"{etcd_files.DATABASE} is missing: move member/ to .member") from None
    try:
        fcntl.flock(database, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        database.close()
        raise DataDirectoryError(f"etcd is still running on {root}: stop it with SIGTERM") from None
    return database


def _has_majority(node: Node) -> bool:
    """Return whether this node is admitted and enough members have been promoted.

    The voters must outnumber the learners that await promotion, and no etcd voter may be among those learners.
    """
    members = node.members
    own = members.by_id.get(node.node_id)
    is_admitted = own is not None and own.instance_id == node.settings.instance_id
    return is_admitted and members.has_most_voters and not members.uncounted
