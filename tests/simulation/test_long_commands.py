"""Commands that change many keys, on clusters in which things break."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from meteora.errors import RequestError
from meteora.state.keyspace import changes, history, store
from meteora.state.keyspace.transaction import Delete, Put, Transaction
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.faults import Nemesis
from meteora.testing.leases import FAULTS, wait_for_all_voters
from meteora.testing.network import ConnectionRefused
from meteora.testing.simulation import Simulation, Story
from tests.simulation.waiting import ask, until

SEEDS = 2
VIRTUAL_SECONDS = 10.0
CALL_SECONDS = 2.0

PUTS = Transaction((), tuple(Put(b"many%d" % number, b"x" * 20) for number in range(30)), ())
DELETION = Transaction((), (Put(b"last", b""), Delete(b"many", b"manz")), ())


@pytest.fixture
def long_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make all commands over ranges long ones, of many parts."""
    monkeypatch.setattr(changes, "LONG_KEYS", 0)
    monkeypatch.setattr(store, "LONG_KEYS", 0)
    monkeypatch.setattr(history, "MAX_CHANGES_BYTES", 200)


async def transact(transaction: Transaction, machine: Machine) -> None:
    assert machine.node is not None
    await machine.node.keyspace.transact(transaction, asyncio.get_running_loop().time() + CALL_SECONDS)


async def change_many(cluster: Cluster, seconds: float) -> None:
    """Put keys and delete them, on any machine."""
    end = cluster.loop.now + seconds
    while cluster.loop.now < end:
        for transaction in (PUTS, DELETION):
            address = cluster.random.choice(cluster.addresses())
            with suppress(RequestError, ConnectionRefused, TimeoutError):
                change = partial(transact, transaction)
                await cluster.call(cluster.loop.outside, "writer", address, change, CALL_SECONDS)


async def break_things(cluster: Cluster) -> None:
    await wait_for_all_voters(cluster)
    await asyncio.gather(change_many(cluster, VIRTUAL_SECONDS), Nemesis(cluster, FAULTS).run_for(VIRTUAL_SECONDS))


@pytest.mark.usefixtures("long_commands")
@pytest.mark.parametrize("seed", range(SEEDS))
def test_replicas_agree_whatever_ends_a_long_command(seed: int) -> None:
    report = Simulation(seed, story=Story(break_things, machines=3, snapshot_catchup_entries=1)).run()
    assert report.summary == ""


@pytest.mark.usefixtures("long_commands")
def test_node_starts_while_its_database_holds_writes_back() -> None:
    async def story(cluster: Cluster) -> None:
        await wait_for_all_voters(cluster)
        machine = cluster.machines[1]
        machine.flush_bytes = 1 << 20
        # The log says only with the next entry that one is committed.
        for transaction in (PUTS, DELETION, PUTS):
            await ask(cluster, machine, partial(transact, transaction))
        machine.kill()
        machine.stall_until = cluster.loop.now + 5.0
        machine.start()
        await until(lambda: machine.node is not None, "the node runs")

    assert Simulation(1, story=Story(story, machines=1)).run().summary == ""
