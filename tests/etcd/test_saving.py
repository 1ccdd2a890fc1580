"""A node sends snapshots in etcd's format: with and without a majority, to callers that leave, and on a full disk."""

import math
import os
from io import BytesIO

import grpc
import pytest

from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.reading import verify_snapshot
from meteora.offline.etcd.snapshot import Snapshot
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import MaintenanceStub
from meteora.storage import external_sort
from tests.etcd.conftest import Store
from tests.etcd.test_auth import DENIED, Caller
from tests.etcd.test_snapshots import PASSWORDS, add_users, root_of
from tests.polling import wait_until
from tests.server.served import config_of, served_cluster, served_node

pytestmark = pytest.mark.long


def saved(caller: Caller) -> BytesIO:
    return BytesIO(b"".join(part.blob for part in caller.ask("Snapshot")))


def keys_in(file: BytesIO) -> list[bytes]:
    verify_snapshot(file, lambda _: None)
    return [change.pair.key for change in Snapshot(Bolt(file)).changes()]


@pytest.fixture
def three(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 3, etcd_snapshots=True) as cluster:
        yield cluster


@pytest.fixture
def large(tmp_path, free_port, monkeypatch):
    """A node whose snapshot needs a scratch file, and many messages."""
    monkeypatch.setattr(external_sort, "RUN_BYTES", 1)
    with served_cluster(tmp_path, free_port, 1, etcd_snapshots=True) as cluster:
        store = Store(cluster.leader.channel)
        for number in range(30):
            store.put(b"%d" % number, bytes(1_200_000))
        store.compact(store.revision)
        yield cluster.leader


def scratch_files(node) -> list[str]:
    links = (os.path.realpath(each.path) for each in os.scandir("/proc/self/fd"))
    return [each for each in links if each.startswith(f"{node.config.data_directory}/#")]


def test_follower_sends_every_acknowledged_write(three):
    store, follower = Store(three.leader.channel), Caller(three.followers[0])
    for key in (b"%d" % number for number in range(10)):
        store.put(key)
        assert keys_in(saved(follower))[-1] == key


def test_snapshot_outlasts_an_election(tmp_path, free_port, caplog):
    with served_cluster(tmp_path, free_port, 2, etcd_snapshots=True, request_timeout_seconds=100) as cluster:
        left, (other,) = cluster.leader, cluster.followers
        other.end()
        wait_until(lambda: not left.node.leader_id, "the leader has stepped down")
        left.node.watches.leaderless_at = math.inf
        call = MaintenanceStub(left.channel).Snapshot(pb.SnapshotRequest())
        wait_until(lambda: left.node.load.reads_pending, "the call waits for a leader")
        with served_node(left.thread, other.config):
            assert keys_in(BytesIO(b"".join(part.blob for part in call))) == []
    assert "may lack writes" not in caplog.text


def test_without_a_majority_only_root_gets_a_snapshot(three, caplog):
    left = three.leader
    Store(left.channel).put(b"a")
    add_users(Caller(left))
    root, alice = root_of(left), Caller(left, "alice", PASSWORDS["alice"])
    for each in three.followers:
        each.end()
    assert keys_in(saved(root)) == [b"a"]
    assert "no leader: the snapshot may lack writes" in caplog.text
    for caller, expected in ((alice, DENIED[1]), (Caller(left), "user name is empty")):
        with pytest.raises(grpc.RpcError, match=expected):
            saved(caller)


def test_learner_sends_a_snapshot_without_any_voter(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 1) as cluster:
        voter = cluster.leader
        Store(voter.channel).put(b"a")
        settings = {"peer_raft_address": voter.config.raft_address, "learner": True, "etcd_snapshots": True}
        with served_node(voter.thread, config_of(tmp_path, free_port, 2, **settings)) as learner:
            wait_until(lambda: learner.node.opening.is_open, "the learner has caught up")
            voter.end()
            assert keys_in(saved(Caller(learner))) == [b"a"]


def test_remaining_bytes_are_exact(large):
    parts = list(Caller(large).ask("Snapshot"))
    remaining = sum(len(part.blob) for part in parts)
    for part in parts:
        remaining -= len(part.blob)
        assert part.remaining_bytes == remaining
    assert len(parts[-1].blob) == 32


def test_cancelled_call_frees_the_scratch_file(large):
    call = Caller(large).ask("Snapshot")
    next(call)
    assert scratch_files(large)
    call.cancel()
    wait_until(lambda: not large.node.scans.is_busy, "the scan has ended")
    assert scratch_files(large) == []
    assert len(keys_in(saved(Caller(large)))) == 30


def test_disk_keeps_its_reserve(tmp_path, free_port, monkeypatch):
    status = os.statvfs(tmp_path)
    # Within the margin of the reserve, and above the alarm.
    reserve_bytes = int(status.f_bavail * status.f_frsize / 1.12)
    with served_cluster(tmp_path, free_port, 1, etcd_snapshots=True, min_free_bytes=reserve_bytes) as cluster:
        store, anybody = Store(cluster.leader.channel), Caller(cluster.leader)
        store.put(b"a")
        store.compact(store.put(b"b").header.revision)
        assert keys_in(saved(anybody)) == [b"a", b"b"]
        monkeypatch.setattr(external_sort, "RUN_BYTES", 1)
        with pytest.raises(grpc.RpcError, match="too little free space to sort the keys: free disk space, or run"):
            saved(anybody)
        store.put(b"c")


def test_log_names_users_that_cannot_go_back(three, caplog):
    add_users(Caller(three.leader))
    saved(root_of(three.leader))
    assert "etcd can't check some passwords: set them again users=alice,root" in caplog.text
