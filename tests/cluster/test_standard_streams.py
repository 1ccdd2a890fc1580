"""Nodes whose standard input, output or error is closed, or whose log nobody reads."""

import os
import pty
import shlex
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from tests.cluster.processes import START_SECONDS, NodeProcess, node_status, put
from tests.polling import wait_until


def with_streams(redirections: str) -> list[str]:
    return ["sh", "-c", f'exec "$@" {redirections}', "sh"]


def fill(fifo: Path) -> None:
    descriptor = os.open(fifo, os.O_WRONLY | os.O_NONBLOCK)
    try:
        for size_bytes in (4096, 1):
            while True:
                try:
                    os.write(descriptor, b"." * size_bytes)
                except BlockingIOError:
                    break
    finally:
        os.close(descriptor)


def test_node_whose_log_nobody_reads_serves_and_stops(tmp_path: Path, free_port: Callable[[], int]) -> None:
    raft, kv, other_kv = free_port(), free_port(), free_port()
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    reader = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK)
    arguments = ["-i", "1", "-a", "127.0.0.1", "-r", str(raft), "-k", str(kv), "-d", str(tmp_path / "1")]
    node = NodeProcess(arguments, tmp_path / "unused", wrapper=with_streams(f"2>{fifo}"))
    arguments = ["-i", "2", "-a", "127.0.0.1", "-r", str(free_port()), "-k", str(other_kv), "-d", str(tmp_path / "2")]
    joining = NodeProcess([*arguments, "-p", f"127.0.0.1:{raft}"], tmp_path / "log")
    try:
        node.start()
        wait_until(lambda: node_status(kv) is not None, "the node serves", START_SECONDS)
        fill(fifo)
        # A node that joins is logged.
        joining.start().wait_until_serving()
        assert put(kv, b"key", b"value")["state"] == "OK"
        assert node.stop() == 0
    finally:
        joining.end()
        node.end()
        os.close(reader)


@pytest.mark.parametrize("closed", ["<&-", "<&- >&- 2>&-"])
def test_node_without_standard_streams_serves_and_stops(
    closed: str, tmp_path: Path, free_port: Callable[[], int]
) -> None:
    kv = free_port()
    arguments = ["-a", "127.0.0.1", "-r", str(free_port()), "-k", str(kv), "-d", str(tmp_path / "data")]
    node = NodeProcess(arguments, tmp_path / "log", wrapper=with_streams(closed))
    try:
        node.start()
        wait_until(lambda: node_status(kv) is not None, "the node serves", START_SECONDS)
        assert put(kv, b"key", b"value")["state"] == "OK"
        for descriptor in range(3):
            target = str(Path(f"/proc/{node.process.pid}/fd/{descriptor}").readlink())
            assert target in ("/dev/null", str(tmp_path / "log"))
        assert node.stop() == 0
    finally:
        node.end()


def test_start_on_a_terminal_ends_with_a_command_that_works(tmp_path: Path, free_port: Callable[[], int]) -> None:
    program = Path(sys.executable).with_name("meteora")
    command = [program, "start", "-a", "127.0.0.1", "-r", str(free_port()), "-k", str(free_port()), "-d", tmp_path]
    screen, terminal = pty.openpty()
    with os.fdopen(screen, encoding="utf-8") as lines, subprocess.Popen(command, stderr=terminal) as node:
        os.close(terminal)
        try:
            line = next(line for line in lines if line.startswith("  Next"))
            _, _, *words = shlex.split(line.partition("(")[0])
            assert subprocess.check_output([program, *words, "--timeout", "30"]) == b"OK\n"
        finally:
            node.terminate()
        later = []
        # Linux ends a terminal without a process by an error.
        with suppress(OSError):
            later.extend(lines)
    assert "feature level" not in "".join(later)
