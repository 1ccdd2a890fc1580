"""Faults that create a new cluster: a restore, a recovery, and a second bootstrap after a disk loss.

Each new `Cluster` has its own invariant checker. All clusters share the network and the addresses.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from meteora.errors import DataDirectoryError, StorageError
from meteora.node.requests.backup import backup_pieces
from meteora.storage.identity import read_identity
from meteora.testing.api import node_of
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.conditions import Disaster
from meteora.testing.disk import PowerLost
from meteora.testing.invariants import Violation
from meteora.testing.keyspace import Model
from meteora.testing.offline_tools import recover, restore
from meteora.testing.operators import CALL_SECONDS, Operator
from meteora.testing.outages import Outages
from meteora.testing.progress import until
from meteora.testing.replay import Replay

CALLED_SECONDS: Final = 5.0
"""Seconds within which a running member dials every peer. This covers a connect timeout and the maximum backoff."""

OPERATOR_SECONDS: Final = 1.0
"""Seconds added to the wall clock before each restore or recovery attempt, which takes no simulated time."""


class _Backup(NamedTuple):
    content: bytes
    keyspace: Replay
    """The reference model of the cluster that was backed up."""


class Disasters:
    """A helper that takes backups and replaces lost clusters."""

    def __init__(self) -> None:
        self._backups: list[_Backup] = []

    async def back_up(self, cluster: Cluster, machine: Machine) -> None:
        """Try once to take a backup."""

        async def back_up(machine: Machine) -> None:
            scans, deadline = node_of(machine).scans, cluster.loop.time() + CALL_SECONDS
            with suppress(StorageError):
                async with scans.everything(deadline, serializable=False) as scan:
                    pieces = [each.data async for each in backup_pieces(scan, cluster.cluster_id, machine.node_id)]
                self._backups.append(_Backup(b"".join(pieces), cluster.keyspace))

        await Operator(cluster).ask(machine, back_up)

    async def replace(self, old: Cluster, disaster: Disaster) -> Cluster:
        """Return a new cluster of one running node, and stop all machines of the old one."""
        outages = Outages(old)
        survivor = outages.any_machine()
        # The survivor falls behind, or appends entries that are never committed.
        await outages.cut_off(survivor, outages.random_duration())
        survivor.kill()
        new = old.new_empty_cluster()
        first = new.machines[survivor.node_id]
        is_recovered = disaster is not Disaster.RESTORE and _recover(old, new, first)
        if not is_recovered:
            self._restore(new, first)
        _begin(new, first)
        if is_recovered:
            _check_kept_revisions(old.keyspace.model, new.keyspace.model)
        # The old cluster's other members still dial the new node, which must keep running.
        await until(new, lambda: first.node is not None or not first.is_up, "start")
        await asyncio.sleep(old.random.uniform(0.5, 2.0))
        for machine in old.machines.values():
            machine.kill()
        if first.node is None:
            raise Violation(f"a restored or recovered node runs: {first.name} is {first.describe()}")
        return new

    def _restore(self, new: Cluster, first: Machine) -> None:
        backup = new.random.choice(self._backups)

        def attempt() -> None:
            new.keyspace = backup.keyspace
            restore(new, first, backup.content)

        first.replace_disk()
        while not _is_finished(new, first, attempt) and read_identity(first.disk.root) is None:
            first.replace_disk()
        new.faults["restore"] += 1


def _recover(old: Cluster, new: Cluster, first: Machine) -> bool:
    """Recover from the old machine's disk. Return False if it is unusable, as in a single-member cluster."""
    survivor = old.machines[first.node_id]
    if survivor.directory.is_removed:
        return False
    first.use(survivor.directory)
    first.directory.successor = None
    new.keyspace = old.keyspace
    while True:
        before = read_identity(first.disk.root)
        if before is not None and before.cluster_id not in (0, old.cluster_id) and not before.recovering:
            break
        try:
            if _is_finished(new, first, lambda: recover(new, first)):
                break
        except DataDirectoryError:
            if before is not None and before.recovering:
                raise
            return False
    new.faults["recover"] += 1
    return True


def _check_kept_revisions(old: Model | None, new: Model | None) -> None:
    """Raise `Violation` if a recovered key has a revision at which the old cluster changed only other keys."""
    if old is None or new is None:
        return
    for key, pair in new.history[new.revision].items():
        for revision in (pair.create_revision, pair.mod_revision):
            if key not in old.changed_keys.get(revision, (key,)):
                raise Violation(
                    f"revisions and fencing tokens increase: {key!r} has revision {revision}, which belongs to "
                    "another write"
                )


def _is_finished(cluster: Cluster, machine: Machine, tool: Callable[[], None]) -> bool:
    """Run an offline tool, and return whether it completed. The disk crashes during or right after the run."""
    cluster.loop.epoch_seconds += OPERATOR_SECONDS
    machine.disk.mend()
    machine.disk.lose_power_after(cluster.random.choice([0, cluster.random.randint(1, 50)]), snapshot_steps_only=False)
    try:
        tool()
    except PowerLost:
        cluster.faults["crash in a tool"] += 1
        return False
    finally:
        machine.crash_disk()
    return True


def _begin(new: Cluster, first: Machine) -> None:
    """Check the result of a restore or recovery, and start the node."""
    identity = read_identity(first.disk.root)
    earlier = [each for each in new.histories if each is not new]
    if identity is None or identity.cluster_id in {0, *(each.cluster_id for each in earlier)}:
        raise Violation(f"a restored or recovered node runs: {first.name} has the identity {identity}")
    new.cluster_id = first.directory.cluster_id = identity.cluster_id
    first.directory.instance_id = identity.instance_id
    model, highest = new.keyspace.model, max(each.keyspace.revision for each in earlier)
    oldest = 0 if model is None else model.compacted
    if not highest < oldest < 10**14:
        raise Violation(
            f"revisions and fencing tokens increase: the new cluster starts at {oldest}, and an earlier one reached "
            f"{highest}"
        )
    new.invariants.begin_after(first.disk.base)
    first.start()


async def bootstrap_second_cluster(cluster: Cluster, lost: Machine) -> None:
    """Bootstrap a second cluster on a member that lost its disk.

    The node must stop when its former peers connect, and must stay down after a restart.
    """
    cluster.faults["second bootstrap"] += 1
    outages = Outages(cluster)
    rival = cluster.rival = cluster.new_empty_cluster()
    founder = rival.machines[lost.node_id]
    founder.start(joins=False)
    await outages.cut_off(founder, cluster.random.uniform(0, 4))
    if cluster.random.random() < 0.5:
        founder.kill()
        founder.start(joins=False)
    give_up_at = cluster.loop.now + CALLED_SECONDS
    while founder.is_up and cluster.loop.now < give_up_at:  # noqa: ASYNC110  time is simulated
        await asyncio.sleep(0.1)
    if rival.keyspace.revision > 1:
        raise Violation(f"one cluster, one history: the application wrote to the second cluster on {founder.name}")
    if founder.is_up:
        raise Violation(f"one cluster, one history: {founder.name} serves a second cluster at {founder.raft_address}")
    founder.start(joins=False)
    await outages.cut_off(founder, 0.5)
    if founder.is_up:
        raise Violation(f"one cluster, one history: {founder.name} serves the second cluster again after a restart")
