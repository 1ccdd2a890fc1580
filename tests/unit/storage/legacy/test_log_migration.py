"""Logs of earlier releases are moved to segments: whole, or not at all, wherever the process is killed."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from meteora import durable_files
from meteora.errors import Corruption, DataDirectoryError, DiskFull
from meteora.raft.entry import Entry
from meteora.raft.message import HardState
from meteora.storage.data_directory import DataDirectory
from meteora.storage.identity import FORMAT_VERSION
from meteora.storage.legacy import log_migration
from meteora.storage.legacy.log_migration import downgrade_log, has_log, migrate_log
from meteora.storage.legacy.raft_records import LOG_STATE_KEY, STATE_DIRECTORY_KEY, encode_log_state, entry_key
from meteora.storage.log_frames import Base, LogState
from meteora.storage.raft_log import read_state_directory
from meteora.storage.rocks import RAFT_LOG, Rocks, WriteBatch, is_database
from meteora.storage.segment_files import SegmentFile, SegmentFolder
from meteora.storage.segments import FIRST_SEGMENT_BYTES
from meteora.storage.watermark import Watermark
from tests.unit.storage.earlier_logs import changed, write_earlier_log
from tests.unit.storage.raft_logs import all_entries, append, entries_of, opened

pytestmark = pytest.mark.usefixtures("no_leaks")

ENTRIES = entries_of(8, 20, padding_bytes=300_000) + entries_of(21, 30, term=4)
STATE = HardState(5, 2, 25)

OLDER_STATE = encode_log_state(11, LogState(30, STATE))


@contextmanager
def held(root: Path) -> Iterator[DataDirectory]:
    directory = DataDirectory.open(root, 1)
    try:
        yield directory
    finally:
        directory.close()


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """The directory of a member with a log of an earlier release, which was cut and continues a snapshot."""
    with held(tmp_path / "data") as directory:
        directory.create_identity(1, 5)
        directory.set_cluster(77)
        directory.note_level(1)
    write_earlier_log(directory.name / "raft", ENTRIES, STATE, base=Base(7, 1), continues="kv-7")
    return directory.name


def migrated(root: Path) -> bool:
    with held(root) as directory:
        return migrate_log(directory)


def log_at(root: Path) -> tuple[list[Entry], HardState, int, str | None]:
    with opened(root / "raft", applied_index=7) as log:
        return all_entries(log), log.hard_state, log.term(7), read_state_directory(root / "raft")


WHOLE = (ENTRIES, STATE, 1, "kv-7")


def test_migrated_log_has_all_that_it_had(root: Path) -> None:
    assert migrated(root)
    assert log_at(root) == WHOLE
    assert {path.suffix for path in (root / "raft").iterdir()} == {".segment", ""}
    assert not migrated(root)


def test_migrated_log_goes_on(root: Path) -> None:
    migrated(root)
    with opened(root / "raft", applied_index=7) as log:
        append(log, entries_of(31, 40, term=5))
    with opened(root / "raft", applied_index=7) as log:
        assert all_entries(log) == ENTRIES + entries_of(31, 40, term=5)


@pytest.mark.parametrize("entries", [[], entries_of(1, 1)], ids=["nothing", "one entry"])
def test_short_log_is_migrated(tmp_path: Path, entries: list[Entry]) -> None:
    with held(tmp_path) as directory:
        directory.create_identity(1, 5)
        write_earlier_log(directory.raft_path, entries, HardState(1, 1, len(entries)))
        assert migrate_log(directory)
    with opened(tmp_path / "raft") as log:
        assert (all_entries(log), log.hard_state) == (entries, HardState(1, 1, len(entries)))


def test_directory_without_a_log_stays_without_one(tmp_path: Path) -> None:
    with held(tmp_path) as directory:
        directory.create_identity(1, 5)
        assert not migrate_log(directory)
    assert not has_log(tmp_path / "raft")


class Killed(BaseException):
    """Ends a process before a step."""


def killed_after(steps: int, patch: pytest.MonkeyPatch) -> None:
    """Let the process be killed before the step after so many others that change anything on the disk."""
    left = steps

    def counted(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            nonlocal left
            if not left:
                raise Killed
            left -= 1
            return function(*arguments, **options)

        return call

    for owner, name in (
        (SegmentFolder, "make"),
        (SegmentFolder, "remove"),
        (SegmentFile, "write"),
        (SegmentFile, "sync"),
        (Path, "unlink"),
        (Path, "replace"),
        (Path, "rename"),
        (log_migration, "sync_directory"),
        (durable_files, "sync_directory"),
    ):
        patch.setattr(owner, name, counted(getattr(owner, name)))


def moved_back(root: Path) -> None:
    with held(root) as directory:
        downgrade_log(directory)


def test_log_that_was_moved_back_is_as_before(root: Path) -> None:
    migrated(root)
    moved_back(root)
    assert is_database(root / "raft")
    assert not list((root / "raft").glob("*.segment"))
    assert '"format_version": 2' in (root / "identity").read_text()
    assert migrated(root)
    assert log_at(root) == WHOLE


@pytest.mark.long
def test_nothing_is_lost_wherever_the_way_back_was_killed(
    root: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    migrated(root)
    for steps in range(200):
        copy = shutil.copytree(root, tmp_path / "copy")
        with monkeypatch.context() as patch:
            killed_after(steps, patch)
            is_done = False
            with suppress(Killed):
                moved_back(copy)
                is_done = True
        if steps % 2:
            moved_back(copy)
        migrated(copy)
        assert log_at(copy) == WHOLE
        shutil.rmtree(copy)
        if is_done:
            break
    assert is_done
    assert steps > 10


@pytest.mark.long
def test_migration_goes_on_wherever_it_was_killed(root: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    had_database = []
    for steps in range(200):
        copy = shutil.copytree(root, tmp_path / "copy")
        with monkeypatch.context() as patch:
            killed_after(steps, patch)
            is_done = False
            with suppress(Killed):
                migrated(copy)
                is_done = True
        had_database.append(is_database(copy / "raft"))
        # Killed once more, a little later, before it comes to its end.
        with monkeypatch.context() as patch, suppress(Killed):
            killed_after(steps // 2, patch)
            migrated(copy)
        migrated(copy)
        assert log_at(copy) == WHOLE
        shutil.rmtree(copy)
        if is_done:
            break
    assert is_done
    assert had_database == sorted(had_database, reverse=True)
    assert 10 < sum(had_database) < len(had_database) - 3


def test_earlier_releases_refuse_a_migrated_directory(root: Path) -> None:
    (root / "identity").write_text((root / "identity").read_text())
    migrated(root)
    assert f'"format_version": {FORMAT_VERSION}' in (root / "identity").read_text()


def test_full_disk_leaves_the_old_log_and_no_segment(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    make = SegmentFolder.make

    def full(folder: SegmentFolder, number: int, size_bytes: int) -> SegmentFile:
        if size_bytes > FIRST_SEGMENT_BYTES:
            raise DiskFull("no space")
        return make(folder, number, size_bytes)

    with monkeypatch.context() as patch:
        patch.setattr(SegmentFolder, "make", full)
        with pytest.raises(DiskFull):
            migrated(root)
    assert not list((root / "raft").glob("*.segment"))
    migrated(root)
    assert log_at(root) == WHOLE


def put(key: bytes, value: bytes) -> Callable[[WriteBatch], None]:
    return lambda batch: batch.put(key, value)


def delete(key: bytes) -> Callable[[WriteBatch], None]:
    return lambda batch: batch.delete(key)


@pytest.mark.long
@pytest.mark.parametrize(
    ("change", "message"),
    [
        pytest.param(delete(entry_key(9)), "entry 9 is missing", id="an entry is missing"),
        pytest.param(
            delete(entry_key(30)), "ends at 29, but its latest write recorded 30", id="the last entry is missing"
        ),
        pytest.param(put(entry_key(9), b"short"), "entry 9: .* shorter", id="an entry is short"),
        pytest.param(put(entry_key(9), ENTRIES[4].encode()), "12@1, expected index 9", id="an entry is misplaced"),
        pytest.param(put(entry_key(22), Entry(1, 22).encode()), "22@1, .*index 22.* at least 4", id="a term falls"),
        pytest.param(put(entry_key(30), Entry(6, 30).encode()), "30@6, expected index 30", id="an entry of the future"),
        pytest.param(delete(LOG_STATE_KEY), "only 0 are readable", id="the log state is missing"),
        pytest.param(put(LOG_STATE_KEY, b"short"), "checksum", id="the log state is short"),
        pytest.param(
            put(LOG_STATE_KEY, encode_log_state(11, LogState(30, STATE))),
            "only 11 are readable",
            id="an older log state",
        ),
        pytest.param(put(STATE_DIRECTORY_KEY, b"\x01kv-8" + bytes(4)), "checksum", id="the name is damaged"),
    ],
)
def test_log_that_is_not_whole_is_kept(root: Path, change: Callable[[WriteBatch], None], message: str) -> None:
    changed(root / "raft", change)
    for _ in range(2):
        with pytest.raises(Corruption, match=f"^{root}/raft: .*({message}).*The files are kept"):
            migrated(root)
        assert is_database(root / "raft")


def test_log_that_lost_acknowledged_writes_is_kept(root: Path) -> None:
    watermark = Watermark(root / "raft" / "watermark")
    watermark.advance(13)
    watermark.close()
    with pytest.raises(Corruption, match="13 writes were acknowledged, but only 12 are readable"):
        migrated(root)


def test_segments_outlive_an_old_database_that_came_back(root: Path, tmp_path: Path) -> None:
    """As a loss of power can leave it, if the removal of the database was not durable."""
    old = shutil.copytree(root / "raft", tmp_path / "old", ignore=shutil.ignore_patterns("watermark"))
    migrated(root)
    with opened(root / "raft", applied_index=7) as log:
        append(log, entries_of(31, 40, term=5))
    shutil.copytree(old, root / "raft", dirs_exist_ok=True)
    with pytest.raises(Corruption, match="were acknowledged, but only 12 are readable"):
        migrated(root)
    (root / "raft" / "CURRENT").unlink()
    migrated(root)
    assert log_at(root)[0] == ENTRIES + entries_of(31, 40, term=5)


def test_remains_of_the_old_database_are_not_moved_back(root: Path, tmp_path: Path) -> None:
    """A migration that was killed at its end has left them."""
    database = Rocks(root / "raft", RAFT_LOG)
    batch = WriteBatch()
    batch.put(LOG_STATE_KEY, encode_log_state(12, LogState(30, STATE, Base(7, 1))))
    database.write(batch)
    shutil.copy(max((root / "raft").glob("*.log")), tmp_path / "old")
    database.close()
    migrated(root)
    with opened(root / "raft", applied_index=7) as log:
        append(log, entries_of(31, 40, term=5))
    shutil.copy(tmp_path / "old", root / "raft" / "000099.log")
    moved_back(root)
    migrated(root)
    assert log_at(root)[0] == ENTRIES + entries_of(31, 40, term=5)


def test_directory_of_a_later_format_is_refused(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    migrated(root)
    monkeypatch.setattr("meteora.storage.identity.FORMAT_VERSION", 2)
    with pytest.raises(DataDirectoryError, match="has format 3, but this release supports formats up to 2"), held(root):
        pass
