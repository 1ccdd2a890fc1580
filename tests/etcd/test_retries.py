"""Writes by etcd's API that are sent again under the same request id: applied once, with the first response."""

from itertools import count
from zlib import crc32

import grpc
import pytest

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.server.services.etcd.requests import transaction_of
from meteora.state.keyspace.transaction import encode
from tests.etcd.test_kv import compare, op_delete, op_put, op_range, op_txn
from tests.server.served import CALL_SECONDS

client_ids = count(1)


class Caller:
    """A client that numbers its writes, and sends them to any node."""

    def __init__(self, stores):
        self.stores = stores
        self.client_id = next(client_ids)
        self.first_outstanding = 1

    def send(self, node, method, request, sequence=1, *, retry=False):
        store = self.stores[node]
        call = getattr(store.leases if method.startswith("Lease") else store.kv, method)
        named = f"{self.client_id}-{sequence}-{self.first_outstanding}-{int(retry)}"
        response = call(request, metadata=(("meteora-request-id", named),), timeout=CALL_SECONDS)
        # Each node gives its own.
        response.header.member_id = 0
        return response

    def failure(self, *arguments, **fields):
        with pytest.raises(grpc.RpcError) as error:
            self.send(*arguments, **fields)
        outcome = dict(error.value.trailing_metadata())["meteora-outcome"]
        return error.value.code().name, outcome, error.value.details()


@pytest.fixture
def caller(stores):
    return Caller(stores)


REQUESTS = {
    "put": ("Put", pb.PutRequest(key=b"a", value=b"new", prev_kv=True)),
    "delete": ("DeleteRange", pb.DeleteRangeRequest(key=b"a", range_end=b"c", prev_kv=True)),
    "delete of nothing": ("DeleteRange", pb.DeleteRangeRequest(key=b"x")),
    "transaction": (
        "Txn",
        pb.TxnRequest(
            compare=[compare(b"a", "VALUE", value=b"old")],
            success=[
                op_range(b"a", b"z"),
                op_put(b"c", b"1", prev_kv=True),
                op_txn([compare(b"x", "VERSION", version=1)], [op_put(b"y")], [op_delete(b"a", b"b", prev_kv=True)]),
                op_delete(b"a", b"c"),
                op_range(b"a", b"z"),
            ],
        ),
    ),
    "short transaction": ("Txn", pb.TxnRequest(success=[op_put(b"a", b"new"), op_put(b"x")])),
    "short transaction that reads": (
        "Txn",
        pb.TxnRequest(compare=[compare(b"a", "VERSION", version=7)], success=[op_put(b"a")], failure=[op_range(b"a")]),
    ),
    "transaction that changes nothing": (
        "Txn",
        pb.TxnRequest(compare=[compare(b"a", "VERSION", version=7)], success=[op_put(b"a")]),
    ),
    "lease": ("LeaseGrant", pb.LeaseGrantRequest(TTL=60)),
}


@pytest.mark.parametrize("kind", REQUESTS)
def test_retry_at_another_node_gets_the_first_response(store, caller, kind):
    for key in (b"a", b"b", b"c"):
        store.put(key, b"old")
    first = caller.send(0, *REQUESTS[kind])
    for key in (b"a", b"b", b"d"):
        store.put(key, b"later")
    revision = store.revision
    for node in (1, 2, 0):
        assert caller.send(node, *REQUESTS[kind], retry=True) == first
    assert store.revision == revision


def test_retry_of_a_refused_write_is_refused_alike(store, caller):
    request = pb.PutRequest(key=b"a", ignore_value=True)
    refused = ("INVALID_ARGUMENT", "not-applied", "etcdserver: key not found")
    assert caller.failure(0, "Put", request) == refused
    store.put(b"a")
    assert caller.failure(1, "Put", request, retry=True) == refused


def test_retry_whose_history_is_gone_says_so(store, caller):
    store.put(b"a")
    delete, put = pb.DeleteRangeRequest(key=b"a", prev_kv=True), pb.PutRequest(key=b"b")
    caller.send(0, "DeleteRange", delete)
    first = caller.send(0, "Put", put, 2)
    store.compact(store.put(b"a").header.revision)
    code, outcome, details = caller.failure(1, "DeleteRange", delete, retry=True)
    assert (code, outcome) == ("DEADLINE_EXCEEDED", "unknown")
    assert "history" in details
    assert caller.send(1, "Put", put, 2, retry=True) == first
    assert store.range(b"a").count == 1


def test_retry_that_its_client_had_finished_with_says_so(store, caller):
    request = pb.PutRequest(key=b"a")
    caller.send(0, "Put", request)
    caller.first_outstanding = 2
    caller.send(0, "Put", request, 2)
    revision = store.revision
    # A node that has yet to apply the first one takes its result for that of the retry.
    assert caller.stores[1].range(b"a").count == 1
    assert caller.failure(1, "Put", request, 1, retry=True)[:2] == ("DEADLINE_EXCEEDED", "unknown")
    assert store.revision == revision


def with_one_checksum(*operations):
    """Return a transaction whose last put ends with the CRC of all before it: all such commands have one CRC."""
    request = pb.TxnRequest(success=operations)
    request.success[-1].request_put.value = bytes(4)
    before = encode(transaction_of(request.SerializeToString()))[:-4]
    request.success[-1].request_put.value = crc32(before).to_bytes(4, "little")
    return request


@pytest.mark.parametrize("keys", [[b"b"], [b"b", b"c"]], ids=["another key", "more operations"])
def test_other_write_with_the_same_checksum_gets_no_result(store, caller, keys):
    store.put(b"a", b"secret")
    caller.send(0, "Txn", with_one_checksum(op_put(b"a")))
    other = with_one_checksum(*(op_put(key, prev_kv=True) for key in keys))
    code, outcome, details = caller.failure(0, "Txn", other, retry=True)
    assert (code, outcome, "a different write" in details) == ("DEADLINE_EXCEEDED", "unknown", True)


def test_id_of_another_request_is_refused(store, caller):
    caller.send(0, "Put", pb.PutRequest(key=b"a"))
    code, outcome, details = caller.failure(1, "Put", pb.PutRequest(key=b"b"))
    assert (code, outcome) == ("DEADLINE_EXCEEDED", "unknown")
    assert "a different write" in details
    assert store.range(b"b").count == 0


@pytest.mark.parametrize("named", ["", "1", "0-1-1-0", "1-0-1-0", "1-1-1-2", f"{1 << 64}-1-1-0", "1-1-1-0-0"])
@pytest.mark.parametrize(
    ("method", "request_"), [("Put", pb.PutRequest(key=b"a")), ("Txn", pb.TxnRequest(success=[op_put(b"a")]))]
)
def test_malformed_request_id_is_refused(store, named, method, request_):
    with pytest.raises(grpc.RpcError) as error:
        getattr(store.kv, method)(request_, metadata=(("meteora-request-id", named),), timeout=CALL_SECONDS)
    assert error.value.code().name == "INVALID_ARGUMENT"
    assert store.range(b"a").count == 0
