"""The wrapper, and each edge of rocksdict that it is there for: that it is still there, and that nobody is cut."""

import math
import os
import random
import resource
import shutil
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
from rocksdict import DbClosedError, Options, Rdict, RdictIter, ReadOptions
from rocksdict import WriteBatch as RawWriteBatch

from meteora.errors import Corruption, DiskFailure, DiskFull
from meteora.raft.errors import InvariantViolation
from meteora.storage.rocks import (
    CORRUPTION_ADVICE,
    INFO_LOGS_KEPT,
    KEY_VALUE,
    LIMIT_BYTES,
    RAFT_LOG,
    Profile,
    Rocks,
    TableWriter,
    WriteBatch,
)
from tests.polling import wait_until

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("no_leaks")]

EVERYTHING = (b"", b"\xff" * 16)


@pytest.fixture
def rocks(tmp_path: Path) -> Iterator[Rocks]:
    database = Rocks(tmp_path / "db", RAFT_LOG)
    yield database
    database.close()


@pytest.fixture
def raw(tmp_path: Path) -> Iterator[Rdict]:
    database = open_raw(tmp_path / "raw")
    yield database
    database.close()


def open_raw(path: Path) -> Rdict:
    return Rdict(str(path), Options(raw_mode=True))


def numbered_key(number: int) -> bytes:
    return f"key{number:06d}".encode()


def fill(database: Rocks, count: int = 10, value: bytes = b"value") -> dict[bytes, bytes]:
    pairs = {numbered_key(number): value for number in range(count)}
    batch = WriteBatch()
    for key in pairs:
        batch.put(key, value)
    database.write(batch)
    return pairs


def flip_bit(path: Path, position: int, bit: int = 0) -> None:
    content = bytearray(path.read_bytes())
    content[position] ^= 1 << bit
    path.write_bytes(content)


