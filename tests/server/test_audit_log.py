"""The audit log of a node with auth: each way that a write can take, and what a line must never have."""

import json
import re
from base64 import b64encode
from dataclasses import replace

import grpc
import pytest

from meteora.client import Client, UndoConflict
from meteora.pb import common_pb2, kv_pb2, raft_pb2
from meteora.pb.etcd import election_pb2, lock_pb2
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.auth_pb2 import Permission
from meteora.pb.etcd.election_pb2_grpc import ElectionStub
from meteora.pb.etcd.lock_pb2_grpc import LockStub
from meteora.pb.etcd.rpc_pb2_grpc import AuthStub
from meteora.pb.raft_pb2_grpc import RaftServiceStub
from tests.etcd.test_auth import Caller
from tests.etcd.test_gateway import Http, b64
from tests.polling import wait_until
from tests.server.served import (
    CALL_SECONDS,
    ServedCluster,
    config_of,
    make_member_of_three,
    served_cluster,
    served_node,
)

SECRET = b"s3cr3t"
PASSWORD = "pa55w0rd"


class Audited:
    """A node, its users, and the new lines of its audit log."""

    def __init__(self, node):
        self.node = node
        self.anybody = anybody = Caller(node)
        for name in ("root", "alice"):
            anybody.ask("UserAdd", name=name, password=PASSWORD)
        anybody.ask("UserGrantRole", user="root", role="root")
        anybody.ask("RoleAdd", name="hers")
        anybody.ask("RoleGrantPermission", name="hers", perm=Permission(permType="READWRITE", key=b"a", range_end=b"b"))
        anybody.ask("UserGrantRole", user="alice", role="hers")
        anybody.ask("AuthEnable")
        self.root, self.alice = (Caller(node, name, PASSWORD) for name in ("root", "alice"))
        self.token = self.alice.metadata[0][1]
        self._seen = 0

    def as_alice(self, method, request):
        return method(request, timeout=CALL_SECONDS, metadata=(("authorization", self.token),))

    def lines(self, *names):
        """Return the lines since the last call, or only these fields of each. A marker shows that all are there."""
        marker = f"marker{self._seen}."
        self.root.ask("DeleteRange", key=marker.encode())
        wait_until(lambda: marker in self.node.config.audit_log.read_text(), "the marker is written")
        text = self.node.config.audit_log.read_text()
        for secret in (SECRET.decode(), b64encode(SECRET).decode(), PASSWORD, self.token):
            assert secret not in text
        *lines, _ = map(json.loads, text.splitlines())
        new, self._seen = lines[self._seen :], len(lines) + 1
        return [tuple(map(line.get, names)) for line in new] if names else new


@pytest.fixture(scope="module")
def audited(tmp_path_factory, free_port):
    folder = tmp_path_factory.mktemp("audited")
    with served_cluster(folder, free_port, 1, audit_log=folder / "audit.jsonl") as cluster:
        wait_until(lambda: cluster.nodes[0].node.revision, "there are revisions")
        yield Audited(cluster.nodes[0])


@pytest.fixture
def log(audited):
    audited.root.ask("DeleteRange", key=b"a", range_end=b"b")
    audited.lines()
    return audited


def put(key):
    return {"op": "put", "key": key}


def delete(key, **end):
    return {"op": "delete", "key": key, **end}


def test_put_has_time_caller_key_revision_and_outcome(log):
    revision = log.alice.ask("Put", key=b"a", value=SECRET).header.revision
    (line,) = log.lines()
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", line.pop("time"))
    assert re.fullmatch(r"127\.0\.0\.1:\d+", line.pop("address"))
    call = "etcdserverpb.KV/Put"
    assert line == {"node": 1, "user": "alice", "call": call, "keys": [put("a")], "revision": revision, "outcome": "ok"}


def test_reads_have_no_line(log):
    log.alice.ask("Range", key=b"a")
    log.alice.ask("Txn", success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))])
    log.alice.ask("Alarm")
    log.as_alice(log.node.kv.Get, kv_pb2.GetReq(key=b"a"))
    assert log.lines() == []


def test_range_delete_counts_its_keys(log):
    for key in (b"a1", b"a2"):
        log.alice.ask("Put", key=key)
    revision = log.alice.ask("DeleteRange", key=b"a", range_end=b"b", prev_kv=True).header.revision
    assert log.lines("keys", "deleted", "revision")[-1] == ([delete("a", end="b")], 2, revision)


def test_delete_of_nothing_names_no_revision(log):
    log.alice.ask("DeleteRange", key=b"a")
    log.as_alice(log.node.kv.Delete, kv_pb2.DeleteReq(key=b"a"))
    assert log.lines("keys", "revision", "outcome") == [([delete("a")], None, "ok")] * 2


