"""`meteora etcd-snapshot --salvage`, and the refusals that name it."""

import asyncio
import os
import shutil
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from meteora.offline.recover import opened
from meteora.raft import Change, ChangeKind, ConfChange, Entry, EntryKind, HardState
from meteora.storage.data_directory import DataDirectory
from meteora.storage.disk_thread import DiskThread
from meteora.storage.legacy.log_migration import downgrade_log
from meteora.storage.raft_log import RaftLog
from tests.unit.cli.conftest import Run
from tests.unit.cli.test_etcd_snapshot import changes_in, make_member
from tests.unit.state.state_machines import entry_of, put

ADVICE = "meteora etcd-snapshot --salvage"

LARGE_BYTES = 600_000
"""The first segment holds only one value of this size."""


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """A member whose state has the keys a and b, from entries 5 and 6."""
    root = Path(make_member(tmp_path / "data", 1))
    write(root, 5, "ab")
    apply(root)
    return root


def append(root: Path, *entries: Entry, is_committed: bool = True) -> None:
    with closing(DiskThread("raft log")) as disk, closing(RaftLog.open(root / "raft", disk)) as log:

        async def each_alone() -> None:
            for entry in entries:
                await log.append([entry], HardState(entry.term, 0, entry.index * is_committed))

        asyncio.run(each_alone())


def write(root: Path, first: int, keys: str, *, term: int = 1, size_bytes: int = 0, is_committed: bool = True) -> None:
    puts = (put(key.encode(), f"value-{key}".encode().ljust(size_bytes)) for key in keys)
    append(
        root, *(entry_of(index, each, term=term) for index, each in enumerate(puts, first)), is_committed=is_committed
    )


def apply(root: Path) -> None:
    with opened(root):
        pass


def flip(root: Path, text: str) -> None:
    path = next(each for each in sorted(root.glob("raft/*.segment")) if text.encode() in each.read_bytes())
    content = bytearray(path.read_bytes())
    content[content.index(text.encode())] ^= 1
    path.write_bytes(content)


def replace(target: Path, source: Path) -> None:
    shutil.rmtree(target)
    shutil.copytree(source, target)


def fingerprint(root: Path) -> dict[Path, int]:
    return {path: path.stat().st_mtime_ns for path in (root, *root.rglob("*"))}


def salvage(run: Run, root: Path) -> tuple[str, str]:
    """Return the salvaged keys and the messages. Check that the other commands refuse, and name the flag."""
    before = fingerprint(root)
    status, out, err = run("etcd-snapshot", "--salvage", "-d", str(root), "-")
    assert status == 0, err
    assert fingerprint(root) == before
    assert "etcdutl snapshot restore" in err
    assert "every acknowledged write" not in err
    for command in (("etcd-snapshot", "-"), ("recover", "--force-new-cluster", "--yes")):
        refused = run(*command, "-d", str(root))
        assert refused.status == 1
        assert ADVICE in refused.err.splitlines()[-1]
    return b"".join(key for key, _ in changes_in(out)).decode(), err


def refusal(run: Run, root: Path) -> str:
    status, out, err = run("etcd-snapshot", "--salvage", "-d", str(root), "-")
    assert (status, out, ADVICE in err) == (1, b"", False)
    return err


@pytest.mark.parametrize("key", "ab")
@pytest.mark.parametrize("term", [1, 2])
def test_flip_in_an_applied_entry_loses_nothing(run: Run, root: Path, key: str, term: int) -> None:
    write(root, 7, "cd", term=term)
    flip(root, f"value-{key}")
    keys, err = salvage(run, root)
    assert (keys, "revision 5" in err, "are lost" in err) == ("abcd", True, False)


@pytest.mark.parametrize("size_bytes", [0, LARGE_BYTES])
def test_flip_in_an_unapplied_entry_ends_the_log(run: Run, root: Path, size_bytes: int) -> None:
    write(root, 7, "cde", size_bytes=size_bytes)
    flip(root, "value-d")
    keys, err = salvage(run, root)
    assert (keys, "entries 8 to 9 are lost" in err) == ("abc", True)


