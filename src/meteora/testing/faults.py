"""The fault schedule of a simulated run, derived from the seed.

By default, a seed enables a random subset of the fault kinds, at random rates. Some runs therefore test a single kind,
and others combine many.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from random import Random

from meteora.testing.cluster import Cluster, Machine
from meteora.testing.directory_faults import DirectoryFaults
from meteora.testing.machine_faults import MachineFaults
from meteora.testing.membership_faults import MembershipFaults
from meteora.testing.network_faults import NetworkFaults
from meteora.testing.operators import Operator
from meteora.testing.outages import Outages
from meteora.testing.replication_faults import ReplicationFaults

LATE_ANSWERS_RATE = 0.15
"""Probability that a random schedule has only the "answer late" fault. Other faults usually make a stale leader step
down too soon.
"""

Fault = Callable[[], Awaitable[None]]


class Nemesis:
    """The fault injector. It runs until `stop`, and `heal` then repairs the recoverable faults."""

    def __init__(self, cluster: Cluster, only: Collection[str] = (), pause_seconds: float = 0.3) -> None:
        """Enable the faults named in `only` (see `kinds`), or by default a random subset.

        `pause_seconds` is the mean time between faults. It applies only with `only`.
        """
        self._cluster = cluster
        self._random: Random = cluster.random
        self._is_stopping = False
        self._tasks: set[asyncio.Task[None]] = set()
        outages, operator = Outages(cluster), Operator(cluster)
        machines, network = MachineFaults(cluster, outages), NetworkFaults(cluster, outages)
        replication = ReplicationFaults(cluster, outages, operator)
        directories = DirectoryFaults(cluster, outages)
        self._membership = MembershipFaults(cluster, outages, operator)
        kinds: list[Fault] = [
            machines.kill,
            machines.kill_many,
            machines.kill_while_writing,
            machines.lose_power,
            replication.leave_behind,
            replication.break_snapshot,
            replication.topple,
            machines.restart,
            machines.pause,
            machines.suspend,
            machines.change_clock,
            machines.jump_clock,
            machines.move,
            machines.move_many,
            network.cut_one_way,
            network.flap,
            network.isolate,
            replication.answer_late,
            network.split,
            network.worsen_network,
            network.narrow_network,
            machines.slow_disk,
            machines.fail_sync,
            machines.fill_disk,
            machines.stall_writes,
            machines.corrupt_read,
            operator.hand_over,
            replication.hand_over_deaf,
            replication.restart_followers,
            self._membership.remove,
            self._membership.add,
            self._membership.change_role,
            self._membership.change_many,
            directories.copy_directory,
            directories.roll_back,
            directories.wipe,
        ]
        self.kinds = {fault.__name__.replace("_", " "): fault for fault in kinds}
        """All fault kinds by name."""
        if only:
            chosen = [name for name in self.kinds if name in only]
        elif self._random.random() < LATE_ANSWERS_RATE:
            chosen = ["answer late"]
        else:
            chosen = self._random.sample(list(self.kinds), self._random.randint(1, len(kinds)))
        # Equal weights make every requested fault occur soon.
        self._weights = {name: 1.0 if only else self._random.random() for name in chosen}
        self._pause_seconds = pause_seconds if only else self._random.choice([0.3, 1.0, 3.0])

    async def run_for(self, seconds: float) -> None:
        """Inject faults for `seconds`, then wait for their tasks to finish."""
        breaking = asyncio.ensure_future(self.run())
        await asyncio.sleep(seconds)
        await self.stop()
        await breaking

    async def run(self) -> None:
        """Inject faults at random intervals until `stop` is called."""
        while True:
            await asyncio.sleep(self._random.expovariate(1 / self._pause_seconds))
            if self._is_stopping:
                return
            (name,) = self._random.choices(list(self._weights), list(self._weights.values()))
            self._cluster.faults[name] += 1
            self._cluster.trace(f"fault: {name}")
            task = asyncio.ensure_future(self.kinds[name]())
            self._tasks.add(task)
            task.add_done_callback(self._ended)

    def _ended(self, task: "asyncio.Task[None]") -> None:
        self._tasks.discard(task)
        task.result()

    async def stop(self) -> None:
        """Stop injecting faults, and wait for their tasks to finish."""
        self._is_stopping = True
        while self._tasks:
            await asyncio.wait(self._tasks)

    def heal(self) -> None:
        """Repair the network, disks and clock rates, resume paused processes, and restart stopped members."""
        self._cluster.network.heal()
        for machine in self._cluster.machines.values():
            machine.stall_until = 0.0
            machine.disk.mend()
            if machine.process is not None:
                machine.process.resume()
                machine.process.set_clock_rate(1.0)
            elif not machine.directory.is_removed:
                machine.start()

    async def lose_some(self, voters: Sequence[Machine]) -> None:
        """Destroy the disks of a random minority of the voters, then remove or replace those members."""
        await self._membership.lose_some(voters)
