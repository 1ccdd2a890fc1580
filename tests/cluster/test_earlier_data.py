"""This release opens all that earlier releases stored. `earlier_data.py` made the samples."""

import lzma
import re
import tarfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path

import grpc
import pytest

from meteora.client import Client
from meteora.errors import PermissionDenied
from meteora.node.cluster.members import Members
from meteora.node.disk.recovery import members_at_end
from meteora.pb.kv_pb2_grpc import KvServiceStub
from meteora.state.installation import current_state_path
from meteora.state.machine import StateMachine
from meteora.storage.disk_thread import DiskThread
from meteora.storage.raft_log import RaftLog
from tests.archives import extract
from tests.cluster.earlier_data import (
    CHANGED,
    CONTENT,
    LEASE,
    LEASE_SECONDS,
    MEMBER_NAME,
    MOVED_TO,
    OF_ETCD,
    PASSWORDS,
    READABLE,
    SAMPLES,
    UNDONE,
    request_under_id,
    send_transaction,
)
from tests.cluster.processes import CHANNEL_OPTIONS, NodeProcess, meteora
from tests.cluster.swapping import Make
from tests.etcd.conftest import Store

RESTORED = sorted(SAMPLES.glob("*-restored.tar.xz"))
DIRECTORIES = sorted(set(SAMPLES.glob("[0-9]*.tar.xz")) - set(RESTORED))
OF_LEVEL_3 = [path for path in DIRECTORIES if path.name >= "0.4.0"]
BACKUPS = sorted(SAMPLES.glob("*.backup.xz"))
EXPORTS = sorted(SAMPLES.glob("*.jsonl.xz"))

ROOT_USER = {"username": "root", "password": PASSWORDS["root"]}


@contextmanager
def served(data: Path, number: int, free_port: Callable[[], int]) -> Iterator[str]:
    """Serve a data directory of node `number` at another address than it had; its endpoint."""
    port = free_port()
    options = ["-i", str(number), "-a", "127.0.0.1", "-r", str(free_port()), "-k", str(port), "-d", str(data)]
    node = NodeProcess(options, data.parent / "node.log").start()
    try:
        node.wait_until_serving()
        yield f"127.0.0.1:{port}"
        assert node.stop() == 0
    finally:
        node.end()


def unpacked(sample: Path, folder: Path) -> Path:
    file = folder / sample.stem
    file.write_bytes(lzma.decompress(sample.read_bytes()))
    return file


def extracted(sample: Path, folder: Path) -> Path:
    with tarfile.open(sample) as tar:
        extract(tar, folder)
    return folder / "data"


def stored_at(sample: Path) -> datetime:
    """Return the time of a sample's last write. A revision that has lost its time gets a later one."""
    with tarfile.open(sample) as tar:
        return datetime.fromtimestamp(max(member.mtime for member in tar), UTC)


def restore(backup: Path, data: Path) -> int:
    """Restore a backup as node 1, and return its first revision."""
    restored = meteora("restore", str(backup), "-i", "1", "-a", "127.0.0.1", "-d", str(data))
    assert restored.returncode == 0, restored.stderr
    return int(re.findall(r"Revisions continue from (\d+)", restored.stdout)[0])


def assert_whole(endpoint: str) -> None:
    with Client(endpoint, **ROOT_USER) as client:
        assert dict(client.export()) == CONTENT


def assert_no_write_comes_twice(endpoint: str) -> None:
    with Client(endpoint, **ROOT_USER) as client, grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
        if client.users_status().enabled:
            client.disable_users()
        KvServiceStub(channel).Put(request_under_id(), timeout=10)
    assert_whole(endpoint)


def assert_history_is_kept(store: Store) -> None:
    (last,) = store.range(CHANGED).kvs
    (first,) = store.range(CHANGED, revision=last.mod_revision - 1).kvs
    assert (first.value, last.value, last.version) == (b"first", CONTENT[CHANGED], first.version + 1)
    with pytest.raises(grpc.RpcError, match="compacted"):
        store.range(CHANGED, revision=last.mod_revision - 2)
    response = send_transaction(store.kv, retry=True)
    assert (response.succeeded, response.responses[0].response_put.prev_kv) == (True, first)
    assert list(store.range(CHANGED).kvs) == [last]


def assert_lease_is_kept(store: Store) -> None:
    lease = store.time_to_live(LEASE, keys=True)
    assert (lease.grantedTTL, list(lease.keys)) == (LEASE_SECONDS, [CHANGED])


def assert_users_are_kept(endpoint: str) -> None:
    with Client(endpoint, username="reader", password=PASSWORDS["reader"]) as client:
        assert client.permissions_of("reader") == (READABLE,)
        assert client.get(b"of 100 bytes") == CONTENT[b"of 100 bytes"]
        with pytest.raises(PermissionDenied):
            client.put(b"of 100 bytes", b"")


def assert_bcrypt_is_kept(endpoint: str) -> None:
    with Client(endpoint, username=OF_ETCD, password=OF_ETCD) as client:
        assert not client.roles_of(OF_ETCD)


def assert_undo_and_times_are_kept(endpoint: str, sample: Path) -> None:
    with Client(endpoint, **ROOT_USER) as client:
        counted, undone, deleted = client.history(UNDONE)
        assert (counted.entry.value, undone.entry.value, deleted.entry) == (CONTENT[UNDONE], CONTENT[UNDONE], None)
        assert deleted.time <= undone.time <= counted.time < stored_at(sample)