def with_a_corrupt_block(path: Path) -> dict[bytes, bytes]:
    """A closed database of many blocks at `path`, one in the middle damaged; and what was in it."""
    database = Rocks(path, RAFT_LOG)
    pairs = fill(database, 5000, b"v" * 100)
    database.close()
    (table,) = path.glob("*.sst")
    flip_bit(table, table.stat().st_size // 2)
    return pairs


# Reads after writes


def test_a_key_that_was_put_is_read(rocks: Rocks) -> None:
    fill(rocks)
    assert rocks.get(numbered_key(3)) == b"value"


def test_a_key_that_was_never_put_is_none(rocks: Rocks) -> None:
    assert rocks.get(b"absent") is None


def test_an_empty_value_is_not_none(rocks: Rocks) -> None:
    fill(rocks, value=b"")
    assert rocks.get(numbered_key(3)) == b""


def test_get_many_answers_in_the_order_of_the_keys(rocks: Rocks) -> None:
    batch = WriteBatch()
    batch.put(b"a", b"1")
    batch.put(b"b", b"2")
    rocks.write(batch)
    assert rocks.get_many([b"b", b"absent", b"a", b"b"]) == [b"2", None, b"1", b"2"]


def test_get_many_of_nothing_is_nothing(rocks: Rocks) -> None:
    assert rocks.get_many([]) == []


def test_a_batch_is_applied_in_the_order_of_its_changes(rocks: Rocks) -> None:
    batch = WriteBatch()
    batch.put(b"a", b"1")
    batch.delete(b"a")
    batch.put(b"b", b"1")
    batch.put(b"b", b"2")
    batch.delete(b"c")
    batch.put(b"c", b"1")
    rocks.write(batch)
    assert list(rocks.scan(*EVERYTHING)) == [(b"b", b"2"), (b"c", b"1")]


def test_delete_range_takes_the_lower_bound_and_leaves_the_upper(rocks: Rocks) -> None:
    fill(rocks)
    batch = WriteBatch()
    batch.delete_range(numbered_key(2), numbered_key(8))
    rocks.write(batch)
    assert [key for key, _ in rocks.scan(*EVERYTHING)] == [numbered_key(number) for number in (0, 1, 8, 9)]


def test_what_is_put_after_delete_range_in_its_batch_stays(rocks: Rocks) -> None:
    fill(rocks)
    batch = WriteBatch()
    batch.delete_range(numbered_key(0), numbered_key(9))
    batch.put(numbered_key(5), b"new")
    rocks.write(batch)
    assert list(rocks.scan(numbered_key(0), numbered_key(9))) == [(numbered_key(5), b"new")]


@pytest.mark.parametrize(
    ("lower", "upper", "expected"),
    [
        (2, 5, [2, 3, 4]),
        (0, 10, [*range(10)]),
        (8, 99, [8, 9]),
        (5, 5, []),
        (7, 3, []),
        (20, 30, []),
    ],
)
def test_a_scan_has_the_keys_between_its_bounds_in_either_direction(
    rocks: Rocks, lower: int, upper: int, expected: list[int]
) -> None:
    fill(rocks)
    bounds = numbered_key(lower), numbered_key(upper)
    forwards = [int(key[3:]) for key, _ in rocks.scan(*bounds)]
    backwards = [int(key[3:]) for key, _ in rocks.scan(*bounds, backwards=True)]
    assert (forwards, backwards) == (expected, expected[::-1])


def test_a_page_has_the_first_pairs_between_its_bounds(rocks: Rocks) -> None:
    fill(rocks)
    view = rocks.view()
    for lower, upper in [(2, 5), (0, 10), (8, 99), (5, 5), (7, 3), (20, 30)]:
        bounds = numbered_key(lower), numbered_key(upper)
        for count in (0, 1, 3, 10, 11):
            assert view.page(*bounds, count) == list(view.scan(*bounds))[:count]
    view.close()


def test_a_scan_backwards_begins_below_an_upper_bound_that_is_no_key(rocks: Rocks) -> None:
    fill(rocks)
    assert next(rocks.scan(b"", numbered_key(4) + b"x", backwards=True))[0] == numbered_key(4)


def test_a_scan_sees_the_database_as_it_was(rocks: Rocks) -> None:
    pairs = fill(rocks)
    scan = rocks.scan(*EVERYTHING)
    fill(rocks, 20, b"later")
    assert dict(scan) == pairs


def test_iterators_of_a_snapshot_still_show_later_writes(tmp_path: Path) -> None:
    """So a `View` has others."""
    database = Rdict(str(tmp_path), Options(raw_mode=True))
    snapshot = database.snapshot()
    database[b"key"] = b"value"
    assert list(snapshot.keys()) == [b"key"]
    del snapshot
    database.close()


def test_view_sees_the_database_as_it_was(rocks: Rocks) -> None:
    pairs = fill(rocks)
    view = rocks.view()
    fill(rocks, 20, b"later")
    rocks.flush()
    for _ in range(100):
        assert dict(view.scan(*EVERYTHING)) == dict(view.page(*EVERYTHING, 100)) == pairs
        assert next(view.scan(*EVERYTHING, backwards=True)) == max(pairs.items())
        assert view.count(*EVERYTHING) == len(pairs)
    assert view.get(numbered_key(1)) == pairs[numbered_key(1)]
    assert view.get(numbered_key(15)) is None
    view.close()


def test_view_is_of_one_instant_while_others_write(rocks: Rocks) -> None:
    def write() -> None:
        for number in range(20_000):
            batch = WriteBatch()
            for key in (b"a", b"b"):
                batch.put(key, b"%d" % number)
            rocks.write(batch)

    fill(rocks, 1)
    writer = threading.Thread(target=write)
    writer.start()
    try:
        while writer.is_alive():
            view = rocks.view()
            first, second = view.get(b"a"), [dict(view.scan(b"a", b"c")) for _ in range(3)]
            view.close()
            assert second == [{} if first is None else {b"a": first, b"b": first}] * 3
    finally:
        writer.join()


@pytest.mark.parametrize("lower", [b"a", b"b"], ids=["in a step", "in the seek"])
@pytest.mark.parametrize(
    "read",
    [
        lambda rocks, lower: list(rocks.scan(lower, b"c")),
        lambda rocks, lower: rocks.view().page(lower, b"c", 2),
        lambda rocks, lower: rocks.view().count(lower, b"c"),
    ],
    ids=["scan", "page", "count"],
)
def test_scan_reports_time_lost_to_deleted_pairs(rocks: Rocks, read, lower: bytes) -> None:
    batch = WriteBatch()
    batch.put(b"a", b"")
    for number in range(200_000):
        batch.delete(b"b%06d" % number)
    rocks.write(batch)
    read(rocks, lower)
    assert rocks.lost_seconds > 0


def test_an_exhausted_scan_stays_exhausted(rocks: Rocks) -> None:
    fill(rocks)
    scan = rocks.scan(*EVERYTHING)
    assert (len(list(scan)), list(scan)) == (10, [])


def test_count_is_of_the_keys_between_its_bounds(rocks: Rocks, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(rocks, 50)
    view = rocks.view()
    steps = []
    monkeypatch.setattr("meteora.storage.rocks.COUNTED_IN_STEP", 10)
    for lower, upper, count in ((7, 9, 2), (0, 50, 50), (40, 99, 10), (9, 7, 0)):
        bounds = numbered_key(lower), numbered_key(upper)
        assert view.count(*bounds, lambda: steps.append(1)) == len(rocks.few(*bounds, 100)) == count
        assert (rocks.few(*bounds, 5) is None) == (count > 5)
    assert steps
    view.close()


def test_few_ends_early_where_much_was_deleted(rocks: Rocks) -> None:
    pairs = fill(rocks, 1000)
    batch = WriteBatch()
    for key in pairs:
        batch.delete(key)
    rocks.write(batch)
    assert rocks.few(*EVERYTHING, 5) is None
    assert next(rocks.scan(*EVERYTHING), None) is None


def test_reads_pass_no_deleted_pairs_beyond_their_range(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.enable_statistics()
    monkeypatch.setattr("meteora.storage.rocks._options", lambda _: options)
    with closing(Rocks(tmp_path, KEY_VALUE)) as rocks:
        batch = WriteBatch()
        for key in list(fill(rocks, 1000))[1:]:
            batch.delete(key)
        rocks.write(batch)
        bounds = b"", numbered_key(1)
        with closing(rocks.view()) as view:
            fill(rocks, 1)
            assert len(view.page(*bounds, 5)) == len(list(rocks.scan(*bounds))) == 1
            assert view.count(*bounds) == 1
        assert int(options.get_statistics().split("rocksdb.number.iter.skip COUNT : ")[1].split()[0]) < 10


@pytest.mark.parametrize("seed", range(3))
def test_scans_of_one_view_with_any_bounds_are_those_of_a_plain_model(rocks: Rocks, seed: int) -> None:
    """They share iterators, whose bounds change. The pairs are in memory and in tables of several levels."""
    chance, model = random.Random(seed), {}

    def any_key() -> bytes:
        start = chance.choice([b"a", b"b" * (LIMIT_BYTES - 3), b"c" * (LIMIT_BYTES + 1)])
        return start + bytes(chance.choices(b"\x00\x01\x7f\xff", k=chance.randrange(7)))

    for step in range(4):
        batch, (lower, upper) = WriteBatch(), sorted([any_key(), any_key()])
        batch.delete_range(lower, upper)
        model = {key: value for key, value in model.items() if not lower <= key < upper}
        for key in [any_key() for _ in range(1_500)]:
            model[key] = chance.randbytes(200)
            batch.put(key, model[key])
        for key in chance.sample(sorted(model), 200):
            del model[key]
            batch.delete(key)
        rocks.write(batch)
        if step < 3:
            rocks.flush()
        if step == 0:
            rocks.merge(*EVERYTHING)
    pairs = sorted(model.items())
    with closing(rocks.view()) as view:
        batch = WriteBatch()
        batch.delete_range(*EVERYTHING)
        rocks.write(batch)
        for _ in range(200):
            lower, upper, count = any_key(), any_key(), chance.choice([1, 30, 10_000])
            wanted = [pair for pair in pairs if lower <= pair[0] < upper]
            assert view.page(lower, upper, count) == wanted[:count]
            assert view.count(lower, upper) == len(wanted)
            if chance.random() < 0.3:
                assert view.scan(lower, upper, backwards=True).page(count) == wanted[::-1][:count]


def test_view_has_a_fixed_value_that_is_deleted_since(rocks: Rocks) -> None:
    pairs = fill(rocks, 2)
    with closing(rocks.view()) as view:
        batch = WriteBatch()
        batch.delete(numbered_key(0))
        rocks.write(batch)
        assert view.get_fixed(list(pairs)) == list(pairs.values())


def test_missing_manifest_is_corruption(tmp_path: Path) -> None:
    Rocks(tmp_path / "db", KEY_VALUE).close()
    for manifest in tmp_path.glob("db/MANIFEST-*"):
        manifest.unlink()
    with pytest.raises(Corruption, match="MANIFEST"):
        Rocks(tmp_path / "db", KEY_VALUE)


def test_count_over_a_corrupt_block_raises(tmp_path: Path) -> None:
    with_a_corrupt_block(tmp_path / "db")
    database = Rocks(tmp_path / "db", RAFT_LOG)
    for count in (database.view().count, lambda *bounds: database.few(*bounds, 1_000_000)):
        with pytest.raises(Corruption):
            count(*EVERYTHING)
    database.close()


@pytest.mark.parametrize("fills_cache", [False, True])
def test_a_scan_fills_the_cache_unless_it_is_told_not_to(tmp_path: Path, fills_cache: bool) -> None:
    database = Rocks(tmp_path / "db", RAFT_LOG)
    fill(database, 5000, b"v" * 100)
    database.flush()
    before = cached_bytes(database)
    assert len(list(database.scan(*EVERYTHING, fills_cache=fills_cache))) == 5000
    assert (cached_bytes(database) > before + 400_000) is fills_cache
    database.close()


def cached_bytes(database: Rocks) -> int:
    return database._database.property_int_value("rocksdb.block-cache-usage") or 0


# Survival of crashes


def test_what_is_written_with_a_wal_survives_a_kill(tmp_path: Path, rocks: Rocks) -> None:
    pairs = fill(rocks)
    shutil.copytree(tmp_path / "db", tmp_path / "killed")
    killed = Rocks(tmp_path / "killed", RAFT_LOG)
    assert dict(killed.scan(*EVERYTHING)) == pairs
    killed.close()


def test_what_is_written_without_a_wal_survives_a_kill_once_it_is_flushed(tmp_path: Path) -> None:
    database = Rocks(tmp_path / "db", KEY_VALUE)
    pairs = fill(database)
    database.flush()
    fill(database, 20, b"later")
    shutil.copytree(tmp_path / "db", tmp_path / "killed")
    killed = Rocks(tmp_path / "killed", KEY_VALUE)
    assert dict(killed.scan(*EVERYTHING)) == pairs
    killed.close()
    database.close()


@pytest.mark.parametrize("profile", [RAFT_LOG, KEY_VALUE])
def test_what_is_written_survives_a_close(tmp_path: Path, profile: Profile) -> None:
    database = Rocks(tmp_path / "db", profile)
    pairs = fill(database)
    database.close()
    database = Rocks(tmp_path / "db", profile)
    assert dict(database.scan(*EVERYTHING)) == pairs
    database.close()


def test_opening_to_read_only_finds_what_is_in_the_wal_and_changes_no_file(tmp_path: Path, rocks: Rocks) -> None:
    pairs = fill(rocks)
    killed = tmp_path / "killed"
    shutil.copytree(tmp_path / "db", killed)
    before = contents(killed)
    probe = Rocks(killed, RAFT_LOG, read_only=True)
    assert dict(probe.scan(*EVERYTHING)) == pairs
    probe.close()
    assert contents(killed) == before


def contents(path: Path) -> dict[str, bytes]:
    """All files but RocksDB's text logs."""
    return {file.name: file.read_bytes() for file in path.iterdir() if not file.name.startswith("LOG")}


def test_a_database_that_is_not_there_cannot_be_opened_to_read_only(tmp_path: Path) -> None:
    with pytest.raises(DiskFailure, match="No such file"):
        Rocks(tmp_path / "absent", RAFT_LOG, read_only=True)


def test_closing_twice_does_nothing(tmp_path: Path) -> None:
    database = Rocks(tmp_path / "db", RAFT_LOG)
    database.close()
    database.close()


def test_a_closed_database_says_that_it_is_closed(tmp_path: Path) -> None:
    database = Rocks(tmp_path / "db", RAFT_LOG)
    database.close()
    with pytest.raises(DbClosedError):
        database.get(b"key")
    with pytest.raises(DbClosedError):
        database.scan(*EVERYTHING)


# Tables


def table_of(path: Path, pairs: dict[bytes, bytes]) -> Path:
    writer = TableWriter(path, KEY_VALUE)
    for key, value in pairs.items():
        writer.put(key, value)
    path.write_bytes(b"".join(writer.contents()))
    writer.close()
    return path


def test_a_table_that_was_ingested_is_read_and_its_file_taken_over(tmp_path: Path) -> None:
    pairs = {numbered_key(number): b"v" * 1000 for number in range(3000)}
    table = table_of(tmp_path / "table", pairs)
    database = Rocks(tmp_path / "db", KEY_VALUE)
    database.ingest(table)
    assert dict(database.scan(*EVERYTHING)) == pairs
    assert not table.exists()
    database.close()


def test_table_is_written_where_python_makes_no_files_in_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    table = table_of(tmp_path / "table", {b"key": b"value"})
    assert list(tmp_path.iterdir()) == [table]
    database = Rocks(tmp_path / "db", KEY_VALUE)
    database.ingest(table)
    assert dict(database.scan(*EVERYTHING)) == {b"key": b"value"}
    database.close()


def test_a_table_that_was_ingested_survives_a_kill_without_a_flush(tmp_path: Path) -> None:
    pairs = {numbered_key(number): b"value" for number in range(10)}
    database = Rocks(tmp_path / "db", KEY_VALUE)
    database.ingest(table_of(tmp_path / "table", pairs))
    shutil.copytree(tmp_path / "db", tmp_path / "killed")
    killed = Rocks(tmp_path / "killed", KEY_VALUE)
    assert dict(killed.scan(*EVERYTHING)) == pairs
    killed.close()
    database.close()


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="Python makes no files in memory here")
def test_a_table_touches_no_disk_before_its_contents_are_written(tmp_path: Path) -> None:
    writer = TableWriter(tmp_path / "table", KEY_VALUE)
    for number in range(3000):
        writer.put(numbered_key(number), b"v" * 1000)
    contents = b"".join(writer.contents())
    writer.close()
    assert (list(tmp_path.iterdir()), contents != b"") == ([], True)


def test_the_size_of_a_table_is_known_while_it_is_written(tmp_path: Path) -> None:
    writer = TableWriter(tmp_path / "table", RAFT_LOG)
    for number in range(1000):
        writer.put(numbered_key(number), b"v" * 1000)
    size_bytes = writer.size_bytes()
    final_bytes = sum(map(len, writer.contents()))
    writer.close()
    assert 0.95 * final_bytes < size_bytes <= final_bytes


def test_a_table_without_pairs_cannot_be_finished(tmp_path: Path) -> None:
    writer = TableWriter(tmp_path / "table", KEY_VALUE)
    with pytest.raises(DiskFailure, match="no entries"):
        next(writer.contents())
    writer.close()


@pytest.mark.parametrize("key", [b"b", b"a"])
def test_a_key_of_a_table_that_is_not_above_the_one_before_is_refused(tmp_path: Path, key: bytes) -> None:
    writer = TableWriter(tmp_path / "table", KEY_VALUE)
    writer.put(b"b", b"")
    with pytest.raises(DiskFailure, match="strict ascending order"):
        writer.put(key, b"")
    writer.close()


def test_what_is_no_table_is_corruption_and_changes_nothing(tmp_path: Path, rocks: Rocks) -> None:
    pairs = fill(rocks)
    (tmp_path / "table").write_bytes(b"x" * 1000)
    with pytest.raises(Corruption, match=f"{tmp_path}/table"):
        rocks.ingest(tmp_path / "table")
    assert dict(rocks.scan(*EVERYTHING)) == pairs


def test_a_table_that_is_not_there_is_a_disk_failure(tmp_path: Path, rocks: Rocks) -> None:
    with pytest.raises(DiskFailure, match="No such file"):
        rocks.ingest(tmp_path / "table")


# Edge 1: the bounds of an iterator are borrowed


def bounded_raw_iterator(raw: Rdict, upper: int) -> RdictIter:
    options = ReadOptions()
    options.set_iterate_upper_bound(numbered_key(upper))
    return raw.iter(options)


def test_edge_the_bound_of_a_raw_iterator_is_lost_with_its_options(raw: Rdict) -> None:
    for number in range(100):
        raw[numbered_key(number)] = b"value"
    wrong = 0
    for _ in range(100):
        iterator = bounded_raw_iterator(raw, 50)
        overwritten = [f"zzz{number:06d}".encode() for number in range(100)]
        iterator.seek(b"")
        count = 0
        while iterator.valid():
            count += 1
            iterator.next()
        wrong += count != 50
        del iterator, overwritten
    assert wrong > 0


def test_a_scan_ends_at_its_bound_whatever_became_of_it(rocks: Rocks) -> None:
    fill(rocks, 100)
    for _ in range(100):
        scan = rocks.scan(b"", numbered_key(50))
        overwritten = [f"zzz{number:06d}".encode() for number in range(100)]
        assert len(list(scan)) == 50
        del overwritten


# Edge 2: the lower bound is the upper


def test_edge_the_lower_bound_of_a_raw_iterator_is_the_upper(raw: Rdict) -> None:
    for number in range(10):
        raw[numbered_key(number)] = b"value"
    bound = numbered_key(3)
    options = ReadOptions()
    options.set_iterate_lower_bound(bound)
    assert list(raw.keys(read_opt=options)) == [numbered_key(number) for number in (0, 1, 2)]


# Edge 3: an iterator ends silently at a corrupt block


def test_edge_raw_items_end_silently_at_a_corrupt_block(tmp_path: Path) -> None:
    pairs = with_a_corrupt_block(tmp_path / "db")
    raw = open_raw(tmp_path / "db")
    assert 0 < len(list(raw.items())) < len(pairs)
    raw.close()


@pytest.mark.parametrize("backwards", [False, True])
def test_a_scan_over_a_corrupt_block_raises(tmp_path: Path, backwards: bool) -> None:
    with_a_corrupt_block(tmp_path / "db")
    database = Rocks(tmp_path / "db", RAFT_LOG)
    with pytest.raises(Corruption, match=r"db: Corruption: block checksum mismatch"):
        list(database.scan(*EVERYTHING, backwards=backwards))
    database.close()


def test_a_page_over_a_corrupt_block_raises(tmp_path: Path) -> None:
    pairs = with_a_corrupt_block(tmp_path / "db")
    database = Rocks(tmp_path / "db", RAFT_LOG)
    view = database.view()
    with pytest.raises(Corruption, match=r"db: Corruption: block checksum mismatch"):
        view.page(*EVERYTHING, len(pairs))
    for lower in pairs:
        with suppress(Corruption):
            assert view.page(lower, lower + b"\0", 2) == [(lower, pairs[lower])]
    database.close()


def test_a_scan_that_begins_in_a_corrupt_block_raises(tmp_path: Path) -> None:
    pairs = with_a_corrupt_block(tmp_path / "db")
    database = Rocks(tmp_path / "db", RAFT_LOG)
    with pytest.raises(Corruption):
        deque((next(database.scan(key, key + b"\0")) for key in pairs), maxlen=0)
    database.close()


def test_reading_a_key_in_a_corrupt_block_raises(tmp_path: Path) -> None:
    pairs = with_a_corrupt_block(tmp_path / "db")
    database = Rocks(tmp_path / "db", RAFT_LOG)
    with pytest.raises(Corruption):
        deque(map(database.get, pairs), maxlen=0)
    database.close()


def test_reading_many_keys_of_which_one_is_in_a_corrupt_block_raises(tmp_path: Path) -> None:
    pairs = with_a_corrupt_block(tmp_path / "db")
    database = Rocks(tmp_path / "db", RAFT_LOG)
    with pytest.raises(Corruption):
        database.get_many(list(pairs))
    database.close()


# Edge 4: a database with a live iterator does not close


def test_edge_a_raw_database_with_a_live_iterator_does_not_close(tmp_path: Path) -> None:
    raw = open_raw(tmp_path / "raw")
    iterator = raw.iter()
    raw.close()
    with pytest.raises(Exception, match="lock hold by current process"):
        open_raw(tmp_path / "raw")
    del iterator
    open_raw(tmp_path / "raw").close()


def test_closing_ends_the_scans_that_are_open(tmp_path: Path) -> None:
    database = Rocks(tmp_path / "db", RAFT_LOG)
    fill(database)
    scan = database.scan(*EVERYTHING)
    next(scan)
    database.close()
    Rocks(tmp_path / "db", RAFT_LOG).close()
    with pytest.raises(InvariantViolation, match="closed before its end"):
        next(scan)


READS: dict[str, Callable[[Rocks], object]] = {
    "few": lambda database: database.few(*EVERYTHING, 1_000_000),
    "scan": lambda database: list(database.scan(*EVERYTHING)),
    "scan backwards": lambda database: list(database.scan(*EVERYTHING, backwards=True)),
    "count of a view": lambda database: database.view().count(*EVERYTHING),
    "page of a view": lambda database: database.view().page(*EVERYTHING, 1_000_000),
    "get of a view": lambda database: list(map(database.view().get, map(numbered_key, range(5000)))),
}


@pytest.mark.parametrize("read", READS)
def test_the_error_of_a_read_keeps_no_database_open(tmp_path: Path, read: str) -> None:
    """A database that outlives its descriptor deletes the tables of the next directory with that number."""
    with_a_corrupt_block(tmp_path / "db")
    with closing(Rocks(tmp_path / "db", RAFT_LOG)) as database, pytest.raises(Corruption) as kept:
        READS[read](database)
    Rocks(tmp_path / "db", RAFT_LOG).close()
    del kept


# Edge 5: a batch is consumed by its write


def test_edge_a_raw_batch_is_consumed_by_its_write(raw: Rdict) -> None:
    batch = RawWriteBatch(raw_mode=True)
    batch.put(b"key", b"value")
    raw.write(batch)
    with pytest.raises(Exception, match="already consumed"):
        raw.write(batch)


def test_writing_a_batch_twice_is_a_bug(rocks: Rocks) -> None:
    batch = WriteBatch()
    rocks.write(batch)
    with pytest.raises(InvariantViolation, match="used after it was written"):
        rocks.write(batch)


# Edge 6: errors are plain exceptions with a text


def test_edge_raw_errors_are_plain_exceptions(tmp_path: Path) -> None:
    (tmp_path / "db").mkdir()
    (tmp_path / "db" / "CURRENT").write_text("nonsense")
    with pytest.raises(Exception, match=r"^Corruption") as raised:
        open_raw(tmp_path / "db")
    assert type(raised.value) is Exception


def test_opening_a_damaged_database_is_corruption_with_its_place_and_the_way_out(tmp_path: Path) -> None:
    (tmp_path / "db").mkdir()
    (tmp_path / "db" / "CURRENT").write_text("nonsense")
    with pytest.raises(Corruption, match=f"^{tmp_path}/db: Corruption: .*The files are kept"):
        Rocks(tmp_path / "db", RAFT_LOG)


def test_a_table_that_is_missing_is_corruption(tmp_path: Path) -> None:
    with_a_corrupt_block(tmp_path / "db")
    (table,) = (tmp_path / "db").glob("*.sst")
    table.unlink()
    with pytest.raises(Corruption):
        Rocks(tmp_path / "db", RAFT_LOG)


def test_a_path_that_is_a_file_is_a_disk_failure(tmp_path: Path) -> None:
    (tmp_path / "db").write_text("a file")
    with pytest.raises(DiskFailure):
        Rocks(tmp_path / "db", RAFT_LOG)


def test_a_write_that_the_system_refuses_is_a_disk_failure(rocks: Rocks) -> None:
    batch = WriteBatch()
    batch.put(b"key", b"v" * 1_000_000)
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, hard))
    try:
        with pytest.raises(DiskFailure, match="File too large"):
            rocks.write(batch)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    with pytest.raises(DiskFailure):
        rocks.close()


