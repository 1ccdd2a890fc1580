"""A cluster after a swap, whose absent voters count until they join or are removed."""

import asyncio
import os
from collections.abc import Sequence
from functools import partial

import pytest

from meteora.node.cluster.members import Member, decode_context, encode_context
from meteora.pb import raft_pb2
from meteora.raft import Change, ChangeKind, ConfChange, Message, MessageKind
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.faults import Nemesis
from meteora.testing.operators import Operator
from meteora.testing.simulation import Simulation, Story
from tests.simulation.waiting import ask, until, voters

STORED: Member = decode_context(
    b'{"2": {"kv_address": "", "raft_address": "b:2380", "instance_id": 0, "promote": true, "client_urls": ["etcd:"]}}'
)[2]
"""The record of an absent voter, as the source of a swap stores it."""

OUTAGES = ("kill", "lose power", "pause", "split", "isolate", "answer late", "hand over")


async def announce(cluster: Cluster, size: int) -> list[Machine]:
    """Give a cluster of one the members that the source of a swap has. Return their machines, which are down."""

    async def add(other: Machine, source: Machine) -> None:
        context = encode_context({other.node_id: STORED._replace(raft_address=other.raft_address)})
        change = ConfChange((Change(ChangeKind.ADD_LEARNER, other.node_id),), context=context)
        await source.node.membership_changes.make(change, asyncio.get_running_loop().time() + 20)

    await asyncio.sleep(1.0)
    others = [cluster.add_machine() for _ in range(size - 1)]
    for other in others:
        await ask(cluster, cluster.machines[1], partial(add, other))
    return others


def check_nodes(cluster: Cluster, _: Sequence[Message]) -> None:
    for machine in cluster.running():
        members = machine.node.members
        absent = {node_id for node_id, each in members.by_id.items() if each.is_absent}
        if machine.node_id in absent:
            assert machine.is_non_member, f"{machine.name} votes before its admission"
        if machine.node_id > 1 and machine.node.opening.is_open:
            assert absent <= members.configuration.voters, f"{machine.name} serves beside a majority of etcd"


async def swap_under_faults(cluster: Cluster) -> None:
    size = cluster.random.choice((3, 4, 5, 5))
    others = await announce(cluster, size)
    first, late = others[: size // 2], others[size // 2 :]
    # A fault would start a machine that is down.
    for machine in others:
        del cluster.machines[machine.node_id]

    async def start(machine: Machine, *faults: str) -> None:
        cluster.machines[machine.node_id] = machine
        machine.start()
        nemesis = Nemesis(cluster, only=(*OUTAGES, *faults), pause_seconds=0.7)
        await nemesis.run_for(seconds=3.0)
        nemesis.heal()

    cluster.network.on_delivery = partial(check_nodes, cluster)
    for machine in first:
        await start(machine)
    await until(lambda: len(voters(cluster)) == size, "all count", 90.0)
    for machine in late:
        if cluster.random.random() < 0.25:
            await Operator(cluster).request_change(raft_pb2.RemoveNode, machine)
        await start(machine)
    # A successor passes the entries in which its id is absent.
    await Nemesis(cluster, only=(*OUTAGES, "wipe", "roll back")).run_for(seconds=5.0)


@pytest.mark.parametrize("seed", range(1, int(os.environ.get("ABSENT_SEEDS", "2")) + 1))
def test_members_come_late_under_faults(seed: int) -> None:
    story = Story(swap_under_faults, machines=1, snapshot_catchup_entries=5_000 if seed % 3 else 10)
    assert Simulation(seed, story=story).run().summary == ""


def test_members_that_leave_while_they_copy_still_count() -> None:
    async def story(cluster: Cluster) -> None:
        second, third, *leaving = await announce(cluster, 5)
        source = cluster.machines[1].node
        for machine in leaving:
            machine.start()
            while not source.members.by_id[machine.node_id].instance_id:
                await asyncio.sleep(0.0001)
            machine.kill()
        second.start()
        third.start()
        await until(lambda: second.node and second.node.opening.is_open, "the swap ends")
        assert voters(cluster) == {1, 2, 3, 4, 5}
        assert [each.client_urls for each in source.members.by_id.values()] == [()] * 5

    assert Simulation(1, story=Story(story, machines=1)).run().summary == ""


def test_two_of_five_elect_nobody_even_with_a_newcomer() -> None:
    grants = {MessageKind.PRE_VOTE: MessageKind.PRE_VOTE_RESPONSE, MessageKind.VOTE: MessageKind.VOTE_RESPONSE}
    granted = []

    async def story(cluster: Cluster) -> None:
        def grant_as_absent_member(messages: Sequence[Message]) -> None:
            for each in (message for message in messages if message.kind in grants):
                candidate, vote = (
                    cluster.machines[each.sender],
                    Message(grants[each.kind], sender=5, receiver=each.sender, term=each.term),
                )
                cluster.loop.call_in(candidate.process, 0.0, candidate.node.inbox.receive, 5, [vote], 77)
                granted.append(vote)

        second, third, *_ = await announce(cluster, 5)
        second.start()
        await asyncio.sleep(10.0)
        assert (voters(cluster), second.node.opening.is_open) == ({1, 2}, False)
        second.stop()
        await until(lambda: not second.is_up, "a waiting node stops")
        second.start()
        third.start()
        await until(lambda: second.node and second.node.opening.is_open, "the swap ends")
        third.kill()
        await until(lambda: cluster.leader() is None, "the leader steps down")
        leaders, cluster.network.on_delivery = cluster.invariants.leaders, grant_as_absent_member
        await asyncio.sleep(10.0)
        assert cluster.invariants.leaders == leaders
        cluster.network.on_delivery = lambda _: None

    assert Simulation(1, story=Story(story, machines=1)).run().summary == ""
    assert granted
