"""Recovery from permanent quorum loss, which turns one stopped node into a new cluster.

The steps, and the effect of a crash at each:

1. `_mark`, one fsynced write: the identity gets a new cluster id, a new instance id and a recovery marker. Before this
   write, the node is still a member of the old cluster. After it, the node refuses to start, and a rerun resumes with
   the same new cluster id.
2. `_renew`, several fsynced log writes (`meteora.node.disk.new_history`): commit the whole log, make this node the only
   member, and bump the revision. A rerun bumps the revision again.
3. `_unmark`, one fsynced write: remove the marker, so that the node can start.

Rule: before step 1, recovery does no more than a normal start, which applies the committed entries.

The other members keep the old cluster id, so they and this node reject each other's messages.
"""

import asyncio
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from meteora.errors import SALVAGE_ADVICE, DataDirectoryError
from meteora.node.cluster.members import Member, Members
from meteora.node.disk.belonging import ensure_own_state, note_unconfirmed_members
from meteora.node.disk.new_history import begin_history, first_revision
from meteora.node.disk.recovery import members_at_end, replay
from meteora.offline.stopped_member import refuse_aside, refuse_lost_log
from meteora.state.installation import current_state_path
from meteora.state.legacy.conversion import FIRST_REVISION
from meteora.state.machine import StateMachine
from meteora.state.renewal import FIRST_LONG_REVISION, Bump, seconds_until, successor_id
from meteora.storage.data_directory import DataDirectory
from meteora.storage.directory_lock import store_of
from meteora.storage.disk_thread import DiskThread
from meteora.storage.etcd_files import DATABASE, has_etcd_data
from meteora.storage.identity import Identity, read_identity
from meteora.storage.legacy.log_migration import migrate_log
from meteora.storage.raft_log import RaftLog


class Prospect(NamedTuple):
    """The recovery plan that the user confirms."""

    node_id: int
    cluster_id: int
    """The node's current cluster id, which is already the new id when resuming a recovery."""
    commit_index: int
    """The last index known to be committed."""
    last_index: int
    """The last index of the log. Recovery commits all entries up to it."""
    last_term: int
    """The term of the last entry. The log with the higher last term is more up to date."""
    divergence: str
    """A description of how the state diverged from its peers; empty if no divergence was detected."""
    given_up: dict[int, Member]
    """The other members, which recovery removes."""
    is_resumed: bool
    """Whether this run resumes an interrupted recovery."""
    is_unconfirmed: bool
    """Whether the state may belong to another cluster: only the peers can rule that out, and they have not."""


class NewCluster:
    """The recovery of one node, with its open storage."""

    def __init__(
        self,
        directory: DataDirectory,
        identity: Identity,
        log: RaftLog,
        state_machine: StateMachine,
        bump_revision: int | None,
    ) -> None:
        """Plan the recovery without writing anything. Callers get an instance from `opened`."""
        self._bump_revision = bump_revision
        # Reject a revision that is too high before the recovery marker is written.
        self.revision = first_revision(state_machine, Bump(time.time(), bump_revision))
        """The new cluster's first revision; an estimate until the recovery has run."""
        self._directory = directory
        self._identity = identity
        self._log = log
        self._state_machine = state_machine
        now = Members.decode(state_machine.membership)
        self._end = members_at_end(log, now, state_machine.applied_index)
        self._member = self._own_record(now)
        self._known = {**now.by_id, **self._end.by_id}

    @property
    def prospect(self) -> Prospect:
        """The plan that `steps` carries out."""
        identity, commit_index, last_index = self._identity, self._log.hard_state.commit, self._log.last_index()
        given_up = {node_id: member for node_id, member in self._known.items() if node_id != identity.node_id}
        return Prospect(
            identity.node_id,
            identity.cluster_id,
            commit_index,
            last_index,
            self._log.term(last_index),
            identity.diverged,
            given_up,
            identity.recovering,
            bool(self._directory.unconfirmed_members),
        )

    @property
    def steps(self) -> tuple[Callable[[], None], ...]:
        """The recovery steps. The caller must run each once, in order."""
        return (self._mark, self._renew, self._unmark)

    def make(self) -> int:
        """Run the recovery and return the new cluster id.

        This call blocks. Raises `DataDirectoryError` or `StorageError`.
        """
        self._directory.lock.ensure_in_place()
        for step in self.steps:
            step()
        return self._identity.cluster_id

    def _mark(self) -> None:
        if not self._identity.recovering:
            # Use a new instance id, because the old log may remove the current instance.
            cluster_id, instance_id = successor_id(self._identity.cluster_id), secrets.randbits(63) + 1
            revisions = self._state_machine.revisions()
            committed = FIRST_REVISION if revisions is None else revisions.latest
            self._identity = self._directory.begin_recovery(cluster_id, instance_id, committed)

    def _renew(self) -> None:
        node_id, bump = self._identity.node_id, Bump(time.time(), self._bump_revision)
        member = self._member._replace(instance_id=self._identity.instance_id, promote=False)
        committed = self._identity.committed_revision
        self.revision = asyncio.run(
            begin_history(self._log, self._state_machine, node_id, member, bump, committed_revision=committed)
        )
        self._directory.note_level(self._state_machine.level)

    def _unmark(self) -> None:
        self._identity = self._directory.end_recovery()

    def _own_record(self, now: Members) -> Member:
        """Return this node's member record. Raise `DataDirectoryError` if the node cannot be recovered."""
        identity, root = self._identity, self._directory.path
        node_id, instance_id = identity.node_id, identity.instance_id
        if (node_id, instance_id) in now.removed:
            raise _removed(root, identity)
        member = self._end.by_id.get(node_id) or now.by_id.get(node_id)
        if member is None or not (identity.recovering or member.instance_id in (0, instance_id)):
            raise DataDirectoryError(
                f"{root} belongs to a node that never caught up to the entry that made it a member, so it can't form "
                "a new cluster: use another member"
            )
        if now.by_id.keys() == {node_id} and not (identity.recovering or identity.claimed):
            raise DataDirectoryError(f"node {node_id} is the only member of its cluster: just start it")
        return member


