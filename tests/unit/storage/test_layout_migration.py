"""The move of a store into member/store, and out again."""

import errno
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from itertools import count
from pathlib import Path
from random import Random

import pytest

from meteora.errors import DataDirectoryError, DirectoryDamaged, DirectoryMoved
from meteora.storage.data_directory import DataDirectory
from meteora.storage.directory_lock import lock_read_only
from meteora.storage.etcd_files import GUARD_FILES, LOG, MARK
from meteora.storage.layout import FLAT, NESTED
from meteora.storage.layout_migration import flatten_store, nest_store
from meteora.testing.renames import Renames
from tests.unit.offline.etcd.logs import write_files
from tests.unit.storage.test_etcd_files import OF_ETCD, Crash, cluster_at_start, files_in, follow, make_member

OF_INSTALLER = {"member_id": b"1", "kv-backup.db": b"2", "removed-members/identity": b"3"}
OF_STORE = {"promises": b"p", "swap": b"n", "auto-tls/kv.pem": b"c", "removed-20260101-000000/raft/log": b"o"}
ASIDE = {"etcd-20260101-000000/member/snap/db": b"e"}


def make_flat(root: Path) -> Path:
    make_member(root, FLAT)
    write_files(root, OF_INSTALLER | OF_STORE | ASIDE)
    return root


def data_in(root: Path) -> dict[str, bytes]:
    return {name: content for name, content in files_in(root).items() if not name.endswith(("LOCK", ".new"))}


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return make_flat(tmp_path / "a dir")


@pytest.fixture
def mount() -> Iterator[Callable[..., None]]:
    """A function that takes the arguments of mount(8)."""
    with ExitStack() as mounts:

        def run(*arguments: str | Path) -> None:
            if subprocess.run(["mount", *arguments], capture_output=True, check=False).returncode:
                pytest.skip("mounts need root")
            mounts.callback(subprocess.run, ["umount", "--lazy", arguments[-1]], check=True)

        yield run


def run_advice(text: str) -> int:
    """Run the command in a message, without its wait for all disks, and return its status."""
    command = re.search(r"`(cd .*?)`", text)[1].replace(" && sync", "")
    return subprocess.call(["sh", "-c", f"alias ls='ls -F'\n{command}"])


def interrupted(change: Callable[[Path], None], root: Path, steps: int) -> Renames | None:
    """Kill a change before one of its renames or fsyncs. Return its unsynced renames; None if it has ended before."""
    calls = count()

    def step() -> None:
        if next(calls) == steps:
            raise Crash

    renames = Renames(step)
    with pytest.MonkeyPatch.context() as patch, suppress(Crash):
        for name in ("rename", "replace"):
            patch.setattr(Path, name, lambda source, target: renames.rename(source.resolve(), target.resolve()))
        patch.setattr(os, "fsync", lambda file: renames.sync(Path(f"/proc/self/fd/{file}").resolve()))
        change(root)
        return None
    return renames


def test_all_data_moves_into_member(root: Path) -> None:
    (root / MARK).write_text("safe to delete")
    assert cluster_at_start(root) == 7
    assert {name: each for name, each in files_in(root).items() if not name.startswith("member/")} == OF_INSTALLER
    assert files_in(root / NESTED).items() > OF_STORE.items()
    assert files_in(root / "member").items() > ASIDE.items()
    assert "destroys" in (root / MARK).read_text()


def test_other_commands_keep_either_layout(tmp_path: Path) -> None:
    for layout in (FLAT, NESTED):
        make_member(root := tmp_path / str(len(layout)), layout)
        before = data_in(root)
        with closing(DataDirectory.open(root, 1)) as directory:
            assert directory.cluster_id == 7
        with lock_read_only(root) as lock:
            assert lock.path.samefile(root / layout)
        assert data_in(root) == before


@pytest.mark.long
@pytest.mark.parametrize("seed", [None, 0, 1], ids=["kill", "power-0", "power-1"])
@pytest.mark.parametrize("then", [nest_store, flatten_store])
@pytest.mark.parametrize("first", [nest_store, flatten_store])
def test_either_move_ends_one_that_has_crashed(root: Path, first: Callable, then: Callable, seed: int | None) -> None:
    flat = data_in(root)
    then(expected := shutil.copytree(root, root.with_name("expected")))
    if first is flatten_store:
        nest_store(root)
    for steps in count():
        renames = interrupted(first, copy := shutil.copytree(root, root.with_name(str(steps))), steps)
        if renames is None:
            break
        if seed is not None:
            renames.lose_power(Random(seed))
        (guard,) = (copy / LOG).glob("*.wal")
        if guard.name == GUARD_FILES[FLAT]:
            assert data_in(copy) | {"has-member": b""} == flat, "an earlier release would start without all data"
        assert_whole_or_refused(copy)
        then(copy)
        assert data_in(copy) == data_in(expected)
    assert steps > 20


def assert_whole_or_refused(root: Path) -> None:
    try:
        with closing(DataDirectory.open(root, 1)) as directory:
            assert directory.cluster_id == 7
            assert all((directory.path / name).exists() for name in ("raft/log", "kv/state", "promises", "swap"))
    except DataDirectoryError as error:
        if isinstance(error, DirectoryDamaged) or "was interrupted" not in str(error):
            raise


@pytest.mark.parametrize("point", ["member", "raft"])
def test_store_across_mounts_stays_flat(root: Path, mount: Callable, point: str) -> None:
    mount("--bind", root / point, root / point)
    before = data_in(root)
    assert cluster_at_start(root) == 7
    assert data_in(root) == before


