"""Frames over several files: what a loss of power leaves, which files are used again, and damage that is noticed."""

import errno
import os
from collections.abc import Sequence
from pathlib import Path
from random import Random

import pytest

from meteora.errors import Corruption, DiskFailure
from meteora.raft.entry import Entry, decode_entry
from meteora.raft.message import HardState
from meteora.storage.log_frames import BLOCK_BYTES, Base, LogState, Malformed, encode_header
from meteora.storage.segment_files import SegmentFile, SegmentFolder
from meteora.storage.segments import MAX_AHEAD, Segments, read_last_state
from meteora.testing.log_files import BlockFolder
from tests.unit.storage.raft_logs import entries_of

SMALL_BYTES = 6 * BLOCK_BYTES
"""Of a segment here: a header and five short frames."""


def opened(folder: SegmentFolder, durable_number: int = 0, opening: int = 1) -> Segments:
    segments = Segments(folder, opening, SMALL_BYTES)
    segments.load(durable_number)
    segments.secure(durable_number)
    return segments


def write(segments: Segments, entries: Sequence[Entry], *, base: Base | None = None, sync: bool = True) -> None:
    """Write one frame, as `LogWriter` does."""
    before = segments.state
    last_index = entries[-1].index if entries else before.last_index
    state = LogState(last_index, HardState(1, 1, 0), base or before.base, before.state_directory)
    if needed_bytes := segments.write(state, entries):
        segments.sync()
        segments.make_space(needed_bytes)
        assert not segments.write(state, entries)
    if sync:
        segments.sync()


def cut(segments: Segments, index: int) -> None:
    write(segments, (), base=Base(index, 1))
    segments.free(segments.unneeded())


def all_entries(segments: Segments) -> list[Entry]:
    state = segments.state
    return [decode_entry(entry) for _, entry in segments.read(state.base.index + 1, state.last_index + 1)]


def all_entries_of(path: Path) -> list[Entry]:
    reopened = Segments(SegmentFolder(path, read_only=True), 1, SMALL_BYTES)
    reopened.load(0)
    try:
        return all_entries(reopened)
    finally:
        reopened.close()


def test_entries_come_back_from_all_segments(tmp_path: Path) -> None:
    segments = opened(SegmentFolder(tmp_path))
    for index in range(1, 20):
        write(segments, entries_of(index, index))
    segments.close()
    again = opened(SegmentFolder(tmp_path), segments.write_number)
    assert (all_entries(again), again.state) == (entries_of(1, 19), segments.state)
    again.close()


def test_the_last_state_is_read_without_the_rest(tmp_path: Path) -> None:
    segments = opened(SegmentFolder(tmp_path))
    assert read_last_state(SegmentFolder(tmp_path)) == LogState()
    for index in range(1, 7):
        write(segments, entries_of(index, index))
        assert read_last_state(SegmentFolder(tmp_path)) == segments.state
    segments.close()


def test_a_frame_longer_than_a_segment_gets_one_of_its_own(tmp_path: Path) -> None:
    segments = opened(SegmentFolder(tmp_path))
    long = entries_of(2, 2, padding_bytes=3 * SMALL_BYTES)
    for entries in (entries_of(1, 1), long, entries_of(3, 3)):
        write(segments, entries)
    assert all_entries(segments) == [*entries_of(1, 1), *long, *entries_of(3, 3)]
    cut(segments, 3)
    segments.close()
    assert {file.stat().st_size for file in tmp_path.iterdir()} == {SMALL_BYTES}


def test_segments_are_used_again_once_they_are_cut_off(tmp_path: Path) -> None:
    segments = opened(SegmentFolder(tmp_path))
    files = set[int]()
    for index in range(1, 100):
        write(segments, entries_of(index, index))
        if index % 10 == 0:
            cut(segments, index - 5)
            files |= {file.stat().st_ino for file in tmp_path.iterdir()}
    segments.close()
    assert len(files) < 8


