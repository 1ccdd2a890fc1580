"""Cluster bootstrap with `--initial-cluster`, under power losses and partitions."""

import asyncio
from typing import Final

from meteora.testing.cluster import Cluster, Machine
from meteora.testing.outages import Outages

POLL_SECONDS: Final = 0.1

MAX_START_STEPS: Final = 20
"""Latest disk step for a power loss: roughly the number of steps that a bootstrap or join takes."""


async def bootstrap_together(cluster: Cluster) -> None:
    """Start all machines in random order, normally with `--initial-cluster`, and wait for a leader."""
    cluster.faults["bootstrap with --initial-cluster"] += 1
    await asyncio.gather(*(_start(cluster, machine) for machine in cluster.machines.values()))


async def _start(cluster: Cluster, machine: Machine) -> None:
    random, outages = cluster.random, Outages(cluster)
    machine.directory.is_from_new_cluster = random.random() < 0.5
    machine.disk.lose_power_after(random.choice([0, random.randint(1, MAX_START_STEPS)]), snapshot_steps_only=False)
    await asyncio.sleep(random.uniform(0, 1))
    machine.start()
    await outages.cut_off(machine, random.choice([0.0, random.uniform(0, 1)]))
    while True:
        if not machine.is_up and not machine.directory.is_removed:
            machine.start()
        if cluster.leader() is not None and (machine.node is not None or not machine.is_up):
            break
        await asyncio.sleep(POLL_SECONDS)
    machine.disk.mend()
