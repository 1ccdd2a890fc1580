"""The age and the times of revisions survive restarts, new leaders and wrong clocks."""

import asyncio
import math
from collections.abc import Awaitable, Callable

import pytest

from meteora.features import LEVEL_OF_REVISIONS, LEVEL_OF_TIMELINE, Release
from meteora.node import Node
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.conditions import Conditions
from tests.simulation.telling import cut_off, grow, lead, leave_behind, put, tell
from tests.simulation.waiting import until

HISTORY_SECONDS = 30.0
YEAR_SECONDS = 365 * 86_400


def node_of(machine: Machine) -> Node:
    assert machine.node is not None
    return machine.node


async def leader_of(cluster: Cluster) -> Machine:
    await until(lambda: cluster.leader() is not None, "one leads")
    leader = cluster.leader()
    assert leader is not None
    return leader


async def begin(cluster: Cluster, level: int = LEVEL_OF_TIMELINE) -> None:
    cluster.conditions = Conditions(history_seconds=HISTORY_SECONDS)
    await grow(cluster, 3)
    await until(lambda: all(node_of(each).feature_level.current == level for each in cluster.running()), "level")


async def write(cluster: Cluster, sequence: int) -> tuple[int, float]:
    """Return the revision and the time of a write, once it is marked."""
    leader = await leader_of(cluster)
    await put(cluster, leader, sequence)
    written = node_of(leader).revision, cluster.loop.wall_clock()
    await asyncio.sleep(2)
    return written


async def restart_all(cluster: Cluster, down_seconds: float = 0.0) -> None:
    for machine in cluster.running():
        machine.kill()
    await asyncio.sleep(down_seconds)
    for machine in cluster.machines.values():
        machine.start()
    await leader_of(cluster)


async def change_leader(cluster: Cluster) -> None:
    leader = await leader_of(cluster)
    await lead(cluster, cluster.machines[leader.node_id % 3 + 1])


async def step_forward(cluster: Cluster) -> None:
    cluster.loop.epoch_seconds += YEAR_SECONDS
    await restart_all(cluster)


async def prepare_shutdown(cluster: Cluster) -> None:
    cluster.loop.epoch_seconds -= YEAR_SECONDS


async def seconds_until_compacted(cluster: Cluster, disturb: Callable[[Cluster], Awaitable[None]]) -> float:
    began_at, (revision, _) = cluster.loop.now, await write(cluster, 1)
    while cluster.loop.now < began_at + 3 * HISTORY_SECONDS:
        await disturb(cluster)
        for _ in range(7):
            await asyncio.sleep(1)
            if any(node_of(each)._state_machine.revisions().compacted >= revision for each in cluster.running()):
                return cluster.loop.now - began_at
    raise AssertionError("the history is kept for ever")


@pytest.mark.parametrize("disturb", [restart_all, change_leader, step_forward, prepare_shutdown])
def test_history_keeps_its_length(disturb: Callable[[Cluster], Awaitable[None]]) -> None:
    async def story(cluster: Cluster) -> None:
        await begin(cluster)
        assert HISTORY_SECONDS * 0.9 < await seconds_until_compacted(cluster, disturb) < 2 * HISTORY_SECONDS

    tell(story)


def test_a_leader_that_ran_longer_keeps_history_and_times() -> None:
    async def story(cluster: Cluster) -> None:
        await begin(cluster)
        await asyncio.sleep(4 * HISTORY_SECONDS)
        steady = await leader_of(cluster)
        restarted = cluster.machines[steady.node_id % 3 + 1]
        restarted.kill()
        restarted.start()
        await asyncio.sleep(2)
        await lead(cluster, restarted)
        first, first_at = await write(cluster, 1)
        await write(cluster, 2)
        await lead(cluster, steady)
        await write(cluster, 3)
        await asyncio.sleep(HISTORY_SECONDS / 3)
        assert node_of(steady).revision_times.times_of([first]) == pytest.approx([first_at], abs=1.2)

    tell(story)


def test_history_ages_below_the_level_of_the_timeline() -> None:
    async def story(cluster: Cluster) -> None:
        cluster.first_release, cluster.upgrade_rate = Release(LEVEL_OF_REVISIONS), 0.0
        await begin(cluster, LEVEL_OF_REVISIONS)
        assert HISTORY_SECONDS * 0.9 < await seconds_until_compacted(cluster, change_leader) < 2 * HISTORY_SECONDS
        assert all(not node_of(each)._state_machine.timeline.marks for each in cluster.running())

    tell(story)


