"""The reader of etcd's log."""

from contextlib import suppress
from pathlib import Path

import pytest

from meteora.errors import BackupDamaged
from meteora.offline.etcd.log import Log, crc32c, read_log
from meteora.storage.etcd_files import write_guard_file
from meteora.storage.layout import NESTED
from tests.unit.offline.etcd.logs import FIRST, LOGIN, METADATA, PUT, entry, file_of, snapshot, state, write_files

THREE_PUTS = [METADATA, entry(1, PUT), entry(2, PUT), entry(3, PUT)]


def read(root: Path, content: bytes, applied_index: int = 1) -> Log:
    write_files(root, {FIRST: content})
    return read_log(root / "member/wal", applied_index, applied_index)


def changes(log: Log) -> list[tuple[int, int]]:
    return [change[:2] for change in log.changes]


def test_checksum_is_castagnolis() -> None:
    assert crc32c(b"6789", crc32c(b"12345")) == 0xE3069283


def test_only_unapplied_changes_count(tmp_path: Path) -> None:
    log = read(tmp_path, file_of([*THREE_PUTS, entry(4), entry(5, LOGIN), state(4)]) + bytes(100))
    assert (log.cluster_id, log.member_id, log.last_index, log.commit_index) == (9, 1, 5, 4)
    assert changes(log) == [(2, 2), (2, 3)]


def test_later_entry_replaces_those_from_its_index(tmp_path: Path) -> None:
    assert changes(read(tmp_path, file_of([*THREE_PUTS, entry(2, PUT, term=3)]))) == [(3, 2)]


def test_leaders_snapshot_counts_as_a_change(tmp_path: Path) -> None:
    assert changes(read(tmp_path, file_of([METADATA, entry(1), snapshot(9), entry(10)]))) == [(2, 9)]


def test_bar_is_no_file_of_the_log(tmp_path: Path) -> None:
    write_guard_file(tmp_path, None, NESTED)
    assert read(tmp_path, file_of(THREE_PUTS)).last_index == 3


def test_torn_record_is_damage(tmp_path: Path) -> None:
    content = file_of([*THREE_PUTS, entry(4, b"\x22\x80\x08" + b"x" * 1024)])
    with pytest.raises(BackupDamaged, match="checksum"):
        read(tmp_path, content[:512] + bytes(2048))


@pytest.mark.long
def test_no_flipped_bit_hides_a_change(tmp_path: Path) -> None:
    content = file_of([*THREE_PUTS, state(1)])
    for bit in range(8 * len(content)):
        damaged = bytearray(content + bytes(512))
        damaged[bit // 8] ^= 1 << bit % 8
        with suppress(BackupDamaged):
            assert changes(read(tmp_path, bytes(damaged)))[-1] == (2, 3), bit


@pytest.mark.parametrize(
    ("files", "words"),
    [
        ({}, "no file"),
        ({"0000000000000001-0000000000000005.wal": [entry(5)]}, "no file"),
        ({Path(FIRST).name: [entry(1), entry(2), entry(4)]}, "entry 4 .* follows entry 2"),
        ({Path(FIRST).name: [entry(1)]}, "before the last committed"),
        ({Path(FIRST).name: [entry(1), entry(2)], "0000000000000002-0000000000000009.wal": []}, "a file is missing"),
    ],
)
def test_incomplete_log_is_refused(tmp_path: Path, files: dict[str, list[tuple[int, bytes]]], words: str) -> None:
    write_files(tmp_path, {name: file_of([METADATA, *items]) for name, items in files.items()})
    with pytest.raises(BackupDamaged, match=words):
        read_log(tmp_path, 2, 2)


def test_reader_begins_at_the_file_that_it_needs(tmp_path: Path) -> None:
    files = {
        "0000000000000003-0000000000000002.wal": b"damaged, and not needed",
        "0000000000000004-0000000000000005.wal": file_of([METADATA, entry(5), entry(6, PUT)]),
        "0000000000000005-0000000000000007.wal": file_of([METADATA, entry(7, PUT)]),
    }
    write_files(tmp_path, files)
    log = read_log(tmp_path, 5, 5)
    assert (log.first_index, changes(log)) == (2, [(2, 6), (2, 7)])
