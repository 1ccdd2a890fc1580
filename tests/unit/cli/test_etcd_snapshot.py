"""`meteora etcd-snapshot`, and the commands that read its files. `tests/etcd/test_way_back.py` gives them to etcd."""

import asyncio
import hashlib
import json
import lzma
import struct
import tracemalloc
from io import BytesIO
from pathlib import Path

import pytest

from meteora.node.cluster.members import Member, encode_context
from meteora.offline.etcd.bolt import Bolt, fnv
from meteora.offline.etcd.snapshot import Snapshot
from meteora.offline.recover import opened
from meteora.offline.verify import verify
from meteora.raft import Change, ChangeKind, ConfChange, Entry, EntryKind, HardState
from meteora.state.command import Command, compact, raise_level
from meteora.state.installation import current_state_path
from meteora.state.machine import StateMachine
from meteora.storage import external_sort
from meteora.storage.data_directory import DataDirectory
from meteora.storage.disk_thread import DiskThread
from meteora.storage.raft_log import RaftLog
from tests.unit.cli.conftest import Run
from tests.unit.cli.test_restore_etcd import records_in
from tests.unit.offline.backups import backup_with
from tests.unit.offline.etcd.files import OWN_SAMPLE, SAMPLE
from tests.unit.state.state_machines import delete, entry_of, put

DATA = Path(__file__).parents[2] / "data"


def make_member(
    root: Path, node_id: int, *writes: tuple[int, Command], cluster_id: int = 1, instance_id: int = 0
) -> str:
    """Make the directory of one of three voters. Its log has the writes in their terms, and none is committed."""
    directory = DataDirectory.open(root, node_id)
    directory.create_identity(node_id, instance_id or node_id)
    directory.set_cluster(cluster_id)
    entries = []
    for each, name in enumerate("abc", start=1):
        context = encode_context({each: Member("kv:1", "raft:1", each, name=name)})
        change = ConfChange((Change(ChangeKind.ADD_VOTER, each),), context=context)
        entries.append(Entry(1, each, change.encode(), EntryKind.CONF_CHANGE))
    for term, command in ((1, raise_level(3)), *writes):
        entries.append(entry_of(len(entries) + 1, command, term=term))
    disk = DiskThread("raft log")
    log = RaftLog.open(directory.raft_path, disk)
    asyncio.run(log.append(entries, HardState(term=entries[-1].term, vote=0, commit=4)))
    for part in (log, disk, StateMachine.open(current_state_path(root)), directory):
        part.close()
    return str(root)


def changes_in(file: bytes) -> list[tuple[bytes, bytes | None]]:
    changes = Snapshot(Bolt(BytesIO(file))).changes()
    return [(pair.key, None if is_deletion else pair.value) for pair, is_deletion, _ in changes]


def exported(run: Run, file: bytes, *options: str) -> list[dict[str, str]]:
    status, out, _ = run("export", "--from-backup", "-", *options, stdin=file)
    assert status == 0
    return list(map(json.loads, out.splitlines()))


def converted(run: Run, backup: bytes) -> bytes:
    status, out, _ = run("etcd-snapshot", "--from-backup", "-", "-", stdin=backup)
    assert status == 0
    return out


def test_member_with_the_latest_term_is_taken(run: Run, tmp_path: Path) -> None:
    deposed = make_member(tmp_path / "a", 1, (1, put(b"k", b"1")), (1, put(b"k", b"lost")), (1, delete(b"k")))
    latest = make_member(tmp_path / "b", 2, (1, put(b"k", b"1")), (2, put(b"k", b"2")))
    status, out, _ = run("etcd-snapshot", "-d", deposed, "-d", latest, str(tmp_path / "etcd.db"))
    assert status == 0
    assert out.decode().splitlines()[:3] == [
        f"term 1, entry 7: member a in {deposed}",
        f"term 2, entry 6: member b in {latest}",
        f"Use member b in {latest}: it has every acknowledged write.",
    ]
    assert changes_in((tmp_path / "etcd.db").read_bytes()) == [(b"k", b"1"), (b"k", b"2")]
    assert sorted(each.name for each in tmp_path.iterdir()) == ["a", "b", "etcd.db"]


