"""This release opens all that earlier releases stored. `earlier_data.py` made the samples."""

import lzma
import tarfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

from meteora.client import Client
from meteora.errors import PermissionDenied
from meteora.pb.kv_pb2_grpc import KvServiceStub
from tests.archives import extract
from tests.cluster.earlier_data import (
    CHANGED,
    CONTENT,
    LEASE,
    LEASE_SECONDS,
    PASSWORDS,
    READABLE,
    SAMPLES,
    request_under_id,
    send_transaction,
)
from tests.cluster.processes import CHANNEL_OPTIONS, NodeProcess, meteora
from tests.etcd.conftest import Store

DIRECTORIES = sorted(SAMPLES.glob("*.tar.xz"))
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


def test_there_is_a_sample_of_each_kind() -> None:
    assert [path.name for path in DIRECTORIES] == ["0.1.0.tar.xz", "0.2.0.tar.xz", "0.3.0.tar.xz"]
    assert BACKUPS
    assert EXPORTS


@pytest.mark.parametrize("sample", DIRECTORIES, ids=lambda path: path.name)
def test_data_directory_opens_whole(sample: Path, tmp_path: Path, free_port: Callable[[], int]) -> None:
    with tarfile.open(sample) as tar:
        extract(tar, tmp_path)
    with served(tmp_path / "data", 2, free_port) as endpoint:
        assert_whole(endpoint)
        if sample.name != "0.1.0.tar.xz":
            assert_users_are_kept(endpoint)
    # The second time it is in the format of this release.
    with served(tmp_path / "data", 2, free_port) as endpoint:
        assert_no_write_comes_twice(endpoint)
        if sample.name >= "0.3.0":
            with grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
                assert_history_is_kept(Store(channel))
                assert_lease_is_kept(Store(channel))


@pytest.mark.parametrize("sample", BACKUPS, ids=lambda path: path.name)
def test_backup_restores_whole(sample: Path, tmp_path: Path, free_port: Callable[[], int]) -> None:
    restored = meteora(
        "restore", str(unpacked(sample, tmp_path)), "-i", "1", "-a", "127.0.0.1", "-d", str(tmp_path / "data")
    )
    assert restored.returncode == 0, restored.stderr
    with served(tmp_path / "data", 1, free_port) as endpoint:
        assert_whole(endpoint)
        assert_users_are_kept(endpoint)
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