def test_no_more_segments_wait_than_allowed(tmp_path: Path) -> None:
    segments = opened(SegmentFolder(tmp_path))
    for index in range(1, 100):
        write(segments, entries_of(index, index))
    cut(segments, 99)
    segments.close()
    assert len(list(tmp_path.iterdir())) == 1 + MAX_AHEAD


def test_files_that_a_crash_has_left_are_removed(tmp_path: Path) -> None:
    segments = opened(SegmentFolder(tmp_path))
    for index in range(1, 20):
        write(segments, entries_of(index, index))
    cut(segments, 12)
    segments.close()
    whole = {file.name for file in tmp_path.iterdir()}
    for name in ("0000000000000001.segment", "00000000000000ff.segment", "zeros.new", "00000000000000fe.new"):
        (tmp_path / name).write_bytes(bytes(SMALL_BYTES))
    again = opened(SegmentFolder(tmp_path), segments.write_number)
    again.close()
    assert all_entries_of(tmp_path) == entries_of(13, 19)
    assert {file.name for file in tmp_path.iterdir()} == whole


def test_names_are_durable_before_the_first_write_of_a_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The process before may have been killed between a rename and the fsync after it."""
    segments = opened(SegmentFolder(tmp_path))
    write(segments, entries_of(1, 1))
    segments.close()
    synced = []
    fsync = os.fsync
    monkeypatch.setattr(
        os, "fsync", lambda file: (synced.append(os.path.realpath(f"/proc/self/fd/{file}")), fsync(file))
    )
    opened(SegmentFolder(tmp_path), segments.write_number).close()
    assert synced == [str(tmp_path.resolve())]


def test_name_that_could_not_be_made_durable_is_no_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The log goes on after a full disk, and a later fsync of the name might say that all is well."""

    def full(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    folder = SegmentFolder(tmp_path)
    folder.make(1, BLOCK_BYTES).close()
    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(DiskFailure):
        folder.reuse(1, 2)


def test_segment_is_made_ahead_while_the_next_one_begins(tmp_path: Path) -> None:
    """Another thread does so."""

    class Files(dict[int, SegmentFile]):
        def __setitem__(self, number: int, file: SegmentFile) -> None:
            segments.preallocate_segment()
            super().__setitem__(number, file)

    segments = opened(SegmentFolder(tmp_path))
    write(segments, entries_of(1, 1))
    segments.preallocate_segment()
    segments._files = Files(segments._files)
    for index in range(2, 8):
        write(segments, entries_of(index, index))
    assert all_entries(segments) == entries_of(1, 7)
    segments.close()


def test_block_that_comes_later_completes_no_lost_frame(tmp_path: Path) -> None:
    segments = opened(SegmentFolder(tmp_path))
    write(segments, entries_of(1, 1))
    write(segments, entries_of(2, 2, padding_bytes=BLOCK_BYTES))
    segments.close()
    file = tmp_path / f"{1:016x}.segment"
    content = file.read_bytes()
    end = slice(3 * BLOCK_BYTES, 4 * BLOCK_BYTES)
    file.write_bytes(content[: end.start] + bytes(BLOCK_BYTES) + content[end.stop :])
    opened(SegmentFolder(tmp_path), 1, opening=2).close()
    # Another frame may end in the same block, and have lost its beginning.
    after = file.read_bytes()
    file.write_bytes(after[: end.start] + content[end] + after[end.stop :])
    assert all_entries_of(tmp_path) == entries_of(1, 1)


def begin_segment(segments: Segments) -> None:
    """Leave what a crash between a segment's header and its first frame does."""
    segments.make_space(2 * BLOCK_BYTES)
    segments._begin_next()
    segments.newest.write(0, encode_header(segments._newest, segments._link))


def test_state_outlives_segments_that_have_only_a_header(tmp_path: Path) -> None:
    segments = opened(SegmentFolder(tmp_path))
    for index in range(1, 5):
        write(segments, entries_of(index, index))
    cut(segments, 4)
    state, number = segments.state, segments.write_number
    for opening in range(2, 5):
        begin_segment(segments)
        segments.close()
        segments = opened(SegmentFolder(tmp_path), number, opening)
        assert (segments.state, read_last_state(SegmentFolder(tmp_path))) == (state, state)
    segments.close()


def test_log_without_a_readable_frame_is_no_new_log(tmp_path: Path) -> None:
    segments = opened(SegmentFolder(tmp_path))
    for index in range(1, 10):
        write(segments, entries_of(index, index))
    cut(segments, 9)
    segments.close()
    file = tmp_path / f"{2:016x}.segment"
    content = bytearray(file.read_bytes())
    content[BLOCK_BYTES] ^= 1
    file.write_bytes(content)
    with pytest.raises(Corruption, match="no log record is readable"):
        Segments(SegmentFolder(tmp_path), 1, SMALL_BYTES).load(0)
    with pytest.raises(Malformed, match="no log record is readable"):
        read_last_state(SegmentFolder(tmp_path))


def test_segment_without_a_header_before_others_is_corrupt(tmp_path: Path) -> None:
    segments = opened(SegmentFolder(tmp_path))
    for index in range(1, 16):
        write(segments, entries_of(index, index))
    segments.close()
    file = tmp_path / f"{2:016x}.segment"
    file.write_bytes(bytes(BLOCK_BYTES) + file.read_bytes()[BLOCK_BYTES:])
    with pytest.raises(Corruption, match="segment 2 has no header"):
        Segments(SegmentFolder(tmp_path), 1, SMALL_BYTES).load(0)


@pytest.mark.parametrize("lost", [0, 1, 2])
def test_a_segment_that_lost_frames_before_the_next_one_is_corrupt(tmp_path: Path, lost: int) -> None:
    segments = opened(SegmentFolder(tmp_path))
    for index in range(1, 16):
        write(segments, entries_of(index, index))
    segments.close()
    file = sorted(tmp_path.iterdir())[lost]
    content = bytearray(file.read_bytes())
    content[3 * BLOCK_BYTES + 40] ^= 1
    file.write_bytes(content)
    with pytest.raises(Corruption, match="writes were"):
        Segments(SegmentFolder(tmp_path), 1, SMALL_BYTES).load(15)


def story(seed: int) -> None:
    """Write, cut and lose power by chance: the log is as after one of the writes since the last sync."""
    chance = Random(seed)
    folder = BlockFolder(Path("log"))
    segments = opened(folder)
    number = 0
    log: list[Entry] = []
    for opening in range(2, 12):
        possible = [(log, segments.state)]
        for _ in range(chance.randint(0, 12)):
            base = segments.state.base.index
            first = chance.randint(base + 1, base + len(log) + 1)
            new = entries_of(first, first + chance.randint(0, 3), opening, padding_bytes=chance.choice([0, 6_000]))
            log = log[: first - base - 1] + new
            write(segments, new, sync=False)
            possible.append((log, segments.state))
            if chance.random() < 0.5:
                segments.sync()
                if chance.random() < 0.5:
                    cut_entries = chance.choice([chance.randint(0, len(log)), len(log)])
                    cut(segments, base + cut_entries)
                    log = log[cut_entries:]
                possible, number = [(log, segments.state)], segments.write_number
        if chance.random() < 0.7:
            folder.lose_power(chance)
        segments = opened(folder, number, opening)
        log = all_entries(segments)
        assert (log, segments.state) in possible
        number = segments.write_number


@pytest.mark.long
@pytest.mark.parametrize("seeds", [range(50), range(50, 100)], ids=str)
def test_power_loss_leaves_synced_frames_and_maybe_later_ones(seeds: range) -> None:
    for seed in seeds:
        story(seed)
