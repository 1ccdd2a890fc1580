"""`meteora restore` with a snapshot of etcd. `tests/etcd/test_snapshots.py` compares with a running etcd."""

import asyncio
import fcntl
import gzip
import io
import os
import re
import shlex
import subprocess
import tracemalloc
from pathlib import Path

import pytest

from meteora.config import MAX_KEY_BYTES
from meteora.errors import DataDirectoryError
from meteora.offline.restore import restore_etcd_snapshot
from meteora.offline.verify import verify
from meteora.pb.etcd import auth_pb2
from meteora.state.installation import current_state_path
from meteora.state.keyspace.records import decode_version
from meteora.storage.data_directory import DataDirectory
from tests.unit.cli.conftest import Run
from tests.unit.offline.etcd.files import SAMPLE, delete, put, snapshot_of
from tests.unit.state.state_machines import opened

PLACE = {"node_id": 1, "kv_address": "new:1", "raft_address": "new:2"}


@pytest.fixture
def restore(run: Run, tmp_path: Path) -> Run:
    def restore(content: bytes, *options: str):
        (tmp_path / "etcd.db").write_bytes(content)
        return run("restore", str(tmp_path / "etcd.db"), "-d", str(tmp_path / "new"), *options)

    return restore


def records_in(root: Path, kinds: bytes) -> dict[bytes, bytes]:
    with opened(current_state_path(root)) as machine:
        return {key: value for key, value in machine.database.rocks.scan(b"", b"\xff") if key[:1] in kinds}


def test_sample_is_restored_whole(restore: Run, tmp_path: Path) -> None:
    status, out, err = restore(SAMPLE)
    assert (status, err) == (0, "")
    assert out.startswith(b"restored: 3 keys, 1 lease, 2 users and 2 roles at etcd revision 6; auth is enabled\n")
    assert sorted(os.listdir(tmp_path / "new")) == ["LOCK", "identity", "kv-1", "promises", "raft"]  # noqa: PTH208
    assert verify(tmp_path / "new", pytest.fail).keys == 3
    with opened(current_state_path(tmp_path / "new")) as machine:
        assert asyncio.run(machine.reader.get_many([b"app/a", b"app/long"])) == [b"1", b"x" * 5000]
        assert machine.leases[7].ttl_seconds == 3600
        assert machine.users.secret
        assert machine.checkpoints()


def test_first_advice_is_to_keep_the_flags_of_etcd(restore: Run) -> None:
    advice = [line for line in restore(SAMPLE).out.splitlines() if b"meteora " in line]
    assert advice[0].startswith(b"Start it with meteora etcd")


def test_first_revision_survives_the_json_of_lua(restore: Run) -> None:
    (revision,) = map(int, re.findall(rb"Revisions continue from (\d+)", restore(SAMPLE).out))
    assert f"{revision:.14g}" == str(revision)


def test_bump_beyond_14_digits_warns(restore: Run) -> None:
    status, _, err = restore(SAMPLE, "--bump-revision", str(10**14))
    assert (status, "more than 14 digits" in err) == (0, True)


def test_bump_counts_from_the_revision_of_etcd(restore: Run) -> None:
    assert b"Revisions continue from 106." in restore(SAMPLE, "--bump-revision", "100").out


def test_replaced_long_values_take_no_space(restore: Run, tmp_path: Path) -> None:
    changes = [put(2, b"a", b"2" * 2000), put(3, b"b", b"3" * 2000), delete(4, b"b"), put(5, b"a", b"5" * 2000)]
    restore(snapshot_of(key=changes))
    assert list(records_in(tmp_path / "new", b"b").values()) == [b"5" * 2000]


@pytest.mark.parametrize("value", [b"short", b"long" * 500], ids=["short", "long"])
def test_key_without_its_lease_stays(restore: Run, tmp_path: Path, value: bytes) -> None:
    assert "the lease is missing for 1 key" in restore(snapshot_of(key=[put(2, b"a", value, lease=9)])).err
    assert [decode_version(each).lease for each in records_in(tmp_path / "new", b"av").values()] == [0]
    with opened(current_state_path(tmp_path / "new")) as machine:
        assert asyncio.run(machine.reader.get_many([b"a"])) == [value]


def test_root_without_a_password_gets_a_warning(restore: Run) -> None:
    root = auth_pb2.User(name=b"root", roles=["root"]).SerializeToString()
    assert "--cert-users" in restore(snapshot_of(auth=[(b"authEnabled", b"\x01")], authUsers=[(b"root", root)])).err


def test_long_key_that_was_deleted_is_no_obstacle(restore: Run) -> None:
    key = b"k" * (MAX_KEY_BYTES + 1)
    assert restore(snapshot_of(key=[put(2, key), delete(3, key)])).status == 0


