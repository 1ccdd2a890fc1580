"""A real etcd, for tests that compare with one or copy from one. tools/find_etcd.py says which."""

import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Self

import grpc
import pytest

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, MaintenanceStub
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, CHANNEL_OPTIONS
from tools.find_etcd import find_etcd


def program(name: str) -> str:
    """Return the path of etcd or of a tool. Without it, the test is skipped; in CI, or if ETCD is set, it fails."""
    try:
        return str(find_etcd(name))
    except FileNotFoundError as error:
        if os.environ.get("CI") or os.environ.get("ETCD"):
            raise
        pytest.skip(str(error))


def etcd_version() -> tuple[int, int]:
    """Return the major and the minor version."""
    found = re.search(r"(\d+)\.(\d+)", subprocess.check_output([program("etcd"), "--version"], text=True))
    return int(found[1]), int(found[2])


def etcdutl(*arguments: str) -> str:
    """Return the output of etcd's offline tool, which is part of etcdctl before 3.5."""
    tool = program("etcdutl" if etcd_version() >= (3, 5) else "etcdctl")
    done = subprocess.run([tool, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


class Etcds:
    """The members of a new etcd, which run from `with` to its end."""

    def __init__(
        self, folder: Path, free_port: Callable[[], int], members: int = 1, options: Sequence[str] = ()
    ) -> None:
        """`options` override those of every member."""
        self.addresses = [f"127.0.0.1:{free_port()}" for _ in range(members)]
        self.endpoints = ",".join(self.addresses)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.commands: dict[str, list[str]] = {}
        peers = {f"etcd{number}": f"http://127.0.0.1:{free_port()}" for number in range(members)}
        self._directories = [folder / name for name in peers]
        for address, (name, peer) in zip(self.addresses, peers.items(), strict=True):
            settings = {
                "name": name,
                "data-dir": folder / name,
                "listen-client-urls": f"http://{address}",
                "advertise-client-urls": f"http://{address}",
                "listen-peer-urls": peer,
                "initial-advertise-peer-urls": peer,
                "initial-cluster": ",".join(map("=".join, peers.items())),
                "logger": "zap",
                "log-level": "error",
            }
            if members == 1:
                # A single member waits for one election timeout, too.
                settings |= {"heartbeat-interval": 10, "election-timeout": 100, "unsafe-no-fsync": "true"}
            flags = (f"--{flag}={value}" for flag, value in settings.items())
            self.commands[address] = [program("etcd"), *flags, *options]

    def __enter__(self) -> Self:
        try:
            for address in self.addresses:
                self.start(address)
            wait_until(lambda: all(map(_serves, self.addresses)), "etcd")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for address in list(self.processes):
            self.kill(address)
        # Each member allocates 128 MB for its log, and pytest keeps the folders of three runs.
        for directory in self._directories:
            shutil.rmtree(directory, ignore_errors=True)

    def restore(self, snapshot: Path, *options: str) -> Self:
        """Make the directory of every member from a snapshot, before `with`."""
        kept = ("--name=", "--data-dir=", "--initial-")
        for command in self.commands.values():
            etcdutl(
                "snapshot", "restore", str(snapshot), *(each for each in command if each.startswith(kept)), *options
            )
        return self

    def start(self, address: str) -> None:
        self.processes[address] = subprocess.Popen(self.commands[address])

    def kill(self, address: str) -> None:
        with self.processes.pop(address) as process:
            process.kill()

    def leader(self) -> str:
        """Return the address of the leader, once all members that run serve."""
        found: list[str] = []
        wait_until(lambda: all(map(_serves, self.processes)), "all members serve")
        wait_until(lambda: found.extend(filter(_leads, self.processes)) or found, "a member leads")
        return found[0]


@contextmanager
def running_etcd(folder: Path, free_port: Callable[[], int], *more_options: str) -> Iterator[str]:
    """Run a new etcd, and give its address."""
    with Etcds(folder, free_port, 1, more_options) as etcd:
        yield etcd.endpoints


def _serves(address: str) -> bool:
    # A channel that has failed to connect pauses for a second, so each attempt has its own.
    with grpc.insecure_channel(address, CHANNEL_OPTIONS) as channel:
        try:
            KVStub(channel).Range(pb.RangeRequest(key=b"a"), timeout=CALL_SECONDS)
        except grpc.RpcError as error:
            return "user name is empty" in error.details()
    return True


def _leads(address: str) -> bool:
    with grpc.insecure_channel(address, CHANNEL_OPTIONS) as channel:
        status = MaintenanceStub(channel).Status(pb.StatusRequest(), timeout=CALL_SECONDS)
    return status.leader == status.header.member_id
