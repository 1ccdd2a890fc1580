"""When puts are refused for want of room, and when they are taken again; on one node, and on three."""

import asyncio
import errno
import random
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from meteora.errors import NO_ROOM, DiskFailure, NoRoom, NotApplied, OutcomeUnknown
from meteora.features import OWN_RELEASE
from meteora.node.disk import disk_space as module
from meteora.node.disk.disk_space import CHECK_SECONDS, FORGOTTEN_SECONDS, Shortage, SpaceMonitor
from meteora.observability.sizes import size_text
from meteora.state.command import RequestId
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.transaction import Delete, Transaction
from meteora.storage.disk_space import DiskSpace
from meteora.transport.interface import DiskUsage
from tests.polling import until
from tests.unit.node.nodes import Network, Running, running, soon, three

pytestmark = pytest.mark.usefixtures("no_leaks")

MIB, GIB = 1 << 20, 1 << 30


def watch(quota_bytes: int = 100, min_free_bytes: int | None = 0) -> SpaceMonitor:
    return SpaceMonitor(1, quota_bytes, min_free_bytes)


def shortages(
    monitor: SpaceMonitor, voters: frozenset[int] = frozenset({1, 2, 3}), now: float = 0.0
) -> dict[int, Shortage]:
    monitor.update_alarms(voters, now)
    return {alarm.node_id: alarm.shortage for alarm in monitor.alarms}


# The quota


@pytest.mark.parametrize(
    ("looks", "is_over"),
    [
        ([100], False),
        ([101], True),
        ([101, 96], True),
        ([101, 95], False),
        ([101, 95, 100], False),
    ],
)
def test_the_quota_s_alarm_begins_above_it_and_ends_somewhat_below(looks: list[int], is_over: bool) -> None:
    monitor = watch(quota_bytes=100)
    for stored_bytes in looks:
        monitor.measured(stored_bytes, None)
    assert shortages(monitor) == ({1: Shortage.QUOTA} if is_over else {})


def test_without_a_quota_there_is_no_end() -> None:
    monitor = watch(quota_bytes=0)
    monitor.measured(1 << 60, None)
    assert shortages(monitor) == {}


# The disk


@pytest.mark.parametrize(("space", "fullest"), [(DiskSpace(0, GIB), (0, 1)), (None, None)], ids=["full", "unmeasured"])
def test_disk_without_a_free_byte_limits_deletes(space, fullest) -> None:
    monitor = watch(quota_bytes=0, min_free_bytes=MIB)
    monitor.measured(MIB, space)
    assert monitor.fullest_disk() == fullest


@pytest.mark.parametrize(
    ("looks", "is_low"),
    [([100], False), ([99], True), ([99, 124], True), ([99, 125], False), ([99, 125, 100], False)],
)
def test_the_disk_s_alarm_begins_below_what_has_to_stay_free_and_ends_somewhat_above(
    looks: list[int], is_low: bool
) -> None:
    monitor = watch(min_free_bytes=100)
    for free_bytes in looks:
        monitor.measured(0, DiskSpace(free_bytes, 1000))
    assert shortages(monitor) == ({1: Shortage.DISK_SPACE} if is_low else {})


