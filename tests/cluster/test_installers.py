"""The steps by which installers restore a snapshot of `meteora etcd`, and check a member."""

import json
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from meteora.embedded.process import START, Process, neutral_environment, wait_until
from tests.etcd.real_etcd import etcdutl, program

METEORA = [*START[:-1], "etcd"]

INTACT = "established TCP streaming connection with remote peer"
REMOVED = "the member has been permanently removed from the cluster"
OTHER_CLUSTER = '"error":"cluster ID mismatch"'


class Members:
    """The members a, b and c, which either program can run."""

    def __init__(self, folder: Path, free_port: Callable[[], int], parts: ExitStack) -> None:
        self.folder = folder
        self.clients = {name: f"http://127.0.0.1:{free_port()}" for name in "abc"}
        self.peers = {name: f"http://127.0.0.1:{free_port()}" for name in "abc"}
        self.processes: dict[str, Process] = {}
        self._parts = parts

    def _place(self, name: str, listed: str) -> list[str]:
        cluster = ",".join(f"{each}={self.peers[each]}" for each in listed)
        own = [f"--name={name}", f"--data-dir={self.folder / name}"]
        return [*own, f"--initial-advertise-peer-urls={self.peers[name]}", f"--initial-cluster={cluster}"]

    def start(self, command: list[str], names: str, *flags: str, listed: str = "abc") -> None:
        for name in names:
            urls = [f"--{verb}-client-urls={self.clients[name]}" for verb in ("listen", "advertise")]
            words = [*command, *self._place(name, listed), *urls, f"--listen-peer-urls={self.peers[name]}", *flags]
            log = self.folder / f"{name}.log"
            log.unlink(missing_ok=True)
            self.processes[name] = Process(words, log, neutral_environment())
            self._parts.callback(self.processes[name].kill)
            self.processes[name].start()

    def wait_until_ready(self, names: str) -> None:
        ready = "ready to serve client requests"
        wait_until(lambda: all(ready in self.processes[name].output for name in names), f"{names} serve", 120)

    def restore(self, names: str, snapshot: Path) -> None:
        for name in names:
            self.processes[name].kill()
        for name in names:
            shutil.rmtree(self.folder / name)
            etcdutl("snapshot", "restore", str(snapshot), *self._place(name, names), "--initial-cluster-token=new")

    def ask(self, name: str, *words: str) -> str:
        command = [program("etcdctl"), "--endpoints", self.clients[name], "--dial-timeout=30s", "--command-timeout=60s"]
        return subprocess.run([*command, *words], check=True, capture_output=True, text=True).stdout

    def keys(self, name: str, *options: str) -> tuple[int, list[dict[str, object]]]:
        found = json.loads(self.ask(name, "get", "--prefix", "", "-w", "json", *options))
        return found["header"]["revision"], found["kvs"]

    def verdict(self, name: str) -> set[str]:
        """Start a member on trial, and return the words that its log has on its membership."""
        self.start(METEORA, name)
        process, words = self.processes[name], f"{INTACT}|{REMOVED}|{OTHER_CLUSTER}"
        wait_until(lambda: re.search(words, process.output), "the log has a verdict", 60)
        process.stop()
        assert all(json.loads(line) for line in process.output.splitlines())
        return set(re.findall(words, process.output))


@pytest.fixture
def members(tmp_path: Path, free_port: Callable[[], int]) -> Iterator[Members]:
    with ExitStack() as parts:
        members = Members(tmp_path, free_port, parts)
        members.start(METEORA, "abc")
        members.wait_until_ready("abc")
        for key in "xyx":
            members.ask("a", "put", key, "value")
        yield members


@pytest.fixture(params=["etcd"])
def server(request: pytest.FixtureRequest) -> list[str]:
    return METEORA if request.param == "meteora" else [program("etcd")]


def test_last_member_restores_its_own_snapshot(members: Members, server: list[str]) -> None:
    """As kubespray recovers from a lost majority."""
    before = members.keys("a")
    for name in "bc":
        members.processes[name].kill()
    members.ask("a", "snapshot", "save", str(members.folder / "etcd.db"))
    members.restore("a", members.folder / "etcd.db")
    members.start(server, "a", listed="a")
    members.wait_until_ready("a")
    assert members.keys("a") == before


def test_every_member_restores_one_snapshot(members: Members, server: list[str]) -> None:
    """As Bitnami's image recovers from a disaster."""
    before = members.keys("a")
    for command in ("user add root:secret", "user grant-role root root", "auth enable"):
        members.ask("a", *command.split())
    members.ask("b", "--user=root:secret", "snapshot", "save", str(members.folder / "etcd.db"))
    members.restore("abc", members.folder / "etcd.db")
    members.start(server, "abc")
    members.wait_until_ready("abc")
    assert members.keys("c", "--user=root:secret") == before


def test_log_tells_whether_a_member_is_still_one(members: Members) -> None:
    members.processes["c"].stop()
    assert members.verdict("c") == {INTACT}
    (line,) = (each for each in members.ask("a", "member", "list").splitlines() if members.peers["c"] in each)
    members.ask("a", "member", "remove", line.partition(",")[0])
    # It hears of its removal, finds the mark of it, and finds its state set aside.
    assert [members.verdict("c") for _ in range(3)] == [{REMOVED}] * 3


def test_log_tells_that_the_peers_are_another_cluster(members: Members) -> None:
    for name in "abc":
        members.processes[name].kill()
    for name in "ab":
        shutil.rmtree(members.folder / name)
    members.start(METEORA, "ab", listed="ab")
    members.wait_until_ready("ab")
    assert members.verdict("c") == {OTHER_CLUSTER}
