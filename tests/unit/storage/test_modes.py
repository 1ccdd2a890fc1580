"""Other users of the host can't reach the data, however the directory came about."""

import os
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from meteora.durable_files import make_directory
from meteora.embedded.directory import Directory
from meteora.storage.promises_file import write_promises
from tests.unit.offline.backups import backup_with
from tests.unit.offline.test_restore import restore
from tests.unit.storage.test_data_directory import as_nobody, identity_at, refusal

EARLIER = ("raft", "kv", "kv-7", "snapshot-in", "snapshot-out", "removed-20310203-040506")


@pytest.fixture(autouse=True)
def usual_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_new_directory_is_its_owners_alone(tmp_path: Path) -> None:
    identity_at(tmp_path / "above" / "data")
    assert (mode_of(tmp_path / "above"), mode_of(tmp_path / "above" / "data")) == (0o755, 0o700)


def test_new_directory_of_an_embedded_node_is_too(tmp_path: Path) -> None:
    Directory(tmp_path / "data").make()
    assert mode_of(tmp_path / "data") == 0o700


@pytest.mark.parametrize(("before", "after"), [(0o755, 0o750), (0o2777, 0o2770), (0o701, 0o700), (0o1777, 0o1777)])
def test_existing_directory_keeps_its_groups_rights(tmp_path: Path, before: int, after: int) -> None:
    tmp_path.chmod(before)
    identity_at(tmp_path)
    assert mode_of(tmp_path) == after


def test_directories_inside_are_closed_from_the_start(tmp_path: Path) -> None:
    make_directory(tmp_path / "raft")
    assert mode_of(tmp_path / "raft") == 0o750


def test_group_can_read_the_promises(tmp_path: Path) -> None:
    write_promises(tmp_path, {})
    assert mode_of(tmp_path / "promises") == 0o640


def test_directories_of_an_earlier_release_are_closed(tmp_path: Path) -> None:
    restore(backup_with(tmp_path / "old"), root := tmp_path / "data")
    for name in (*EARLIER, "lost+found"):
        (root / name).mkdir(exist_ok=True)
        (root / name).chmod(0o755)
    identity_at(root)
    assert {mode_of(root / name) for name in EARLIER} == {0o750}
    assert mode_of(root / "lost+found") == 0o755


def test_refused_directory_keeps_its_mode(tmp_path: Path) -> None:
    (tmp_path / "letter.txt").touch()
    tmp_path.chmod(0o755)
    refusal(tmp_path)
    assert mode_of(tmp_path) == 0o755


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_failed_chmod_only_warns(caplog: pytest.LogCaptureFixture) -> None:
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o777)
        with as_nobody():
            identity_at(Path(name))
    assert "directory stays open to other users" in caplog.text


@pytest.mark.parametrize(("exists", "mode"), [(False, 0o700), (True, 0o750)])
def test_restored_directory_is_closed(tmp_path: Path, exists: bool, mode: int) -> None:
    root = tmp_path / "data"
    if exists:
        root.mkdir(0o755)
    restore(backup_with(tmp_path / "old"), root)
    assert mode_of(root) == mode
