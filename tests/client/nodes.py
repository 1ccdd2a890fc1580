"""Nodes for the tests of the client: in this process, or under `make test-small` in another environment's Python."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.house.source import ROOT

SERVER_PYTHON = os.environ.get("SERVER_PYTHON")

needs_server = pytest.mark.skipif(bool(SERVER_PYTHON), reason="it uses the server's modules or commands")


@contextmanager
def serving(folder: Path, free_port: Callable[[], int], count: int) -> Iterator[str]:
    """Run a cluster, and yield its endpoints."""
    with (_in_other_python if SERVER_PYTHON else _in_this_process)(folder, free_port, count) as endpoints:
        yield endpoints


@contextmanager
def _in_this_process(folder: Path, free_port: Callable[[], int], count: int) -> Iterator[str]:
    from tests.server.served import served_cluster  # noqa: PLC0415  it needs the server

    with served_cluster(folder, free_port, count) as cluster:
        yield ",".join(each.config.kv_address for each in cluster.nodes)


@contextmanager
def _in_other_python(folder: Path, free_port: Callable[[], int], count: int) -> Iterator[str]:
    command = [SERVER_PYTHON, "-m", __name__, folder, *(str(free_port()) for _ in range(2 * count))]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT) as server:
        yield server.stdout.readline().strip()


if __name__ == "__main__":
    _, folder, *ports = sys.argv
    with _in_this_process(Path(folder), map(int, ports).__next__, len(ports) // 2) as endpoints:
        os.write(sys.stdout.fileno(), f"{endpoints}\n".encode())
        sys.stdin.read()
