"""A full store frees its space by itself, also while nothing is written."""

from contextlib import ExitStack, closing
from http.client import HTTPConnection
from types import SimpleNamespace

import grpc
import pytest

from meteora.client import Client
from meteora.pb.etcd import rpc_pb2
from meteora.pb.etcd.rpc_pb2_grpc import LeaseStub, MaintenanceStub
from tests.cluster.earlier_release import RELEASE_0_3_0, unpacked
from tests.cluster.filling import PREFIX, QUOTA_BYTES, WAIT_SECONDS, fill, wait_until_free, wait_until_full
from tests.cluster.processes import CHANNEL_OPTIONS, ClusterProcesses
from tests.polling import wait_until


@pytest.fixture
def start(tmp_path, free_port):
    """Return a function that starts a cluster, and returns it with a client."""
    with ExitStack() as stack:

        def start(size, **environment):
            cluster = ClusterProcesses(tmp_path, [free_port() for _ in range(2 * size)])
            stack.callback(cluster.end)
            for node in cluster.nodes:
                node.environment.update(environment)
            return cluster.start(), stack.enter_context(Client(cluster.endpoints, timeout_seconds=WAIT_SECONDS))

        yield start


def set_quota(cluster, client):
    """Restart with the quota. A store that has it from the start may refuse puts before its live keys fill it."""
    for node in cluster.nodes:
        node.environment["METEORA_QUOTA_BYTES"] = str(QUOTA_BYTES)
    cluster.kill_all()
    cluster.start_again()
    wait_until_full(client)


def status_of(cluster):
    with grpc.insecure_channel(cluster.endpoints[0], CHANNEL_OPTIONS) as channel:
        return MaintenanceStub(channel).Status(rpc_pb2.StatusRequest(), timeout=WAIT_SECONDS)


@pytest.mark.parametrize(("size", "key_bytes", "value_bytes"), [(3, 8, 300), (1, 8, 1_500), (1, 2_000, 0)])
def test_one_delete_frees_a_full_store(start, size, key_bytes, value_bytes):
    cluster, client = start(size)
    fill(client, 2 * QUOTA_BYTES, value_bytes, key_bytes=key_bytes)
    set_quota(cluster, client)
    client.delete_prefix(PREFIX)
    wait_until_free(client)


def test_expiry_frees_a_full_store(start):
    cluster, client = start(1, METEORA_QUOTA_BYTES=str(QUOTA_BYTES))
    with grpc.insecure_channel(cluster.endpoints[0], CHANNEL_OPTIONS) as channel:
        lease = LeaseStub(channel).LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=8), timeout=WAIT_SECONDS)
    fill(client, 2 * QUOTA_BYTES, 1_000_000, lease=SimpleNamespace(lease_id=lease.ID))
    wait_until_full(client)
    wait_until_free(client)


def test_full_store_of_0_3_0_is_freed_by_the_upgrade(start, tmp_path):
    cluster, client = start(1, PYTHONPATH=str(unpacked(tmp_path, RELEASE_0_3_0)))
    fill(client, 2 * QUOTA_BYTES, 100_000)
    client.delete_prefix(PREFIX)
    client.compact(status_of(cluster).header.revision)
    set_quota(cluster, client)
    assert cluster.node(1).stop() == 0
    del cluster.node(1).environment["PYTHONPATH"]
    cluster.start_again()
    wait_until(lambda: status_of(cluster).dbSize < QUOTA_BYTES / 10, "the store shrinks", WAIT_SECONDS)
    wait_until_free(client)


def test_idle_store_shrinks_after_a_compaction(start):
    cluster, client = start(1)
    fill(client, 2 * QUOTA_BYTES, 1_500)
    client.delete_prefix(PREFIX)
    client.compact(status_of(cluster).header.revision)
    wait_until(lambda: status_of(cluster).dbSize < QUOTA_BYTES / 10, "the store shrinks", WAIT_SECONDS)


def test_only_health_fails_on_a_full_store(start):
    def probe(path):
        with closing(HTTPConnection(cluster.endpoints[0], timeout=WAIT_SECONDS)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, b"ALARM NOSPACE" in response.read()

    cluster, client = start(1, METEORA_QUOTA_BYTES=str(QUOTA_BYTES))
    fill(client, 2 * QUOTA_BYTES, 1_000_000)
    wait_until_full(client)
    assert probe("/health") == (503, True)
    for path in ("/health?exclude=NOSPACE", "/readyz", "/livez"):
        wait_until(lambda path=path: probe(path) == (200, False), f"{path} passes", WAIT_SECONDS)