@pytest.mark.parametrize(
    ("size_bytes", "least_bytes"),
    [
        (100 * MIB, 25 * MIB),
        (GIB, 256 * MIB),
        (4 * GIB, 256 * MIB),
        (10 * GIB, 10 * GIB // 20),
        (1000 * GIB, GIB),
    ],
)
def test_what_has_to_stay_free_depends_on_the_disk_if_it_is_not_set(size_bytes: int, least_bytes: int) -> None:
    monitor = watch(min_free_bytes=None)
    monitor.measured(0, DiskSpace(least_bytes, size_bytes))
    assert (monitor.own.min_free_bytes, shortages(monitor)) == (least_bytes, {})
    monitor.measured(0, DiskSpace(least_bytes - 1, size_bytes))
    assert shortages(monitor) == {1: Shortage.DISK_SPACE}


def test_a_disk_that_can_t_be_looked_at_changes_nothing() -> None:
    monitor = watch(min_free_bytes=100)
    monitor.measured(0, DiskSpace(99, 1000))
    monitor.measured(0, None)
    assert shortages(monitor) == {1: Shortage.DISK_SPACE}


# When to look, and what to do


def test_nobody_looks_where_nothing_is_bounded() -> None:
    assert not watch(quota_bytes=0, min_free_bytes=0).is_due(1000.0)


@pytest.mark.parametrize(("quota_bytes", "min_free_bytes"), [(1, 0), (0, 1), (0, None)])
def test_who_has_a_bound_looks_now_and_then(quota_bytes: int, min_free_bytes: int | None) -> None:
    monitor = watch(quota_bytes, min_free_bytes)
    assert monitor.is_due(1000.0)
    assert not monitor.is_due(1000.0 + CHECK_SECONDS / 2)
    assert monitor.is_due(1000.0 + CHECK_SECONDS)


# The others

FULL = DiskUsage(stored_bytes=11, quota_bytes=10, is_over_quota=True)


def test_another_voter_that_is_short_of_room_counts() -> None:
    monitor = watch()
    monitor.heard(2, FULL, now=0.0)
    assert shortages(monitor) == {2: Shortage.QUOTA}


def test_who_is_no_voter_does_not_count() -> None:
    monitor = watch()
    monitor.measured(101, None)
    monitor.heard(2, FULL, now=0.0)
    assert shortages(monitor, frozenset({3})) == {}


def test_a_member_that_has_room_again_counts_no_more() -> None:
    monitor = watch()
    monitor.heard(2, FULL, now=0.0)
    monitor.heard(2, DiskUsage(stored_bytes=9, quota_bytes=10), now=1.0)
    assert shortages(monitor, now=1.0) == {}


def test_what_a_silent_member_said_is_forgotten() -> None:
    monitor = watch()
    monitor.heard(2, FULL, now=0.0)
    assert shortages(monitor, now=FORGOTTEN_SECONDS - 0.1) == {2: Shortage.QUOTA}
    assert shortages(monitor, now=FORGOTTEN_SECONDS) == {}


def test_only_what_changes_is_news() -> None:
    monitor, voters = watch(), frozenset({1, 2})
    assert not monitor.update_alarms(voters, 0.0)
    monitor.heard(2, FULL, now=0.0)
    assert monitor.update_alarms(voters, 0.0)
    assert not monitor.update_alarms(voters, 1.0)
    assert monitor.update_alarms(voters, FORGOTTEN_SECONDS)


def test_the_refusal_names_the_member_the_numbers_and_the_option() -> None:
    monitor = SpaceMonitor(1, 10 * MIB, 5 * MIB)
    monitor.measured(11 * MIB, DiskSpace(4 * MIB, 100 * MIB))
    monitor.heard(2, FULL, now=0.0)
    monitor.update_alarms(frozenset({1, 2}), 0.0)
    assert monitor.refusal.startswith("node 1 stores 11.0 MiB, and its quota is 10.0 MiB: ")
    assert "--quota-bytes" in monitor.refusal
    assert monitor.refusal.endswith("(2 nodes have an alarm)")
    assert monitor.alarms[1].message.startswith("the disk of node 1 has 4.0 MiB free, and the minimum is 5.0 MiB")


def test_there_is_no_refusal_where_there_is_room() -> None:
    assert watch().refusal == ""


@pytest.mark.parametrize(("count", "text"), [(0, "0 bytes"), (1023, "1023 bytes"), (1536, "1.5 KiB"), (GIB, "1.0 GiB")])
def test_sizes_are_for_people(count: int, text: str) -> None:
    assert size_text(count) == text


# Nodes


class Gauge:
    """A disk, as far as its room goes."""

    def __init__(self) -> None:
        self.free_bytes = 1000
        self.failure: Exception | None = None
        self.looks = 0

    def look(self) -> DiskSpace:
        self.looks += 1
        if self.failure is not None:
            raise self.failure
        return DiskSpace(self.free_bytes, 1000)


def looks(gauges: dict[int, Gauge]) -> dict[int, Callable[[], DiskSpace]]:
    return {node_id: gauge.look for node_id, gauge in gauges.items()}


def alone(
    folder: Path,
    story: Callable[[Running, Gauge], Awaitable[None]],
    *,
    quota_bytes: int = 0,
    min_free_bytes: int = 0,
) -> None:
    async def run() -> None:
        gauge, network = Gauge(), Network()
        async with running(
            folder, network, disk_space=gauge.look, quota_bytes=quota_bytes, min_free_bytes=min_free_bytes
        ) as one:
            await one.until_leading()
            await story(one, gauge)

    asyncio.run(run())


async def fill(one: Running) -> list[bytes]:
    """Puts until that is refused; the keys."""
    keys: list[bytes] = []
    async with asyncio.timeout(30):
        while True:
            try:
                await one.put(b"key%d" % len(keys), bytes(range(256)) * 400)
            except NoRoom:
                return keys
            keys.append(b"key%d" % len(keys))


def test_at_its_quota_a_node_refuses_puts_and_nothing_else_and_deletes_make_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CHECK_SECONDS", 0.1)

    async def story(one: Running, _: Gauge) -> None:
        keys = await fill(one)
        assert [alarm.shortage for alarm in one.node.disk_space.alarms] == [Shortage.QUOTA]
        assert await one.get(keys[0]) == bytes(range(256)) * 400
        for key in keys:
            await one.node.delete(key, soon())
        await until(lambda: not one.node.disk_space.alarms)
        await one.put(b"key")

    alone(tmp_path, story, quota_bytes=3 << 20)


def test_while_its_disk_is_nearly_full_a_node_refuses_puts_and_nothing_else(tmp_path: Path) -> None:
    async def story(one: Running, gauge: Gauge) -> None:
        gauge.free_bytes = 0
        await until(lambda: one.node.disk_space.alarms)
        with pytest.raises(NoRoom, match=NO_ROOM):
            await one.put(b"key")
        await one.node.delete(b"key", soon())
        gauge.free_bytes = 1000
        await until(lambda: not one.node.disk_space.alarms)
        await one.put(b"key")

    alone(tmp_path, story, min_free_bytes=500)


@pytest.mark.parametrize("was_low", [False, True])
def test_a_disk_that_does_not_say_what_is_free_stops_nobody_and_is_taken_to_be_as_it_was(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, was_low: bool
) -> None:
    monkeypatch.setattr(module, "CHECK_SECONDS", 0.0)
    caplog.set_level("INFO", "meteora.node")

    def told(text: str) -> int:
        return len([record for record in caplog.records if text in record.getMessage()])

    async def story(one: Running, gauge: Gauge) -> None:
        gauge.free_bytes = 0 if was_low else 1000
        await until(lambda: bool(one.node.disk_space.alarms) is was_low)
        gauge.failure = OSError(errno.EIO, "Input/output error")
        await until(lambda: told("can't measure free disk space"))
        looks = gauge.looks
        await until(lambda: gauge.looks > looks + 1)
        assert bool(one.node.disk_space.alarms) is was_low
        await one.node.delete(b"key", soon())
        gauge.failure, gauge.free_bytes = None, 1000
        await until(lambda: told("free disk space can be measured again") and not one.node.disk_space.alarms)
        assert told("can't measure free disk space") == 1

    alone(tmp_path, story, min_free_bytes=500)


def test_a_data_directory_that_is_gone_stops_the_node(tmp_path: Path) -> None:
    async def story(one: Running, gauge: Gauge) -> None:
        gauge.failure = DiskFailure("gone")
        await until(one.node.failed.done)
        assert one.node.failed.exception() is gauge.failure

    alone(tmp_path, story, min_free_bytes=500)


def test_while_one_voter_s_disk_is_nearly_full_no_node_takes_puts_and_another_one_leads(tmp_path: Path) -> None:
    gauges = {node_id: Gauge() for node_id in (1, 2, 3)}

    async def story() -> None:
        async with three(tmp_path, disk_spaces=looks(gauges), min_free_bytes=500) as trio:
            leader = trio.leader
            gauges[leader.node.node_id].free_bytes = 0
            await until(lambda: all(each.node.disk_space.alarms for each in trio.nodes))
            await trio.until_replaced(leader)
            for each in trio.nodes:
                with pytest.raises(NoRoom, match=f"node {leader.node.node_id}"):
                    await each.put(b"key")
                await each.node.delete(b"key", soon())
            gauges[leader.node.node_id].free_bytes = 1000
            await until(lambda: not any(each.node.disk_space.alarms for each in trio.nodes))
            await leader.put(b"key")

    asyncio.run(story())


def test_puts_are_taken_again_once_a_member_without_room_is_silent_for_long(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "FORGOTTEN_SECONDS", 1.5)
    gauges = {node_id: Gauge() for node_id in (1, 2, 3)}

    async def story() -> None:
        async with three(tmp_path, disk_spaces=looks(gauges), min_free_bytes=500) as trio:
            silent, *others = reversed(trio.nodes)
            gauges[silent.node.node_id].free_bytes = 0
            await until(lambda: all(each.node.disk_space.alarms for each in others))
            trio.network.cut_off.add(silent.node.node_id)
            await until(lambda: not any(each.node.disk_space.alarms for each in others))
            await others[0].put(b"key")

    asyncio.run(story())


@pytest.mark.long
@pytest.mark.parametrize(("free_bytes", "is_kept"), [(1_000, True), (GIB, False)])
def test_log_stays_for_a_follower_if_no_snapshot_fits(tmp_path: Path, free_bytes: int, is_kept: bool) -> None:
    gauges = {node_id: Gauge() for node_id in (1, 2, 3)}
    for each in gauges.values():
        each.free_bytes = 4 * GIB

    async def story() -> None:
        async with three(tmp_path, disk_spaces=looks(gauges), min_free_bytes=2 * GIB) as trio:
            leader, (down, other) = trio.leader, trio.followers
            gauge = gauges[leader.node.node_id]
            trio.network.cut_off.add(down.node.node_id)
            await leader.put(b"key", random.randbytes(10_000))
            await until(lambda: down.node.node_id not in leader.node._raw.heard)
            # Otherwise the leader would transfer its role.
            gauges[other.node.node_id].free_bytes = free_bytes
            await until(lambda: bool(leader.node._writes.refusal))
            gauge.free_bytes = free_bytes
            await until(lambda: leader.state_machine.database.flushed_index > down.log.last_index())
            before = gauge.looks
            await until(lambda: gauge.looks > before + 1)
            assert (leader.log.first_index() <= down.log.last_index() + 1) == is_kept

    asyncio.run(story())


@pytest.mark.long
def test_delete_that_is_checked_for_long_is_applied(tmp_path: Path) -> None:
    """A long read outlasts its deadline, and the write after it must not."""

    async def story() -> None:
        options = {"disk_space": Gauge().look, "min_free_bytes": 1, "release": OWN_RELEASE}
        async with running(tmp_path, Network(), **options) as one:
            await until(lambda: one.node.revision and one.node.disk_space.usage.free_bytes)
            await asyncio.gather(*[one.put(b"%04d" % number, b"") for number in range(3_000)])
            deadline = soon(2)

            def occupy(view: View, _: object) -> None:
                while time.monotonic() < deadline + 0.1:
                    view.get(b"")

            other = one.node.read_keyspace(occupy, soon(), serializable=True)
            result = await one.node.keyspace.transact(Transaction((), (Delete(b"0", b"4"),), ()), deadline)
            await other
            assert result.effect.changes == 3_000

    asyncio.run(story())


def test_overlapping_deletes_count_their_keys_once(tmp_path: Path) -> None:
    async def story() -> None:
        options = {"disk_space": Gauge().look, "min_free_bytes": 1, "release": OWN_RELEASE}
        async with running(tmp_path, Network(), **options) as one:
            await until(lambda: one.node.revision and one.node.disk_space.usage.free_bytes)
            await asyncio.gather(*[one.put(b"%04d" % number, bytes(1_000)) for number in range(20)])
            result = await one.node.keyspace.transact(Transaction((), (Delete(b"0", b"1"),) * 128, ()), soon())
            assert result.effect.changes == 20

    asyncio.run(story())


def test_delete_whose_history_would_fill_the_disk_is_refused(tmp_path: Path) -> None:
    async def story() -> None:
        options = {"disk_space": Gauge().look, "min_free_bytes": 1, "release": OWN_RELEASE}
        async with running(tmp_path, Network(), **options) as one:

            async def delete(key: bytes, end: bytes) -> int:
                return (
                    await one.node.keyspace.transact(Transaction((), (Delete(key, end),), ()), soon())
                ).effect.changes

            await until(lambda: one.node.revision and one.node.disk_space.usage.free_bytes)
            await asyncio.gather(*[one.put(b"%04d" % number, bytes(1_000)) for number in range(1_200)])
            with pytest.raises(NoRoom, match="node 1: delete fewer keys at a time"):
                await delete(b"0", b"2")
            assert [await delete(b"0", b"06"), await delete(b"0", b"2")] == [600, 600]

    asyncio.run(story())


@pytest.mark.parametrize("is_retry", [False, True])
def test_stopped_node_does_not_blame_the_disk_for_a_delete(tmp_path: Path, is_retry: bool) -> None:
    """Clients ask another node after `NotApplied`, and give up after `NoRoom`."""

    async def story() -> None:
        async with running(tmp_path, Network(), disk_space=Gauge().look, min_free_bytes=1, release=OWN_RELEASE) as one:
            await until(lambda: one.node.revision and one.node.disk_space.usage.free_bytes)
        deletion = Transaction((), (Delete(b"a", b"b"),), ())
        with pytest.raises(OutcomeUnknown if is_retry else NotApplied, match="stopping"):
            await one.node.keyspace.transact(deletion, soon(), RequestId(7, 1, 1, is_retry))

    asyncio.run(story())


def test_log_does_not_blame_the_quota_for_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("meteora.node.disk.history.SHORTAGE_SECONDS", 0.0)

    async def story() -> None:
        async with running(tmp_path, Network(), disk_space=Gauge().look, min_free_bytes=2000, release=OWN_RELEASE):
            await until(lambda: "history" in caplog.text)

    asyncio.run(story())
    assert "quota" not in caplog.text


# The reserve


@pytest.mark.parametrize(
    ("usage", "has_reserve"),
    [
        (DiskUsage(stored_bytes=GIB + module.RESERVE_BYTES, quota_bytes=GIB, is_over_quota=True), True),
        (DiskUsage(stored_bytes=GIB + module.RESERVE_BYTES + 1, quota_bytes=GIB, is_over_quota=True), False),
        (DiskUsage(free_bytes=50, min_free_bytes=100, is_disk_low=True), True),
        (DiskUsage(free_bytes=49, min_free_bytes=100, is_disk_low=True), False),
    ],
)
def test_reserve_ends_with_that_of_any_voter(usage: DiskUsage, has_reserve: bool) -> None:
    monitor = watch()
    monitor.heard(2, usage, 0.0)
    assert shortages(monitor)
    assert monitor.has_reserve == has_reserve


def test_alarm_of_a_program_leaves_no_reserve() -> None:
    monitor = watch()
    monitor.update_alarms({1}, 0.0, {1})
    assert not monitor.has_reserve
