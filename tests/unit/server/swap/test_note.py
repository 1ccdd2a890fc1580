"""The file `swap`."""

from pathlib import Path

import pytest

from meteora.errors import DataDirectoryError
from meteora.server.swap.note import read_note

SAMPLE = (Path(__file__).parents[3] / "data" / "swap-format-1.json").read_bytes()


def test_stored_note_opens(tmp_path: Path) -> None:
    (tmp_path / "swap").write_bytes(SAMPLE)
    note = read_note(tmp_path)
    assert (note.pledge, note.origin.revision, note.address, note.is_joining) == (2**63, 4, "b:2380", True)


def test_changed_note_is_refused(tmp_path: Path) -> None:
    (tmp_path / "swap").write_bytes(SAMPLE.replace(b"b:2380", b"c:2380"))
    with pytest.raises(DataDirectoryError, match="swap is corrupt"):
        read_note(tmp_path)


def test_stored_note_with_digests_opens(tmp_path: Path) -> None:
    (tmp_path / "swap").write_bytes((Path(__file__).parents[3] / "data" / "swap-format-2.json").read_bytes())
    note = read_note(tmp_path)
    assert (note.origin.digests.keys, note.HasField("replaces_replica")) == (7, True)
