"""The etcd in PATH, for tests that compare with one or copy from one. Debian has it in etcd-server and etcd-client."""

import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import KVStub
from tests.server.served import CALL_SECONDS, CHANNEL_OPTIONS, wait_until


def program(name: str) -> str:
    """Return the path of `etcd` or `etcdctl`. Without it, the test is skipped; in CI it fails."""
    path = shutil.which(name)
    if path is None:
        end = pytest.fail if os.environ.get("CI") else pytest.skip
        end(f"{name} is not installed (Debian: apt-get install etcd-server etcd-client)")
    return path


def etcd_version() -> tuple[int, int]:
    """Return the major and the minor version."""
    found = re.search(r"(\d+)\.(\d+)", subprocess.check_output([program("etcd"), "--version"], text=True))
    return int(found[1]), int(found[2])


@contextmanager
def running_etcd(folder: Path, free_port: Callable[[], int], *more_options: str) -> Iterator[str]:
    """Run a new etcd, and give its address."""
    client, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    options = {
        "data-dir": folder / "etcd",
        "listen-client-urls": client,
        "advertise-client-urls": client,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
        "initial-cluster": f"default={peer}",
        # A single member waits for one election timeout, too.
        "heartbeat-interval": 10,
        "election-timeout": 100,
        "logger": "zap",
        "log-level": "error",
        "unsafe-no-fsync": "true",
    }
    command = [program("etcd"), *(f"--{name}={value}" for name, value in options.items()), *more_options]
    address = client.removeprefix("http://")
    with subprocess.Popen(command) as process:
        try:
            wait_until(lambda: _serves(address), "etcd")
            yield address
        finally:
            process.kill()


def _serves(address: str) -> bool:
    # A channel that has failed to connect pauses for a second, so each attempt has its own.
    with grpc.insecure_channel(address, CHANNEL_OPTIONS) as channel:
        try:
            KVStub(channel).Range(pb.RangeRequest(key=b"a"), timeout=CALL_SECONDS)
        except grpc.RpcError:
            return False
    return True