def test_transaction_names_the_branch_that_it_took(log):
    first, second = (pb.RequestOp(request_put=pb.PutRequest(key=key, value=SECRET)) for key in (b"a1", b"a2"))
    compare = pb.Compare(key=b"a", target="VALUE", value=SECRET)
    log.alice.ask("Txn", compare=[compare], success=[first], failure=[second])
    assert log.lines("keys") == [([put("a2")],)]


def test_own_api_names_its_revisions(log):
    revision = log.as_alice(log.node.kv.Put, kv_pb2.PutReq(key=b"a", value=SECRET, tell_revision=True)).revision
    log.as_alice(log.node.kv.Delete, kv_pb2.DeleteReq(key=b"a"))
    expected = [("alice", [put("a")], revision), ("alice", [delete("a")], revision + 1)]
    assert log.lines("user", "keys", "revision") == expected


def batch():
    puts = (kv_pb2.PutReq(key=key, value=SECRET, tell_revision=True) for key in (b"a", b"z"))
    return kv_pb2.BatchReq(operations=[*({"put": each} for each in puts), {"get": {"key": b"a"}}])


def test_each_write_of_a_batch_has_its_own_outcome(log):
    revision = log.as_alice(log.node.kv.Batch, batch()).results[0].revision
    expected = [("alice", [put("a")], revision, "ok"), ("alice", [put("z")], None, "denied")]
    assert log.lines("user", "keys", "revision", "outcome") == expected


def test_batch_without_a_login_names_its_writes(log):
    with pytest.raises(grpc.RpcError):
        log.node.kv.Batch(batch(), timeout=CALL_SECONDS)
    assert log.lines("user", "keys", "outcome") == [("", [put("a"), put("z")], "denied")]


def test_refusals_name_caller_and_cause(log):
    log.alice.refusal("Put", key=b"z")
    log.anybody.refusal("Put", key=b"a")
    log.alice.refusal("Put", key=b"a", lease=1)
    log.alice.refusal("UserDelete", name="root")
    assert log.lines("user", "outcome", "error") == [
        ("alice", "denied", "PermissionDenied"),
        ("", "denied", "Unauthenticated"),
        ("alice", "refused", "LeaseNotFound"),
        ("alice", "denied", "PermissionDenied"),
    ]


def test_line_of_a_denied_call_is_cut(log):
    puts = [{"request_put": {"key": b"z%d" % number + b"." * 60_000}} for number in range(20)]
    log.anybody.refusal("Txn", success=puts)
    log.anybody.refusal("UserDelete", name="x" * 60_000)
    log.anybody.refusal("Put", key=b"z" * 256)
    keys = [put(f"z{number}".ljust(256, ".")) for number in range(8)]
    assert log.lines("keys", "request", "cut") == [
        (keys, None, True),
        (None, None, True),
        ([put("z" * 256)], None, None),
    ]


def test_flood_of_denied_calls_displaces_no_applied_one(tmp_path, free_port):
    denied = [{"request_put": {"key": b"%d" % number + b"\x01" * 1_000}} for number in range(8)]
    with served_cluster(tmp_path, free_port, 1, audit_log=tmp_path / "audit") as cluster:
        wait_until(lambda: cluster.nodes[0].node.revision, "there are revisions")
        log = Audited(cluster.nodes[0])
        for number in range(300):
            log.anybody.refusal("Txn", success=denied)
            log.alice.ask("Put", key=b"a%d" % number + b"." * 1_000)
    lines = [json.loads(line) for line in (tmp_path / "audit").read_text().splitlines()]
    omitted = sum(line.get("omitted", 0) for line in lines)
    assert [len(line["keys"][0]["key"]) > 1_000 for line in lines if line.get("user") == "alice"] == [True] * 300
    assert sum(line.get("outcome") == "denied" for line in lines) == 300 - omitted < 300


def test_call_that_is_cancelled_before_its_admission_counts_as_refused(tmp_path, free_port, loop_thread):
    config = config_of(tmp_path, free_port, 1, audit_log=tmp_path / "audit", request_timeout_seconds=60)
    # Without its peers, the node can't learn whether the caller is root.
    make_member_of_three(config, {node_id: f"127.0.0.1:{free_port()}" for node_id in (2, 3)}, b"key", b"")
    with served_node(loop_thread, config) as node:
        call = AuthStub(node.channel).UserDelete.future(pb.AuthUserDeleteRequest(name="x" * 3_000))
        wait_until(lambda: node.pressure.requests, "the call has begun")
        RaftServiceStub(node.channel).Status(common_pb2.Null(), timeout=CALL_SECONDS)  # It follows the whole message.
        call.cancel()
        wait_until(config.audit_log.read_text, "the line is written")
    line = json.loads(config.audit_log.read_text())
    assert (line["outcome"], line.get("cut"), line.get("request")) == ("refused", True, None)


def test_key_cannot_forge_a_line(log):
    texts = 'a"', "a\\", "a\n", "aü", "a\u2028\x1b"
    for key in (*map(str.encode, texts), b"a\xff"):
        log.alice.ask("Put", key=key)
    assert log.lines("keys") == [*(([put(text)],) for text in texts), ([{"op": "put", "key_base64": "Yf8="}],)]


