"""Tells stories of simulated clusters, and what many of them begin with."""

import gc
from collections.abc import Awaitable, Callable
from dataclasses import replace
from random import Random

from meteora.state.command import Command, CommandKind
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.loop import Process, SimulatedLoop
from meteora.testing.system import simulated_system
from tests.simulation.waiting import PATIENCE_SECONDS, ask, until, voters

Story = Callable[[Cluster], Awaitable[None]]


def tell(story: Story, seed: int = 1) -> None:
    """Run a story on a cluster of its own, which is still empty."""
    loop = SimulatedLoop()
    failure: Exception | None = None
    # A collection on the way would run the destructors of a killed process within a living one.
    gc.disable()
    try:
        _run(story, Cluster(loop, Random(seed), None))
    except Exception as error:
        failure = error
        raise
    finally:
        loop.forget(failure)
        gc.enable()


def _run(story: Story, cluster: Cluster) -> None:
    with simulated_system(cluster):
        cluster.loop.run_until_complete(story(cluster))


async def grow(cluster: Cluster, size: int) -> None:
    """Add machines until there are so many voters."""
    while len(cluster.machines) < size:
        machine = cluster.add_machine()
        machine.start(joins=machine.node_id > 1)
        node_id = machine.node_id
        await until(lambda node_id=node_id: node_id in voters(cluster), f"n{node_id} votes")


async def lead(cluster: Cluster, machine: Machine) -> None:
    """Make a machine the leader."""
    for each in cluster.running():
        if each is not machine:
            assert each.node is not None
            each.node._raw.transfer_leader(machine.node_id)
            each.node._lifecycle.wake()
    await until(lambda: cluster.leader() is machine, f"n{machine.node_id} leads")


async def put(cluster: Cluster, machine: Machine, sequence: int) -> None:
    command = Command(CommandKind.PUT, 77, sequence, 1, False, b"key", b"%d" % sequence)
    await ask(cluster, machine, lambda machine: machine.write(command, PATIENCE_SECONDS))


async def leave_behind(cluster: Cluster, late: Machine) -> None:
    """Write until the others have cut their logs where a machine that they can't reach needs them."""
    last_index = late.disk.last_index
    others = [machine for machine in cluster.machines.values() if machine is not late]
    for machine in cluster.machines.values():
        machine.flush_bytes = 1
        machine.table_bytes = 200
    for sequence in range(1, 6):
        await put(cluster, others[0], sequence)
    await until(lambda: all(machine.disk.base.index > last_index for machine in others), "the logs are cut")


async def begin(cluster: Cluster) -> tuple[Machine, Machine, Machine]:
    """Have three machines with the same log, which may send much at once. Return the leader first."""
    await grow(cluster, 3)
    founder, leader, other = machines = tuple(cluster.machines.values())
    for each in machines:
        each._core.settings = replace(each._core.settings, max_inflight_messages=100, max_inflight_bytes=1 << 20)
    await lead(cluster, leader)
    await until(lambda: {each.log.applied for each in machines} == {leader.log.last_index}, "all have the same log")
    return leader, founder, other


def process_of(machine: Machine) -> Process:
    assert machine.process is not None
    return machine.process


def cut(cluster: Cluster, *pairs: tuple[Machine, Machine]) -> None:
    """Let nothing pass between these machines."""
    for one, other in pairs:
        ends = one.raft_address, other.raft_address
        cluster.network.cut |= {ends, ends[::-1]}


def cut_off(cluster: Cluster, machine: Machine) -> None:
    """Let nothing pass between a machine and all others."""
    cut(cluster, *((machine, each) for each in cluster.machines.values() if each is not machine))


async def another_leads(cluster: Cluster, old: Machine) -> Machine:
    await until(lambda: cluster.leader() not in (old, None), "another machine leads")
    leader = cluster.leader()
    assert leader is not None
    return leader