@contextmanager
def opened(root: Path, bump_revision: int | None = None) -> Iterator[NewCluster]:
    """Lock the data directory `root`, and yield its node for recovery. This call blocks.

    `bump_revision` is `Bump.distance`; a revision that is too high raises `ConfigurationError`. Raises
    `DataDirectoryError` if the directory is in use or cannot be recovered, and `StorageError` if its log or state is
    corrupt.
    """
    refuse_aside(root)
    with ExitStack() as parts:
        found = _usable(root, read_identity(store_of(root)))
        directory = DataDirectory.open(root, found.node_id)
        parts.callback(directory.close)
        identity = _usable(root, directory.identity)
        migrate_log(directory)
        state_machine = StateMachine.open(current_state_path(directory.path))
        parts.callback(state_machine.close)
        disk = DiskThread("raft log")
        parts.callback(disk.close)
        log = RaftLog.open(directory.raft_path, disk, applied_index=state_machine.applied_index)
        parts.callback(log.close)
        ensure_own_state(directory, log, state_machine)
        if not identity.recovering:
            note_unconfirmed_members(directory, log, state_machine.membership)
        replay(log, state_machine)
        yield NewCluster(directory, identity, log, state_machine, bump_revision)


def seconds_ahead(revision: int) -> float:
    """Return the seconds until the clock-derived revision reaches `revision`; negative if it has passed it."""
    return seconds_until(revision, time.time())


def is_long(revision: int) -> bool:
    """Return whether a revision is so large that some clients round it."""
    return revision >= FIRST_LONG_REVISION


def _usable(root: Path, identity: Identity | None) -> Identity:
    """Return `identity`, or raise `DataDirectoryError` if it or a missing log rules out a recovery."""
    if identity is None or not identity.cluster_id:
        if has_etcd_data(root):
            raise DataDirectoryError(
                f"{root} contains etcd data that was not migrated: keep it. If another member was migrated, recover "
                f"that one. Otherwise restore a snapshot, or a copy of {DATABASE} with `etcdutl snapshot restore "
                "--skip-hash-check`; that file can lack the last writes"
            )
        raise DataDirectoryError(f"{root} is not the data directory of a cluster member: there is nothing to recover")
    if identity.removed:
        raise _removed(root, identity)
    refuse_lost_log(store_of(root))
    return identity


def _removed(root: Path, identity: Identity) -> DataDirectoryError:
    return DataDirectoryError(
        f"{root} belongs to node {identity.node_id}, which was removed from its cluster and lacks all later writes. "
        f"{SALVAGE_ADVICE}"
    )
