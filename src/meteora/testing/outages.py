"""Transient machine and network outages, and the random choice of their targets and durations."""

import asyncio

from meteora.testing.cluster import Cluster, Machine

LONGEST_SECONDS = 6.0
"""Upper bound of `Outages.random_duration` in seconds: several election timeouts."""


class Outages:
    """Helpers that the fault classes share."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._random = cluster.random

    def random_duration(self) -> float:
        """Return a random outage duration: often very short, and at most `LONGEST_SECONDS`."""
        return self._random.choice([0.02, 0.5, 1.0]) * self._random.uniform(0, LONGEST_SECONDS)

    def any_machine(self) -> Machine:
        """Return a random machine, with a bias toward the leader."""
        leader = self._cluster.leader()
        if leader is not None and self._random.random() < 0.5:
            return leader
        return self._random.choice(list(self._cluster.machines.values()))

    async def kill_for(self, machine: Machine, seconds: float) -> None:
        """Kill a machine, and restart it after `seconds` unless it was removed."""
        machine.kill()
        await asyncio.sleep(seconds)
        if not machine.is_up and not machine.directory.is_removed:
            machine.start()

    async def bring_back(self, machine: Machine) -> None:
        """Repair a machine's disk after a random delay, and start the machine if it is down and not removed."""
        await asyncio.sleep(self.random_duration())
        machine.disk.mend()
        if not machine.is_up and not machine.directory.is_removed:
            machine.start()

    async def cut(self, pairs: set[tuple[str, str]], seconds: float) -> None:
        """Drop all packets on these (sender, receiver) links for `seconds`."""
        cut = self._cluster.network.cut
        cut |= pairs
        await asyncio.sleep(seconds)
        cut -= pairs

    async def cut_off(self, machine: Machine, seconds: float) -> None:
        """Partition a machine from all other machines for `seconds`."""
        out, back = self.ways(machine)
        await self.cut(out | back, seconds)

    def ways(self, machine: Machine) -> tuple[set[tuple[str, str]], set[tuple[str, str]]]:
        """Return a machine's outgoing and incoming links, as (sender, receiver) addresses."""
        others = [address for address in self._cluster.addresses() if address != machine.raft_address]
        return {(machine.raft_address, other) for other in others}, {(other, machine.raft_address) for other in others}
