import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random

import pytest

from meteora.errors import DiskFailure, DiskFull
from meteora.raft.entry import Entry
from meteora.raft.message import HardState
from meteora.state.installation import INCOMING, OUTGOING
from meteora.storage.log_frames import BLOCK_BYTES, Base, LogState
from meteora.testing.databases import SimulatedSegments
from meteora.testing.disk import Disk, LogWrite, PowerLost, SimulatedThread
from meteora.testing.loop import SimulatedLoop

SEEDS = range(50)


def entries(first: int, last: int, term: int = 1) -> tuple[Entry, ...]:
    return tuple(Entry(term, index, b"x") for index in range(first, last + 1))


def opened(disk: Disk) -> SimulatedSegments:
    """A process's view of the log, in segments of a few blocks."""
    segments = SimulatedSegments(disk, 1, 8 * BLOCK_BYTES)
    segments.load(disk.watermark)
    segments.secure(disk.watermark)
    return segments


def append(first: int, last: int, term: int = 1) -> LogWrite:
    return LogWrite(entries(first, last, term), LogState(last, HardState(term, 0, 0)))


def written(disk: Disk, *writes: LogWrite) -> SimulatedSegments:
    segments = opened(disk)
    segments.write_all((write.state, write.entries) for write in writes)
    return segments


def run(story: Callable[[], Awaitable[None]]) -> None:
    loop = SimulatedLoop()  # type: ignore[abstract]
    loop.run_until_complete(story())
    loop.forget()


def survivors(tmp_path: Path, *unsynced: LogWrite) -> set[tuple[int, int, str]]:
    """First and last index, and state directory, of logs that lose their power with these writes unsynced."""
    found = set()
    for seed in SEEDS:
        disk = Disk(Random(seed), tmp_path / "root")
        segments = written(disk, append(1, 2))
        for write in unsynced:
            segments.write(write.state, write.entries)
        disk.crash()
        opened(disk)
        assert not disk.damage
        found.add((disk.base.index + 1, disk.last_index, disk.state_directory))
    return found


def test_synced_writes_survive_every_crash(tmp_path: Path) -> None:
    assert survivors(tmp_path) == {(1, 2, "kv")}


def test_unsynced_writes_survive_up_to_any_of_them(tmp_path: Path) -> None:
    unsynced = [append(index, index) for index in (3, 4, 5)]
    assert survivors(tmp_path, *unsynced) == {(1, last, "kv") for last in (2, 3, 4, 5)}


def test_cut_survives_whole_or_not_at_all(tmp_path: Path) -> None:
    cut = LogWrite((), LogState(9, HardState(1, 0, 9), Base(9, 1), "kv-9"))
    assert survivors(tmp_path, cut) == {(1, 2, "kv"), (10, 9, "kv-9")}


def test_log_that_is_none_of_the_possible_ones_is_damage(tmp_path: Path) -> None:
    disk = Disk(Random(1), tmp_path / "root")
    written(disk, append(1, 2))
    disk.log_files.make(1, BLOCK_BYTES)
    disk.lose_power_after(1, snapshot_steps_only=False)
    with pytest.raises(PowerLost):
        disk.step()
    disk.crash()
    assert "is not one of" in disk.damage


def test_log_that_was_cut_goes_on_with_the_next_index(tmp_path: Path) -> None:
    disk = Disk(Random(1), tmp_path / "root")
    written(disk, append(1, 5), LogWrite((), LogState(5, HardState(1, 0, 3), Base(3, 1))))
    written(disk, LogWrite(entries(5, 6, 2), LogState(6, HardState(2, 0, 3), Base(3, 1))))
    assert [(entry.index, entry.term) for entry in disk.entries] == [(4, 1), (5, 2), (6, 2)]
    assert [disk.holds(*place) for place in [(3, 1), (3, 2), (5, 1), (5, 2), (7, 2)]] == [
        True,
        False,
        False,
        True,
        False,
    ]


