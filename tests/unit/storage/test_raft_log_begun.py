"""Appends that nobody waits for in a task: `RaftLog.begin_append`. It must come to the same as `append`."""

import asyncio
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from meteora.errors import DiskFailure, DiskFull
from meteora.raft.entry import Entry
from meteora.raft.errors import InvariantViolation
from meteora.raft.message import HardState
from meteora.storage.fsyncs import Fsyncs
from meteora.storage.log_writer import BATCH_BYTES
from meteora.storage.raft_log import RaftLog
from meteora.storage.segment_files import SegmentFile, SegmentFolder
from meteora.storage.segments import FIRST_SEGMENT_BYTES
from meteora.storage.watermark import Watermark
from tests.unit.storage.failing_fsyncs import make_fsyncs_fail
from tests.unit.storage.raft_logs import all_entries, append, compact, entries_of, opened, reset

pytestmark = pytest.mark.usefixtures("no_leaks")

STATE = HardState(1, 1, 0)


@pytest.fixture
def log(tmp_path: Path) -> Iterator[RaftLog]:
    with opened(tmp_path / "raft") as log:
        yield log


async def begun(log: RaftLog, entries: Sequence[Entry], state: HardState | None = STATE) -> BaseException | None:
    """Begins an append, and waits for what it is told in the end."""
    ended: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
    assert log.begin_append(entries, state, ended.set_result)
    return await asyncio.wait_for(ended, 10)


def test_what_was_begun_is_in_the_log_once_it_has_ended(tmp_path: Path) -> None:
    with opened(tmp_path / "raft") as log:
        assert asyncio.run(begun(log, entries_of(1, 5))) is None
        assert (log.last_index(), log.hard_state) == (5, STATE)
    with opened(tmp_path / "raft") as log:
        assert (all_entries(log), log.hard_state) == (entries_of(1, 5), STATE)


def test_it_is_written_then_fsynced_then_believed_then_told(log: RaftLog, monkeypatch: pytest.MonkeyPatch) -> None:
    steps: list[tuple[str, int]] = []

    def watch(owner: type, name: str) -> None:
        step = getattr(owner, name)

        def call(*arguments: object) -> object:
            steps.append((name, log.last_index()))
            return step(*arguments)

        monkeypatch.setattr(owner, name, call)

    async def story() -> None:
        ended = asyncio.Event()

        def told(error: BaseException | None) -> None:
            steps.append(("told", log.last_index()))
            ended.set()

        assert log.begin_append(entries_of(2, 5), STATE, told)
        await ended.wait()

    append(log, entries_of(1, 1), vote=1)
    watch(SegmentFile, "write")
    watch(Fsyncs, "_try_begin")
    watch(Watermark, "advance")
    asyncio.run(asyncio.wait_for(story(), 10))
    assert steps == [("write", 1), ("_try_begin", 1), ("advance", 1), ("told", 5)]


def test_append_that_ends_after_the_close_marks_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def story() -> None:
        with opened(tmp_path / "raft") as log:
            assert log.begin_append(entries_of(1, 1), STATE, print)
            monkeypatch.setattr(Watermark, "advance", lambda _, number: marked.append(number))
        await asyncio.sleep(0)
        await asyncio.sleep(0)

    marked: list[int] = []
    monkeypatch.setattr(Fsyncs, "_try_begin", lambda *_: False)
    asyncio.run(story())
    assert not marked
    monkeypatch.undo()
    with opened(tmp_path / "raft") as log:
        assert all_entries(log) == entries_of(1, 1)


def test_nothing_is_begun_while_another_write_is_under_way(log: RaftLog) -> None:
    async def story() -> None:
        go_on = threading.Event()
        held_up = asyncio.create_task(log._disk.run(go_on.wait, 10.0))
        await asyncio.sleep(0)
        first = asyncio.create_task(begun(log, entries_of(1, 1)))
        await asyncio.sleep(0)
        assert not log.begin_append(entries_of(2, 2), STATE, print)
        go_on.set()
        assert await first is None
        await held_up
        assert await begun(log, entries_of(2, 2)) is None

    asyncio.run(story())
    assert all_entries(log) == entries_of(1, 2)


def test_an_append_waits_for_what_was_begun_before(log: RaftLog) -> None:
    async def story() -> None:
        first = asyncio.create_task(begun(log, entries_of(1, 1)))
        await asyncio.sleep(0)
        await log.append(entries_of(2, 2), STATE)
        assert first.done()

    asyncio.run(story())
    assert all_entries(log) == entries_of(1, 2)


@pytest.mark.parametrize(
    ("entries", "state"),
    [(entries_of(2, 2, padding_bytes=BATCH_BYTES), STATE), ([], STATE), ([], None)],
    ids=["more than one write", "nothing new", "nothing"],
)
def test_what_is_not_for_this_way_is_left_to_the_other(
    log: RaftLog, entries: list[Entry], state: HardState | None
) -> None:
    append(log, entries_of(1, 1), term=1, vote=1)
    number = log._writer.write_number
    assert not log.begin_append(entries, state, print)
    asyncio.run(log.append(entries, state))
    assert log._writer.write_number == number + bool(entries)


