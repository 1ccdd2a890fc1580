"""The answers of gRPC's health service: with a majority, without one, and when the node stops."""

from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub

from tests.polling import wait_until
from tests.server.served import (
    CALL_SECONDS,
    PATIENCE_SECONDS,
    LoopThread,
    ServedNode,
    config_of,
    make_member_of_three,
    served_cluster,
    served_node,
)

SERVING, NOT_SERVING = HealthCheckResponse.SERVING, HealthCheckResponse.NOT_SERVING
KV = "meteora.kv.KvService"
OF_CLUSTER = [KV, "meteora.auth.AuthService"]
OF_NODE = ["", "meteora.maintenance.MaintenanceService", "meteora.raft.RaftService", "meteora.peer.PeerService"]


def health(node: ServedNode, service: str) -> int:
    return HealthStub(node.channel).Check(HealthCheckRequest(service=service), timeout=CALL_SECONDS).status


def watched(node: ServedNode, service: str) -> Iterator[int]:
    """The statuses of a service, as they change."""
    watching = HealthStub(node.channel).Watch(HealthCheckRequest(service=service), timeout=PATIENCE_SECONDS)
    return (response.status for response in watching)


@pytest.fixture
def without_majority(tmp_path: Path, free_port: Callable[[], int], loop_thread: LoopThread) -> Iterator[ServedNode]:
    """A member of three whose peers are not there."""
    config = config_of(tmp_path, free_port, 1)
    make_member_of_three(config, {node_id: f"127.0.0.1:{free_port()}" for node_id in (2, 3)}, b"key", b"value")
    with served_node(loop_thread, config) as node:
        yield node


def test_a_node_without_a_majority_serves_what_needs_none(without_majority: ServedNode) -> None:
    assert {service: health(without_majority, service) for service in OF_NODE} == dict.fromkeys(OF_NODE, SERVING)
    assert {service: health(without_majority, service) for service in OF_CLUSTER} == dict.fromkeys(
        OF_CLUSTER, NOT_SERVING
    )


def test_a_watcher_hears_that_a_node_stops(without_majority: ServedNode) -> None:
    statuses = watched(without_majority, "")
    assert next(statuses) == SERVING
    without_majority.stop()
    assert next(statuses) == NOT_SERVING


def test_a_service_that_no_node_has_is_not_found(without_majority: ServedNode) -> None:
    with pytest.raises(grpc.RpcError) as caught:
        health(without_majority, "meteora.kv.Nothing")
    assert caught.value.code() is grpc.StatusCode.NOT_FOUND


def test_a_watcher_hears_of_a_majority_that_goes_and_comes_back(tmp_path: Path, free_port: Callable[[], int]) -> None:
    with served_cluster(tmp_path, free_port, 2) as cluster:
        staying, going = cluster.nodes
        wait_until(lambda: health(staying, KV) == SERVING, "it is ready")
        statuses = watched(staying, KV)
        assert next(statuses) == SERVING
        going.end()
        assert next(statuses) == NOT_SERVING
        with served_node(staying.thread, going.config):
            assert next(statuses) == SERVING
