"""Faults that target replication: badly timed leader failures, lagging followers and broken snapshots."""

import asyncio

from meteora.testing.cluster import Cluster, Machine
from meteora.testing.operators import CALL_SECONDS, Operator
from meteora.testing.outages import LONGEST_SECONDS, Outages

DEAF_SECONDS = 1.0
"""Seconds for which an old leader receives nothing from its peers. This exceeds the leader lease."""

READ_AGAIN_SECONDS = 0.05


class ReplicationFaults:
    """Replication faults. Each public method injects one kind of fault."""

    def __init__(self, cluster: Cluster, outages: Outages, operator: Operator) -> None:
        self._cluster = cluster
        self._random = cluster.random
        self._outages = outages
        self._operator = operator

    async def topple(self) -> None:
        """Try to kill or partition several leaders in succession, each while it has uncommitted entries."""
        falls: list[asyncio.Task[None]] = []
        for _ in range(self._random.randint(2, 6)):
            leader = await self._leader_with_uncommitted()
            if leader is not None:
                fall = self._random.choice([self._outages.kill_for, self._outages.cut_off])
                falls.append(asyncio.ensure_future(fall(leader, self._random.uniform(0.2, LONGEST_SECONDS))))
            await asyncio.sleep(self._random.uniform(0, 1))
        await asyncio.gather(*falls)

    async def answer_late(self) -> None:
        """Partition the leader while responses to it are delayed, so that some may arrive after a new election.

        The delay also applies to responses that confirm a read.
        """
        leader, late = self._cluster.leader(), self._cluster.network.late_answer_seconds
        if leader is None or late:
            return
        late[leader.node_id] = self._random.uniform(1, LONGEST_SECONDS)
        reading = asyncio.ensure_future(self._operator.ask(leader, _read))
        await asyncio.sleep(self._random.uniform(0.1, 1.0))
        await self._outages.cut_off(leader, LONGEST_SECONDS)
        late.clear()
        await reading

    async def leave_behind(self) -> None:
        """Kill or partition a machine, and wait up to `LONGEST_SECONDS` until it needs a snapshot.

        Then heal the partition, or restart the machine after a random delay. In half of the cases, also schedule a
        power loss during the machine's snapshot operations.
        """
        machine = self._random.choice(list(self._cluster.machines.values()))
        last_index = machine.disk.last_index
        out, back = self._outages.ways(machine)
        if self._random.random() < 0.5:
            machine.kill()
        else:
            self._cluster.network.cut |= out | back
        give_up_at = self._cluster.loop.now + LONGEST_SECONDS
        while self._cluster.loop.now < give_up_at and not self._is_compacted_after(last_index):  # noqa: ASYNC110  time
            await asyncio.sleep(self._random.uniform(0.01, 0.2))
        self._cluster.network.cut -= out | back
        if self._random.random() < 0.5:
            machine.disk.lose_power_after(self._random.randint(1, 30), snapshot_steps_only=True)
        await self._outages.bring_back(machine)

    async def break_snapshot(self) -> None:
        """Disrupt a machine that has a snapshot directory, waiting up to `LONGEST_SECONDS` for one."""
        give_up_at = self._cluster.loop.now + LONGEST_SECONDS
        while self._cluster.loop.now < give_up_at:
            ends = [
                machine for machine in self._cluster.machines.values() if machine.is_up and machine.disk.has_snapshot
            ]
            if ends:
                await self._break_one(self._random.choice(ends))
                return
            await asyncio.sleep(self._random.uniform(0.01, 0.1))

    async def hand_over_deaf(self) -> None:
        """Request a leadership transfer, drop the leader's incoming peer traffic, and keep reading from it."""
        leader = self._cluster.leader()
        if leader is not None:
            _, back = self._outages.ways(leader)
            handing = self._operator.ask(leader, lambda machine: machine.hand_over())
            await asyncio.gather(self._outages.cut(back, DEAF_SECONDS), handing, self._read_often(leader))

    async def restart_followers(self) -> None:
        """Partition the leader, restart the other members, and make the eligible ones campaign."""
        leader = self._cluster.leader()
        if leader is None:
            return
        others = [each for each in self._cluster.machines.values() if each is not leader]
        out, back = self._outages.ways(leader)
        cutting = asyncio.ensure_future(self._outages.cut(out | back, DEAF_SECONDS))
        reading = asyncio.ensure_future(self._read_often(leader))
        await asyncio.gather(*(self._outages.kill_for(each, 0.0) for each in others))
        while not reading.done():
            for each in others:
                each.campaign()
            await asyncio.sleep(READ_AGAIN_SECONDS)
        await cutting

    async def _leader_with_uncommitted(self) -> Machine | None:
        """Wait for a leader with uncommitted entries, and return it. Return None after `LONGEST_SECONDS`."""
        give_up_at = self._cluster.loop.now + LONGEST_SECONDS
        while self._cluster.loop.now < give_up_at:
            leader = self._cluster.leader()
            if leader is not None and leader.log.last_index > leader.log.committed:
                return leader
            await asyncio.sleep(self._random.uniform(0.001, 0.01))
        return None

    def _is_compacted_after(self, index: int) -> bool:
        """Return whether the leader has compacted the entry after `index`."""
        leader = self._cluster.leader()
        return leader is not None and leader.log.first_index > index + 1

    async def _break_one(self, end: Machine) -> None:
        """Kill the machine, corrupt its snapshot files, drop its outgoing packets, or transfer leadership."""
        match self._random.randrange(4):
            case 0:
                await self._outages.kill_for(end, self._outages.random_duration())
            case 1:
                end.disk.corrupt_snapshots()
            case 2:
                out, _ = self._outages.ways(end)
                await self._outages.cut(out, self._outages.random_duration())
            case _:
                await self._operator.hand_over()

    async def _read_often(self, leader: Machine) -> None:
        """Read repeatedly from a leader that may just have been deposed."""
        reading = []
        for _ in range(int(DEAF_SECONDS / READ_AGAIN_SECONDS)):
            reading.append(asyncio.ensure_future(self._operator.ask(leader, _read, READ_AGAIN_SECONDS)))
            await asyncio.sleep(READ_AGAIN_SECONDS)
        await asyncio.gather(*reading)


async def _read(machine: Machine) -> None:
    await machine.get(b"key0", CALL_SECONDS)
