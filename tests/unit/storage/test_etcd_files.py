"""etcd's files in a data directory, and the member/ that Meteora makes."""

import os
import re
import shutil
import subprocess
from collections.abc import Callable
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import pytest

from meteora.errors import DataDirectoryError
from meteora.storage import etcd_files
from meteora.storage.data_directory import DataDirectory
from meteora.storage.layout import FLAT, NESTED
from tests.unit.offline.etcd.logs import FIRST, write_files

OF_ETCD = {FIRST: b"log", "member/snap/db": b"database", "member/snap/1.snap": b"members"}


class Crash(BaseException):
    """The process ends."""


def files_in(root: Path) -> dict[str, bytes]:
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


def make_member(root: Path, layout: str) -> None:
    with closing(DataDirectory.open(root, 1, is_etcds=layout == NESTED)) as directory:
        directory.create_identity(1, 5)
        directory.set_cluster(7)
    write_files(root / layout, {"raft/log": b"r", "kv/state": b"s"})
    etcd_files.take_over(root, None, layout)


def cluster_at_start(root: Path) -> int:
    """Open the directory as `meteora etcd` does, and return its cluster id."""
    with closing(DataDirectory.open(root, 1, is_etcds=True)) as directory:
        return directory.cluster_id


def follow(advice: str, root: Path) -> None:
    """Remove the paths that the refusal of a start lists in the group of `advice`."""
    with pytest.raises(DataDirectoryError, match=advice) as refusal:
        cluster_at_start(root)
    assert refusal.type is DataDirectoryError, "auto-replace would discard the data"
    subprocess.run(["rm", "-r", *re.search(advice, str(refusal.value))[1].split(", ")], cwd=root, check=True)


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


@pytest.mark.parametrize("layout", [FLAT, NESTED])
def test_lifting_the_bar_leaves_nothing(tmp_path: Path, layout: str) -> None:
    write_files(tmp_path, {"member/snap/db": b"", "elsewhere/0.wal": b""})
    before = sorted(tmp_path.rglob("*"))
    etcd_files.write_guard_file(tmp_path, tmp_path / "elsewhere", layout)
    assert (tmp_path / "elsewhere" / etcd_files.GUARD_FILES[FLAT]).exists()
    etcd_files.remove_guard_file(tmp_path, tmp_path / "elsewhere")
    assert sorted(tmp_path.rglob("*")) == before


def test_setting_aside_survives_each_crash(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for fsyncs in count():
        root = tmp_path / str(fsyncs)
        write_files(root, OF_ETCD)
        etcd_files.write_guard_file(root, None, NESTED)
        has_crashed = crashes(
            monkeypatch, fsyncs, lambda root=root: etcd_files.set_etcd_aside(root, root / "member/etcd-1")
        )
        assert etcd_files.has_guard_file(root)
        etcd_files.set_etcd_aside(root, root / "member/etcd-1")
        assert files_in(root / "member/etcd-1") == OF_ETCD
        assert not etcd_files.has_etcd_data(root)
        if not has_crashed:
            break


def test_database_of_a_barred_etcd_counts_as_nothing(tmp_path: Path) -> None:
    make_member(tmp_path, NESTED)
    write_files(tmp_path, {"member/snap/db": b"empty"})
    DataDirectory.open(tmp_path, 1).close()


@pytest.mark.parametrize("keeps_bar", [False, True])
@pytest.mark.parametrize("layout", [FLAT, NESTED])
@pytest.mark.parametrize(("advice", "cluster_id"), [("Meteora's, move (.*?) out", 0), ("move only (.*?) out", 7)])
def test_both_stores_are_refused_until_one_goes(
    tmp_path: Path, keeps_bar: bool, layout: str, advice: str, cluster_id: int
) -> None:
    make_member(tmp_path, layout)
    if not keeps_bar:
        shutil.rmtree(tmp_path / etcd_files.LOG)
    write_files(tmp_path, OF_ETCD | {f"{layout}/swap": b""})
    follow(advice, tmp_path)
    assert cluster_at_start(tmp_path) == cluster_id
    assert etcd_files.has_etcd_data(tmp_path) == (not cluster_id)


@pytest.mark.parametrize(
    ("layout", "deleted", "advice", "cluster_id"),
    [
        (FLAT, "member", "move (.*?) out", 0),
        (FLAT, "member", "delete the file (.*)", 7),
        (NESTED, "member/wal", "move all contents of (.*?) out", 0),
        (NESTED, "member/wal", "delete the file (.*)", 7),
    ],
)
def test_reset_that_leaves_the_store_is_refused(
    tmp_path: Path, layout: str, deleted: str, advice: str, cluster_id: int
) -> None:
    make_member(tmp_path, layout)
    shutil.rmtree(tmp_path / deleted)
    follow(advice, tmp_path)
    assert cluster_at_start(tmp_path) == cluster_id


def test_log_on_a_bind_mount_is_set_aside_in_its_own_directory(tmp_path: Path) -> None:
    write_files(tmp_path, OF_ETCD)
    log = tmp_path / etcd_files.LOG
    if subprocess.run(["mount", "--bind", log, log], capture_output=True, check=False).returncode:
        pytest.skip("mounts need root")
    try:
        etcd_files.set_etcd_aside(tmp_path, tmp_path / "aside")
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
        ([f"member/wal/{etcd_files.GUARD_FILES[FLAT]}", "member/snap/db", "before.db"], ""),
        (["member/METEORA"], "member/METEORA"),
        (["member/member.bak/METEORA"], "member/member.bak/METEORA"),
        (["member/.member/snap/db"], "member/.member/snap"),
        (["member.bak/METEORA"], "member.bak/METEORA"),
        (["default.etcd/member/METEORA"], "default.etcd/member/METEORA"),
    ],
)
def test_traces_of_etcds_data(tmp_path: Path, files: list[str], trace: str) -> None:
    for name in files:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    assert etcd_files.trace_of_etcd(tmp_path, None) == trace
