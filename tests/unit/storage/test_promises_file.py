"""The file in which a node keeps the promises of its peers."""

import shutil
from pathlib import Path

import pytest

from meteora.storage.promises_file import read_promises, write_promises

SAMPLE = Path(__file__).parents[2] / "data" / "promises-format-1.json"


def test_stored_sample_is_read(tmp_path: Path) -> None:
    shutil.copy(SAMPLE, tmp_path / "promises")
    assert read_promises(tmp_path) == {20: (3, 57, 58), 2**63: (2, 40, 0)}


def test_shorter_content_replaces_longer_content(tmp_path: Path) -> None:
    write_promises(tmp_path, {10: (1, 2, 3), 20: (4, 5, 6)})
    write_promises(tmp_path, {10: (1, 2, 4)})
    assert read_promises(tmp_path) == {10: (1, 2, 4)}


@pytest.mark.parametrize(
    "content", [b"", b"[]", b"\xff\x00", SAMPLE.read_bytes()[:40], SAMPLE.read_bytes().replace(b"57", b"97")]
)
def test_damaged_file_counts_as_empty(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "promises").write_bytes(content)
    assert read_promises(tmp_path) == {}


def test_failed_write_is_raised(tmp_path: Path) -> None:
    (tmp_path / "promises").mkdir()
    with pytest.raises(IsADirectoryError):
        write_promises(tmp_path, {10: (1, 2, 3)})
    assert read_promises(tmp_path) == {}