def test_a_full_disk_is_told_from_a_broken_one(tmp_path: Path) -> None:
    database = Rocks(tmp_path / "db", KEY_VALUE)
    fill(database)
    # The flush writes its table to a device that is always full.
    for number in range(100):
        (tmp_path / "db" / f"{number:06d}.sst").symlink_to("/dev/full")
    with pytest.raises(DiskFull, match="free up disk space"):
        database.flush()
    with pytest.raises(DiskFull):
        database.close()


def test_a_mistake_of_the_caller_is_no_failure_of_the_disk(rocks: Rocks) -> None:
    with pytest.raises(KeyError, match="only support bytes"):
        rocks.get("text")  # type: ignore[arg-type]


# Further edges, found on the way


def test_edge_a_raw_database_takes_the_options_of_its_column_family_from_disk(tmp_path: Path) -> None:
    Rocks(tmp_path / "db", KEY_VALUE).close()
    raw = open_raw(tmp_path / "db")
    assert raw.property_value("rocksdb.block-cache-capacity") == str(8 << 20)
    raw.close()


def test_opening_again_takes_the_options_of_the_profile(tmp_path: Path) -> None:
    Rocks(tmp_path / "db", RAFT_LOG).close()
    database = Rocks(tmp_path / "db", KEY_VALUE)
    capacity = database._database.property_value("rocksdb.block-cache-capacity")
    database.close()
    assert capacity == str(KEY_VALUE.block_cache_bytes)