def test_sync_after_a_failed_one_says_nothing(tmp_path: Path) -> None:
    found = set()
    for seed in SEEDS:
        disk = Disk(Random(seed), tmp_path / "root")
        segments = opened(disk)
        first = append(1, 1)
        segments.write(first.state, first.entries)
        disk.fails_next_sync = True
        with pytest.raises(DiskFailure):
            segments.sync()
        assert disk.has_failed
        segments.sync()
        assert disk.last_index == 0
        disk.crash()
        found.add(opened(disk).state.last_index)
    assert found == {0, 1}


def test_a_full_disk_takes_nothing_and_keeps_what_it_has(tmp_path: Path) -> None:
    disk = Disk(Random(1), tmp_path / "root")
    written(disk, append(1, 2))
    disk.is_full = True
    with pytest.raises(DiskFull):
        opened(disk)
    with pytest.raises(DiskFull):
        disk.write_file()
    disk.mend()
    assert disk.holds(2, 1)


def test_a_flipped_bit_is_read_once_and_is_not_on_the_disk(tmp_path: Path) -> None:
    disk = Disk(Random(1), tmp_path / "root")
    segments = written(disk, append(1, 1))
    disk.corrupts_next_read = True
    ((_, damaged),) = segments.read(1, 2)
    ((_, whole),) = segments.read(1, 2)
    assert damaged != whole == disk.entries[0].encode()


def test_when_the_power_is_lost_the_disk_stays_as_it_is_at_that_step(tmp_path: Path) -> None:
    disk = Disk(Random(3), tmp_path / "root")
    file = disk.root / "file"
    file.write_bytes(b"before")
    disk.lose_power_after(2, snapshot_steps_only=True)
    disk.step()
    with pytest.raises(PowerLost):
        disk.step()
    file.unlink()
    with pytest.raises(PowerLost):
        opened(disk)
    disk.crash()
    assert file.read_bytes() == b"before"
    disk.step()


def test_power_that_is_lost_in_what_is_done_about_snapshots_is_not_lost_in_anything_else(tmp_path: Path) -> None:
    disk = Disk(Random(1), tmp_path / "root")
    segments = opened(disk)
    disk.lose_power_after(1, snapshot_steps_only=True)
    first = append(1, 1)
    segments.write_all([(first.state, first.entries)])
    with pytest.raises(PowerLost):
        segments.write_all([(first.state._replace(base=Base(1, 1)), ())])


def test_a_crash_may_spoil_the_files_of_snapshots(tmp_path: Path) -> None:
    contents = set()
    for seed in SEEDS:
        disk = Disk(Random(seed), tmp_path / "root")
        for name in (INCOMING, OUTGOING):
            (disk.root / name).mkdir()
            (disk.root / name / "000000").write_bytes(bytes(10))
        disk.crash()
        contents |= {path.read_bytes() for path in disk.root.rglob("000000")}
    assert bytes(10) in contents
    assert any(len(content) < 10 for content in contents)
    assert any(len(content) == 10 and any(content) for content in contents)


def test_a_thread_runs_one_thing_at_a_time_in_the_order_in_which_they_came(tmp_path: Path) -> None:
    async def story() -> None:
        done: list[int] = []
        random = Random(1)
        thread = SimulatedThread(Disk(random, tmp_path / "root"), random)
        await asyncio.gather(*(thread.run(done.append, number) for number in range(20)))
        assert done == list(range(20))

    run(story)


def test_what_was_handed_to_a_thread_is_done_whether_or_not_the_caller_waits(tmp_path: Path) -> None:
    async def story() -> None:
        done: list[int] = []
        random = Random(1)
        thread = SimulatedThread(Disk(random, tmp_path / "root"), random)
        callers = [asyncio.ensure_future(thread.run(done.append, number)) for number in range(2)]
        await asyncio.sleep(0)
        callers[0].cancel()
        await callers[1]
        assert done == [0, 1]

    run(story)


def test_a_thread_that_is_closed_does_first_what_it_was_handed(tmp_path: Path) -> None:
    async def story() -> None:
        done: list[int] = []
        random = Random(1)
        thread = SimulatedThread(Disk(random, tmp_path / "root"), random)
        caller = asyncio.ensure_future(thread.run(done.append, 1))
        await asyncio.sleep(0)
        thread.close()
        assert done == [1]
        caller.cancel()
        with pytest.raises(RuntimeError, match="closed"):
            await thread.run(done.append, 2)

    run(story)
