"""Stories of whole clusters that the random runs have found, or would take long to find."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import pytest

from meteora.errors import ChangeRefused, RequestError
from meteora.features import SUPPORTED_LEVEL
from meteora.pb import common_pb2, peer_pb2, raft_pb2
from meteora.raft.membership import Change, ChangeKind, ConfChange
from meteora.testing import disk
from meteora.testing.cluster import Cluster, Machine
from tests.simulation.telling import grow, lead, leave_behind, put, tell
from tests.simulation.waiting import ask, until


def applied(machine: Machine) -> int:
    return machine.log.applied if machine.node is not None else -1


def test_a_member_that_missed_a_newcomer_follows_it_when_it_leads() -> None:
    async def story(cluster: Cluster) -> None:
        await grow(cluster, 3)
        late = cluster.machines[3]
        late.kill()
        await grow(cluster, 4)
        await lead(cluster, cluster.machines[4])
        late.start()
        await put(cluster, cluster.machines[1], 1)
        await until(lambda: applied(late) == applied(cluster.machines[4]), "n3 has what n4 has")
        assert cluster.leader() is cluster.machines[4]

    tell(story)


def test_a_directory_that_was_removed_before_it_heard_of_its_admission_is_not_let_in_again() -> None:
    async def story(cluster: Cluster) -> None:
        await grow(cluster, 1)
        address = common_pb2.NodeAddress(kv_address="n2:5001", raft_address="n2:7001")
        request = peer_pb2.JoinReq(node_id=2, address=address, instance_id=22, level=SUPPORTED_LEVEL)
        member = cluster.machines[1]
        await member.admit(request)
        await member.change_membership(raft_pb2.ConfChange(change_type=raft_pb2.RemoveNode, node_id=2))
        with pytest.raises(ChangeRefused, match="node 2 was removed from the cluster"):
            await member.admit(request)

    tell(story)


def test_a_leader_that_removed_itself_stays_until_the_others_know_that_they_can_do_without_it() -> None:
    async def story(cluster: Cluster) -> None:
        await grow(cluster, 2)
        one, two = cluster.machines[1], cluster.machines[2]
        await lead(cluster, one)
        change = ConfChange((Change(ChangeKind.REMOVE, 1),))
        removing = asyncio.ensure_future(ask(cluster, one, lambda machine: machine.change_roles(change)))
        removal = one.log.last_index + 1
        while not two.disk.holds(removal, one.term):
            await asyncio.sleep(0.0001)
        cluster.network.cut.add((one.raft_address, two.raft_address))
        await asyncio.sleep(5.0)
        cluster.network.heal()
        await put(cluster, two, 1)
        await until(lambda: one.node is None, "n1 has stopped")
        removing.cancel()

    tell(story)


async def lose_one(cluster: Cluster) -> Machine:
    """Have three machines, of which one is down and needs a snapshot."""
    cluster.snapshot_catchup_entries = 1
    await grow(cluster, 3)
    late = cluster.machines[3]
    await lead(cluster, cluster.machines[1])
    late.kill()
    await leave_behind(cluster, late)
    return late


def has_caught_up(cluster: Cluster, late: Machine) -> bool:
    return late.node is not None and applied(late) == applied(cluster.machines[1]) and late.log.first_index > 2


def test_a_machine_that_was_left_behind_gets_a_snapshot() -> None:
    async def story(cluster: Cluster) -> None:
        late = await lose_one(cluster)
        late.start()
        await until(lambda: has_caught_up(cluster, late), "n3 has what the others have")
        assert cluster.installed_snapshots == 1
        assert late.state == cluster.machines[1].state

    tell(story)


@pytest.mark.parametrize("end", ["sender", "receiver"])
def test_a_snapshot_gets_through_wherever_the_power_is_lost_at_either_end(end: str) -> None:
    losses = 0
    for step in range(1, 100):
        is_lost = []

        async def story(cluster: Cluster, step: int = step, is_lost: list[bool] = is_lost) -> None:
            late = await lose_one(cluster)
            machine = late if end == "receiver" else cluster.machines[1]
            machine.disk.lose_power_after(step, snapshot_steps_only=True)
            late.start()
            await until(lambda: has_caught_up(cluster, late) or not machine.is_up, "n3 is there, or the power is lost")
            if not machine.is_up:
                is_lost.append(True)
                machine.start()
            await until(lambda: has_caught_up(cluster, late), "n3 has what the others have")
            assert late.state == cluster.machines[1].state

        tell(story)
        losses += bool(is_lost)
        if not is_lost:
            break
    assert losses > 5


def test_a_snapshot_whose_fsync_failed_is_there_for_the_next_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk, "POWER_LOSS_RATE", 0.0)

    async def story(cluster: Cluster) -> None:
        late = await lose_one(cluster)
        late.disk.change_speed(sync_seconds=1.0)
        late.start()
        await until(lambda: len(late.disk.states) > 1, "the state of the snapshot is built")
        late.disk.fails_next_sync = True
        await until(lambda: not late.is_up, "n3 has stopped")
        late.disk.mend()
        late.start()
        await until(lambda: has_caught_up(cluster, late), "n3 has what the others have")
        assert late.state == cluster.machines[1].state

    tell(story)


def test_a_removed_member_stops_although_one_of_those_who_remained_is_gone_too() -> None:
    async def story(cluster: Cluster) -> None:
        await grow(cluster, 3)
        first, leader, last = (cluster.machines[number] for number in (1, 2, 3))
        await lead(cluster, leader)
        for machine in (first, last):
            removal = raft_pb2.ConfChange(change_type=raft_pb2.RemoveNode, node_id=machine.node_id)
            await ask(cluster, leader, lambda machine, removal=removal: machine.change_membership(removal))
            # So that neither can tell the other that it knows of the removal.
            ends = (first.raft_address, last.raft_address)
            cluster.network.cut |= {ends, ends[::-1]}
        await until(lambda: last.node is None, "n3 has stopped")
        await until(lambda: first.node is None, "n1 has stopped")

    tell(story)


def test_a_newcomer_that_passes_the_time_of_its_forerunner_does_not_elect_itself() -> None:
    async def story(cluster: Cluster) -> None:
        await grow(cluster, 2)
        founder, other = cluster.machines[1], cluster.machines[2]
        await lead(cluster, other)
        removal = raft_pb2.ConfChange(change_type=raft_pb2.RemoveNode, node_id=1)
        await ask(cluster, other, lambda machine: machine.change_membership(removal))
        await until(lambda: founder.node is None, "n1 has stopped")
        for sequence in range(1, 40):
            await put(cluster, other, sequence)
        other._core.settings = replace(other._core.settings, max_append_bytes=1)
        founder.start()
        # By its first entry, the founder is the only member; it is another one's directory that was meant.
        await until(lambda: founder.node is not None and founder.log.applied > 0, "n1#2 has the first entry")
        cluster.network.cut |= {(a, b) for a in cluster.addresses() for b in cluster.addresses()}
        assert founder.node.members.by_id[1].instance_id != founder.directory.instance_id
        await asyncio.sleep(20.0)
        assert not founder.is_leader

    tell(story)


# Machines that come back at other addresses


async def move_all(cluster: Cluster) -> list[Machine]:
    """Make a cluster of three, whose machines then all get new addresses while they are down."""
    await grow(cluster, 3)
    await put(cluster, cluster.machines[1], 1)
    machines = list(cluster.machines.values())
    for machine in machines:
        machine.kill()
        machine.move()
    return machines


async def are_recorded(cluster: Cluster) -> None:
    """Wait until all nodes have the addresses of all machines on record."""
    addresses = {machine.node_id: machine.raft_address for machine in cluster.machines.values()}

    def is_recorded(machine: Machine) -> bool:
        members = {} if machine.node is None else machine.node.members.by_id
        return {each: member.raft_address for each, member in members.items()} == addresses

    await until(lambda: all(map(is_recorded, cluster.machines.values())), "the new addresses are on record")


@pytest.mark.parametrize("told", [(1, 2, 3), (2, 3), (3,)])
def test_machines_that_all_moved_find_one_another(told: tuple[int, ...]) -> None:
    async def story(cluster: Cluster) -> None:
        for machine in await move_all(cluster):
            machine.starts_without_peers = machine.node_id not in told
            machine.start()
        await are_recorded(cluster)
        await put(cluster, cluster.machines[1], 2)

    tell(story)


def test_members_that_exchanged_their_addresses_find_one_another() -> None:
    async def story(cluster: Cluster) -> None:
        machines = await move_all(cluster)
        for machine, other in zip(machines, [*machines[1:], machines[0]], strict=True):
            machine.raft_address = f"n{other.node_id}:7001"
            machine.starts_without_peers = True
            machine.start()
        await are_recorded(cluster)

    tell(story)


def test_a_newcomer_that_moves_before_it_heard_of_its_admission_is_found() -> None:
    async def story(cluster: Cluster) -> None:
        await grow(cluster, 1)
        newcomer = cluster.add_machine()
        newcomer.start()
        await until(lambda: newcomer.node is not None, "n2 was admitted")
        newcomer.kill()
        newcomer.move()
        newcomer.start()
        await are_recorded(cluster)

    tell(story)


def test_a_member_corrects_the_record_that_a_late_request_has_changed() -> None:
    async def story(cluster: Cluster) -> None:
        await grow(cluster, 2)
        member = cluster.machines[2]
        address = common_pb2.NodeAddress(kv_address="n2:5001", raft_address=member.raft_address)
        late = peer_pb2.JoinReq(node_id=2, address=address, instance_id=member.directory.instance_id)
        late.level = SUPPORTED_LEVEL
        member.kill()
        member.move()
        member.start()
        await are_recorded(cluster)
        # The leader looks for the member at the old address, and so loses its majority for a moment.
        with suppress(RequestError):
            await ask(cluster, cluster.machines[1], lambda machine: machine.admit(late))
        await are_recorded(cluster)

    tell(story)


async def follow_slowly(cluster: Cluster, message_seconds: float) -> Machine:
    """Have three machines whose messages take so long. Return a follower."""
    await grow(cluster, 3)
    await lead(cluster, cluster.machines[1])
    # In steps: the first answers after a longer one would come too late for the leader, which would step down.
    for seconds in (message_seconds / 3, message_seconds * 2 / 3, message_seconds):
        cluster.network.detour_seconds = lambda _message, seconds=seconds: seconds
        await asyncio.sleep(3 * message_seconds)
    return cluster.machines[2]


def test_follower_reads_where_answers_take_longer_than_elections() -> None:
    async def story(cluster: Cluster) -> None:
        follower = await follow_slowly(cluster, 0.7)
        await put(cluster, follower, 1)
        assert await ask(cluster, follower, lambda machine: machine.get(b"key", 5.0)) == b"1"

    tell(story)


def test_slow_messages_do_not_take_a_follower_out_of_touch() -> None:
    async def story(cluster: Cluster) -> None:
        follower = await follow_slowly(cluster, 0.35)
        assert follower.node is not None
        for _ in range(100):
            await asyncio.sleep(0.1)
            assert not follower.node.staleness.is_behind

    tell(story)
