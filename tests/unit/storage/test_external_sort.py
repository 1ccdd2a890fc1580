import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meteora.errors import DiskFull
from meteora.storage import external_sort
from meteora.storage.external_sort import ExternalSort, Scratch

pytestmark = pytest.mark.usefixtures("no_leaks")


@pytest.fixture(autouse=True)
def short_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"RUN_BYTES": 20_000, "BATCH_ENTRIES": 50, "BLOCK_BYTES": 700, "SYNC_BYTES": 10_000}.items():
        monkeypatch.setattr(external_sort, name, value)


def fill(sort: ExternalSort, count: int) -> Iterator[bytes]:
    chance = random.Random(count)
    for _ in range(count):
        entries = [chance.randbytes(chance.choice([0, 1, 20, 900])) for _ in range(chance.randrange(9))]
        list(sort.add(entries))
        yield from entries


@pytest.mark.parametrize("count", [0, 3, 500])
def test_entries_come_back_sorted_each_time(tmp_path: Path, count: int) -> None:
    with closing(ExternalSort(Scratch(tmp_path, has_log=True))) as sort:
        expected = sorted(fill(sort, count))
        assert list(sort) == expected == list(sort)
        assert not list(tmp_path.iterdir())


def test_only_a_large_sort_needs_disk_space(tmp_path: Path) -> None:
    with closing(ExternalSort(Scratch(tmp_path, min_free_bytes=1 << 62))) as sort:
        list(fill(sort, 3))
        with pytest.raises(DiskFull, match="too little free space"):
            list(fill(sort, 500))
