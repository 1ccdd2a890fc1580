"""The limits on the work and the memory of one request. An applied write never ends as refused."""

import gc
from contextlib import closing

import grpc
import pytest
from google.protobuf import json_format

from meteora.client import Client
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.rpc.host.json import plain_call
from meteora.server.services.etcd import answers
from meteora.state.keyspace import compares, events, reads
from meteora.state.keyspace.budget import Budget
from tests.etcd.test_kv import ALL, compare, keys, op_delete, op_put, op_range, op_txn
from tests.server.served import CALL_SECONDS, Protection, served_cluster

BUFFERED_BYTES = 2 << 20
VALUE = bytes(100_000)
KEYS = [b"%02d" % number for number in range(40)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, free_port):
    folder = tmp_path_factory.mktemp("bounds")
    with served_cluster(folder, free_port, 1, max_buffered_bytes=BUFFERED_BYTES) as cluster:
        yield cluster


@pytest.fixture
def full(store):
    """A store with more than one response may have."""
    for first in range(0, len(KEYS), 4):
        store.txn(success=[op_put(key, VALUE) for key in KEYS[first : first + 4]])
    return store


def failure(call, *arguments, **fields):
    with pytest.raises(grpc.RpcError) as error:
        call(*arguments, **fields)
    return error.value.code().name, dict(error.value.trailing_metadata())["meteora-outcome"], error.value.details()


def refused(call, *arguments, **fields):
    code, outcome, text = failure(call, *arguments, **fields)
    assert (code, outcome) == ("INVALID_ARGUMENT", "not-applied")
    return text


@pytest.mark.parametrize("serializable", [False, True])
def test_long_range_is_refused(full, serializable):
    assert f"{BUFFERED_BYTES} bytes" in refused(full.range, *ALL, serializable=serializable)


@pytest.mark.parametrize("serializable", [False, True])
def test_ranges_of_a_transaction_share_one_limit(full, serializable):
    read = op_range(KEYS[0], serializable=serializable)
    assert len(full.txn(success=[read] * 5).responses) == 5
    assert f"{BUFFERED_BYTES // 4} bytes" in refused(full.txn, success=[op_txn(success=[read] * 3)] * 2)


@pytest.mark.parametrize(
    "write",
    [
        lambda store: store.delete(*ALL, prev_kv=True),
        lambda store: store.txn(success=[op_delete(*ALL, prev_kv=True)]),
        lambda store: store.txn(success=[op_put(key, prev_kv=True) for key in KEYS]),
        lambda store: store.txn(success=[op_put(b"a", VALUE), op_range(*ALL)]),
    ],
)
def test_applied_write_with_a_long_response_is_not_refused(full, write):
    before = full.revision
    code, outcome, text = failure(write, full)
    assert (code, outcome, full.revision) == ("UNAVAILABLE", "unknown", before + 1)
    assert "was applied" in text


def test_refused_response_is_freed_without_a_collection(full):
    gc.collect()
    gc.disable()
    try:
        refused(full.range, *ALL)
        assert not any(type(each) is Budget for each in gc.get_objects())
    finally:
        gc.enable()


def test_long_list_of_a_lease_s_keys_is_refused(store):
    lease = store.grant(60).ID
    store.txn(success=[op_put(key * 10_000, lease=lease) for key in KEYS])
    assert f"{BUFFERED_BYTES // 4} bytes" in refused(store.time_to_live, lease, keys=True)


def test_client_shortens_a_page_that_is_refused(cluster, full):
    with Client(cluster.nodes[0].config.kv_address) as client:
        assert len(client.entries("")) == full.range(*ALL, count_only=True).count


def test_costly_transaction_is_applied_below_its_level(full, monkeypatch):
    monkeypatch.setattr(compares, "MAX_VALUES_BYTES", 0)
    monkeypatch.setattr("meteora.state.machine.LEVEL_OF_BOUNDED_TRANSACTIONS", 255)
    before = full.revision
    assert full.put(KEYS[0], ignore_value=True).header.revision == before + 1


def test_nested_operations_share_one_limit(store):
    assert "at most 5000" in refused(
        store.txn, success=[op_txn(success=[op_txn(success=[op_delete(b"a")] * 20)] * 20)] * 20
    )


def test_nested_deletes_of_ranges_share_one_limit(store):
    assert "at most 384" in refused(store.txn, success=[op_txn(success=[op_delete(*ALL)] * 20)] * 20)


def test_widest_transaction_of_two_levels_is_applied(store):
    store.txn(success=[op_txn(success=[op_put(b"%d/%d" % (a, b)) for b in range(64)]) for a in range(64)])
    assert store.range(*ALL, count_only=True).count == 64 * 64


def test_transaction_begins_no_range_after_its_time(full, monkeypatch):
    monkeypatch.setattr(answers, "MAX_READ_SECONDS", 0)
    counting = op_range(*ALL, count_only=True)
    assert full.txn(success=[counting]).responses[0].response_range.count == len(KEYS)
    assert "more than 0 s" in refused(full.txn, success=[counting] * 128)


