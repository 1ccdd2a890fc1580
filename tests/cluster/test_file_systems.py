"""A node on each file system that the manual names, in an image of its own."""

import shutil
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from meteora.client import Client
from tests.cluster.processes import NodeProcess
from tests.polling import wait_until

pytestmark = pytest.mark.faults

IMAGE_BYTES = 2 << 30

PUTS = 1000
"""Enough for the log to leave its first segment, which is sparse."""


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode:
        pytest.skip(f"no such file system can be mounted here: {done.stderr.strip()}")


@pytest.fixture
def volume(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    kind, volume, image = request.param, tmp_path / "volume", tmp_path / "image"
    volume.mkdir()
    if kind == "tmpfs":
        _run("mount", "-t", "tmpfs", "-o", f"size={IMAGE_BYTES}", "tmpfs", volume)
    elif shutil.which(f"mkfs.{kind}") is None:
        pytest.skip(f"mkfs.{kind} is not installed")
    else:
        _run("truncate", "-s", str(IMAGE_BYTES), image)
        _run(f"mkfs.{kind}", "-q", image)
        _run("mount", "-o", "loop", image, volume)
    yield volume
    subprocess.run(["umount", volume], check=True)
    image.unlink(missing_ok=True)


@pytest.fixture
def node(volume: Path, tmp_path: Path, free_port: Callable[[], int]) -> Iterator[NodeProcess]:
    ports = ["-r", str(free_port()), "-k", str(free_port())]
    node = NodeProcess(["-a", "127.0.0.1", *ports, "-d", str(volume / "data")], tmp_path / "log")
    try:
        yield node.start().wait_until_serving()
    finally:
        node.end()


def client_of(node: NodeProcess) -> Client:
    return Client(f"127.0.0.1:{node.arguments[node.arguments.index('-k') + 1]}", timeout_seconds=120)


@pytest.mark.parametrize("volume", ["ext4", "xfs", "btrfs", "tmpfs"], indirect=True)
def test_node_logs_its_way_and_keeps_writes_at_a_kill(node: NodeProcess) -> None:
    with client_of(node) as client:
        for number in range(PUTS):
            client.put(f"key {number}", b"%d" % number)
    ways = [line for line in node.output.splitlines() if "writes its log" in line or "fsyncs the log" in line]
    print(*ways, sep="\n")  # noqa: T201  for "Disk" in docs/deployment/sizing.md
    assert ways
    node.end()
    with client_of(node.start().wait_until_serving()) as client:
        assert [client.get(f"key {number}") for number in range(PUTS)] == [b"%d" % number for number in range(PUTS)]


def waits_for_disk(node: NodeProcess) -> bool:
    threads = Path(f"/proc/{node.process.pid}/task").iterdir()
    return any((each / "stat").read_text().rpartition(")")[2].split()[0] == "D" for each in threads)


@pytest.mark.parametrize(("volume", "seconds"), [("ext4", 60), ("xfs", 1), ("btrfs", 1)], indirect=["volume"])
def test_write_during_a_freeze_is_applied_after_it(volume: Path, node: NodeProcess, seconds: int) -> None:
    with client_of(node) as client, ThreadPoolExecutor(1) as thread:
        client.put("key", b"before")
        subprocess.run(["fsfreeze", "--freeze", volume], check=True)
        try:
            put = thread.submit(client.put, "key", b"during")
            wait_until(lambda: waits_for_disk(node), "the node waits for its disk")
            assert not wait([put], seconds).done
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", volume], check=True)
        put.result()
        assert client.get("key") == b"during"
