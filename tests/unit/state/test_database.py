"""The database of the state: flushes, stalls, and the space of deleted data."""

import asyncio
import math
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meteora.state.database import REPLAY_BOUND_BYTES
from meteora.state.machine import StateMachine
from tests.unit.state.state_machines import delete, entry_of, everything_in, opened, put

pytestmark = pytest.mark.usefixtures("no_leaks")


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[StateMachine]:
    with opened(tmp_path / "kv") as machine:
        yield machine


# Flushes


def test_a_flush_remembers_the_applied_index_as_of_its_start(machine: StateMachine) -> None:
    first, second = entry_of(1, put(b"a", b"1")), entry_of(2, put(b"a", b"22"))

    async def scenario() -> None:
        machine.apply([first])
        flushing = asyncio.create_task(machine.database.flush())
        await asyncio.sleep(0)
        machine.apply([second])
        await flushing

    asyncio.run(scenario())
    assert (machine.database.flushed_index, machine.database.unflushed_bytes) == (1, second.size_bytes())


def test_a_flush_is_due_before_the_replay_bound_is_reached(machine: StateMachine) -> None:
    large = entry_of(1, put(b"a", b"v" * (4 << 20)))
    while not machine.database.needs_flush():
        machine.apply([large._replace(index=machine.applied_index + 1)])
    assert machine.database.unflushed_bytes <= REPLAY_BOUND_BYTES * 3 // 4
    asyncio.run(machine.database.flush())
    assert not machine.database.needs_flush()


def test_a_state_machine_at_rest_is_not_stalled(machine: StateMachine) -> None:
    machine.apply([entry_of(1, put(b"a", b"1"))])
    assert not machine.database.is_write_stalled()


def test_a_state_machine_whose_database_stops_writers_is_stalled(machine: StateMachine) -> None:
    machine.database.rocks._database.set_options(
        {
            "level0_file_num_compaction_trigger": "1000",
            "level0_slowdown_writes_trigger": "3",
            "level0_stop_writes_trigger": "3",
        }
    )
    for index in range(1, 4):
        machine.apply([entry_of(index, put(b"a", b"1"))])
        asyncio.run(machine.database.flush())
    assert machine.database.is_write_stalled()


# Disk space


def large(machine: StateMachine, count: int = 40) -> None:
    """Puts keys with values of 50,000 bytes that can't be compressed, and has them in tables."""
    chance = random.Random(1)
    for index in range(1, count + 1):
        machine.apply([entry_of(index, put(b"key%d" % index, chance.randbytes(50_000)))])
    asyncio.run(machine.database.flush())


def reclaimed(machine: StateMachine, *, free_bytes: float = math.inf) -> int:
    """Return the stored bytes after the machine has removed deleted data."""
    asyncio.run(machine.database.reclaim(free_bytes))
    return machine.database.stored_bytes


def test_what_was_deleted_gives_its_room_back_and_the_rest_is_still_there(tmp_path: Path) -> None:
    with opened(tmp_path) as machine:
        large(machine)
        before, values = machine.database.stored_bytes, everything_in(machine)
        machine.apply([entry_of(41, *[delete(b"key%d" % number) for number in range(1, 31)])])
        assert reclaimed(machine) < before / 2
        assert everything_in(machine) == {key: values[key] for key in (b"key%d" % n for n in range(31, 41))}


def test_merge_needs_disk_space_for_the_live_data_only(tmp_path: Path) -> None:
    with opened(tmp_path) as machine:
        large(machine)
        before = machine.database.stored_bytes
        machine.apply([entry_of(41, *[delete(b"key%d" % number) for number in range(1, 31)])])
        assert reclaimed(machine, free_bytes=before / 3) < before / 2


def test_nothing_is_merged_for_which_there_is_no_room_on_the_disk(tmp_path: Path) -> None:
    with opened(tmp_path) as machine:
        large(machine)
        before = machine.database.stored_bytes
        machine.apply([entry_of(41, *[delete(b"key%d" % number) for number in range(1, 31)])])
        assert reclaimed(machine, free_bytes=before / 5) >= before * 0.99


def test_merge_beside_a_backup_does_not_fill_the_disk(
    machine: StateMachine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def disk_bytes() -> int:
        return sum(table.stat().st_size for table in tmp_path.rglob("*.sst"))

    rocks, free_bytes = machine.database.rocks, 1_500_000
    monkeypatch.setattr("meteora.state.reclaiming.MERGE_BYTES", 600_000)
    small = {"target_file_size_base": "200000", "max_compaction_bytes": "400000", "max_bytes_for_level_base": "800000"}
    rocks._database.set_options(small | {"disable_auto_compactions": "true"})
    large(machine, 100)
    machine.apply([entry_of(101, delete(b"key1"))])
    before = reclaimed(machine)
    machine.apply([entry_of(102, *[delete(b"key%d" % number) for number in range(2, 100, 4)])])
    with closing(rocks.scan(b"k", b"l")) as backup:
        next(backup)
        reclaimed(machine, free_bytes=free_bytes)
        assert disk_bytes() < before + free_bytes
    assert reclaimed(machine, free_bytes=free_bytes) < before * 0.8


def test_what_is_abandoned_while_it_flushes_gives_back_no_more(tmp_path: Path) -> None:
    async def story(machine: StateMachine) -> None:
        reclaiming = asyncio.create_task(machine.database.reclaim(free_bytes=math.inf))
        await asyncio.sleep(0)
        machine.database.abandon()
        await reclaiming

    with opened(tmp_path) as machine:
        large(machine)
        before = machine.database.stored_bytes
        machine.apply([entry_of(41, *[delete(b"key%d" % number) for number in range(1, 31)])])
        asyncio.run(story(machine))
        assert machine.database.stored_bytes >= before
        assert reclaimed(machine) < before / 2


@pytest.mark.long
@pytest.mark.parametrize("turns", range(8))
def test_a_state_that_is_replaced_while_it_gives_back_what_was_deleted_is_not_touched_any_more(
    tmp_path: Path, turns: int
) -> None:
    async def story(machine: StateMachine, newer: StateMachine) -> None:
        manifest = await newer.database.create_snapshot(tmp_path / "snapshot")
        assert manifest is not None
        state = await machine.database.build(tmp_path / "snapshot", manifest, tmp_path / "kv-2")
        assert state is not None
        reclaiming = asyncio.create_task(machine.database.reclaim(free_bytes=math.inf))
        for _ in range(turns):
            await asyncio.sleep(0)
        await machine.adopt(state)
        await reclaiming

    with opened(tmp_path / "kv") as machine, opened(tmp_path / "newer") as newer:
        large(machine)
        large(newer, 42)
        machine.apply([entry_of(41, *[delete(b"key%d" % number) for number in range(1, 31)])])
        asyncio.run(story(machine, newer))
        assert machine.applied_index == 42


def test_what_is_abandoned_gives_back_no_more(tmp_path: Path) -> None:
    async def story(machine: StateMachine) -> int:
        await machine.database.flush()
        before = machine.database.stored_bytes
        reclaiming = asyncio.create_task(machine.database.reclaim(free_bytes=math.inf))
        await asyncio.sleep(0)
        machine.database.abandon()
        await reclaiming
        return before

    with opened(tmp_path) as machine:
        large(machine)
        machine.apply([entry_of(41, *[delete(b"key%d" % number) for number in range(1, 31)])])
        before = asyncio.run(story(machine))
        assert machine.database.stored_bytes == before
        assert reclaimed(machine) < before / 2
