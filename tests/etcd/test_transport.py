"""Common properties of all etcd services. X: transport."""

import queue
import socket
from contextlib import ExitStack

import grpc
import pytest
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.election_pb2 import LeaderRequest
from meteora.pb.etcd.election_pb2_grpc import ElectionStub
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, LeaseStub, MaintenanceStub
from tests.etcd.conftest import STREAM_SECONDS, Store, Watcher
from tests.etcd.test_kv import refusal
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, served_cluster

SETTINGS, PING, ACK = 4, 6, 1
"""Types of HTTP/2 frames, and a flag."""

NEEDS_LEADER = (("hasleader", "true"),)
NO_LEADER = ("UNAVAILABLE", "etcdserver: no leader")


def frame(kind, payload=b"", flags=0, length=None):
    """An HTTP/2 frame of no stream, or the beginning of a longer one."""
    return (len(payload) if length is None else length).to_bytes(3) + bytes([kind, flags]) + bytes(4) + payload


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("/etcdserverpb.KV/Other", "unknown method Other for service etcdserverpb.KV"),
        ("/etcdserverpb.Other/Range", "unknown service etcdserverpb.Other"),
    ],
)
@pytest.mark.parametrize("kind", ["unary_unary", "stream_stream"])
def test_unknown_method_is_refused_by_name(cluster, kind, path, text):
    call = getattr(cluster.nodes[0].channel, kind)(path)

    def answers():
        return (
            call(b"", timeout=CALL_SECONDS) if kind == "unary_unary" else list(call(iter([b""]), timeout=CALL_SECONDS))
        )

    assert refusal(answers) == ("UNIMPLEMENTED", text)


def test_pings_at_any_pace_are_answered(cluster):
    count = 100
    host, port = cluster.nodes[0].config.kv_address.split(":")
    with socket.create_connection((host, int(port)), timeout=CALL_SECONDS) as connection:
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS))
        for number in range(count):
            connection.sendall(frame(PING, b"%08d" % number))
        received = b""
        while frame(PING, b"%08d" % (count - 1), ACK) not in received:
            received += connection.recv(1 << 16)
    assert received.count(frame(PING, b"", ACK, 8)) == count


def test_health_of_the_server_is_served(cluster):
    health = HealthStub(cluster.nodes[0].channel)
    assert health.Check(HealthCheckRequest(), timeout=CALL_SECONDS).status == HealthCheckResponse.SERVING
    assert refusal(health.Check, HealthCheckRequest(service="other"), timeout=CALL_SECONDS)[0] == "NOT_FOUND"


@pytest.mark.parametrize("size_bytes", [1_572_864, 2_097_100])
def test_request_above_the_limit_is_refused(store, size_bytes):
    assert refusal(store.put, b"a", b"1" * size_bytes) == ("INVALID_ARGUMENT", "etcdserver: request is too large")


def test_request_of_more_than_two_mebibytes_is_not_read(store):
    assert refusal(store.put, b"a", b"1" * 2_097_152)[0] == "RESOURCE_EXHAUSTED"


def test_node_without_a_leader_refuses_calls_that_ask_for_one(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 2) as two:
        node = two.nodes[0]
        kv, request = KVStub(node.channel), pb.RangeRequest(key=b"a", serializable=True)
        kv.Range(request, metadata=NEEDS_LEADER, timeout=CALL_SECONDS)
        two.nodes[1].end()
        wait_until(lambda: not node.node.leader_id, "there is no leader")
        assert refusal(kv.Range, request, metadata=NEEDS_LEADER, timeout=CALL_SECONDS) == NO_LEADER
        assert kv.Range(request, timeout=CALL_SECONDS).count == 0
        with Watcher(node.channel, hasleader="true") as watcher, pytest.raises(grpc.RpcError) as error:
            watcher.create(b"a")
        assert (error.value.code().name, error.value.details()) == NO_LEADER
        status = MaintenanceStub(node.channel).Status(pb.StatusRequest(), timeout=CALL_SECONDS)
        assert (status.leader, list(status.errors)) == (0, [NO_LEADER[1]])


def test_idle_streams_that_need_a_leader_end_without_one(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 2) as cluster, ExitStack() as parts:
        node, other = cluster.nodes
        Store(node.channel).put(b"office/1")
        requests = queue.SimpleQueue()
        requests.put(pb.LeaseKeepAliveRequest(ID=1))
        parts.callback(requests.put, None)
        options = {"metadata": NEEDS_LEADER, "timeout": STREAM_SECONDS}
        keepalives = LeaseStub(node.channel).LeaseKeepAlive(iter(requests.get, None), **options)
        leaders = ElectionStub(node.channel).Observe(LeaderRequest(name=b"office"), **options)
        next(keepalives)
        next(leaders)
        other.end()
        assert refusal(next, keepalives) == refusal(next, leaders) == NO_LEADER


def test_long_transactions_are_refused_as_long_puts_are(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 1, max_request_bytes=1_000) as cluster:
        kv = KVStub(cluster.nodes[0].channel)
        put = pb.PutRequest(key=b"a", value=b"1" * 2_000)
        transaction = pb.TxnRequest(success=[pb.RequestOp(request_put=put)])
        for ask, request in ((kv.Put, put), (kv.Txn, transaction)):
            refused = refusal(ask, request, timeout=CALL_SECONDS)
            assert refused == ("INVALID_ARGUMENT", "etcdserver: request is too large")