@pytest.mark.parametrize(
    ("content", "message"),
    [
        pytest.param(SAMPLE[:40], "it ends before byte", id="cut in the header"),
        pytest.param(SAMPLE[:12288], f"it ends at byte 12288 of {len(SAMPLE) - 32}", id="cut at a page"),
        pytest.param(SAMPLE[:-1], "does not end with the hash", id="cut in the hash"),
        pytest.param(SAMPLE[:-32], "use --skip-hash-check", id="without the hash"),
        pytest.param(SAMPLE.replace(b"xxx", b"xyx", 1), "its hash does not match", id="changed"),
        pytest.param(bytes(20000), "is neither a Meteora backup", id="zeros"),
        pytest.param(gzip.compress(SAMPLE), "compressed with gzip", id="gzip"),
        pytest.param(snapshot_of(key=[put(2, b"k" * (MAX_KEY_BYTES + 1))]), "b'kkkk.* has 65537 bytes", id="long key"),
        pytest.param(snapshot_of(key=[put(2, b"a"), put(3, b"")]), "it is corrupt at byte", id="impossible key"),
    ],
)
@pytest.mark.usefixtures("no_leaks")
def test_bad_file_leaves_the_directory_empty(restore: Run, tmp_path: Path, content: bytes, message: str) -> None:
    (tmp_path / "new").mkdir()
    status, out, err = restore(content)
    assert (status, out) == (1, b"")
    assert re.match(f"meteora: error: {tmp_path}/etcd.db can't be used as a backup: .*{message}", err)
    assert list((tmp_path / "new").iterdir()) == []


def test_database_without_a_hash_is_restored_on_request(restore: Run) -> None:
    assert restore(SAMPLE[:-32], "--skip-hash-check").out.startswith(b"restored: 3 keys")


def test_database_of_a_running_etcd_is_refused(restore: Run, tmp_path: Path) -> None:
    with (tmp_path / "etcd.db").open("wb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        assert "in use by a running etcd" in restore(SAMPLE[:-32], "--skip-hash-check").err


def test_snapshot_from_a_pipe_is_restored(tmp_path: Path) -> None:
    (tmp_path / "etcd.db").write_bytes(SAMPLE)
    with subprocess.Popen(["cat", tmp_path / "etcd.db"], stdout=subprocess.PIPE) as cat:
        contents, _ = restore_etcd_snapshot(cat.stdout, tmp_path / "new", on_progress=lambda _: None, **PLACE)
    assert contents.keys == 3


def test_progress_rises_to_the_end(tmp_path: Path) -> None:
    content, told = snapshot_of(key=[put(revision, b"%d" % revision) for revision in range(2, 1003)]), []
    restore_etcd_snapshot(io.BytesIO(content), tmp_path / "new", on_progress=told.append, **PLACE)
    assert told == sorted(told)
    assert len(set(told)) > 20
    assert 0.9 * len(content) < told[-1] <= len(content)


def test_memory_does_not_grow_with_the_values(tmp_path: Path) -> None:
    (tmp_path / "etcd.db").write_bytes(snapshot_of(key=[put(n, b"%d" % n, bytes(400_000)) for n in range(2, 52)]))
    tracemalloc.start()
    try:
        with (tmp_path / "etcd.db").open("rb") as file:
            restore_etcd_snapshot(file, tmp_path / "new", on_progress=lambda _: None, **PLACE)
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()


@pytest.fixture
def of_etcd(tmp_path: Path) -> Path:
    """A data directory of etcd."""
    (tmp_path / "a dir" / "member" / "snap").mkdir(parents=True)
    (tmp_path / "a dir" / "member" / "snap" / "db").write_bytes(SAMPLE[:-32])
    return tmp_path / "a dir"


def test_start_on_the_data_of_etcd_changes_nothing(of_etcd: Path) -> None:
    before = {path: path.stat().st_mtime_ns for path in (of_etcd, *of_etcd.rglob("*"))}
    with pytest.raises(DataDirectoryError, match="contains etcd data"):
        DataDirectory.open(of_etcd, 1)
    assert {path: path.stat().st_mtime_ns for path in (of_etcd, *of_etcd.rglob("*"))} == before


def test_printed_commands_move_the_data(run: Run, of_etcd: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(of_etcd.parent)
    Path("etcd.db").write_bytes(SAMPLE)
    save, move, restore = map(shlex.split, re.findall("`(.*?)`", run("restore", "etcd.db", "-d", str(of_etcd)).err))
    assert save == ["etcdctl", "snapshot", "save", "etcd.db"]
    subprocess.run(move, check=True)
    assert run(*restore[1:]).status == 0
    DataDirectory.open(of_etcd, 1).close()
    assert (of_etcd / ".member" / "snap" / "db").read_bytes() == SAMPLE[:-32]