def test_store_with_a_relative_link_stays_flat(root: Path) -> None:
    (root / "raft").rename(root.with_name("fast"))
    (root / "raft").symlink_to("../fast")
    before = data_in(root)
    assert cluster_at_start(root) == 7
    assert data_in(root) == before


def test_store_in_a_lower_layer_stays_flat(root: Path, tmp_path: Path, mount: Callable) -> None:
    for name in ("upper", "work", "merged"):
        (tmp_path / name).mkdir()
    options = f"lowerdir={root},upperdir={tmp_path}/upper,workdir={tmp_path}/work,redirect_dir=off"
    mount("-t", "overlay", "-o", options, "none", tmp_path / "merged")
    assert cluster_at_start(tmp_path / "merged") == 7
    assert data_in(tmp_path / "merged") == data_in(root)


def test_store_on_a_full_disk_opens(tmp_path: Path, mount: Callable) -> None:
    mount("-t", "tmpfs", "-o", "size=1m", "none", tmp_path)
    make_flat(tmp_path)
    with pytest.raises(OSError, match="No space"):
        (tmp_path / "filler").write_bytes(bytes(1 << 20))
    assert cluster_at_start(tmp_path) == 7


@pytest.mark.parametrize("failing", range(12))
def test_failed_fsync_stops_the_start(root: Path, monkeypatch, failing: int) -> None:
    calls = count()

    def fsync(_: int) -> None:
        if next(calls) == failing:
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", fsync)
    with pytest.raises(DataDirectoryError):
        nest_store(root)


def test_printed_commands_move_to_a_volume_and_back(root: Path, mount: Callable, caplog) -> None:
    mount("--bind", root / "member", root / "member")
    nest_store(root)
    write_files(root, {"catching-up": b""})  # The node runs on after the warning.
    before = data_in(root)
    assert run_advice(caplog.records[-1].msg.fields["remedy"]) == 0
    assert (root / LOG / GUARD_FILES[NESTED]).exists(), "an earlier release would start empty"
    assert cluster_at_start(root) == 7
    assert (root / NESTED / "catching-up").exists()
    with pytest.raises(DataDirectoryError, match="persistent disk") as refusal:
        flatten_store(root)
    assert run_advice(str(refusal.value)) == 0
    flatten_store(root)
    assert data_in(root) == before


def test_printed_command_can_be_repeated_after_a_full_volume(root: Path, mount: Callable, caplog) -> None:
    shutil.copytree(root / "member", root.with_name("copy"))
    mount("-t", "tmpfs", "-o", "size=1m", "none", root / "member")
    shutil.copytree(root.with_name("copy"), root / "member", dirs_exist_ok=True)
    write_files(root, {"kv/table": bytes(600_000), "member/filler": bytes(600_000)})
    nest_store(root)
    remedy = caplog.records[-1].msg.fields["remedy"]
    assert run_advice(remedy) != 0
    assert cluster_at_start(root) == 7
    (root / "member/filler").unlink()
    assert [run_advice(remedy) == 0 for _ in range(2)] == [True, False]
    assert cluster_at_start(root) == 7
    assert (root / NESTED / "kv/table").read_bytes() == bytes(600_000)


def test_partial_move_to_a_volume_names_the_rest(root: Path, mount: Callable) -> None:
    mount("--bind", root / "member", root / "member")
    shutil.move(root / "kv", root / NESTED / "kv")
    with pytest.raises(DataDirectoryError, match=r"move promises, raft, .* identity there, too"):
        nest_store(root)


def test_store_is_not_nested_twice(root: Path) -> None:
    nest_store(root)
    with pytest.raises(DataDirectoryError, match="directory above member/"):
        nest_store(root / NESTED)


@pytest.mark.parametrize("advice", ["interrupted, move (.*?) out", "instead, move (.*?) out"])
def test_two_stores_are_refused_until_one_goes(root: Path, advice: str) -> None:
    make_member(root.with_name("other"), NESTED)
    shutil.copytree(root.with_name("other") / NESTED, root / NESTED)
    with pytest.raises(DataDirectoryError, match="two stores"):
        flatten_store(root)
    follow(advice, root)
    assert cluster_at_start(root) == 7


def test_unfinished_swap_continues_in_its_layout(root: Path) -> None:
    write_files(root, OF_ETCD)
    (root / MARK).unlink()
    before = data_in(root)
    assert cluster_at_start(root) == 7
    assert data_in(root) == before


def test_flat_store_without_identity_is_damaged(root: Path) -> None:
    (root / "identity").unlink()
    with pytest.raises(DirectoryDamaged, match="no identity"):
        cluster_at_start(root)


@pytest.mark.parametrize(("is_etcds", "change"), [(False, nest_store), (True, flatten_store)])
def test_store_of_a_running_node_stays(root: Path, is_etcds: bool, change: Callable) -> None:
    with closing(DataDirectory.open(root, 1, is_etcds=is_etcds)):
        before = data_in(root)
        with pytest.raises(DataDirectoryError, match="in use"):
            change(root)
        assert data_in(root) == before


def test_linked_member_keeps_its_data_directory(root: Path) -> None:
    (root / "member").symlink_to((root / "member").rename(root.with_name("disk")))
    with closing(DataDirectory.open(root, 1, is_etcds=True)) as directory:
        assert directory.root.samefile(root)
        assert directory.path.samefile(root.with_name("disk") / "store")


def test_lock_notices_that_member_has_moved(root: Path) -> None:
    with closing(DataDirectory.open(root, 1, is_etcds=True)) as directory:
        shutil.copytree((root / "member").rename(root / "member.bak"), root / "member")
        with pytest.raises(DirectoryMoved):
            directory.lock.ensure_in_place()
