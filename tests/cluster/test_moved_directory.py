"""A node writes only into the directory that it has locked, and stops when its path leads elsewhere."""

import os
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from meteora.client import Client
from tests.cluster.processes import NodeProcess, meteora

MOVED = "no longer points to the data directory that this process has locked"

WITHOUT_PROC = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs none /proc && exec "$@"', "sh"]


def can_hide_proc() -> bool:
    return os.geteuid() == 0 and subprocess.run([*WITHOUT_PROC, "true"], check=False).returncode == 0


@pytest.fixture
def new_node(tmp_path, free_port):
    with ExitStack() as nodes:

        def new_node(data: Path, *options: str, wrapper=()) -> NodeProcess:
            kv_port = free_port()
            addresses = ["-a", "127.0.0.1", "-r", str(free_port()), "-k", str(kv_port)]
            node = NodeProcess([*addresses, "-d", str(data), *options], tmp_path / f"{kv_port}.log", wrapper=wrapper)
            node.endpoint = f"127.0.0.1:{kv_port}"
            nodes.callback(node.end)
            return node

        yield new_node


def put(node: NodeProcess, key: str) -> None:
    with Client(node.endpoint) as client:
        client.put(key, "value")


def filled(node: NodeProcess) -> NodeProcess:
    put(node.start().wait_until_serving(), "precious")
    assert node.stop() == 0
    return node


def assert_serves_its_key(node: NodeProcess) -> None:
    with Client(node.start().wait_until_serving().endpoint) as client:
        assert client.get("precious") == b"value"


def files_in(directory: Path) -> dict[Path, bytes]:
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("is_stopped_at_once", [False, True])
def test_volume_over_a_running_node_stays_intact(tmp_path, new_node, is_stopped_at_once):
    data, volume = tmp_path / "data", tmp_path / "volume"
    node = filled(new_node(data))
    before = files_in(data.rename(volume))
    put(node.start().wait_until_serving(), "stray")

    data.rename(tmp_path / "beneath")
    volume.rename(data)
    if is_stopped_at_once:
        node.stop()
    else:
        assert node.wait() == 1
        assert f"{data} {MOVED}" in node.output_since_start

    assert files_in(data) == before
    assert meteora("verify", "-d", str(tmp_path / "beneath")).stdout.endswith("no corruption\n")
    assert_serves_its_key(node)


@pytest.mark.long
def test_host_without_proc_serves_and_harms_no_volume(tmp_path, new_node):
    if not can_hide_proc():
        pytest.skip("needs a mount namespace")
    data, volume = tmp_path / "data", tmp_path / "volume"
    node = filled(new_node(data, wrapper=WITHOUT_PROC))
    before = files_in(data.rename(volume))
    put(node.start().wait_until_serving(), "stray")

    data.rename(tmp_path / "beneath")
    volume.rename(data)

    assert node.wait() == 1
    assert MOVED in node.output_since_start
    assert files_in(data) == before
    assert_serves_its_key(node)


def test_node_that_waits_to_join_stops_too(tmp_path, new_node, free_port):
    node = new_node(tmp_path / "data", "-i", "2", "-p", f"127.0.0.1:{free_port()}")
    node.start().wait_for_line("asking to join")
    (tmp_path / "data").rename(tmp_path / "moved")
    assert node.wait() == 1
    assert MOVED in node.output


def test_emptied_directory_stops_its_node(tmp_path, new_node):
    data = tmp_path / "data"
    # A first start still replaces files while it serves, and a recursive delete would race with any write.
    node = filled(new_node(data))
    assert_serves_its_key(node)
    for path in data.iterdir():
        path.rename(tmp_path / path.name)
    assert node.wait() == 1
    assert MOVED in node.output
    assert list(data.iterdir()) == []


@pytest.mark.long
def test_links_to_the_directory_and_its_log_work(tmp_path, new_node):
    (tmp_path / "real").mkdir()
    (tmp_path / "data").symlink_to("real")
    node = filled(new_node(tmp_path / "data"))
    (tmp_path / "real/raft").rename(tmp_path / "log")
    (tmp_path / "real/raft").symlink_to("../log")
    assert_serves_its_key(node)


@pytest.mark.long
def test_state_of_another_cluster_is_refused(tmp_path, new_node):
    node, other = filled(new_node(tmp_path / "data")), filled(new_node(tmp_path / "other"))
    shutil.rmtree(tmp_path / "data/kv")
    shutil.copytree(other.data_directory / "kv", tmp_path / "data/kv")

    assert meteora("verify", "-d", str(tmp_path / "data")).returncode == 1
    assert node.start().wait() == 1
    assert str(tmp_path / "data") in node.output_since_start
    assert "/proc/" not in node.output


@pytest.mark.long
def test_damage_that_a_backup_finds_stops_the_node(tmp_path, new_node):
    node = new_node(tmp_path / "data").start().wait_until_serving()
    with Client(node.endpoint) as client:
        for number in range(50):
            client.put(f"key{number}", os.urandom(20_000))
    assert node.stop() == 0
    (table,) = (tmp_path / "data/kv").glob("*.sst")
    content = bytearray(table.read_bytes())
    content[len(content) // 2] ^= 0x10
    table.write_bytes(content)
    node.start().wait_until_serving()

    assert meteora("backup", "-a", node.endpoint, str(tmp_path / "backup")).returncode != 0
    assert node.wait() == 1
    assert "checksum mismatch" in node.output_since_start
    assert str(table) in node.output_since_start