def test_nothing_is_begun_while_a_segment_has_to_be_made(log: RaftLog) -> None:
    append(log, entries_of(1, 1, padding_bytes=FIRST_SEGMENT_BYTES // 3), vote=1)
    long = entries_of(2, 2, padding_bytes=BATCH_BYTES - 100)
    assert not log.begin_append(long, STATE, print)
    asyncio.run(log.append(long, STATE))
    assert log.last_index() == 2


def test_next_segment_is_made_before_it_is_needed(log: RaftLog) -> None:
    async def story() -> None:
        for index in range(1, 30):
            assert await begun(log, entries_of(index, index, padding_bytes=FIRST_SEGMENT_BYTES // 10)) is None
            async with asyncio.timeout(10):
                while log._segments.number_without_successor:
                    await asyncio.sleep(0.001)

    asyncio.run(story())
    assert all_entries(log) == entries_of(1, 29, padding_bytes=FIRST_SEGMENT_BYTES // 10)


@contextmanager
def filling(log: RaftLog, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Keep the log filling a segment that was asked for by its first appends."""
    begun_to_fill, go_on = threading.Event(), threading.Event()
    real_fill = SegmentFolder.fill

    def fill(folder: SegmentFolder, size_bytes: int) -> bool:
        begun_to_fill.set()
        assert go_on.wait(30)
        return real_fill(folder, size_bytes)

    monkeypatch.setattr(SegmentFolder, "fill", fill)
    append(log, entries_of(1, 1, padding_bytes=FIRST_SEGMENT_BYTES // 2), vote=1)
    assert begun_to_fill.wait(10)
    try:
        yield
    finally:
        go_on.set()


def test_appends_do_not_wait_for_a_segment_to_be_filled(log: RaftLog, monkeypatch: pytest.MonkeyPatch) -> None:
    with filling(log, monkeypatch):
        for index in range(2, 10):
            append(log, entries_of(index, index, padding_bytes=FIRST_SEGMENT_BYTES // 2))
        assert log.last_index() == 9


def test_cuts_do_not_wait_for_a_segment_to_be_filled(log: RaftLog, monkeypatch: pytest.MonkeyPatch) -> None:
    with filling(log, monkeypatch):
        append(log, entries_of(2, 9, padding_bytes=FIRST_SEGMENT_BYTES // 2))
        compact(log, 8)
        reset(log, 20, 1)
        append(log, entries_of(21, 21))
        assert (log.first_index(), log.last_index()) == (21, 21)


def test_writes_that_outrun_the_filling_leave_one_spare_segment(
    log: RaftLog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with filling(log, monkeypatch):
        for index in range(2, 16):
            append(log, entries_of(index, index, padding_bytes=FIRST_SEGMENT_BYTES // 2))
        in_use = set(tmp_path.glob("raft/*.segment"))
    log._writer._file_thread.call(lambda: None)
    assert len(set(tmp_path.glob("raft/*.segment")) - in_use) == 1


def test_log_closes_while_a_segment_is_filled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meteora.storage.segment_files.FILL_PAUSE_SECONDS", 1000.0)
    with opened(tmp_path / "raft") as log:
        append(log, entries_of(1, 1, padding_bytes=FIRST_SEGMENT_BYTES // 2))
    assert not list(tmp_path.glob("raft/*.new"))


def test_failure_to_prepare_a_segment_fails_the_next_write(log: RaftLog, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise DiskFailure("a directory was not fsynced")

    async def story() -> None:
        assert await begun(log, entries_of(1, 1, padding_bytes=FIRST_SEGMENT_BYTES // 2)) is None
        await log._writer._file_thread.run(lambda: None)
        with pytest.raises(DiskFailure, match="a directory was not fsynced"):
            log.begin_append(entries_of(2, 2), STATE, print)
        with pytest.raises(DiskFailure, match="a directory was not fsynced"):
            await log.append(entries_of(2, 2), STATE)

    monkeypatch.setattr(SegmentFolder, "adopt", fail)
    asyncio.run(story())


def test_full_disk_is_an_error_once_the_segment_is_full(log: RaftLog, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> None:
        raise DiskFull("no space")

    monkeypatch.setattr(SegmentFolder, "fill", full)
    monkeypatch.setattr(SegmentFolder, "make", full)
    for index in range(1, 10):
        assert asyncio.run(begun(log, entries_of(index, index, padding_bytes=FIRST_SEGMENT_BYTES // 10))) is None
    with pytest.raises(DiskFull, match="no space"):
        append(log, entries_of(10, 10, padding_bytes=FIRST_SEGMENT_BYTES // 10), vote=1)
    assert log.last_index() == 9


def test_what_would_break_the_log_is_a_bug_and_leaves_the_way_free(log: RaftLog) -> None:
    with pytest.raises(InvariantViolation):
        log.begin_append(entries_of(2, 2), STATE, print)
    assert asyncio.run(begun(log, entries_of(1, 1))) is None


def test_after_an_fsync_that_failed_nothing_is_believed_and_nothing_else_is_tried(tmp_path: Path, log: RaftLog) -> None:
    append(log, entries_of(1, 5))
    make_fsyncs_fail(tmp_path / "raft")
    error = asyncio.run(begun(log, entries_of(6, 6)))
    assert isinstance(error, DiskFailure)
    assert not log.begin_append(entries_of(6, 6), STATE, print)
    with pytest.raises(DiskFailure) as later:
        append(log, entries_of(6, 6))
    assert later.value is error
    assert (log.last_index(), log._writer.watermark.number) == (5, 1)
