"""Data directory faults: an operator copies a directory, restores a stale copy, or loses a directory.

Only one of these faults is active at a time, and a cluster can detect or survive each. `roll_back` starts a stale copy
only after all peers can tell that it is stale. A lost directory reappears if the cluster fails to replace the member.
"""

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from typing import Final

from meteora.storage.identity import read_identity
from meteora.storage.promises_file import read_promises
from meteora.testing.cluster import Cluster, Directory, Machine
from meteora.testing.invariants import Violation
from meteora.testing.outages import LONGEST_SECONDS, Outages

POLL_SECONDS: Final = 0.01
"""Seconds between two checks of a stale copy's connections: less than a node needs to join."""

REPLACE_SECONDS: Final = 12.0
"""Seconds allowed for `--auto-replace`: an election, the required inactivity, and two membership changes."""


class DirectoryFaults:
    """An injector of data directory faults, which runs one scenario at a time."""

    def __init__(self, cluster: Cluster, outages: Outages) -> None:
        self._cluster = cluster
        self._random = cluster.random
        self._outages = outages
        self._is_busy = False

    async def copy_directory(self) -> None:
        """Start a copy of a running member's directory on other ports of the same host. It must not serve."""
        async with self._chosen() as machine:
            if machine is None:
                return
            twin = Machine(self._cluster, machine.node_id, neighbour=machine)
            twin.use(machine.copy_directory())
            twin.start()
            await self._until(lambda: twin.node is not None or not twin.is_up, LONGEST_SECONDS)
            if twin.node is not None:
                raise Violation(f"one process per member: {twin.name} and {machine.name} are both running")
            self._cluster.faults["copy refused"] += not twin.is_up
            twin.kill()

    async def roll_back(self) -> None:
        """Start a member on a stale copy of its directory, then restore the original or use `--auto-replace`."""
        async with self._chosen() as machine:
            if machine is None:
                return
            own, copy = machine.directory, machine.copy_directory()
            if not await self._until(lambda: self._is_known_stale(machine, copy)) or machine.directory is not own:
                return
            machine.kill()
            machine.use(copy)
            machine.start()
            await self._watch(machine, [each.directory for each in self._peers(machine)])
            machine.kill()
            machine.use(own)
            if self._random.random() < 0.5 and not own.is_removed:
                await self._replace(machine, _damaged(copy, machine))
            self._start(machine)

    async def wipe(self) -> None:
        """Wipe a member's directory, and restart it with `--auto-replace`. The old directory may reappear."""
        async with self._chosen() as machine:
            if machine is not None:
                await self._replace(machine, None)

    @asynccontextmanager
    async def _chosen(self) -> AsyncIterator[Machine | None]:
        """Yield a random running member of a cluster with at least three voters, or None to skip the fault."""
        machine = self._outages.any_machine()
        members = None if machine.node is None else machine.node.members
        is_member = members is not None and machine.node_id in members.by_id and len(members.configuration.voters) > 2
        if self._is_busy or not is_member or not machine.is_recorded:
            yield None
            return
        self._is_busy = True
        try:
            yield machine
        finally:
            self._is_busy = False

    def _peers(self, machine: Machine) -> list[Machine]:
        """Return the other machines that run, or may run again with their data."""
        others = (each for each in self._cluster.machines.values() if each is not machine)
        return [each for each in others if each.is_up or not each.directory.is_removed]

    def _is_known_stale(self, machine: Machine, copy: Directory) -> bool:
        """Return whether every peer has recorded a commit index for the member beyond the copy's last index."""
        known = (read_promises(each.disk.root).get(copy.instance_id, (0, 0, 0)) for each in self._peers(machine))
        return all(committed_index > copy.disk.last_index for _, committed_index, _ in known)

    async def _watch(self, machine: Machine, knowing: Collection[Directory]) -> None:
        """Check for a while that a stale copy connects to no peer.

        Stop early if the copy changes, or if a peer appears that does not know the copy is stale.
        """
        copy, last_index = machine.directory, machine.disk.last_index
        ends_at = self._cluster.loop.now + self._outages.random_duration()
        while self._cluster.loop.now < ends_at and machine.directory is copy and copy.disk.last_index == last_index:
            if any(each.directory not in knowing for each in self._peers(machine)):
                return
            if peers := machine.connected_peers():
                raise Violation(f"a stale copy stays out of the cluster: {copy.name} is connected to {sorted(peers)}")
            await asyncio.sleep(POLL_SECONDS)
        self._cluster.faults["stale copy stopped"] += not machine.is_up

    async def _replace(self, machine: Machine, damaged: Directory | None) -> None:
        """Start a member with `--auto-replace`, on a stale, corrupt or empty directory."""
        old = machine.directory
        machine.kill()
        if damaged is None:
            machine.replace_disk()
        else:
            machine.use(damaged)
        machine.directory.auto_replace = True
        machine.start()
        is_replaced = await self._until(lambda: not machine.is_newcomer, REPLACE_SECONDS)
        self._cluster.faults["corrupt state set aside"] += damaged is not None and machine.directory is not damaged
        self._cluster.faults["replaced"] += is_replaced
        if is_replaced and self._random.random() < 0.5:
            return
        new = machine.directory
        machine.kill()
        machine.use(old, successor=None if new.is_removed else new)
        self._start(machine)
        if is_replaced:
            self._cluster.faults["old directory returns"] += 1
            await asyncio.sleep(self._outages.random_duration())
            if machine.directory is old:
                machine.kill()
                machine.use(new)
                self._start(machine)

    def _start(self, machine: Machine) -> None:
        if not machine.is_up and (machine.directory.successor or not machine.directory.is_removed):
            machine.start()

    async def _until(self, holds: Callable[[], bool], seconds: float = LONGEST_SECONDS) -> bool:
        """Poll a condition until it holds or `seconds` have passed, and return whether it holds."""
        ends_at = self._cluster.loop.now + seconds
        while not holds() and self._cluster.loop.now < ends_at:  # noqa: ASYNC110  time is simulated
            await asyncio.sleep(10 * POLL_SECONDS)
        return holds()


def _damaged(copy: Directory, machine: Machine) -> Directory:
    """Return `copy` if it is marked as stale and not as removed, or else a new copy without its log."""
    identity = read_identity(copy.disk.root)
    if identity is not None and identity.claimed and not copy.is_removed:
        return copy
    copy = machine.copy_directory()
    shutil.rmtree(copy.disk.root / "raft")
    return copy
