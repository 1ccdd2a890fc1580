"""A new member is closed until it has caught up, at every door and across restarts."""

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from http.client import HTTPConnection
from pathlib import Path

import grpc
import pytest

from meteora.client import Client
from meteora.config import NodeConfig
from meteora.errors import NotApplied
from meteora.pb import kv_pb2
from meteora.pb.etcd import rpc_pb2
from meteora.pb.etcd.rpc_pb2_grpc import KVStub
from meteora.server.requests.methods import Trait
from meteora.storage.data_directory import DataDirectory
from tests.polling import wait_until
from tests.server.served import (
    CALL_SECONDS,
    LoopThread,
    ServedNode,
    config_of,
    make_member_of_three,
    refusal_of,
    served_node,
)
from tests.server.test_methods import by_grpc, rows

UNAVAILABLE = grpc.StatusCode.UNAVAILABLE
STALE_GET = kv_pb2.GetReq(key=b"key", serializable=True)
STALE_RANGE = rpc_pb2.RangeRequest(key=b"key", serializable=True)

WHILE_CLOSED = ("grpc.", "meteora.raft.RaftService/NodeStatus")

Pair = tuple[NodeConfig, NodeConfig]


@pytest.fixture(scope="module")
def closed(
    tmp_path_factory: pytest.TempPathFactory, free_port: Callable[[], int], loop_thread: LoopThread
) -> Iterator[ServedNode]:
    """A new member that was killed when it had applied its admission and a key. Its peers are gone."""
    config = config_of(tmp_path_factory.mktemp("closed"), free_port, 1, request_timeout_seconds=0.1)
    make_member_of_three(config, {node_id: f"127.0.0.1:{free_port()}" for node_id in (2, 3)}, b"key", b"value")
    with closing(DataDirectory.open(config.data_directory, 1)) as directory:
        directory.begin_catch_up()
    with served_node(loop_thread, config) as node:
        yield node


@pytest.fixture
def pair(tmp_path: Path, free_port: Callable[[], int]) -> Pair:
    """The settings of a founder, and of a node that joins it."""
    founder = config_of(tmp_path, free_port, 1)
    return founder, config_of(tmp_path, free_port, 2, peer_raft_address=founder.raft_address)


def by_http(node: ServedNode, method: str, path: str, body: str | None = None) -> tuple[int, bytes]:
    with closing(HTTPConnection(node.config.kv_address, timeout=CALL_SECONDS)) as connection:
        connection.request(method, path, body, {"content-type": "application/json"})
        response = connection.getresponse()
        return response.status, response.read()


def test_closed_node_refuses_all_methods_of_clients(closed: ServedNode) -> None:
    methods = [each for each in rows(Trait.KV_PORT, "nobody") if not each.name.startswith(WHILE_CLOSED)]
    with ThreadPoolExecutor(16) as pool:
        answers = pool.map(lambda rpc: by_grpc(closed.channel, rpc, {"timeout": CALL_SECONDS}), methods)
    served = {rpc.name: each for rpc, each in zip(methods, answers, strict=True) if not each.startswith("UNAVAILABLE:")}
    assert len(methods) > 60
    assert served == {}


def test_stale_read_is_refused_with_the_reason(closed: ServedNode) -> None:
    code, details, outcome = refusal_of(lambda: closed.kv.Get(STALE_GET, timeout=CALL_SECONDS))
    assert (code, outcome) == (UNAVAILABLE, "not-applied")
    assert "has not caught up" in details


def test_etcd_clients_get_the_error_that_they_retry(closed: ServedNode) -> None:
    refusal = refusal_of(lambda: KVStub(closed.channel).Range(STALE_RANGE, timeout=CALL_SECONDS))
    assert refusal[:2] == (UNAVAILABLE, "etcdserver: no leader")


def test_retried_write_keeps_its_unknown_outcome(closed: ServedNode) -> None:
    assert refusal_of(lambda: closed.put(b"key", b"", client_id=9, sequence=1, retry=True))[2] == "unknown"


def test_json_gateway_is_closed(closed: ServedNode) -> None:
    assert by_http(closed, "POST", "/v3/kv/range", '{"key": "a2V5", "serializable": true}')[0] == 503


def test_status_has_the_progress_and_no_members(closed: ServedNode) -> None:
    status = closed.status()
    assert (status.is_closed, status.applied_index, list(status.members)) == (True, 4, [])


def test_status_page_has_an_alarm_and_no_members(closed: ServedNode) -> None:
    page = json.loads(by_http(closed, "GET", "/status.json")[1])
    assert page["members"] == []
    assert any("new member" in alarm for alarm in page["alarms"])


def test_closed_node_is_alive_and_not_ready(closed: ServedNode) -> None:
    assert [by_http(closed, "GET", path)[0] for path in ("/livez", "/readyz")] == [200, 503]


def test_client_reports_why_a_closed_node_serves_nothing(closed: ServedNode) -> None:
    with Client(closed.config.kv_address, timeout_seconds=1.5) as client, pytest.raises(NotApplied, match="caught up"):
        client.put("key", "other")


def test_client_learns_the_members_from_an_open_node(
    pair: Pair, loop_thread: LoopThread, free_port: Callable[[], int]
) -> None:
    unreachable = replace(pair[1], advertise_peer_url=f"http://127.0.0.1:{free_port()}")
    with served_node(loop_thread, pair[0]), served_node(loop_thread, unreachable):
        with Client(unreachable.kv_address, timeout_seconds=6) as client, pytest.raises(NotApplied, match="caught up"):
            client.status()
        with Client([unreachable.kv_address, pair[0].kv_address], timeout_seconds=CALL_SECONDS) as client:
            assert [member.role for member in client.status().members] == ["leader", "learner"]


@pytest.mark.parametrize("is_replica", [False, True])
def test_first_read_waits_for_the_opening(pair: Pair, loop_thread: LoopThread, is_replica: bool) -> None:
    with served_node(loop_thread, pair[0]) as founder:
        founder.put(b"key", b"value")
        with served_node(loop_thread, replace(pair[1], learner=is_replica)) as new:
            assert new.kv.Get(STALE_GET, timeout=CALL_SECONDS).value == b"value"


def test_opened_members_serve_stale_reads_alone(pair: Pair, loop_thread: LoopThread) -> None:
    with served_node(loop_thread, pair[0]) as founder:
        founder.put(b"key", b"value")
        with served_node(loop_thread, pair[1]) as new:
            wait_until(lambda: new.node.opening.is_open and len(new.node.members.configuration.voters) == 2, "it votes")
    for config in pair:
        with served_node(loop_thread, config) as alone:
            assert alone.kv.Get(STALE_GET, timeout=CALL_SECONDS).value == b"value"


@pytest.mark.parametrize("has_mark", [True, False], ids=["this release", "0.4.0"])
def test_restart_does_not_open_a_new_member(
    pair: Pair, loop_thread: LoopThread, free_port: Callable[[], int], has_mark: bool
) -> None:
    unreachable = replace(pair[1], advertise_peer_url=f"http://127.0.0.1:{free_port()}")
    with served_node(loop_thread, pair[0]), served_node(loop_thread, unreachable):
        pass
    mark = unreachable.data_directory / "catching-up"
    assert mark.exists()
    if not has_mark:
        mark.unlink()
    with served_node(loop_thread, replace(unreachable, request_timeout_seconds=0.1)) as new:
        assert refusal_of(lambda: new.kv.Get(STALE_GET, timeout=CALL_SECONDS))[0] == UNAVAILABLE
