"""The hosts that a runbook works on, and an operator who does what Meteora's errors advise.

Rule: a runbook can't tell which program runs. Only an error of Meteora leads to any further step.
"""

import os
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from tempfile import mkdtemp
from typing import NamedTuple

import grpc

from meteora.pb.etcd import rpc_pb2 as pb
from tests.cluster.processes import meteora
from tests.cluster.swapping import ALL_KEYS, WAIT_SECONDS, Member
from tests.etcd.real_etcd import program
from tests.polling import wait_until

LOGIN = pb.AuthenticateRequest(name="root", password="secret")

RETRY_SECONDS = 0.5

NOISE = "noise"
"""A key whose value is not compared, because a copy of a running member may have any of its versions."""


class Outcome(NamedTuple):
    """The data that one member serves."""

    needs_login: bool
    pairs: dict[str, tuple[bytes, int]]
    """The value and the version of each key."""
    users: list[str]
    members: dict[str, bool]


class Site:
    """Members that all run etcd, or all `meteora etcd`."""

    def __init__(self, folder: Path, free_port: Callable[[], int], *, is_etcd: bool) -> None:
        folder.mkdir()
        self.folder, self.free_port, self._is_etcd = folder, free_port, is_etcd
        self._members: list[Member] = []
        self.followed: set[str] = set()
        """The patterns of the advice that the operator has followed."""

    def close(self) -> None:
        for member in self._members:
            member.process.kill()
        for log in list(self.folder.rglob("*.wal")):
            shutil.rmtree(log.parent, ignore_errors=True)  # etcd allocates 128 MB.

    def hosts(self, names: str) -> list[Member]:
        """Return a new member for each letter, not started."""
        members = [Member(self.folder, name, self.free_port) for name in names]
        for member in members:
            member.options.append("--bcrypt-cost=4")
        self._members += members
        return members

    def cluster(self, names: str) -> list[Member]:
        """Start a cluster with authentication, and with the key `old`."""
        members = self.hosts(names)
        self.start(*members)
        members[0].put(b"old", b"value")
        self.etcdctl(members[0], "user add root:secret", "user grant-role root root", "auth enable")
        return members

    def put(self, member: Member, key: str, times: int = 1) -> None:
        _log_in(member)
        for _ in range(times):
            member.put(key.encode(), b"value")

    def sh(self, member: Member, script: str) -> None:
        """Run a script on a member's host: $D is its data directory, and $N its name."""
        path = f"{Path(program('etcdutl')).parent}:{os.environ['PATH']}"
        variables = {"PATH": path, "D": str(member.directory), "N": member.name}
        done = subprocess.run(
            ["sh", "-ec", script], cwd=self.folder, env=variables, capture_output=True, text=True, check=False
        )
        if done.returncode:
            self._follow_advice(member, done.stderr)

    def etcdctl(self, member: Member, *lines: str) -> None:
        """Repeat each command until it succeeds: etcd refuses changes of the members for seconds after a start."""
        options = [f"--endpoints={member.address}", "--user=root:secret", "--dial-timeout=30s", "--command-timeout=60s"]
        for line in lines:
            command = [program("etcdctl"), *options, *line.split()]
            deadline = time.monotonic() + WAIT_SECONDS
            while subprocess.call(command, cwd=self.folder):
                assert time.monotonic() < deadline, line
                time.sleep(RETRY_SECONDS)

    def id_at(self, asked: Member, member: Member) -> str:
        """Return the id of `member` in the list of `asked`."""
        _log_in(asked)
        listed = asked.insist("Cluster.MemberList", pb.MemberListRequest()).members
        return next(f"{each.ID:x}" for each in listed if member.peer_url in each.peerURLs)

    def restore(self, member: Member, members: Sequence[Member], options: str = "") -> None:
        """Restore the file saved.db for one member."""
        self.sh(member, f"etcdutl snapshot restore saved.db {shlex.join(member.flags(members))} {options}")

    def stop(self, *members: Member) -> None:
        for member in members:
            member.stop()

    def start(self, *members: Member, joining: Sequence[Member] = ()) -> None:
        """Start members as a cluster of their own, or to join others. Wait until all serve."""

        def launch(member: Member) -> None:
            start = member.start_etcd if self._is_etcd else member.start_meteora
            start([*joining, *members], f"--initial-cluster-state={'existing' if joining else 'new'}")

        def all_serve() -> bool:
            for member in members:
                if not member.process.is_running:
                    self._follow_advice(member, member.failure().splitlines()[-1])
                    launch(member)
            return all("ready to serve client requests" in member.process.output for member in members)

        for member in members:
            launch(member)
        wait_until(all_serve, "all members serve", WAIT_SECONDS)

    def outcomes(self) -> dict[str, Outcome]:
        """Return the data of each running member."""
        return {member.name: _outcome(member) for member in self._members if member.process.is_running}

    def _follow_advice(self, member: Member, error: str) -> None:
        assert not self._is_etcd, f"the runbook fails on etcd: {error}"
        for pattern, step in ADVICE.items():
            if found := re.search(pattern, error):
                self.followed.add(pattern)
                step(self, member, *found.groups())
                return
        raise AssertionError(f"member {member.name} fails without known advice: {error}")


