"""Faults of a machine's process, clock, address and disk."""

import asyncio
from collections.abc import Sequence

from meteora.testing.cluster import Cluster, Machine
from meteora.testing.disk import USUAL_SYNC_SECONDS
from meteora.testing.outages import LONGEST_SECONDS, Outages

STOP_POLL_SECONDS = 0.1

CHANGED_CLOCK_SKEW = 0.1
"""Maximum deviation from 1 of a clock rate that `change_clock` sets."""


class MachineFaults:
    """Machine faults. Each public method injects one kind of fault."""

    def __init__(self, cluster: Cluster, outages: Outages) -> None:
        self._cluster = cluster
        self._random = cluster.random
        self._outages = outages

    async def kill(self) -> None:
        """Kill a machine, and restart it later unless it was removed."""
        await self._outages.kill_for(self._outages.any_machine(), self._outages.random_duration())

    async def kill_many(self) -> None:
        """Kill a random number of machines at once, possibly all, and later restart those not removed."""
        machines = list(self._cluster.machines.values())
        chosen = self._random.sample(machines, self._random.randint(1, len(machines)))
        seconds = self._outages.random_duration()
        await asyncio.gather(*(self._outages.kill_for(machine, seconds) for machine in chosen))

    async def kill_while_writing(self) -> None:
        """Try to kill a machine between a log write and its sync, when the most data can be lost."""
        machine = self._outages.any_machine()
        give_up_at = self._cluster.loop.now + LONGEST_SECONDS
        while machine.is_up and not machine.disk.unsynced and self._cluster.loop.now < give_up_at:  # noqa: ASYNC110  time
            await asyncio.sleep(self._random.uniform(0.0005, 0.005))
        await self._outages.kill_for(machine, self._outages.random_duration())

    async def restart(self) -> None:
        """Stop a node gracefully, and restart it unless it was removed."""
        machine = self._outages.any_machine()
        machine.stop()
        await asyncio.sleep(self._outages.random_duration())
        while machine.is_stopping:  # noqa: ASYNC110  time is simulated
            # Otherwise the node could exit after `Nemesis.heal`, and stay down.
            await asyncio.sleep(STOP_POLL_SECONDS)
        if not machine.is_up and not machine.directory.is_removed:
            machine.start()

    async def pause(self) -> None:
        """Pause a process for a while."""
        process = self._outages.any_machine().process
        if process is not None:
            process.pause()
            await asyncio.sleep(self._outages.random_duration())
            process.resume()

    async def suspend(self) -> None:
        """Suspend a machine for a while, which also stops its monotonic clock."""
        process = self._outages.any_machine().process
        if process is not None and not process.is_paused:
            seconds = self._outages.random_duration()
            process.pause()
            await asyncio.sleep(seconds)
            process.wake_up(seconds)

    async def change_clock(self) -> None:
        """Change the rate of a process's clock."""
        process = self._outages.any_machine().process
        if process is not None:
            process.set_clock_rate(self._random.uniform(1 - CHANGED_CLOCK_SKEW, 1 + CHANGED_CLOCK_SKEW))

    async def jump_clock(self) -> None:
        """Move a clock forward, as the migration of a virtual machine can."""
        process = self._outages.any_machine().process
        if process is not None:
            process.jump(self._outages.random_duration())

    async def move(self) -> None:
        """Restart a machine at a new address."""
        await self._move_all_of([self._outages.any_machine()])

    async def move_many(self) -> None:
        """Restart a majority of the machines, or all, at new addresses or at each other's addresses."""
        machines = list(self._cluster.machines.values())
        count = self._random.choice([len(machines), len(machines) // 2 + 1])
        await self._move_all_of(self._random.sample(machines, count))

    async def lose_power(self) -> None:
        """Schedule a power loss during a disk operation, usually a snapshot operation."""
        machine = self._outages.any_machine()
        snapshot_steps_only = self._random.random() < 0.7
        machine.disk.lose_power_after(self._random.randint(1, 20), snapshot_steps_only=snapshot_steps_only)
        await self._outages.bring_back(machine)

    async def slow_disk(self) -> None:
        """Slow down a disk's fsyncs for a while."""
        disk = self._outages.any_machine().disk
        disk.sync_seconds = self._random.choice([0.05, 0.5, 3.0, 20.0])
        await asyncio.sleep(self._outages.random_duration())
        disk.change_speed(self._random.choice([0.0005, USUAL_SYNC_SECONDS, 0.02]))

    async def fail_sync(self) -> None:
        """Schedule a failure of the next log fsync, or of the next database or snapshot flush."""
        machine = self._outages.any_machine()
        if self._random.random() < 0.7:
            machine.disk.fails_next_sync = True
        else:
            machine.disk.fails_next_flush = True
        await self._outages.bring_back(machine)

    async def fill_disk(self) -> None:
        """Make a disk full for a while."""
        machine = self._outages.any_machine()
        machine.disk.is_full = True
        await self._outages.bring_back(machine)

    async def stall_writes(self) -> None:
        """Stall the writes to a state machine's database for a while."""
        self._outages.any_machine().stall_until = self._cluster.loop.now + self._outages.random_duration()

    async def corrupt_read(self) -> None:
        """Corrupt the next read of a log entry from disk, or the database's next `get_many`."""
        machine = self._outages.any_machine()
        if self._random.random() < 0.7:
            machine.disk.corrupts_next_read = True
        else:
            machine.disk.corrupts_next_get = True
        await self._outages.bring_back(machine)

    async def _move_all_of(self, machines: Sequence[Machine]) -> None:
        for machine in machines:
            machine.kill()
        addresses = [machine.raft_address for machine in machines]
        are_exchanged = len(machines) > 1 and self._random.random() < 0.3
        for machine, address in zip(machines, [*addresses[1:], addresses[0]], strict=True):
            machine.move(address if are_exchanged else "")
        seconds = self._outages.random_duration()
        await asyncio.gather(*(self._outages.kill_for(machine, seconds) for machine in machines))