@pytest.mark.parametrize("text", ["METLOG", "value-c"], ids=["header", "last frame"])
def test_damaged_segment_does_not_hide_the_next(run: Run, root: Path, text: str) -> None:
    write(root, 7, "cd", size_bytes=LARGE_BYTES)
    apply(root)
    write(root, 9, "e")
    flip(root, text)
    assert salvage(run, root)[0] == "abcde"


def test_replaced_entries_are_left_out(run: Run, root: Path) -> None:
    write(root, 7, "xyz", is_committed=False)
    write(root, 7, "c", term=2)
    flip(root, "value-a")
    assert salvage(run, root)[0] == "abc"


def test_entries_of_two_leaders_are_not_mixed(run: Run, root: Path) -> None:
    write(root, 7, "x", is_committed=False)
    write(root, 7, "cd", term=2)
    flip(root, "value-c")
    keys, err = salvage(run, root)
    assert (keys, "entries 7 to 7 are included, but" in err) == ("abx", True)


@pytest.mark.parametrize(("newer", "keys"), [("raft/watermark", "abc"), ("kv", "abcd")])
def test_hot_copy_gives_its_newest_data(run: Run, root: Path, newer: str, keys: str) -> None:
    write(root, 7, "c")
    copy = shutil.copytree(root, root.with_name("copy"))
    write(root, 8, "d")
    apply(root)
    shutil.rmtree(copy / newer, ignore_errors=True)
    (root / newer).replace(copy / newer)
    assert salvage(run, copy)[0] == keys


def test_log_that_contradicts_the_state_is_ignored(run: Run, root: Path) -> None:
    write(root, 7, "xy", is_committed=False)
    old = shutil.copytree(root / "raft", root.with_name("old"))
    write(root, 7, "c", term=2)
    apply(root)
    replace(root / "raft", old)
    assert salvage(run, root)[0] == "abc"


def test_state_behind_a_compacted_log_uses_old_frames(run: Run, root: Path) -> None:
    old = shutil.copytree(root / "kv", root.with_name("old"))
    write(root, 7, "cde")
    with closing(DiskThread("raft log")) as disk, closing(RaftLog.open(root / "raft", disk, 9)) as log:
        asyncio.run(log.compact(8))
    replace(root / "kv", old)
    assert salvage(run, root)[0] == "abcde"


def test_older_copy_over_a_newer_one_gives_the_older(run: Run, root: Path) -> None:
    write(root, 7, "c")
    old = shutil.copytree(root, root.with_name("old"))
    write(root, 8, "def", size_bytes=LARGE_BYTES)
    apply(root)
    shutil.copytree(old, root, dirs_exist_ok=True)
    assert salvage(run, root)[0] == "abc"


def test_segments_of_another_cluster_are_not_applied(run: Run, root: Path) -> None:
    other = Path(make_member(root.with_name("other"), 1, cluster_id=2))
    write(other, 5, "wxyz", size_bytes=LARGE_BYTES)
    shutil.copytree(root, other, dirs_exist_ok=True)
    assert salvage(run, other)[0] == "ab"


@pytest.mark.parametrize("name", ["kv", "kv-6"])
def test_state_without_a_log_is_read(run: Run, root: Path, name: str) -> None:
    shutil.rmtree(root / "raft")
    (root / "kv").rename(root / name)
    (root / "kv-10").mkdir()  # The installation of a snapshot was interrupted.
    keys, err = salvage(run, root)
    assert (keys, "the raft log is missing" in err) == ("ab", True)


