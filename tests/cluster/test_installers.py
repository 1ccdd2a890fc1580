"""The steps by which installers and operators restore the data of `meteora etcd`, and check a member."""

import json
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path

import grpc
import pytest

from meteora.cli import run
from meteora.pb.etcd import rpc_pb2 as pb
from tests.cluster.swapping import WAIT_SECONDS, Member
from tests.etcd.real_etcd import program
from tests.polling import wait_until

INTACT = "established TCP streaming connection with remote peer"
REMOVED = "the member has been permanently removed from the cluster"
OTHER_CLUSTER = '"error":"cluster ID mismatch"'
FATAL = '"level":"fatal"'

Start = Callable[[Member, Sequence[Member]], None]
on_both = pytest.mark.parametrize("start", [Member.start_etcd, Member.start_meteora], ids=["etcd", "meteora"])


@pytest.fixture
def members(tmp_path: Path, free_port: Callable[[], int]) -> Iterator[list[Member]]:
    members = [Member(tmp_path, name, free_port) for name in "abc"]
    try:
        found(members)
        for key in (b"x", b"y", b"x"):
            members[0].put(key)
        yield members
    finally:
        kill(members)


def found(members: Sequence[Member]) -> None:
    for member in members:
        member.start_meteora(members)
    for member in members:
        member.wait_for_line("ready to serve client requests")


def kill(members: Sequence[Member]) -> None:
    for member in members:
        member.process.kill()


def etcdctl(member: Member, line: str) -> None:
    command = [program("etcdctl"), "--endpoints", member.address, "--dial-timeout=30s", "--command-timeout=60s"]
    subprocess.run([*command, *line.split()], check=True, capture_output=True)


def restore(members: Sequence[Member], snapshot: Path, start: Start) -> None:
    kill(members)
    for member in members:
        shutil.rmtree(member.directory)
        member.restore(snapshot, members)
        start(member, members)


def verdict(member: Member, members: Sequence[Member]) -> set[str]:
    """Start a member on trial, as Bitnami's image does, and return the words that its log has on its membership."""
    member.start_meteora(members)
    words = f"{INTACT}|{REMOVED}|{OTHER_CLUSTER}"
    wait_until(lambda: re.search(words, member.process.output), "the log has a verdict", WAIT_SECONDS)
    member.stop()
    assert all(json.loads(line) for line in member.process.output.splitlines())
    return set(re.findall(words, member.process.output))


@on_both
def test_last_member_restores_its_own_snapshot(members: list[Member], tmp_path: Path, start: Start) -> None:
    """As kubespray recovers from a lost majority."""
    left, *lost = members
    before = left.data()
    kill(lost)
    etcdctl(left, f"snapshot save {tmp_path}/etcd.db")
    restore([left], tmp_path / "etcd.db", start)
    assert left.data() == before


@on_both
def test_every_member_restores_one_snapshot(members: list[Member], tmp_path: Path, start: Start) -> None:
    """As Bitnami's image recovers from a disaster."""
    first, second, third = members
    before = first.data()
    for line in ("user add root:secret", "user grant-role root root", "auth enable"):
        etcdctl(first, line)
    etcdctl(second, f"--user=root:secret snapshot save {tmp_path}/etcd.db")
    restore(members, tmp_path / "etcd.db", start)
    login = third.insist("Auth.Authenticate", pb.AuthenticateRequest(name="root", password="secret"))
    third.metadata = (("token", login.token),)
    assert third.data() == before


def test_killed_majority_has_every_acknowledged_write(members: list[Member], tmp_path: Path) -> None:
    acknowledged: dict[bytes, int] = {}

    def write(member: Member) -> None:
        with suppress(grpc.RpcError):
            for key in (f"{member.name}{number}".encode() for number in count()):
                acknowledged[key] = member.call("KV.Put", pb.PutRequest(key=key)).header.revision

    with ThreadPoolExecutor(3) as writers:
        try:
            writers.map(write, members)
            wait_until(lambda: len(acknowledged) > 50, "some writes", WAIT_SECONDS)
        finally:
            kill(members)
    _, second, third = members
    assert run(["etcd-snapshot", "-d", str(second.directory), "-d", str(third.directory), f"{tmp_path}/etcd.db"]) == 0
    restore([third], tmp_path / "etcd.db", Member.start_etcd)
    assert acknowledged.items() <= {pair.key: pair.mod_revision for pair in third.data()[1]}.items()


def test_log_tells_whether_a_member_is_still_one(members: list[Member]) -> None:
    first, _, third = members
    member_id = third.insist("Maintenance.Status", pb.StatusRequest()).header.member_id
    third.stop()
    assert verdict(third, members) == {INTACT}
    first.insist("Cluster.MemberRemove", pb.MemberRemoveRequest(ID=member_id))
    # The member hears of its removal, then finds the mark of it, and then finds its state set aside.
    assert [verdict(third, members) for _ in range(3)] == [{REMOVED}] * 3


def test_log_tells_that_the_peers_are_another_cluster(members: list[Member]) -> None:
    *others, third = members
    kill(members)
    for member in others:
        shutil.rmtree(member.directory)
    found(others)
    assert verdict(third, members) == {OTHER_CLUSTER}


def test_log_calls_only_damage_fatal(members: list[Member]) -> None:
    """At that word, Bitnami's image deletes the data and adds the member again."""
    _, second, third = members
    third.stop()
    third.start_meteora(members, f"--listen-client-urls=http://{second.address}")
    assert FATAL not in third.failure()
    shutil.rmtree(third.store / "raft")
    third.start_meteora(members)
    (line,) = (each for each in third.failure().splitlines() if FATAL in each)
    assert "raft/, is gone" in json.loads(line)["fields"]["cause"]