@pytest.mark.parametrize("node_id", [4, 3], ids=["new id", "id of a replaced member"])
def test_node_that_has_not_caught_up_gives_no_snapshot(run: Run, tmp_path: Path, node_id: int) -> None:
    root, file = make_member(tmp_path / "new", node_id, instance_id=99), tmp_path / "etcd.db"
    status, _, _ = run("etcd-snapshot", "-d", root, str(file))
    assert (status, file.exists()) == (1, False)


def test_each_voter_gets_a_command_with_one_new_token(run: Run, tmp_path: Path) -> None:
    root, file = make_member(tmp_path / "a", 1), str(tmp_path / "etcd.db")
    first = run("etcd-snapshot", "-d", root, file)
    (tmp_path / "a/member").mkdir()
    (tmp_path / "a/member/flags.json").write_bytes((DATA / "etcd-flags.json").read_bytes())
    second = run("etcd-snapshot", "-d", root, file)
    assert [(b"unknown" in each.out, "overwritten" in each.err) for each in (first, second)] == [(1, 0), (0, 1)]
    assert (
        second.out.count(b"/var/lib/etcd --wal-dir '/fast disk/wal' --initial-advertise-peer-urls https://raft:1") == 3
    )
    old, new = ({line.split()[-1] for line in each.out.splitlines() if b"-token" in line} for each in (first, second))
    assert (len(old), len(new), old & new) == (1, 1, set())


def test_member_and_a_replacement_are_no_majority(run: Run, tmp_path: Path) -> None:
    roots = make_member(tmp_path / "a", 1), make_member(tmp_path / "b", 2, instance_id=9)
    status, out, _ = run("etcd-snapshot", "-d", roots[0], "-d", roots[1])
    assert (status, b"Use" in out, b"compare a majority of the voters" in out) == (0, False, True)


def test_flushed_state_and_the_log_after_it_are_joined(run: Run, tmp_path: Path) -> None:
    root = make_member(tmp_path / "a", 1, (1, put(b"k", b"1")))
    with opened(Path(root), None):
        pass  # As a start does, it applies the committed entries.
    assert changes_in(run("etcd-snapshot", "-d", root, "-").out) == [(b"k", b"1")]


def test_directory_of_a_member_stays_as_it_is(run: Run, tmp_path: Path) -> None:
    def contents() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in (tmp_path / "a").rglob("*") if path.is_file()}

    root, before = make_member(tmp_path / "a", 1, (1, put(b"k", b"1"))), contents()
    assert run("etcd-snapshot", "-d", root, "-").status == 0
    assert contents() == before


@pytest.mark.parametrize(
    ("spoil", "cause"),
    [
        (lambda directory: directory.mark_removed([]), "it was removed"),
        (lambda directory: directory.mark_diverged("it differs"), "it differs"),
        (lambda directory: directory.begin_recovery(2, 2), "meteora recover"),
    ],
)
def test_member_that_is_out_of_its_cluster_is_refused(run: Run, tmp_path: Path, spoil, cause: str) -> None:
    directory = DataDirectory.open(Path(make_member(tmp_path / "a", 1)), 1)
    spoil(directory)
    assert "in use" in run("etcd-snapshot", "-d", str(tmp_path / "a")).err
    directory.close()
    status, _, err = run("etcd-snapshot", "-d", str(tmp_path / "a"), str(tmp_path / "etcd.db"))
    assert (status, cause in err, (tmp_path / "etcd.db").exists()) == (1, True, False)


def test_members_of_two_clusters_are_refused(run: Run, tmp_path: Path) -> None:
    roots = make_member(tmp_path / "a", 1), make_member(tmp_path / "b", 2, cluster_id=2)
    assert "different clusters" in run("etcd-snapshot", "-d", roots[0], "-d", roots[1]).err


@pytest.mark.parametrize("line", ["x", "-d a --from-backup b x", "--from-backup b"])
def test_source_and_file_are_needed(run: Run, line: str) -> None:
    assert run("etcd-snapshot", *line.split()).status == 2


def test_damaged_backup_leaves_no_file(run: Run, tmp_path: Path) -> None:
    backup = backup_with(tmp_path / "kv", put(b"k", b"1"))
    status, _, err = run("etcd-snapshot", "--from-backup", "-", str(tmp_path / "etcd.db"), stdin=backup[:-1])
    assert (status, "can't be used as a backup" in err) == (1, True)
    assert [each.name for each in tmp_path.iterdir()] == ["kv"]


def test_snapshot_stays_as_it_is(run: Run) -> None:
    assert converted(run, SAMPLE) == SAMPLE