def test_text_logs_are_bounded_while_a_database_is_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meteora.storage.rocks.INFO_LOG_BYTES", 20_000)
    database = Rocks(tmp_path, RAFT_LOG)
    for _ in range(20):  # Each flush is logged in some 2,000 bytes.
        fill(database)
        database.flush()
    database.close()
    sizes = [file.stat().st_size for file in tmp_path.glob("LOG*")]
    assert len(sizes) <= INFO_LOGS_KEPT
    assert max(sizes) < 25_000


def with_an_endless_record(path: Path) -> None:
    """A database whose MANIFEST has one bit flipped: the type of its last record is 5 and not 1."""
    database = Rocks(path, RAFT_LOG)
    fill(database)
    database.close()
    (manifest,) = path.glob("MANIFEST-*")
    content = manifest.read_bytes()
    offset = last = 0
    while offset < len(content):
        last = offset
        offset += 7 + int.from_bytes(content[offset + 4 : offset + 6], "little")
    flip_bit(manifest, last + 6, bit=2)


def run_python(code: str, path: Path, timeout_seconds: float) -> str:
    """Return the output of a separate process. A thread could not be stopped, because RocksDB holds the GIL."""
    command = [sys.executable, "-c", code, str(path)]
    return subprocess.run(command, capture_output=True, text=True, timeout=timeout_seconds, check=False).stdout