def test_all_nodes_date_revisions_alike_after_an_outage() -> None:
    async def story(cluster: Cluster) -> None:
        await begin(cluster)
        leader = await leader_of(cluster)
        late = cluster.machines[leader.node_id % 3 + 1]
        cut_off(cluster, late)
        await leave_behind(cluster, late)
        await asyncio.sleep(2)
        first, first_at = await write(cluster, 11)
        cluster.network.cut.clear()
        await restart_all(cluster, 3_600)
        second, second_at = await write(cluster, 12)
        await until(lambda: node_of(late).revision == second, "the late node has caught up")
        for times in (node_of(each).revision_times for each in cluster.running()):
            assert times.times_of([first, second, second + 1]) == pytest.approx([first_at, second_at, None], abs=1.2)
            moments = first_at - 600, first_at - 0.5, first_at + 600, second_at + 1.5
            assert [times.revision_at(each) for each in moments] == [None, first - 1, first, second]

    tell(story)


def test_revisions_of_an_older_release_have_no_time() -> None:
    async def story(cluster: Cluster) -> None:
        cluster.first_release, cluster.upgrade_rate = Release(LEVEL_OF_REVISIONS), 0.0
        await begin(cluster, LEVEL_OF_REVISIONS)
        old, _ = await write(cluster, 1)
        for machine in cluster.machines.values():
            machine.upgrade()
        await leader_of(cluster)
        await begin(cluster)
        new, new_at = await write(cluster, 2)
        times = node_of(await leader_of(cluster)).revision_times
        assert times.times_of([old, new]) == pytest.approx([None, new_at], abs=1.2)

    tell(story)


@pytest.mark.parametrize("survivors", [0, 1, 3])
def test_reported_outage_covers_the_delay_of_a_time(survivors: int) -> None:
    async def story(cluster: Cluster) -> None:
        await begin(cluster)
        leader = await leader_of(cluster)
        marked, _ = await write(cluster, 1)
        await put(cluster, leader, 2)
        written_at = cluster.loop.wall_clock()
        stopped = sorted(cluster.running(), key=lambda each: each is leader)[survivors:]
        for machine in stopped:
            machine.kill()
        await asyncio.sleep(15)
        for machine in stopped:
            machine.start()
        await write(cluster, 3)
        times = node_of(await leader_of(cluster)).revision_times
        (marked_at,), outage_seconds = times.times_of([marked + 1]), times.outage_after(marked)
        assert (outage_seconds > 0) == bool(stopped)
        assert marked_at - outage_seconds < written_at + 1.2

    tell(story)


def test_outage_of_a_quiet_cluster_is_not_reported() -> None:
    async def story(cluster: Cluster) -> None:
        await begin(cluster)
        marked, _ = await write(cluster, 1)
        await restart_all(cluster, 3_600)
        await asyncio.sleep(2)
        await write(cluster, 2)
        assert {node_of(each).revision_times.outage_after(marked) for each in cluster.running()} == {0}

    tell(story)


def test_outage_is_reported_before_the_next_mark() -> None:
    async def story(cluster: Cluster) -> None:
        await begin(cluster)
        marked, _ = await write(cluster, 1)
        await put(cluster, await leader_of(cluster), 2)
        for machine in cluster.running():
            machine.kill()
        await asyncio.sleep(15)
        for machine in cluster.machines.values():
            machine.start()
        await until(lambda: all(each.node for each in cluster.machines.values()), "all have started")

        async def ask(node: Node) -> float:
            await node.catch_up(math.inf)
            return node.revision_times.outage_after(marked)

        assert min(await asyncio.gather(*(ask(node_of(each)) for each in cluster.running()))) >= 15

    tell(story)


@pytest.mark.parametrize("is_first_write_of_term", [False, True])
@pytest.mark.parametrize("seconds", [4, 15])
def test_pause_of_all_nodes_is_reported_as_an_outage(seconds: int, is_first_write_of_term: bool) -> None:
    async def story(cluster: Cluster) -> None:
        await begin(cluster)
        marked, _ = await write(cluster, 1)
        if is_first_write_of_term:
            await restart_all(cluster, 0)
            await asyncio.sleep(2)
        await put(cluster, await leader_of(cluster), 2)
        processes = [each.process for each in cluster.running()]
        for process in processes:
            process.pause()
        await asyncio.sleep(seconds)
        for process in processes:
            process.resume()
        await asyncio.sleep(5)
        assert min(node_of(each).revision_times.outage_after(marked) for each in cluster.running()) >= seconds

    tell(story)