def test_json_requests_have_lines(log):
    http = Http(log.node.config.kv_address)
    for path in ("/v3/kv/put", "/meteora.kv.KvService/Put"):
        headers = {"authorization": log.token, "content-type": "application/json"}
        http.post(path, {"key": b64("a"), "value": b64(SECRET.decode())}, **headers)
    lines = log.lines("user", "keys", "outcome", "address")
    assert [line[:3] for line in lines] == [("alice", [put("a")], "ok")] * 2
    assert all(line[3].startswith("127.0.0.1:") for line in lines)


def test_leases_locks_and_elections_have_lines(log):
    lease = log.alice.ask("LeaseGrant", TTL=600).ID
    locks, elections = LockStub(log.node.channel), ElectionStub(log.node.channel)
    key = log.as_alice(locks.Lock, lock_pb2.LockRequest(name=b"a1", lease=lease)).key.decode()
    log.as_alice(locks.Unlock, lock_pb2.UnlockRequest(key=key.encode()))
    log.as_alice(elections.Campaign, election_pb2.CampaignRequest(name=b"a2", lease=lease, value=SECRET))
    log.alice.ask("LeaseRevoke", ID=lease)
    granted, locked, unlocked, elected, revoked = log.lines()
    assert granted["response"] == {"TTL": 600, **revoked["request"]} == {"TTL": 600, "ID": f"{lease:x}"}
    assert (locked["keys"], unlocked["keys"]) == ([put(key)], [delete(key)])
    assert (revoked["deleted"], revoked["revision"]) == (1, elected["revision"] + 1)


def test_undo_with_a_conflict_is_refused(log):
    with Client(log.node.config.kv_address, username="alice", password=PASSWORD) as client:
        revision = client.undo(client.plan_undo(client.put("a", SECRET)))
        plan = client.plan_undo(revision)
        client.put("a", SECRET)
        with pytest.raises(UndoConflict):
            client.undo(plan)
    lines = log.lines("call", "keys", "outcome")
    assert [line[1:] for line in lines if line[0].endswith("/Undo")] == [([delete("a")], "ok"), (None, "refused")]


def test_proclaim_of_no_leader_is_refused(log):
    request = election_pb2.ProclaimRequest(leader={"name": b"a", "key": b"a/1", "rev": 1}, value=SECRET)
    with pytest.raises(grpc.RpcError):
        log.as_alice(ElectionStub(log.node.channel).Proclaim, request)
    assert log.lines("outcome") == [("refused",)]


def test_user_that_ends_its_own_login_is_named(log):
    log.root.ask("UserAdd", name="bob", password=PASSWORD)
    log.root.ask("UserGrantRole", user="bob", role="root")
    Caller(log.node, "bob", PASSWORD).ask("UserChangePassword", name="bob", password=SECRET.decode())
    assert log.lines("user", "request") == [
        ("root", {"name": "bob"}),
        ("root", {"user": "bob", "role": "root"}),
        ("", {"name": "bob"}),
        ("bob", {"name": "bob"}),
    ]


def test_failed_login_names_only_a_user_that_exists(log):
    log.anybody.refusal("Authenticate", name="root", password=SECRET.decode())
    log.anybody.refusal("Authenticate", name=PASSWORD)
    assert log.lines("request", "error") == [({"name": "root"}, "LoginFailed"), (None, "LoginFailed")]


def test_streams_of_all_data_have_lines(log):
    list(log.root.ask("Snapshot"))
    with Client(log.node.config.kv_address, username="root", password=PASSWORD) as client:
        list(client.export("a"))
    lines = log.lines("user", "call", "request", "outcome")
    assert ("root", "etcdserverpb.Maintenance/Snapshot", None, "ok") in lines
    assert ("root", "meteora.maintenance.MaintenanceService/Export", {"prefix": "a"}, "ok") in lines


def test_forwarded_calls_name_the_caller_where_they_arrive(tmp_path, free_port, loop_thread):
    first, second = (config_of(tmp_path, free_port, each, audit_log=tmp_path / f"{each}.jsonl") for each in (1, 2))
    second = replace(second, peer_raft_address=first.raft_address)
    with served_node(loop_thread, first) as one, served_node(loop_thread, second) as two:
        cluster = ServedCluster([one, two])
        wait_until(cluster.is_whole, "both are voters")
        leader, (follower,) = cluster.leader, cluster.followers
        follower.put(b"key", b"")
        follower.change(raft_pb2.RemoveNode, 9)

    def lines(node):
        found = map(json.loads, node.config.audit_log.read_text().splitlines())
        return [(each["call"].partition("/")[2], each.get("forwarded")) for each in found if "Join" not in each["call"]]

    assert lines(follower) == [("Put", None), ("ChangeConfig", None)]
    assert lines(leader) == [("ChangeConfig", True)]
