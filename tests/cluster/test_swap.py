"""`meteora etcd` on the directories of a real etcd."""

import asyncio
import io
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPSConnection
from itertools import count
from pathlib import Path
from random import Random

import grpc
import pytest

from meteora.client import AsyncClient, Client
from meteora.errors import RequestError
from meteora.migrate.etcd_members import _save, fetch_members
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, WatchStub
from tests.certificates import Authority
from tests.cluster.earlier_release import RELEASE_0_5_0, unpacked
from tests.cluster.processes import CHANNEL_OPTIONS, meteora
from tests.cluster.swapping import ALL_KEYS, CALL_SECONDS, WAIT_SECONDS, Make, Member
from tests.etcd.real_etcd import etcdutl
from tests.polling import wait_until
from tests.tokens import expire_before_next_stream


def run_etcd(members: Sequence[Member], *options: str) -> None:
    for member in members:
        member.start_etcd(members, *options)
    members[0].put(b"long", b"x" * 3000)
    members[0].put(b"a")
    for member in members:
        member.data()


def stop(members: Sequence[Member]) -> None:
    for member in members:
        member.stop()


def swap(members: Sequence[Member]) -> None:
    for member in members:
        member.start_meteora()


def test_check_logs_in_again_for_a_snapshot(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    members = (a,) = make("a")
    run_etcd(members, "--bcrypt-cost=4")
    a.call("Auth.UserAdd", pb.AuthUserAddRequest(name="root", password="secret"))
    a.call("Auth.UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    a.call("Auth.AuthEnable", pb.AuthEnableRequest())
    expire_before_next_stream(monkeypatch, "meteora.migrate.etcd_members")

    async def fetch():
        async with AsyncClient(a.address, username="root", password="secret", timeout_seconds=60) as client:
            return await fetch_members(client, io.BytesIO)

    ((_, file),) = asyncio.run(fetch()).snapshots
    assert file.tell()


def test_check_says_that_a_snapshot_needs_root(make: Make) -> None:
    members = (a,) = make("a")
    run_etcd(members, "--bcrypt-cost=4")
    for name in ("root", "reader"):
        a.call("Auth.UserAdd", pb.AuthUserAddRequest(name=name, password="secret"))
    a.call("Auth.UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    a.call("Auth.AuthEnable", pb.AuthEnableRequest())

    async def fetch():
        async with AsyncClient(a.address, username="reader", password="secret", timeout_seconds=60) as client:
            await _save(client._calls, io.BytesIO())

    with pytest.raises(RequestError, match=r"permission denied.*needs the role root"):
        asyncio.run(fetch())


def obstacles_of(endpoints: str, *arguments: str) -> str:
    """Return the obstacles that `meteora check-etcd` finds."""
    checked = meteora("check-etcd", "-a", endpoints, *arguments)
    obstacles = "\n".join(line for line in checked.stdout.splitlines() if line.startswith("obstacle: "))
    assert checked.returncode == bool(obstacles), checked
    return obstacles


def test_three_members_keep_keys_revisions_and_names(make: Make) -> None:
    members = a, b, _ = make("abc")
    run_etcd(members)
    a.call("Lease.LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=600))
    a.put(b"leased", lease=7)
    a.call("KV.DeleteRange", pb.DeleteRangeRequest(key=b"a"))
    # etcd 3.4 stores no index with this one.
    a.call("Lease.LeaseGrant", pb.LeaseGrantRequest(ID=8, TTL=600))
    before = [member.data() for member in members]
    stop(members)
    (a.directory / "member_id").write_text("of an installer")
    files = a.files("member")
    swap(members)
    assert [member.data() for member in members] == before
    assert b.put(b"next") == before[0][0] + 1
    assert {each.ID for each in b.call("Lease.LeaseLeases", pb.LeaseLeasesRequest()).leases} == {7, 8}
    wait_until(lambda: a.listed() == dict.fromkeys("abc", False), "all vote", WAIT_SECONDS)
    assert a.files(f"member/{next(a.directory.glob('member/etcd-*')).name}/member") == files
    assert (a.directory / "member_id").read_text() == "of an installer"
    stop(members)
    swap(members)
    assert a.data()[0] == before[0][0] + 1


def test_watch_goes_on_from_the_last_revision(make: Make) -> None:
    (a,) = make("a")
    run_etcd([a])
    operations = [
        pb.RequestOp(request_put=pb.PutRequest(key=b"long", value=b"y" * 3000)),
        pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"a")),
    ]
    last = a.call("KV.Txn", pb.TxnRequest(success=operations)).header.revision

    def watch(start: int) -> pb.WatchResponse:
        create = pb.WatchCreateRequest(key=b"\x00", range_end=b"\x00", start_revision=start)
        with grpc.insecure_channel(a.address, CHANNEL_OPTIONS) as channel:
            responses = WatchStub(channel).Watch(iter([pb.WatchRequest(create_request=create)]), timeout=WAIT_SECONDS)
            return next(each for each in responses if each.events or each.canceled)

    events = watch(last).events
    a.stop()
    a.start_meteora()
    a.data()
    assert watch(last).events == events
    assert watch(last - 1).compact_revision == last
    a.put(b"next")
    assert [event.kv.key for event in watch(last + 1).events] == [b"next"]


def test_late_member_joins_with_auth_enabled(make: Make) -> None:
    members = a, b, c = make("abc")
    run_etcd(members, "--bcrypt-cost=4")
    a.call("Auth.UserAdd", pb.AuthUserAddRequest(name="root", password="secret"))
    a.call("Auth.UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    c.stop()
    a.insist("Auth.AuthEnable", pb.AuthEnableRequest())

    def log_in(member: Member) -> None:
        token = member.insist("Auth.Authenticate", pb.AuthenticateRequest(name="root", password="secret")).token
        member.metadata = (("token", token),)

    b.insist("Auth.Authenticate", pb.AuthenticateRequest(name="root", password="secret"))
    stop([a, b])
    swap([a, b])
    log_in(a)
    a.put(b"after")
    assert a.listed() == dict.fromkeys("abc", False)
    c.start_meteora((), "--initial-advertise-peer-urls=http://127.0.0.1:1")
    c.wait_for_line("ready to serve client requests")
    with pytest.raises(grpc.RpcError):
        c.call("KV.Range", ALL_KEYS)
    log_in(c)
    assert c.data() == a.data()


def test_members_swap_in_turn_while_etcd_writes(make: Make) -> None:
    members = a, b, c = make("abc")
    run_etcd(members)
    a.stop()
    a.start_meteora()
    a.wait_for_line("found etcd's data")
    a.wait_for_line("etcd runs on member")
    b.put(b"without a")
    before = b.data()
    with pytest.raises(grpc.RpcError):
        a.call("KV.Range", pb.RangeRequest(key=b"a", serializable=True))
    b.stop()
    b.start_meteora()
    assert a.data() == before
    c.stop()
    c.start_meteora()
    assert c.data() == before


def test_learners_and_promotions_stay(make: Make) -> None:
    members = a, b, c = make("abc")
    run_etcd([a], "--snapshot-count=5")
    for size, member in enumerate((b, c), 2):
        added = a.insist("Cluster.MemberAdd", pb.MemberAddRequest(peerURLs=[member.peer_url], isLearner=True))
        member.start_etcd(members[:size], "--initial-cluster-state=existing")
        member.insist("KV.Range", pb.RangeRequest(key=b"a", serializable=True))
        if member is b:
            a.insist("Cluster.MemberPromote", pb.MemberPromoteRequest(ID=added.member.ID))
    before = b.data()
    stop([c, b, a])
    swap(members)
    assert c.data() == before
    wait_until(lambda: a.listed() == {"a": False, "b": False, "c": True}, "only c is a learner", WAIT_SECONDS)


def test_killed_etcd_is_refused_until_the_cure(make: Make) -> None:
    members = a, _, _ = make("abc")
    run_etcd(members, "--backend-batch-interval=1h")
    acknowledged: list[bytes] = []

    def write() -> None:
        with grpc.insecure_channel(a.address, CHANNEL_OPTIONS) as channel, suppress(grpc.RpcError):
            for key in map(b"k%d".__mod__, count()):
                KVStub(channel).Put(pb.PutRequest(key=key), timeout=CALL_SECONDS)
                acknowledged.append(key)

    with ThreadPoolExecutor() as threads:
        threads.submit(write)
        try:
            wait_until(lambda: len(acknowledged) > 20, "writes", WAIT_SECONDS)
        finally:
            for member in members:
                member.process.kill()
    files = [member.files() for member in members]
    swap(members)
    assert all("stop etcd with SIGTERM" in member.failure() for member in members)
    assert [member.files() for member in members] == files
    run_etcd(members)
    stop(members)
    swap(members)
    assert {each.key for each in a.data()[1]} >= set(acknowledged)


@pytest.mark.parametrize("line", ["found etcd's data", "converting", "converted", "created a cluster", "set aside"])
def test_kills_lose_nothing(make: Make, line: str) -> None:
    members = make("abc")
    run_etcd(members)
    before = members[0].data()
    stop(members)
    swap(members)
    wait_until(lambda: any(line in member.process.output for member in members), line, WAIT_SECONDS)
    for member in Random(line).sample(members, 3):
        member.process.kill()
    swap(members)
    assert [member.data() for member in members] == [before] * 3


def test_source_serves_only_once_a_majority_has_the_data(make: Make) -> None:
    members = a, b, c = make("abc")
    run_etcd(members)
    b.stop()
    a.insist("Lease.LeaseGrant", pb.LeaseGrantRequest(TTL=600))
    a.put(b"without b")
    stop([a, c])
    # b fails after it has joined, and before it has copied anything.
    (obstacle := b.directory / "member" / "METEORA.new").mkdir()
    swap([a, b])
    b.failure()
    a.wait_for_line("waiting for a quorum to copy")
    with pytest.raises(grpc.RpcError):
        a.call("KV.Range", pb.RangeRequest(key=b"a", serializable=True))
    obstacle.rmdir()
    restarted_at = time.monotonic()
    b.start_meteora()
    lease = a.insist("Lease.LeaseLeases", pb.LeaseLeasesRequest()).leases[0].ID
    remaining = a.insist("Lease.LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease)).TTL
    assert remaining >= 598 - (time.monotonic() - restarted_at)
    assert b.data() == a.data()


def test_waiting_member_bars_etcd_until_it_is_stopped(make: Make) -> None:
    members = a, _, _ = make("abc")
    run_etcd(members)
    stop(members)
    files = a.files()
    a.start_meteora()
    a.wait_for_line("found etcd's data")
    a.stop()
    assert a.files() == files
    a.start_meteora()
    a.wait_for_line("found etcd's data")
    a.process.stop(signal.SIGKILL)
    a.start_etcd()
    a.failure()


def test_running_etcd_is_left_alone(make: Make) -> None:
    a, other = make("ab")
    run_etcd([a])
    other.directory = a.directory
    other.start_meteora()
    assert "etcd is still running" in other.failure()
    assert [each.name for each in a.directory.iterdir()] == ["member"]
    assert not a.store.exists()


@pytest.mark.parametrize("is_meteoras", [False, True])
def test_snapshot_that_was_restored_on_every_member(make: Make, tmp_path: Path, is_meteoras: bool) -> None:
    old, *members = make("xabc")
    run_etcd([old])
    if is_meteoras:
        old.stop()
        old.start_meteora()
        old.put(b"later")
    before = old.data()
    old.save_snapshot(tmp_path / "etcd.db")
    old.stop()
    for member in members:
        member.restore(tmp_path / "etcd.db", members)
    swap(members)
    assert [member.data() for member in members] == [before] * 3
    assert members[0].listed().keys() == set("abc")


def test_member_that_missed_the_restore_is_refused(make: Make, tmp_path: Path) -> None:
    members = a, b = make("ab")
    run_etcd(members)
    a.save_snapshot(tmp_path / "etcd.db")
    a.put(b"after the snapshot")
    stop(members)
    shutil.rmtree(b.directory)
    b.restore(tmp_path / "etcd.db", members)
    swap(members)
    assert all("member b was restored from a snapshot, and member a was not" in each.failure() for each in members)


def test_log_in_another_directory(make: Make) -> None:
    (a,) = make("a")
    option = f"--wal-dir={a.directory / 'elsewhere'}"
    run_etcd([a], option)
    before = a.data()
    a.stop()
    files = a.files()
    a.start_meteora()
    assert "--wal-dir" in a.failure()
    assert a.files() == files
    a.start_meteora((), option)
    assert a.data() == before
    a.stop()
    a.start_etcd((), option)
    a.failure()


@pytest.mark.parametrize("was_etcd", [False, True])
def test_returning_etcd_serves_nothing(make: Make, was_etcd: bool) -> None:
    (a,) = make("a")
    if was_etcd:
        run_etcd([a])
        a.stop()
    a.start_meteora()
    a.put(b"precious")
    before = a.data()
    a.stop()
    a.start_etcd()
    a.failure()
    a.start_meteora()
    assert a.data() == before


def test_deleting_member_resets_and_converts_nothing_again(make: Make) -> None:
    (a,) = make("a")
    run_etcd([a])
    a.stop()
    a.start_meteora()
    a.data()
    a.stop()
    shutil.rmtree(a.directory / "member")
    a.start_meteora()
    assert a.data() == (1, [])


def test_restore_that_was_copied_into_our_member_is_set_aside(make: Make, tmp_path: Path) -> None:
    (a,) = make("a")
    a.start_meteora()
    a.put(b"a")
    before = a.data()
    a.save_snapshot(tmp_path / "etcd.db")
    a.stop()
    old = a.directory.rename(tmp_path / "old")
    a.restore(tmp_path / "etcd.db", [a])
    shutil.copytree(old / "member", a.directory / "member", dirs_exist_ok=True)
    a.start_meteora()
    assert "move member/store out" in a.failure()
    shutil.rmtree(a.store)
    for _ in range(2):
        a.start_meteora()
        assert a.data() == before
        a.stop()


def test_node_converts_after_it_has_tried_to_join(make: Make, tmp_path: Path) -> None:
    old, *members = make("xab")
    run_etcd([old])
    before = old.data()
    old.save_snapshot(tmp_path / "etcd.db")
    old.stop()

    def restore_and_start(member: Member) -> None:
        shutil.rmtree(member.directory, ignore_errors=True)
        member.restore(tmp_path / "etcd.db", members)
        member.start_meteora()

    for member in members:
        restore_and_start(member)
    assert [member.data() for member in members] == [before] * 2
    other, source = sorted(members, key=lambda member: "created a cluster" in member.process.output)
    source.stop()
    restore_and_start(source)
    source.wait_for_line("asking to join")
    other.stop()
    restore_and_start(other)
    assert source.data() == before


def test_move_by_a_restore_on_one_member(make: Make, tmp_path: Path) -> None:
    members = a, b = make("ab")
    run_etcd(members)
    _, keys = a.data()
    a.save_snapshot(tmp_path / "etcd.db")
    stop(members)
    for member in members:
        (member.directory / "member").rename(member.directory / ".member")
    command = [sys.executable, "-m", "meteora", "restore", tmp_path / "etcd.db", "-d", a.directory]
    subprocess.run(command, check=True, capture_output=True)
    for member in members:
        member.start_meteora(members)
    assert b.data()[1] == keys


def test_printed_commands_lead_back_to_a_new_etcd(make: Make, tmp_path: Path) -> None:
    members = a, b, _ = make("abc")
    a.options.append(f"--wal-dir={a.directory / 'the log'}")
    run_etcd(members)
    old_id = a.call("KV.Range", ALL_KEYS).header.cluster_id
    stop(members)
    swap([a, b])
    a.put(b"after")
    before = b.data()
    stop([a, b])
    printed = meteora("etcd-snapshot", f"-d{a.directory}", f"-d{b.directory}", str(tmp_path / "etcd.db")).stdout
    for member in (a, b):
        shutil.rmtree(member.directory)
        (command,) = (line for line in printed.splitlines() if f"--name {member.name} " in line)
        etcdutl(*shlex.split(command)[1:])
        # With this flag, an etcd that finds no log does not start.
        member.start_etcd(members, "--initial-cluster-state=existing")
    assert a.data() == b.data() == before
    assert a.call("KV.Range", ALL_KEYS).header.cluster_id != old_id


def test_missed_restore_with_equal_data_swaps(make: Make, tmp_path: Path) -> None:
    members = a, b = make("ab")
    run_etcd(members)
    before = a.data()
    a.save_snapshot(tmp_path / "etcd.db")
    stop(members)
    shutil.rmtree(b.directory)
    b.restore(tmp_path / "etcd.db", members)
    swap(members)
    assert b.data() == before


def test_damaged_member_that_is_ahead_is_outvoted(make: Make) -> None:
    members = a, b, c = make("abc")
    run_etcd(members)
    a.stop()
    c.put(b"without a")
    before = b.data()
    stop([b, c])
    c.damage(b"x" * 3000, b"y" * 3000)
    swap([a, c])
    a.wait_for_line("no version has a quorum: start Meteora on member b")
    b.start_meteora()
    assert a.data() == before
    assert "move member/ to .member" in c.failure()
    (c.directory / "member").rename(c.directory / ".member")
    c.start_meteora(members)
    assert c.data() == before


OBSTACLES = {
    "has 66000 bytes": lambda a: a.put(b"k" * 66_000),
    "has a value of": lambda a: a.put(b"k", bytes(33 << 20)),
    "could not log in": lambda a: a.call("Auth.UserAdd", pb.AuthUserAddRequest(name="u" * 129, password="secret")),
    "CORRUPT alarm": lambda a: a.call("Maintenance.Alarm", pb.AlarmRequest(action="ACTIVATE", alarm="CORRUPT")),
}


@pytest.mark.parametrize("words", OBSTACLES)
def test_obstacle_in_the_data_shows_while_etcd_runs(make: Make, tmp_path: Path, words: str) -> None:
    members = a, _ = make("ab")
    run_etcd(members, "--max-request-bytes=40000000")
    OBSTACLES[words](a)
    assert words in obstacles_of(a.address)
    a.save_snapshot(tmp_path / "etcd.db")
    verified = meteora("backup", "--verify", str(tmp_path / "etcd.db"))
    assert (verified.returncode, words in verified.stderr) == (1, True)
    a.stop()
    files = a.files()
    a.start_meteora()
    assert words in a.failure()
    assert a.files() == files


def test_no_cluster_is_founded_beside_etcds_log(make: Make, tmp_path: Path) -> None:
    (a,) = make("a")
    a.options.append(f"--wal-dir={a.directory / 'log'}")
    run_etcd([a])
    a.stop()
    files = a.files()
    a.start_meteora((), f"--data-dir={tmp_path / 'unmounted'}")
    assert "will not bootstrap an empty cluster" in a.failure()
    assert (a.files(), (tmp_path / "unmounted").exists()) == (files, False)


def test_no_cluster_is_founded_within_etcds_directory(make: Make) -> None:
    (a,) = make("a")
    run_etcd([a])
    a.stop()
    a.start_meteora((), f"--data-dir={a.directory / 'default.etcd'}")
    assert "will not bootstrap an empty cluster" in a.failure()


def test_volume_from_before_the_swap_is_an_old_copy(make: Make, tmp_path: Path) -> None:
    members = a, _, c = make("abc")
    run_etcd(members)
    stop(members)
    shutil.copytree(c.directory, tmp_path / "before")
    swap(members)
    for member in members:
        member.wait_for_line("ready to serve client requests")
    wait_until(lambda: a.listed() == dict.fromkeys("abc", False), "all vote", WAIT_SECONDS)
    old_id = c.call("KV.Range", ALL_KEYS).header.member_id
    c.stop()
    a.put(b"after")
    shutil.rmtree(c.directory)
    (tmp_path / "before").rename(c.directory)
    c.start_meteora()
    assert "is an old copy" in c.failure()
    c.start_meteora(members, METEORA_AUTO_REPLACE="true")
    assert c.data() == a.data()
    assert c.call("KV.Range", ALL_KEYS).header.member_id != old_id
    wait_until(lambda: a.listed() == dict.fromkeys("abc", False), "all vote", WAIT_SECONDS)


def test_old_volume_of_a_lone_member_founds_nothing(make: Make, tmp_path: Path) -> None:
    members = a, b = make("ab")
    run_etcd([a])
    a.stop()
    shutil.copytree(a.directory, tmp_path / "before")
    a.start_meteora()
    a.insist("Cluster.MemberAdd", pb.MemberAddRequest(peerURLs=[b.peer_url]))
    b.start_meteora(members, "--initial-cluster-state=existing")
    b.data()
    a.stop()
    shutil.rmtree(a.directory)
    (tmp_path / "before").rename(a.directory)
    a.start_meteora(members)
    assert "was not created from this data" in a.failure()


def test_source_waits_for_a_witness_of_its_last_writes(make: Make) -> None:
    members = a, b, c = make("abc")
    run_etcd(members)
    a.stop()
    b.put(b"without a", b"right" * 100)
    c.data()
    stop([b, c])
    b.damage(b"right" * 100, b"wrong" * 100)
    swap([a, b])
    b.wait_for_line("is about to convert")
    c.start_meteora()
    assert "no version has a quorum" in b.failure()


def test_stale_peer_url_shows_while_etcd_serves(make: Make, free_port: Callable[[], int]) -> None:
    members = a, b, moved = make("abc")
    run_etcd(members)
    moved.stop()
    words = f"member c is running, but unreachable at its peer URL {moved.peer_url.removeprefix('http://')}"
    moved.peer_url = f"http://127.0.0.1:{free_port()}"
    moved.start_etcd(members)
    moved.data()
    assert words in obstacles_of(a.address)
    for first in (a, moved):
        first.stop()
        first.start_meteora()
        assert words in first.failure()
        first.start_etcd(members)
        b.put(b"etcd serves")


def test_check_reports_a_sound_cluster_and_changes_nothing(make: Make) -> None:
    members = a, _, c = make("abc")
    run_etcd(members, "--bcrypt-cost=4")
    c.stop()
    before = a.data()
    a.call("Auth.UserAdd", pb.AuthUserAddRequest(name="root", password="secret"))
    a.call("Auth.UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    a.call("Auth.AuthEnable", pb.AuthEnableRequest())
    names = a.files().keys()
    checked = meteora(
        "check-etcd", "-a", a.address, "--user=root", "--", "etcd", *a.flags(members), METEORA_PASSWORD="secret"
    )
    assert checked.returncode == 0, checked
    facts = (
        "member b: etcd 3.",
        "member b: hash",
        "alarms: none",
        "space: ",
        "downtime: ",
        "not seen: the data of member c",
    )
    assert [each for each in facts if each not in checked.stdout] == []
    a.metadata = (("token", a.call("Auth.Authenticate", pb.AuthenticateRequest(name="root", password="secret")).token),)
    assert (a.data(), a.files().keys()) == (before, names)


def test_commands_at_a_learner_ask_for_a_voter(make: Make) -> None:
    members = a, b = make("ab")
    run_etcd([a])
    a.insist("Cluster.MemberAdd", pb.MemberAddRequest(peerURLs=[b.peer_url], isLearner=True))
    b.start_etcd(members, "--initial-cluster-state=existing")
    b.insist("KV.Range", pb.RangeRequest(key=b"a", serializable=True))
    for command in (["get", "a"], ["put", "a", "1"], ["check-etcd"]):
        assert "the address of a voter" in meteora(*command, "-a", b.address).stderr


def test_check_names_a_damaged_member(make: Make) -> None:
    members = a, _, c = make("abc")
    run_etcd(members)
    c.stop()
    c.damage(b"x" * 3000, b"y" * 3000)
    c.start_etcd(members)
    c.data()
    assert "member c has different keys" in obstacles_of(a.address)


def test_check_names_wrong_flags_files_and_endpoints(make: Make, tmp_path: Path) -> None:
    a, other = make("ab")
    run_etcd([a])
    run_etcd([other])
    (empty := tmp_path / "empty").mkdir()
    for flags, words in {
        "--force-new-cluster": "--force-new-cluster is not supported",
        f"--wal-dir={empty}": "is missing or corrupt",
        f"--data-dir={empty}": "has no etcd data",
        f"--data-dir={a.directory / 'member'}": "will not bootstrap an empty cluster",
        f"--listen-client-urls=https://{a.address} --cert-file={empty}/c.pem --key-file={empty}/c.key": "c.pem",
    }.items():
        assert words in obstacles_of(a.address, "--", *a.flags([a]), *flags.split())
    assert "different clusters" in obstacles_of(f"{a.address},{other.address}")
    other.stop()
    other.start_meteora()
    other.data()
    shutil.copy(other.store / "identity", a.directory)
    found = obstacles_of(f"{a.address},{other.address}", "--", *a.flags([a]))
    assert f"{other.address} is a Meteora node" in found
    assert "has both Meteora's data and etcd's" in found


def test_waiting_node_is_alive_and_takes_no_calls(make: Make, tmp_path: Path, free_port: Callable[[], int]) -> None:
    members = a, b = make("ab")
    run_etcd(members)
    stop(members)
    authority, metrics = Authority(tmp_path / "certificates"), f"127.0.0.1:{free_port()}"
    pair, context = authority.issue("node"), ssl.create_default_context(cafile=authority.ca)
    context.set_alpn_protocols(["h2", "http/1.1"])
    a.start_meteora(
        (), f"--listen-metrics-urls=https://{metrics}", f"--cert-file={pair.cert}", f"--key-file={pair.key}"
    )
    a.wait_for_line("found etcd's data")

    def status_of(connection: HTTPConnection, path: str) -> int:
        with closing(connection):
            connection.request("GET", path)
            if isinstance(connection, HTTPSConnection):
                assert connection.sock.selected_alpn_protocol() == "http/1.1"
            return connection.getresponse().status

    expected = {"/livez": 200, "/health?serializable=true": 200, "/readyz": 503, "/health": 503}
    for connection in (HTTPConnection(a.address), HTTPSConnection(metrics, context=context)):
        assert {path: status_of(connection, path) for path in expected} == expected
    with pytest.raises(grpc.RpcError, match="failed to connect"):
        a.call("KV.Range", ALL_KEYS)
    b.start_meteora()
    assert a.data() == b.data()
    assert status_of(HTTPConnection(a.address), "/version") == 200


def voters_at(member: Member) -> int:
    with Client(member.address, timeout_seconds=WAIT_SECONDS) as client:
        return sum(each.is_voter for each in client.status().members)


def test_absent_voters_count_until_they_join_or_are_removed(make: Make) -> None:
    members = a, b, c, d, _ = make("abcde")
    run_etcd(members)
    stop(members[::-1])
    swap([a, b, c])
    a.put(b"after")
    assert voters_at(a) == 5
    d.start_meteora()
    d.wait_for_line("ready to serve client requests")
    c.stop()
    (gone,) = (each for each in a.insist("Cluster.MemberList", pb.MemberListRequest()).members if not each.clientURLs)
    a.put(b"with the vote of d")
    a.insist("Cluster.MemberRemove", pb.MemberRemoveRequest(ID=gone.ID))
    assert a.data() == d.data()
    assert voters_at(a) == 4


def test_cluster_that_0_5_0_has_swapped_stays_as_it_is(make: Make, tmp_path: Path) -> None:
    sources = unpacked(tmp_path / "release", RELEASE_0_5_0)
    members = a, b, c = make("abc")
    run_etcd(members)
    stop([c, b, a])
    for member in (a, b):
        member.start_meteora(PYTHONPATH=str(sources))
    a.put(b"after")
    before = b.data()
    stop([a, b])
    assert '"format_version": 1' in (a.directory / "swap").read_text()
    swap([a, b])
    assert (a.data(), voters_at(a)) == (before, 2)
    c.start_meteora()
    assert c.data() == before
