"""etcd's files in a data directory, and the member/ that Meteora makes."""

import os
import shutil
import subprocess
from collections.abc import Callable
from contextlib import closing, suppress
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

import pytest

from meteora.errors import DataDirectoryError
from meteora.storage import etcd_files
from meteora.storage.data_directory import DataDirectory, finish_reset
from tests.unit.offline.etcd.logs import FIRST, write_files

NOW = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
OF_ETCD = {FIRST: b"log", "member/snap/db": b"database", "member/snap/1.snap": b"members"}
OF_INSTALLER = {"member_id": b"1", "kv-backup.db": b"2", "removed-members/identity": b"3"}


class Crash(BaseException):
    """The process ends."""


def files_in(root: Path) -> dict[str, bytes]:
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


def make_member(root: Path) -> None:
    with closing(DataDirectory.open(root, 1, is_etcds=True)) as directory:
        directory.create_identity(1, 5)
        directory.set_cluster(7)
    write_files(root, {"raft/log": b"r", "kv/state": b"s"})


def crashes(monkeypatch: pytest.MonkeyPatch, fsyncs: int, work: Callable[[], object]) -> bool:
    """Do the work until the system is asked for one more fsync than given. Return whether it was."""
    calls = count()

    def fsync(_: int) -> None:
        if next(calls) == fsyncs:
            raise Crash

    with monkeypatch.context() as patch, suppress(Crash):
        patch.setattr(os, "fsync", fsync)
        work()
        return False
    return True


def test_lifting_the_bar_leaves_nothing(tmp_path: Path) -> None:
    write_files(tmp_path, {"member/snap/db": b"", "elsewhere/0.wal": b""})
    before = sorted(tmp_path.rglob("*"))
    etcd_files.bar(tmp_path, tmp_path / "elsewhere")
    assert (tmp_path / "elsewhere" / etcd_files.BAR).exists()
    etcd_files.lift_bar(tmp_path, tmp_path / "elsewhere")
    assert sorted(tmp_path.rglob("*")) == before


def test_setting_aside_survives_each_crash(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for fsyncs in count():
        root = tmp_path / str(fsyncs)
        write_files(root, OF_ETCD)
        etcd_files.bar(root, None)
        has_crashed = crashes(monkeypatch, fsyncs, lambda root=root: etcd_files.set_etcd_aside(root, "etcd-1"))
        assert etcd_files.is_barred(root)
        etcd_files.set_etcd_aside(root, "etcd-1")
        assert files_in(root / "etcd-1") == OF_ETCD
        assert not etcd_files.has_etcd_data(root)
        if not has_crashed:
            break


def test_reset_survives_each_crash(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for fsyncs in count():
        root = tmp_path / str(fsyncs)
        write_files(root, OF_INSTALLER)
        make_member(root)
        etcd_files.take_over(root, None)
        shutil.rmtree(root / "member")
        has_crashed = crashes(monkeypatch, fsyncs, lambda root=root: finish_reset(root, NOW))
        finish_reset(root, NOW)
        (aside,) = root.glob("reset-*")
        assert files_in(aside).keys() == {"identity", "raft/log", "kv/state", "has-member"}
        assert files_in(root).items() >= OF_INSTALLER.items()
        with closing(DataDirectory.open(root, 1, is_etcds=True)) as directory:
            assert (directory.identity, directory.former) == (None, None)
        if not has_crashed:
            break


def test_directory_that_never_had_member_is_not_reset(tmp_path: Path) -> None:
    make_member(tmp_path)
    assert finish_reset(tmp_path, NOW) is None


def test_database_of_a_barred_etcd_counts_as_nothing(tmp_path: Path) -> None:
    make_member(tmp_path)
    etcd_files.take_over(tmp_path, None)
    write_files(tmp_path, {"member/snap/db": b"empty"})
    DataDirectory.open(tmp_path, 1).close()


@pytest.mark.parametrize("keeps_bar", [False, True])
def test_both_stores_are_refused_until_one_goes(tmp_path: Path, keeps_bar: bool) -> None:
    make_member(tmp_path)
    etcd_files.take_over(tmp_path, None)
    if not keeps_bar:
        shutil.rmtree(tmp_path / "member")
    write_files(tmp_path, OF_ETCD | {"swap": b""})
    assert finish_reset(tmp_path, NOW) is None
    with pytest.raises(DataDirectoryError, match="has both"):
        DataDirectory.open(tmp_path, 1, is_etcds=True)
    shutil.rmtree(tmp_path / "member")
    assert finish_reset(tmp_path, NOW) is None


def test_log_on_a_bind_mount_is_set_aside_in_its_own_directory(tmp_path: Path) -> None:
    write_files(tmp_path, OF_ETCD)
    log = tmp_path / etcd_files.LOG
    if subprocess.run(["mount", "--bind", log, log], capture_output=True, check=False).returncode:
        pytest.skip("mounts need root")
    try:
        etcd_files.set_etcd_aside(tmp_path, "aside")
        assert files_in(log) == {f"aside/{Path(FIRST).name}": b"log"}
    finally:
        subprocess.run(["umount", log], check=True)


@pytest.mark.parametrize(
    ("files", "trace"),
    [
        ([".member/snap/db"], ".member"),
        (["member.old/snap/db"], "member.old/snap"),
        (["default.etcd/member/snap/db"], "default.etcd/member/snap"),
        (["snap/db"], "snap"),
        ([f"log/{0:016}-{0:016}.wal"], "log"),
        (["etcd-20260101-000000/member/snap/db"], "etcd-20260101-000000/member/snap"),
        (["etcd-20260101-000000/member/snap/db", "reset-20260102-000000/identity"], ""),
        ([f"member/wal/{etcd_files.BAR}", "member/METEORA", "member/snap/db", "before.db"], ""),
    ],
)
def test_traces_of_etcds_data(tmp_path: Path, files: list[str], trace: str) -> None:
    for name in files:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    assert etcd_files.trace_of_etcd(tmp_path, None) == trace
