"""`--etcd-metrics`: the metrics and probes under etcd's names."""

import json
import queue
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import grpc
import pytest

from meteora.observability.etcd_metrics import ETCD_METRICS
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, WatchStub
from tests.polling import wait_until
from tests.server.served import (
    CALL_SECONDS,
    LoopThread,
    ServedCluster,
    ServedNode,
    config_of,
    make_member_of_three,
    served_cluster,
    served_node,
)
from tests.server.test_http import ask, families, value_of

PEER = 0xABC


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory, free_port: Callable[[], int]) -> Iterator[ServedCluster]:
    with served_cluster(tmp_path_factory.mktemp("two"), free_port, 2, etcd_metrics=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def cut_off(tmp_path_factory: pytest.TempPathFactory, free_port: Callable[[], int]) -> Iterator[ServedNode]:
    """A member without a quota, whose peers are not there."""
    config = config_of(tmp_path_factory.mktemp("cut off"), free_port, 1, etcd_metrics=True, quota_bytes=0)
    make_member_of_three(config, {2: f"127.0.0.1:{free_port()}", PEER: f"127.0.0.1:{free_port()}"}, b"key", b"value")
    with LoopThread() as thread, served_node(thread, config) as node:
        yield node


def test_every_metric_of_etcd_has_a_value(nodes: ServedCluster) -> None:
    KVStub(nodes.leader.channel).Put(pb.PutRequest(key=b"a"), timeout=CALL_SECONDS)
    exported = families(nodes.leader).values()
    names = {sample.name.removesuffix("_count") for family in exported for sample in family.samples}
    assert [each.name for each in ETCD_METRICS if each.name not in names] == []


def test_each_member_counts_the_puts_of_a_transaction(nodes: ServedCluster) -> None:
    def counts() -> list[float]:
        for each in nodes.nodes:
            KVStub(each.channel).Range(pb.RangeRequest(key=b"a"), timeout=CALL_SECONDS)
        return [value_of(each, "etcd_mvcc_put_total") for each in nodes.nodes]

    before = counts()
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in (b"a", b"b")]
    KVStub(nodes.leader.channel).Txn(pb.TxnRequest(success=puts), timeout=CALL_SECONDS)
    assert counts() == [count + 2 for count in before]


def test_client_traffic_is_the_bytes_of_the_messages(nodes: ServedCluster) -> None:
    node, request, compaction = (
        nodes.leader,
        pb.PutRequest(key=b"b", value=bytes(1_000)),
        pb.CompactionRequest(revision=1),
    )
    names = [f"etcd_network_client_grpc_{way}_bytes_total" for way in ("received", "sent")]
    before = [value_of(node, name) for name in names]
    stub = KVStub(node.channel)
    responses = stub.Put(request, timeout=CALL_SECONDS), stub.Compact(compaction, timeout=CALL_SECONDS)
    assert [value_of(node, name) - count for name, count in zip(names, before, strict=True)] == [
        request.ByteSize() + compaction.ByteSize(),
        sum(each.ByteSize() for each in responses),
    ]


def test_failed_call_has_its_code_as_go_spells_it(nodes: ServedCluster) -> None:
    with pytest.raises(grpc.RpcError):
        KVStub(nodes.leader.channel).Range(pb.RangeRequest(key=b"a", revision=10**9), timeout=CALL_SECONDS)
    labels = {"grpc_service": "etcdserverpb.KV", "grpc_method": "Range", "grpc_type": "unary"}
    assert value_of(nodes.leader, "grpc_server_handled_total", grpc_code="OutOfRange", **labels) == 1


def test_started_less_handled_are_the_open_streams(nodes: ServedCluster) -> None:
    def count(what: str) -> float:
        samples = families(nodes.leader)[f"grpc_server_{what}"].samples
        of_watch = {"grpc_service": "etcdserverpb.Watch", "grpc_type": "bidi_stream"}
        return sum(each.value for each in samples if of_watch.items() <= each.labels.items())

    requests: queue.SimpleQueue[pb.WatchRequest | None] = queue.SimpleQueue()
    requests.put(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")))
    stream = WatchStub(nodes.leader.channel).Watch(iter(requests.get, None))
    try:
        next(stream)
        assert (count("started"), count("handled")) == (1, 0)
    finally:
        stream.cancel()
        requests.put(None)
    wait_until(lambda: count("handled") == 1, "the stream has ended")


def test_round_trips_to_a_peer_are_measured(nodes: ServedCluster) -> None:
    name = "etcd_network_peer_round_trip_time_seconds_count"
    wait_until(lambda: value_of(nodes.nodes[0], name, To="2") >= 2, "two pings are answered")


def test_absent_peer_fails_again_and_again(cut_off: ServedNode) -> None:
    def failures() -> float:
        return value_of(cut_off, "etcd_network_peer_sent_failures_total", To="abc")

    before = failures()
    wait_until(lambda: failures() > before + 1, "it fails")
    assert value_of(cut_off, "etcd_server_has_leader") == 0


def test_no_quota_is_not_a_quota_of_zero(cut_off: ServedNode) -> None:
    assert families(cut_off)["etcd_server_quota_backend_bytes"].samples == []


def test_probes_have_the_checks_of_etcd(cut_off: ServedNode) -> None:
    expected = {
        "/livez": 200,
        "/livez/serializable_read": 200,
        "/readyz/data_corruption": 200,
        "/readyz/non_learner": 200,
        "/readyz?exclude=linearizable_read": 200,
        "/readyz/linearizable_read": 503,
    }
    assert {path: ask(cut_off, "GET", path)[0] for path in expected} == expected
    assert json.loads(ask(cut_off, "GET", "/health")[1])["reason"].startswith("RAFT NO LEADER")


def test_learner_is_not_ready(nodes: ServedCluster, tmp_path: Path, free_port: Callable[[], int]) -> None:
    config = config_of(tmp_path, free_port, 3, etcd_metrics=True, learner=True)
    with served_node(nodes.leader.thread, replace(config, peer_raft_address=nodes.leader.config.raft_address)) as node:
        wait_until(lambda: ask(node, "GET", "/readyz?exclude=non_learner")[0] == 200, "it has caught up")
        assert ask(node, "GET", "/readyz")[0] == 503