@pytest.mark.parametrize("release", ["0.2.0", "0.3.0", "0.4.0"])
def test_earlier_backup_restores_alike_in_both_formats(run: Run, tmp_path: Path, release: str) -> None:
    backup = lzma.decompress((DATA / f"{release}.backup.xz").read_bytes())
    snapshot = converted(run, backup)
    assert exported(run, snapshot) == exported(run, backup)
    for name, file in (("own", backup), ("etcd", snapshot)):
        assert run("restore", "-", "-d", str(tmp_path / name), stdin=file).status == 0
    # Leases, sessions, results and tokens; then the names of users and roles.
    own, of_etcd = (records_in(tmp_path / name, b"alstu") for name in ("own", "etcd"))
    assert own.keys() == of_etcd.keys()
    assert [key for key in own if own[key] != of_etcd[key] and key[:2] not in (b"um", b"uu", b"ur")] == []
    assert verify(tmp_path / "etcd", pytest.fail).sessions


def test_export_reads_the_history_of_a_snapshot(run: Run, tmp_path: Path) -> None:
    writes = put(b"a", b"1"), put(b"a", b"2" * 2000), put(b"b", b"3"), compact(3), delete(b"a"), put(b"b", b"4")
    file = run("etcd-snapshot", "-d", make_member(tmp_path, 1, *((1, each) for each in writes)), "-").out
    values = {at: [each["value"][0] for each in exported(run, file, "--revision", at)] for at in "3456"}
    assert values == {"3": ["2"], "4": ["2", "3"], "5": ["3"], "6": ["4"]}
    assert exported(run, file, "--prefix", "a") == []
    for revision, cause in (("2", "is compacted"), ("7", "revision 7 does not exist yet")):
        assert cause in run("export", "--from-backup", "-", "--revision", revision, stdin=file).err


def test_export_from_etcd_leaves_out_keys_with_a_lease(run: Run) -> None:
    _, out, err = run("export", "--from-backup", "-", stdin=SAMPLE)
    assert [json.loads(line)["key"] for line in out.splitlines()] == ["app/a", "app/long"]
    assert "left out 1 key with a lease" in err


@pytest.mark.parametrize("command", [("backup", "--verify"), ("export", "--from-backup")])
def test_flipped_bit_in_a_value_is_found(run: Run, command: tuple[str, str]) -> None:
    status, out, err = run(*command, "-", stdin=SAMPLE.replace(b"xxxx", b"xxxy", 1))
    assert (status, out, "its hash does not match" in err) == (1, b"", True)


def test_stored_sample_is_read_whole(run: Run, tmp_path: Path) -> None:
    status, out, err = run("backup", "--verify", "-", stdin=OWN_SAMPLE)
    assert (status, b"in etcd's format; auth is enabled; taken 2026-" in out) == (0, True)
    assert "can't check the passwords of these users: root." in err
    assert b"Start it with: meteora start" in run("restore", "-", "-d", str(tmp_path / "new"), stdin=OWN_SAMPLE).out
    assert verify(tmp_path / "new", pytest.fail)[1:3] == (3, 2)


def test_own_bucket_counts_for_nothing_after_a_write(run: Run, tmp_path: Path) -> None:
    database = bytearray(OWN_SAMPLE[:-32])
    struct.pack_into("<Q", database, 64, 2)
    struct.pack_into("<Q", database, 72, fnv(database[16:72]))
    status, out, _ = run("restore", "-", "-d", str(tmp_path), stdin=database + hashlib.sha256(database).digest())
    assert (status, b"taken" in out) == (0, False)
    assert verify(tmp_path, pytest.fail)[1:3] == (3, 0)


@pytest.mark.long
def test_memory_does_not_grow_with_the_data(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(external_sort, "RUN_BYTES", 1 << 20)
    writes = [put(b"%d" % number, bytes(5000 if number % 4 else 1000)) for number in range(12_000)]
    root = make_member(tmp_path / "a", 1, *((1, each) for each in (*writes, compact(11_000))))
    tracemalloc.start()
    try:
        assert run("etcd-snapshot", "-d", root, str(tmp_path / "etcd.db")).status == 0
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert changes_in((tmp_path / "etcd.db").read_bytes()) == [(each.key, each.value) for each in writes]
    assert peak_bytes < (tmp_path / "etcd.db").stat().st_size