@pytest.mark.parametrize("place", ["in place", "set aside", "by its own path"])
def test_removed_member_is_read(run: Run, root: Path, place: str) -> None:
    append(root, Entry(1, 7, ConfChange((Change(ChangeKind.REMOVE, 1),)).encode(), EntryKind.CONF_CHANGE))
    assert ADVICE in run("recover", "--force-new-cluster", "--yes", "-d", str(root)).err  # It applies the removal.
    with closing(DataDirectory.open(root, 1)) as directory:
        directory.mark_removed([])
        if place != "in place":
            aside = directory.set_aside(datetime.now(UTC))
            directory.create_identity(1, 99)
    keys, err = salvage(run, aside if place == "by its own path" else root)
    assert (keys, "was removed" in err, f"--data-dir {root} " in err) == ("ab", True, True)


def test_damaged_state_is_refused(run: Run, root: Path) -> None:
    table = next(root.glob("kv/*.sst"))
    table.write_bytes(b"xxxx" + table.read_bytes()[4:])
    assert "state is corrupt" in refusal(run, root)


def test_diverged_state_is_refused(run: Run, root: Path) -> None:
    with closing(DataDirectory.open(root, 1)) as directory:
        directory.mark_diverged("it differs")
    assert "it differs" in refusal(run, root)


@pytest.mark.parametrize("has_log", [True, False])
def test_foreign_state_is_refused(run: Run, root: Path, has_log: bool) -> None:
    other = Path(make_member(root.with_name("other"), 1, cluster_id=2, instance_id=99))
    replace(other / "kv", root / "kv")
    if not has_log:
        shutil.rmtree(other / "raft")
    assert "another cluster" in refusal(run, other)


def test_empty_state_without_a_log_is_refused(run: Run, tmp_path: Path) -> None:
    make_member(tmp_path, 1)
    shutil.rmtree(tmp_path / "raft")
    assert "no data" in refusal(run, tmp_path)


def test_directory_in_use_is_refused(run: Run, root: Path) -> None:
    with closing(DataDirectory.open(root, 1)):
        assert "in use" in refusal(run, root)


def test_backup_cannot_be_salvaged(run: Run) -> None:
    assert run("etcd-snapshot", "--salvage", "--from-backup", "-", "-").status == 2


def test_reading_without_the_flag_rewrites_no_file(run: Run, root: Path) -> None:
    for path in root.rglob("*"):
        os.utime(path, (0, 0))
    before = fingerprint(root)
    assert run("etcd-snapshot", "-d", str(root), "-").status == 0
    assert fingerprint(root) == before


def test_warning_names_authentication(run: Run, root: Path) -> None:
    write(root, 7, "c")
    flip(root, "value-c")  # Nobody can tell whether this entry enabled authentication.
    assert "authentication may be off" in salvage(run, root)[1]


def test_log_in_the_earlier_format_is_reported_as_unread(run: Run, root: Path) -> None:
    write(root, 7, "cd")
    with closing(DataDirectory.open(root, 1)) as directory:
        downgrade_log(directory)
    status, _, err = run("etcd-snapshot", "--salvage", "-d", str(root), "-")
    assert (status, "was not applied" in err, "no usable later entries" in err) == (0, True, False)


def test_copy_without_a_lock_is_read(run: Run, root: Path) -> None:
    (root / "LOCK").unlink()  # As in removed-DATE/, copied or mounted under another name.
    before = fingerprint(root)
    status, out, err = run("etcd-snapshot", "--salvage", "-d", str(root), "-")
    assert status == 0, err
    assert (len(changes_in(out)), fingerprint(root)) == (2, before)


@pytest.mark.parametrize("flags", [(), ("--salvage",)])
def test_copy_of_the_member_folder_names_its_store(run: Run, root: Path, flags: tuple[str, ...]) -> None:
    store = shutil.copytree(root, root.with_name("member.bak") / "store")
    assert f"-d {store}" in run("etcd-snapshot", *flags, "-d", str(store.parent), "-").err
    assert run("etcd-snapshot", *flags, "-d", str(store), "-").status == 0
