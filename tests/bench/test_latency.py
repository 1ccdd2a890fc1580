"""The loads of one call after another on a real node, and the delays of links and disks."""

import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from time import monotonic

import pytest

from bench import latency, meteora_system, slow_disks, slow_links
from bench.lean import Client, Operation
from bench.systems import running
from tests.house.source import ROOT

pytestmark = pytest.mark.long

DELAY_SECONDS = 0.02


@pytest.fixture
def client(tmp_path: Path, free_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setattr(meteora_system, "free_port", free_port)
    with running("meteora", 1, tmp_path) as cluster, Client([cluster.addresses[0]] * 2, None) as client:
        yield client


def test_node_answers_each_load_as_its_recipe_expects(client: Client) -> None:
    async def thrice(operation: Operation) -> None:
        for _ in range(3):
            await operation()
        done.append(operation)

    for load in latency.LOADS.values():
        operations, done = load.prepare(client), []
        client.run([thrice(each) for each in operations])
        assert set(done) == set(operations)


def test_link_delays_both_directions(free_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slow_links, "free_port", free_port)
    links, port = slow_links.SlowLinks(), free_port()
    outer = (slow_links.HOST, links.outer_port(port))
    with (
        socket.create_server((slow_links.HOST, port)) as server,
        links.relaying(DELAY_SECONDS),
        socket.create_connection(outer) as near,
        server.accept()[0] as far,
    ):
        for source, target in ((near, far), (far, near)):
            began_at = monotonic()
            source.sendall(b"x")
            assert target.recv(1) == b"x"
            assert monotonic() - began_at >= DELAY_SECONDS


FSYNC = """
import pathlib, sys
from bench.machine import fsync_ms
from bench.slow_disks import slow_disks
with slow_disks([folder := pathlib.Path(sys.argv[1])], 0.002):
    print(fsync_ms(folder, preallocated=True))
"""


@pytest.mark.skipif(not slow_disks.are_possible(), reason="needs root, FUSE and loop devices")
def test_disk_delays_an_fsync(tmp_path: Path) -> None:
    # In a process of its own, because that gets another namespace of mounts.
    assert float(subprocess.check_output([sys.executable, "-c", FSYNC, tmp_path / "disk"], cwd=ROOT)) >= 2