def test_edge_opening_a_raw_database_with_an_endless_record_hangs(tmp_path: Path) -> None:
    with_an_endless_record(tmp_path / "db")
    code = "import sys, rocksdict; rocksdict.Rdict(sys.argv[1], rocksdict.Options(raw_mode=True))"
    with pytest.raises(subprocess.TimeoutExpired):
        run_python(code, tmp_path / "db", timeout_seconds=2.0)


@pytest.mark.parametrize("read_only", [False, True])
def test_a_database_with_an_endless_record_is_refused(tmp_path: Path, read_only: bool) -> None:
    with_an_endless_record(tmp_path / "db")
    code = (
        "import sys; from pathlib import Path; from meteora.storage.rocks import *\n"
        f"try: Rocks(Path(sys.argv[1]), RAFT_LOG, read_only={read_only})\n"
        "except Corruption as error: print(error)"
    )
    assert f"has an invalid type. {CORRUPTION_ADVICE}" in run_python(code, tmp_path / "db", timeout_seconds=30.0)


# Stalls


def test_a_database_at_rest_takes_writes_at_once(rocks: Rocks) -> None:
    assert rocks.write_delay_seconds(1 << 20) == 0.0


def fill_level_0(rocks: Rocks, tables: int) -> None:
    """Writes are slowed down from two tables on, and stopped from four on."""
    rocks._database.set_options(
        {
            "level0_file_num_compaction_trigger": "1000",
            "level0_slowdown_writes_trigger": "2",
            "level0_stop_writes_trigger": "4",
        }
    )
    for number in range(tables):
        fill(rocks, number + 1)
        rocks.flush()


