"""Which parts of a database are merged."""

from meteora.state.reclaiming import compaction_space_bytes, ranges_to_compact
from meteora.state.records import END
from meteora.storage.rocks import MERGE_BYTES, Table


def table(level: int, first: bytes, last: bytes, *, deletions: int = 0, size_bytes: int = 10) -> Table:
    return Table(level, size_bytes, first, last, deletions)


LOWEST = [table(6, b"a", b"f"), table(6, b"g", b"m"), table(6, b"n", b"z")]


def parts(*tables: Table) -> list[tuple[bytes, bytes]]:
    return list(ranges_to_compact([*LOWEST, *tables]))


def test_empty_database_has_no_parts() -> None:
    assert list(ranges_to_compact([])) == []


def test_merged_database_has_no_parts() -> None:
    assert parts() == []


def test_only_parts_below_newer_tables_are_merged() -> None:
    assert parts(table(0, b"h", b"i")) == [(b"g", b"n")]


def test_parts_cover_all_keys() -> None:
    assert parts(table(0, b"0", b"zz")) == [(b"", b"g"), (b"g", b"n"), (b"n", END)]


def test_deletions_in_the_lowest_level_itself_count() -> None:
    assert list(ranges_to_compact([table(6, b"a", b"f", deletions=3), LOWEST[1]])) == [(b"", b"g")]


def test_tables_of_level_0_are_merged_with_one_another() -> None:
    assert list(ranges_to_compact([table(0, b"a", b"f"), table(0, b"a", b"f")]))


def test_small_database_needs_its_own_size_to_merge() -> None:
    assert compaction_space_bytes([*LOWEST, table(0, b"h", b"i")], base_level=6) == 40


def test_large_database_needs_one_step_to_merge() -> None:
    tables = [table(0, b"a", b"z"), table(6, b"a", b"z", size_bytes=50 * MERGE_BYTES)]
    assert compaction_space_bytes(tables, base_level=4) == MERGE_BYTES
