"""A raft log after crashes and damage: it has all acknowledged entries, or raises an error."""

import random
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from meteora.errors import Corruption, StorageError
from meteora.raft.entry import Entry
from meteora.raft.message import HardState
from meteora.storage.log_frames import BLOCK_BYTES, Base, LogState
from meteora.storage.raft_log import RaftLog
from tests.unit.storage.raft_logs import add_frame, all_entries, append, entries_of, opened, segment_of

pytestmark = pytest.mark.usefixtures("no_leaks")

ACKNOWLEDGED = entries_of(1, 6) + entries_of(7, 12, term=2)
"""The entries of the logs here."""

STATE = HardState(2, 1, 9)


def whole_log(path: Path) -> None:
    """A closed log of `ACKNOWLEDGED`."""
    with opened(path) as log:
        for entry in ACKNOWLEDGED:
            append(log, [entry], vote=1, commit=min(9, entry.index))


def killed_log(path: Path) -> None:
    """The same as a kill leaves it."""
    with opened(path.with_name("living")) as log:
        for entry in ACKNOWLEDGED:
            append(log, [entry], vote=1, commit=min(9, entry.index))
        shutil.copytree(path.with_name("living"), path)


def contents(path: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in path.iterdir()}


# A tail that nobody was told of


def unsynced_writes(path: Path) -> tuple[int, int, list[Entry]]:
    """A killed log with a write in it that was not fsynced.

    Returns where the fsynced writes end in the segment, where all end, and what the log is if that write counts.
    """
    unsynced = entries_of(13, 14, term=2, padding_bytes=3_000)
    with opened(path.with_name("living")) as log:
        append(log, ACKNOWLEDGED, vote=1, commit=9)
        synced_bytes = log._segments._end
        assert not log._segments.write(log._segments.state._replace(last_index=14), unsynced)
        shutil.copytree(path.with_name("living"), path)
        return synced_bytes, log._segments._end, ACKNOWLEDGED + unsynced


def after_damage(path: Path, damaged: bytes) -> list[Entry]:
    """The entries of a copy of the log at `path` with another segment."""
    copy = path.with_name("damaged")
    shutil.copytree(path, copy)
    segment_of(copy).write_bytes(damaged)
    try:
        with opened(copy) as log:
            assert log.hard_state == STATE
            return all_entries(log)
    finally:
        shutil.rmtree(copy)


def with_tail(segment: bytes, torn_at: int, tail: str) -> bytes:
    lost = len(segment) - torn_at
    return segment[:torn_at] + {"cut": b"", "zeros": bytes(lost), "noise": b"\xa5" * lost}[tail]


@pytest.mark.long
@pytest.mark.parametrize("tail", ["cut", "zeros", "noise"])
def test_a_torn_tail_that_nobody_was_told_of_is_dropped(tmp_path: Path, tail: str) -> None:
    synced_bytes, written_bytes, whole = unsynced_writes(tmp_path / "raft")
    segment = segment_of(tmp_path / "raft").read_bytes()
    assert after_damage(tmp_path / "raft", segment) == whole
    for torn_at in range(synced_bytes, written_bytes - BLOCK_BYTES, 397):
        assert after_damage(tmp_path / "raft", with_tail(segment, torn_at, tail)) == ACKNOWLEDGED


# A tail that somebody was told of


@pytest.mark.parametrize("tail", ["cut", "zeros", "noise"])
def test_a_tail_that_was_acknowledged_is_missed(tmp_path: Path, tail: str) -> None:
    synced_bytes, _, _ = unsynced_writes(tmp_path / "raft")
    segment = segment_of(tmp_path / "raft").read_bytes()
    content_ends = len(segment[:synced_bytes].rstrip(b"\0"))
    for torn_at in range(0, content_ends, 397):
        with pytest.raises(Corruption):
            after_damage(tmp_path / "raft", with_tail(segment, torn_at, tail))


def test_a_log_that_is_refused_for_its_tail_keeps_all_its_files_as_they_were(tmp_path: Path) -> None:
    killed_log(tmp_path / "raft")
    segment = segment_of(tmp_path / "raft")
    damaged = bytearray(segment.read_bytes())
    damaged[5 * BLOCK_BYTES] ^= 1
    segment.write_bytes(damaged)
    before = contents(tmp_path / "raft")
    with pytest.raises(Corruption, match=r"12 writes were acknowledged, but only 4 are readable.*restore"):
        all_of(tmp_path / "raft")
    assert contents(tmp_path / "raft") == before


