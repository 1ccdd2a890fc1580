"""Every later release reads the log that is in `tests/data/raft-log.txz`.

`python -m tests.unit.storage.test_log_sample` made it. Make another one, beside it, for a new version of the format.
"""

import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from meteora.raft.message import HardState
from meteora.storage.raft_log import read_state_directory
from tests.archives import extract
from tests.house.source import ROOT
from tests.unit.storage.raft_logs import all_entries, append, compact, entries_of, opened, reset

SAMPLE = ROOT / "tests" / "data" / "raft-log.txz"

LONG = 400_000
"""Bytes of entries that fill a segment soon."""


def write_log(path: Path) -> None:
    """All that can happen to a log, with entries in several segments."""
    with opened(path) as log:
        append(log, entries_of(1, 9, padding_bytes=LONG), vote=2, commit=5)
        reset(log, 100, 3, "kv-100", term=4, vote=1)
    with opened(path, applied_index=100) as log:
        append(log, entries_of(101, 110, term=4, padding_bytes=LONG))
        append(log, entries_of(105, 109, term=6), vote=3, commit=107)
        compact(log, 102)
        append(log, [], term=7)


def test_log_of_the_first_version_of_the_format_is_read(tmp_path: Path) -> None:
    with tarfile.open(SAMPLE) as tar:
        extract(tar, tmp_path)
    assert read_state_directory(tmp_path / "raft") == "kv-100"
    with opened(tmp_path / "raft", applied_index=102) as log:
        assert all_entries(log) == entries_of(103, 104, 4, LONG) + entries_of(105, 109, term=6)
        assert (log.term(102), log.hard_state) == (4, HardState(7, 3, 107))


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        write_log(Path(folder) / "raft")
        with tarfile.open(SAMPLE, "w:xz", preset=9) as tar:
            for file in sorted((Path(folder) / "raft").iterdir()):
                member = tarfile.TarInfo(f"raft/{file.name}")
                member.size = file.stat().st_size
                with file.open("rb") as content:
                    tar.addfile(member, content)
