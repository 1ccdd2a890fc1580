"""The memory of long events does not grow with the number of watchers."""

import tracemalloc
from contextlib import ExitStack, closing, suppress
from http.client import IncompleteRead

import grpc
import pytest
from google.protobuf import json_format

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.server.services.etcd import long_events
from tests.etcd.conftest import Store, Watcher
from tests.etcd.test_kv import ALL
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, Protection, served_cluster

VALUE = bytes(1_000_000)
EVENTS = 40


def long_delete(store, count):
    """Delete so many values at once, and return the fields of a watch from then on."""
    for number in range(count):
        store.put(b"%d" % number, VALUE)
    return {"start_revision": store.delete(*ALL).header.revision, "prev_kv": True}


def watch_by_grpc(stack, node, fields):
    watcher = stack.enter_context(Watcher(node.channel))
    watcher.create(*ALL, **fields)
    watcher.next()


def begin_by_http(stack, node, fields):
    address = node.config.kv_address
    request = pb.WatchRequest(create_request={"key": ALL[0], "range_end": ALL[1], **fields})
    connection = stack.enter_context(closing(Protection.current.http(address, CALL_SECONDS)))
    connection.request("POST", "/v3/watch", json_format.MessageToJson(request), Protection.current.headers(address))
    response = stack.enter_context(connection.getresponse())
    response.readline()
    return response


def watch_by_http(stack, node, fields):
    begin_by_http(stack, node, fields).readline()


@pytest.mark.parametrize("watch", [watch_by_grpc, watch_by_http])
def test_idle_watch_keeps_no_sent_events(tmp_path, free_port, watch):
    with served_cluster(tmp_path, free_port, 1) as cluster, ExitStack() as stack:
        fields = long_delete(Store(cluster.nodes[0].channel), 3)
        tracemalloc.start()
        stack.callback(tracemalloc.stop)
        for _ in range(4):
            watch(stack, cluster.nodes[0], fields)
        wait_until(lambda: tracemalloc.get_traced_memory()[0] < 6 * len(VALUE), "the node frees the events")


@pytest.fixture
def tight(tmp_path, free_port, monkeypatch):
    """A node with memory for one watcher of a long revision, and the fields of a watch that takes it in fragments."""
    monkeypatch.setattr(long_events, "MAX_BYTES", 60 * len(VALUE))
    monkeypatch.setattr("meteora.http2.bounds.STALE_SECONDS", 0)
    with served_cluster(tmp_path, free_port, 1) as cluster:
        node = cluster.nodes[0]
        yield node, {"fragment": True, **long_delete(Store(node.channel), EVENTS)}


def read_all(node, fields):
    with Watcher(node.channel) as watcher:
        watcher.create(*ALL, **fields)
        watcher.events(EVENTS)


def test_unread_fragments_share_one_limit(tight):
    node, fields = tight
    with Watcher(node.channel) as stalled:
        stalled.create(*ALL, **fields)
        left = EVENTS - len(stalled.next().events)
        read_all(node, fields)
        with pytest.raises(grpc.RpcError) as error:
            stalled.events(left)
        assert error.value.code() is grpc.StatusCode.UNAVAILABLE


def test_stalled_watch_by_http_ends_without_an_error_log(tight, caplog):
    with ExitStack() as stack:
        stalled = begin_by_http(stack, *tight)
        stalled.readline()
        read_all(*tight)
        with suppress(IncompleteRead, OSError):
            stalled.read()
    assert "failed without a response" not in caplog.text