def test_there_is_a_sample_of_each_kind() -> None:
    assert [path.name for path in DIRECTORIES] == [f"0.{minor}.0.tar.xz" for minor in range(1, 7)]
    assert RESTORED
    assert BACKUPS
    assert EXPORTS


@pytest.mark.parametrize("sample", DIRECTORIES, ids=lambda path: path.name)
def test_data_directory_opens_whole(sample: Path, tmp_path: Path, free_port: Callable[[], int]) -> None:
    with served(extracted(sample, tmp_path), 2, free_port) as endpoint:
        assert_whole(endpoint)
        if sample.name >= "0.4.0":
            assert_bcrypt_is_kept(endpoint)
            assert_undo_and_times_are_kept(endpoint, sample)
        if sample.name != "0.1.0.tar.xz":
            assert_users_are_kept(endpoint)
    # The second time it is in the format of this release.
    with served(tmp_path / "data", 2, free_port) as endpoint:
        assert_no_write_comes_twice(endpoint)
        if sample.name >= "0.3.0":
            with grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
                assert_history_is_kept(Store(channel))
                assert_lease_is_kept(Store(channel))


@pytest.mark.parametrize("layout", ["flat", "nested"])
def test_layout_of_meteora_etcd_opens_whole(
    layout: str, make: Make, tmp_path: Path, free_port: Callable[[], int]
) -> None:
    (member,) = make("a")
    member.directory = extracted(SAMPLES / f"layout-{layout}.tar.xz", tmp_path)
    assert member.store.exists() == (layout == "nested")
    assert "no corruption" in meteora("verify", "-d", str(member.directory)).stdout
    member.start_meteora()
    member.wait_for_line("ready to serve client requests")
    assert_whole(member.address)
    member.stop()
    assert [each.name for each in member.directory.iterdir()] == ["member"]
    with served(member.directory, 2, free_port) as endpoint:
        assert_users_are_kept(endpoint)
        assert_no_write_comes_twice(endpoint)


@pytest.mark.parametrize("sample", OF_LEVEL_3, ids=lambda path: path.name)
def test_member_keeps_its_name_urls_and_move(sample: Path, tmp_path: Path) -> None:
    data = extracted(sample, tmp_path)
    with (
        closing(StateMachine.open(current_state_path(data))) as state,
        closing(DiskThread("raft log")) as disk,
        closing(RaftLog.open(data / "raft", disk, applied_index=state.applied_index)) as log,
    ):
        (member,) = members_at_end(log, Members.decode(state.membership), state.applied_index).by_id.values()
    assert (member.name, len(member.client_urls), member.raft_address) == (MEMBER_NAME, 2, MOVED_TO)
    assert member.moved_from


@pytest.mark.parametrize("sample", RESTORED, ids=lambda path: path.name)
def test_timeline_knows_the_revisions_before_it(sample: Path, tmp_path: Path) -> None:
    with closing(StateMachine.open(current_state_path(extracted(sample, tmp_path)))) as state:
        assert 1 < state.timeline.untimed < 1_000


@pytest.mark.parametrize(
    ("sample", "least"), list(zip(RESTORED, (10**14, 10**12, 10**12), strict=True)), ids=("0.4.0", "0.5.0", "0.6.0")
)
def test_long_revisions_open_whole_and_go_on_rising(
    sample: Path, least: int, tmp_path: Path, free_port: Callable[[], int]
) -> None:
    with served(extracted(sample, tmp_path), 2, free_port) as endpoint, Client(endpoint, **ROOT_USER) as client:
        assert_users_are_kept(endpoint)
        assert_no_write_comes_twice(endpoint)
        (last,) = client.history(UNDONE)
        revision = client.put(UNDONE, CONTENT[UNDONE])
        (tmp_path / "backup").write_bytes(b"".join(part.data for part in client.backup()))
    assert least < last.revision < revision < restore(tmp_path / "backup", tmp_path / "again")
    with served(tmp_path / "again", 1, free_port) as endpoint:
        assert_whole(endpoint)


@pytest.mark.parametrize("sample", BACKUPS, ids=lambda path: path.name)
def test_backup_restores_whole(sample: Path, tmp_path: Path, free_port: Callable[[], int]) -> None:
    assert restore(unpacked(sample, tmp_path), tmp_path / "data") < 10**14
    with served(tmp_path / "data", 1, free_port) as endpoint:
        assert_whole(endpoint)
        assert_users_are_kept(endpoint)
        if sample.name >= "0.4.0":
            assert_bcrypt_is_kept(endpoint)
        assert_no_write_comes_twice(endpoint)
        if sample.name >= "0.3.0":
            with grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
                assert_lease_is_kept(Store(channel))


@pytest.mark.parametrize("sample", EXPORTS, ids=lambda path: path.name)
def test_export_imports_whole(sample: Path, tmp_path: Path, free_port: Callable[[], int]) -> None:
    with served(tmp_path / "data", 1, free_port) as endpoint:
        imported = meteora("import", str(unpacked(sample, tmp_path)), "-a", endpoint)
        assert imported.returncode == 0, imported.stderr
        assert_whole(endpoint)