def all_of(path: Path) -> tuple[list[Entry], HardState]:
    """Everything that the log at `path` says, read from disk and believed."""
    with opened(path) as log:
        return all_entries(log), log.hard_state


def test_a_log_without_its_segments_is_refused(tmp_path: Path) -> None:
    killed_log(tmp_path / "raft")
    segment_of(tmp_path / "raft").unlink()
    with pytest.raises(Corruption):
        all_of(tmp_path / "raft")


def test_a_log_that_ends_below_what_was_applied_is_refused(tmp_path: Path) -> None:
    whole_log(tmp_path / "raft")
    with (
        pytest.raises(Corruption, match="the log ends at 12, but 9 was committed and 13 applied"),
        opened(tmp_path / "raft", applied_index=13),
    ):
        pass


# Any damage anywhere


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("make", [whole_log, killed_log])
def test_a_damaged_file_is_noticed_or_makes_no_difference(
    tmp_path: Path, make: Callable[[Path], None], seed: int
) -> None:
    make(tmp_path / "raft")
    chance = random.Random(seed)
    files = [name for name, content in contents(tmp_path / "raft").items() if content]
    for _ in range(40):
        copy = tmp_path / "damaged"
        shutil.copytree(tmp_path / "raft", copy)
        damage(copy / chance.choice(files), chance)
        with suppress(StorageError):
            assert all_of(copy) == (ACKNOWLEDGED, STATE)
        shutil.rmtree(copy)


def damage(path: Path, chance: random.Random) -> None:
    content = bytearray(path.read_bytes())
    position = chance.randrange(min(len(content), 15 * BLOCK_BYTES))
    match chance.choice(["flip", "flip", "cut", "zeros"]):
        case "flip":
            content[position] ^= 1 << chance.randrange(8)
        case "cut":
            del content[position:]
        case _:
            content[position : position + 512] = bytes(len(content[position : position + 512]))
    path.write_bytes(content)


# Frames that are whole, and we don't believe


FOREIGN = ACKNOWLEDGED[4]

WHOLE = LogState(12, STATE)


@pytest.mark.parametrize(
    ("state", "entries", "message"),
    [
        pytest.param(WHOLE, [b"short"], "write 13: .* shorter", id="an entry is short"),
        pytest.param(WHOLE, [FOREIGN.encode()[:-1]], "write 13: .*checksum", id="an entry is cut"),
        pytest.param(WHOLE, [Entry(2, 14).encode()], "entry 14 .* after entry 12", id="an entry is missing"),
        pytest.param(LogState(11, STATE), [], "entries 1 to 12, but should have 1 to 11", id="the last index is low"),
        pytest.param(LogState(13, STATE), [], "entries 1 to 12, but should have 1 to 13", id="the last index is high"),
        pytest.param(LogState(12, HardState(1, 1, 9)), [], "ends in term 2", id="the term is too low"),
        pytest.param(LogState(12, HardState(2, 1, 13)), [], "13 was committed", id="the commit index is too high"),
        pytest.param(LogState(12, STATE, Base(7, 3)), [], "12@2|2 .* previous term 3", id="the base has another term"),
        pytest.param(
            WHOLE, [Entry(1, 12).encode()], "term 1 can't start at 12.* the previous term 2", id="the term falls"
        ),
    ],
)
def test_a_write_that_cannot_be_is_corruption(
    tmp_path: Path, state: LogState, entries: list[bytes], message: str
) -> None:
    killed_log(tmp_path / "raft")
    add_frame(tmp_path / "raft", state, entries)
    told = f"^{tmp_path}/raft: .*({message}).*The files are kept"
    with pytest.raises(Corruption, match=told), opened(tmp_path / "raft", applied_index=state.base.index):
        pass


def test_an_entry_that_is_damaged_later_is_found_when_it_is_read(tmp_path: Path) -> None:
    whole_log(tmp_path / "raft")
    with opened(tmp_path / "raft", applied_index=12) as log:
        segment = segment_of(tmp_path / "raft")
        with segment.open("r+b") as file:
            file.seek(segment.read_bytes().index(FOREIGN.encode()))
            file.write(b"damage")
        assert_poisoned_by_reading(log)


def assert_poisoned_by_reading(log: RaftLog) -> None:
    with pytest.raises(Corruption, match="entry 5") as first:
        log.read(4, 8, 1 << 20)
    with pytest.raises(Corruption) as second:
        append(log, entries_of(13, 13, term=2), vote=1)
    assert first.value is second.value