def _log_in(member: Member) -> bool:
    """Log in if the member refuses an anonymous read, and return whether it does."""
    member.metadata, needs_login = (), False

    def has_answered() -> bool:
        nonlocal needs_login
        try:
            member.call("KV.Range", ALL_KEYS)
        except grpc.RpcError as error:
            needs_login = "user name is empty" in error.details()
            return needs_login
        return True

    wait_until(has_answered, f"{member.name} answers", WAIT_SECONDS)
    if needs_login:
        member.metadata = (("token", member.insist("Auth.Authenticate", LOGIN).token),)
    return needs_login


def _outcome(member: Member) -> Outcome:
    needs_login = _log_in(member)
    pairs = {pair.key.decode(): (pair.value, pair.version) for pair in member.data()[1] if pair.key.decode() != NOISE}
    users = member.insist("Auth.UserList", pb.AuthUserListRequest()).users
    wait_until(lambda: not any(member.listed().values()), "all members vote", WAIT_SECONDS)
    return Outcome(needs_login, pairs, list(users), member.listed())


def _run(*arguments: str | Path) -> str:
    done = meteora(*map(str, arguments))
    assert done.returncode == 0, done.stderr
    return done.stdout


def _move_out(site: Site, member: Member, name: str) -> None:
    shutil.move(member.directory / name, mkdtemp(dir=site.folder))


def _recover(site: Site, member: Member) -> None:
    member.options.remove("--force-new-cluster")
    _run("recover", "--force-new-cluster", "--yes", "-d", member.directory)


def _salvage(site: Site, member: Member) -> None:
    printed = _run("etcd-snapshot", "--salvage", "-d", member.directory, site.folder / "salvaged.db")
    _move_out(site, member, ".")
    site.sh(member, next(line for line in printed.splitlines() if f"--name {member.name} " in line))


def _write_snapshot(site: Site, member: Member) -> None:
    """The error is that of cp, so this advice is in the manual and in the file member/METEORA."""
    assert "meteora etcd-snapshot" in (member.directory / "member/METEORA").read_text()
    _run("etcd-snapshot", "-d", member.directory, site.folder / "saved.db")


MOVE_OLD_STORE = r"to replace Meteora's, move (\S+) out"
MOVE_TRACE = r"For an empty cluster, move (\S+) out"
FINISH_RESET = r"To start without any data, move all contents of (\S+) out"
RECOVER = "meteora recover --force-new-cluster"
SALVAGE = "--salvage"
NO_DATABASE = "member/snap/db.*No such file"

ADVICE = {
    MOVE_OLD_STORE: _move_out,
    MOVE_TRACE: _move_out,
    FINISH_RESET: _move_out,
    SALVAGE: _salvage,
    RECOVER: _recover,
    NO_DATABASE: _write_snapshot,
}
"""The step for each pattern in an error, which gets the pattern's groups. The first match counts."""
