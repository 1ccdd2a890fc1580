"""The messages of a node to systemd, which has started it."""

import socket
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from select import select

from meteora.embedded.process import START, Process, neutral_environment
from tests.cluster.processes import NodeProcess
from tests.polling import wait_until

READY_LINE = "ready to serve client requests"


def test_a_node_says_when_it_is_ready_alive_and_stopping(tmp_path: Path, free_port: Callable[[], int]) -> None:
    arguments = ["-r", str(free_port()), "-k", str(free_port()), "-d", str(tmp_path / "data")]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.settimeout(20)
        node = NodeProcess(
            arguments, tmp_path / "log", NOTIFY_SOCKET=str(tmp_path / "notify"), WATCHDOG_USEC="20000000"
        )
        try:
            node.start()
            assert [listener.recv(100) for _ in range(2)] == [b"WATCHDOG=1", b"READY=1"]
            # Not a moment sooner.
            assert "serving" in node.output
            assert node.stop() == 0
            listener.setblocking(False)
            assert listener.recv(100) == b"STOPPING=1"
        finally:
            node.end()


def test_with_etcds_flags_a_node_is_ready_once_it_has_a_leader(tmp_path: Path, free_port: Callable[[], int]) -> None:
    peers = {name: f"http://127.0.0.1:{free_port()}" for name in "ab"}
    listed = ",".join(map("=".join, peers.items()))

    def member(name: str) -> Process:
        urls = [f"--listen-peer-urls={peers[name]}", f"--listen-client-urls=http://127.0.0.1:{free_port()}"]
        command = [*START[:-1], "etcd", f"--name={name}", f"--initial-cluster={listed}", *urls]
        environment = neutral_environment() | ({"NOTIFY_SOCKET": str(tmp_path / "notify")} if name == "a" else {})
        return Process(command, tmp_path / f"{name}.log", environment, cwd=tmp_path)

    first, second = member("a"), member("b")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener, ExitStack() as nodes:
        listener.bind(str(tmp_path / "notify"))
        listener.settimeout(60)
        for each in (first, second):
            nodes.callback(each.kill)
            each.start()
        assert listener.recv(100) == b"READY=1"
        wait_until(lambda: READY_LINE in second.output, "both vote", 60)
        first.kill()
        second.kill()

        before = len(first.output)
        first.start()
        wait_until(lambda: "requesting votes" in first.output[before:], "it finds no leader", 60)
        assert READY_LINE not in first.output[before:]
        assert select([listener], [], [], 0)[0] == []

        second.start()
        assert listener.recv(100) == b"READY=1"