def test_a_database_that_slows_writers_down_says_for_how_long(rocks: Rocks) -> None:
    fill_level_0(rocks, 2)
    delay_seconds = rocks.write_delay_seconds(1 << 20)
    assert 0.0 < delay_seconds < math.inf
    assert rocks.write_delay_seconds(2 << 20) == 2 * delay_seconds


def test_a_database_that_stops_writers_says_so(rocks: Rocks) -> None:
    fill_level_0(rocks, 4)
    assert rocks.write_delay_seconds(1) == math.inf


def test_how_many_pairs_there_are_is_known_about(rocks: Rocks) -> None:
    assert rocks.estimated_pairs() == 0
    fill(rocks, 100)
    assert rocks.estimated_pairs() == 100
    rocks.flush()
    assert rocks.estimated_pairs() == 100


# Merging


def overwritten(path: Path) -> Rocks:
    """A database of one table, half of which is deleted by another."""
    database = Rocks(path, KEY_VALUE)
    fill(database, 100, random.Random(1).randbytes(10_000))
    database.flush()
    batch = WriteBatch()
    for number in range(50):
        batch.delete(numbered_key(number))
    database.write(batch)
    return database


def test_what_was_deleted_takes_no_room_once_it_is_merged(tmp_path: Path) -> None:
    database = overwritten(tmp_path / "db")
    database.flush()
    before = database.stored_bytes()
    database.merge(*EVERYTHING)
    assert database.stored_bytes() < 0.6 * before
    assert [table.deletions for table in database.tables()] == [0]
    assert database.get(numbered_key(50)) is not None
    assert database.get(numbered_key(49)) is None
    database.close()