def test_read_compares_no_range_after_its_time(store, monkeypatch):
    monkeypatch.setattr(answers, "MAX_READ_SECONDS", 0)
    is_empty = compare(ALL[0], "VERSION", "EQUAL", ALL[1], version=0)
    assert store.txn([is_empty]).succeeded
    assert "more than 0 s" in refused(store.txn, [is_empty] * 128)


@pytest.mark.parametrize(
    ("compared", "operations"),
    [
        ([compare(ALL[0], "VERSION", "GREATER", ALL[1], version=0)] * 2, [op_put(b"a")]),
        ([compare(KEYS[0], "VALUE", "GREATER", value=b"")] * 3, [op_put(b"a")]),
        ([compare(ALL[0], "VALUE", "GREATER", ALL[1], value=b"")], []),
        ([], [op_put(key, ignore_value=True) for key in KEYS[:3]]),
    ],
)
def test_costly_transaction_takes_neither_branch(full, monkeypatch, compared, operations):
    monkeypatch.setattr(compares, "MAX_KEYS", 10)
    monkeypatch.setattr(compares, "MAX_VALUES_BYTES", 2 * len(VALUE))
    before = full.revision
    assert "compare or keep more than" in refused(full.txn, compared, operations, operations)
    assert full.revision == before


def test_sorting_keeps_only_the_keys_within_the_limit(full, monkeypatch):
    monkeypatch.setattr(reads, "MAX_SORTED_BYTES", 5 * len(VALUE))
    assert keys(full.range(*ALL, sort_target="VALUE", limit=2)) == KEYS[:2]
    assert "sort or filter at most" in refused(full.range, *ALL, sort_target="VALUE", keys_only=True)


@pytest.mark.parametrize("limit", [0, 22, 25])
def test_streamed_range_has_its_header_with_the_last_key(full, limit):
    stream = full.kv.RangeStream(pb.RangeRequest(key=ALL[0], range_end=ALL[1], limit=limit), timeout=CALL_SECONDS)
    revision, chunks = full.revision, [next(stream).range_response]
    full.delete(*ALL)
    chunks += [each.range_response for each in stream]
    assert [key for each in chunks for key in keys(each)] == KEYS[: limit or None]
    last = chunks[-1]
    assert (bool(last.kvs), last.header.revision, last.count, last.more) == (True, revision, len(KEYS), bool(limit))


def test_watch_ends_at_a_revision_that_is_too_long(full, watcher, monkeypatch):
    monkeypatch.setattr(events, "MAX_REVISION_BYTES", 5 * len(VALUE))
    monkeypatch.setattr(events, "REVISION_BYTES", len(VALUE))
    start = full.put(b"a").header.revision
    full.delete(*ALL)
    watcher.create(*ALL, start_revision=start, prev_kv=True)
    assert [each.kv.key for each in watcher.next().events] == [b"a"]
    assert watcher.next().compact_revision == start + 2


def test_too_long_revision_reaches_watches_without_values(full, watcher, monkeypatch):
    monkeypatch.setattr(events, "MAX_REVISION_BYTES", 5 * len(VALUE))
    monkeypatch.setattr("meteora.node.watch.watches.LIVE_BYTES", 5 * len(VALUE))
    watcher.create(*ALL, prev_kv=True)
    watcher.create(*ALL)
    full.delete(*ALL)
    responses = sorted((watcher.next(), watcher.next()), key=lambda each: each.watch_id)
    assert [(each.canceled, len(each.events)) for each in responses] == [(True, 0), (False, len(KEYS))]


def post(cluster, path, request):
    address = cluster.nodes[0].config.kv_address
    headers = {"content-type": "application/json", **Protection.current.headers(address)}
    with closing(Protection.current.http(address, CALL_SECONDS)) as connection:
        connection.request("POST", path, json_format.MessageToJson(request), headers)
        response = connection.getresponse()
        return response.status, response.read()


@pytest.mark.parametrize("path", ["/v3/kv/range", "/etcdserverpb.KV/Range"])
def test_response_in_parts_is_one_object_in_json(cluster, full, path):
    status, body = post(cluster, path, pb.RangeRequest(key=ALL[0], range_end=ALL[1], limit=13))
    assert (status, json_format.Parse(body, pb.RangeResponse())) == (200, full.range(*ALL, limit=13))


@pytest.mark.parametrize("values", [5, 15], ids=["encoded", "as text"])
def test_long_response_in_json_is_no_refusal(cluster, full, monkeypatch, values):
    monkeypatch.setattr(plain_call, "MAX_RESPONSE_BYTES", values * len(VALUE))
    monkeypatch.setattr(answers, "PART_PAIRS", 2)
    request = pb.DeleteRangeRequest(key=KEYS[0], range_end=KEYS[13], prev_kv=True)
    status, body = post(cluster, "/v3/kv/deleterange", request)
    assert (status, b"was executed" in body, full.range(KEYS[0]).count) == (503, True, 0)
