"""Watches and waiting locks leave places for keepalives and short calls."""

from contextlib import ExitStack, closing, suppress

import grpc
import pytest

from meteora.pb.etcd import lock_pb2
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.rpc.host import slots
from tests.etcd.conftest import Store, Watcher
from tests.etcd.test_bounds import failure, post
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, Protection, served_cluster

PLACES, WATCHES = 32, 28
WATCH = '{"create_request": {}}'


def can_watch(channel):
    with suppress(grpc.RpcError), Watcher(channel) as watcher:
        return watcher.create(b"a").created
    return False


@pytest.mark.parametrize("scope", ["connection", "node"])
def test_watches_leave_places_by_grpc(tmp_path, free_port, monkeypatch, scope):
    monkeypatch.setattr(slots, "MAX_STREAMS", PLACES)
    requests = PLACES if scope == "node" else 2 * PLACES
    with served_cluster(tmp_path, free_port, 1, max_concurrent_requests=requests) as cluster:
        channel = cluster.nodes[0].channel
        store = Store(channel)
        with ExitStack() as stack:
            for _ in range(WATCHES):
                stack.enter_context(Watcher(channel)).create(b"a")
            code, _, text = failure(stack.enter_context(Watcher(channel)).next)
            assert (code, scope in text) == ("RESOURCE_EXHAUSTED", True)
            assert store.keep_alive(store.grant(60).ID)[0].TTL == 60
        wait_until(lambda: can_watch(channel), "ended watches have freed their places")


def test_client_with_few_watches_gets_one_beyond_the_limit(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 1, max_concurrent_requests=2 * PLACES) as cluster, ExitStack() as stack:
        channel = cluster.nodes[0].channel
        for _ in range(2 * WATCHES):
            stack.enter_context(Watcher(channel)).create(b"a")
        assert not can_watch(channel)
        assert begin(stack, cluster, "/v3/watch", WATCH).getresponse().status == 200


def begin(stack, cluster, path, body):
    address = cluster.nodes[0].config.kv_address
    connection = Protection.current.http(address, CALL_SECONDS)
    stack.enter_context(closing(connection)).request("POST", path, body, Protection.current.headers(address))
    return connection


def test_watches_and_locks_leave_places_by_http(cluster, store, monkeypatch):
    monkeypatch.setattr(slots, "MAX_CONNECTIONS", PLACES)
    with ExitStack() as stack:
        watches = [begin(stack, cluster, "/v3/watch", WATCH).getresponse() for _ in range(WATCHES + 1)]
        assert [each.status for each in watches] == [200] * WATCHES + [429]
        lock = lock_pb2.LockRequest(name=b"a")
        assert post(cluster, "/v3/lock/lock", lock)[0] == 200
        waiter = begin(stack, cluster, "/v3/lock/lock", '{"name": "YQ=="}')
        wait_until(lambda: store.range(b"a/", b"a0").count == 2, "the second claim waits")
        assert post(cluster, "/v3/lock/lock", lock)[0] == 429
        assert post(cluster, "/v3/lease/keepalive", pb.LeaseKeepAliveRequest(ID=store.grant(60).ID))[0] == 200
        store.delete(b"a/", b"a0")
        waiter.getresponse()


def test_watches_by_http_leave_some_of_few_connections(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 1, max_connections=PLACES) as cluster, ExitStack() as stack:
        watches = [begin(stack, cluster, "/v3/watch", WATCH).getresponse() for _ in range(WATCHES + 1)]
        assert [each.status for each in watches] == [200] * WATCHES + [429]
