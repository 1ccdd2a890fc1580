"""Membership changes at random times, concurrent with other faults."""

import asyncio
from collections.abc import Sequence

from meteora.pb import raft_pb2
from meteora.raft.membership import Change, ChangeKind, ConfChange, Transition
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.disasters import bootstrap_second_cluster
from meteora.testing.operators import Operator
from meteora.testing.outages import Outages

ASK_AGAIN_SECONDS = 0.5

MAX_MACHINES = 7


class MembershipFaults:
    """Membership faults. Each public method except `lose_some` is a fault kind of `Nemesis`."""

    def __init__(self, cluster: Cluster, outages: Outages, operator: Operator) -> None:
        self._cluster = cluster
        self._random = cluster.random
        self._outages = outages
        self._operator = operator

    async def remove(self) -> None:
        """Request the removal of a random machine's node."""
        await self._operator.request_change(raft_pb2.RemoveNode, self._outages.any_machine())

    async def add(self) -> None:
        """Let a removed machine rejoin, or else add a new one, up to `MAX_MACHINES`."""
        down = [each for each in self._cluster.machines.values() if each.directory.is_removed and not each.is_up]
        if down:
            self._random.choice(down).start()
        elif len(self._cluster.machines) < MAX_MACHINES:
            self._cluster.add_machine().start()

    async def change_role(self) -> None:
        """Request the promotion or demotion of a random machine's node."""
        kind = self._random.choice([raft_pb2.AddNode, raft_pb2.AddLearnerNode])
        await self._operator.request_change(kind, self._outages.any_machine())

    async def change_many(self) -> None:
        """Request random roles for one or more members through a joint configuration."""
        leader = self._cluster.leader()
        if leader is None or leader.node is None:
            return
        members = sorted(leader.node.status().peers)
        chosen = self._random.sample(members, self._random.randint(1, len(members))) if members else []
        kinds = [ChangeKind.ADD_VOTER, ChangeKind.ADD_LEARNER]
        changes = tuple(Change(self._random.choice(kinds), node_id) for node_id in chosen)
        change = ConfChange(changes, Transition.JOINT_IMPLICIT)
        await self._operator.ask(leader, lambda machine: machine.change_roles(change))

    async def lose_some(self, voters: Sequence[Machine]) -> None:
        """Destroy the disks of a random minority of the voters, then remove or replace those members."""
        most = (len(voters) - 1) // 2
        bootstraps_again = self._cluster.conditions.bootstraps_again and most > 0
        lost = self._random.sample(voters, self._random.randint(bootstraps_again, most))
        leader = self._cluster.leader()
        if bootstraps_again and leader is not None and leader not in lost and self._random.random() < 0.5:
            lost[0] = leader  # The application contacts the leader first.
        for machine in lost:
            self._cluster.faults["permanently lost"] += 1
            machine.lose()
        if bootstraps_again:
            await bootstrap_second_cluster(self._cluster, lost[0])
        for machine in lost:
            if self._random.random() < 0.3:
                await self._let_replace(machine)
                continue
            while self._is_member(machine):
                await self._operator.request_change(raft_pb2.RemoveNode, machine)
                await asyncio.sleep(ASK_AGAIN_SECONDS)
            if self._random.random() < 0.5:
                machine.start()

    async def _let_replace(self, machine: Machine) -> None:
        """Start a machine with an empty disk and `--auto-replace`, and wait until it has joined unaided."""
        machine.replace_disk(auto_replace=True)
        machine.start()
        while not machine.directory.cluster_id:  # noqa: ASYNC110  time is simulated
            await asyncio.sleep(ASK_AGAIN_SECONDS)
        self._cluster.faults["replaced"] += 1

    def _is_member(self, machine: Machine) -> bool:
        """Return whether the leader lists the machine as a member; True if there is no leader."""
        leader = self._cluster.leader()
        return leader is None or leader.node is None or machine.node_id in leader.node.members.by_id