def test_idle_database_shrinks_once_an_older_view_closes(tmp_path: Path) -> None:
    database = overwritten(tmp_path / "db")
    with closing(database.view()):
        batch = WriteBatch()
        batch.delete_range(*EVERYTHING)
        database.write(batch)
        database.merge(*EVERYTHING)
        before = database.stored_bytes()
    wait_until(lambda: database.stored_bytes() < before / 2, "the database shrinks", 10)
    database.close()


def test_tables_count_their_deletions(tmp_path: Path) -> None:
    database = overwritten(tmp_path / "db")
    database.flush()
    deleting = [table for table in database.tables() if table.deletions]
    assert [(table.first_key, table.last_key) for table in deleting] == [(numbered_key(0), numbered_key(49))]
    database.close()


def test_what_is_stored_counts_what_is_in_memory(rocks: Rocks) -> None:
    before = rocks.stored_bytes()
    fill(rocks, 100, bytes(10_000))
    assert rocks.stored_bytes() >= before + 100 * 10_000


def test_few_returns_a_whole_range_or_nothing(rocks: Rocks) -> None:
    batch, pairs = WriteBatch(), [(b"%03d" % number, b"v") for number in range(300)]
    for pair in pairs:
        batch.put(*pair)
    for key, _ in pairs[10:290]:
        batch.delete(key)
    rocks.write(batch)
    assert rocks.few(b"001", b"004", 3) == pairs[1:4]
    assert rocks.few(b"004", b"001", 3) == []
    assert rocks.few(b"001", b"005", 3) is None
    assert rocks.few(b"001", b"299", 300) is None
