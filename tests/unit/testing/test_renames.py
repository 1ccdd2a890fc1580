"""A loss of power may undo a rename until its directory is fsynced."""

from pathlib import Path
from random import Random

import pytest

from meteora.storage.log_frames import BLOCK_BYTES
from meteora.testing.disk import PowerLost
from meteora.testing.log_files import BlockFolder, Hooks
from meteora.testing.renames import Renames

SEEDS = range(10)


@pytest.mark.parametrize(("synced", "expected"), [(".", {"new"}), ("other", {"old", "new"})])
def test_rename_needs_the_fsync_of_its_directory(tmp_path: Path, synced: str, expected: set[str]) -> None:
    found = set()
    for seed in SEEDS:
        renames = Renames(lambda: None)
        for name in ("old", "new"):
            (tmp_path / name).write_text(name)
        renames.rename(tmp_path / "new", tmp_path / "old")
        renames.sync(tmp_path / synced)
        renames.lose_power(Random(seed))
        found.add((tmp_path / "old").read_text())
    assert found == expected


def test_segment_may_lose_its_name_before_the_fsync() -> None:
    def lose_power() -> None:
        raise PowerLost

    found = set()
    for seed in SEEDS:
        folder = BlockFolder(Path("log"), Hooks(before_names_sync=lose_power))
        with pytest.raises(PowerLost):
            folder.make(1, BLOCK_BYTES)
        folder.lose_power(Random(seed))
        found.add(tuple(folder.numbers()))
    assert found == {(), (1,)}
