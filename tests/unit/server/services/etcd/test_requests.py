"""The parser of etcd's requests, against protobuf, for random and damaged messages."""

from random import Random

import pytest
from google.protobuf.message import DecodeError

from meteora.pb.etcd import rpc_pb2
from meteora.server.requests.etcd_errors import EtcdError
from meteora.server.services.etcd.requests import MAX_OPERATIONS, transaction_of
from meteora.state.keyspace.pairs import varint
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.transaction import (
    Compare,
    Delete,
    Put,
    Read,
    Relation,
    Target,
    Transaction,
    may_change_twice,
)
from meteora.testing.requests import Requests

NUMBERS = [0, 1, 2, 127, 128, 1 << 40, (1 << 63) - 1, -1, -(1 << 63)]
TARGETS = ["version", "create_revision", "mod_revision", "value", "lease"]


class Refused(Exception):
    """etcd refuses the request."""


def ensure(condition):
    if not condition:
        raise Refused


def compare_by_protobuf(compare):
    ensure(compare.key)
    relation = Relation(compare.result) if compare.result in set(Relation) else Relation.EQUAL
    if compare.target == rpc_pb2.Compare.COUNT:
        return Compare(Target.COUNT, relation, compare.key, compare.range_end or compare.key + b"\0", compare.count)
    target = Target(compare.target) if compare.target in range(len(TARGETS)) else Target.VERSION
    given = {"value" if target is Target.VALUE else "number": getattr(compare, TARGETS[target])}
    return Compare(target, relation, compare.key, compare.range_end, **given)


def operation_by_protobuf(operation):
    ensure(kind := operation.WhichOneof("request"))
    each = getattr(operation, kind)
    if kind == "request_txn":
        return by_protobuf(each)
    ensure(each.key)
    if kind == "request_put":
        ensure(not (each.ignore_value and each.value) and not (each.ignore_lease and each.lease))
        return Put(each.key, each.value, each.lease, each.ignore_value, each.ignore_lease, each.prev_kv)
    if kind == "request_delete_range":
        return Delete(each.key, each.range_end, each.prev_kv)
    ensure(each.sort_target in set(Order) and each.sort_order in range(3))
    same = {name: getattr(each, name) for name in Query._fields if hasattr(each, name)}
    same |= {"revision": max(each.revision, 0), "limit": max(each.limit, 0), "order": Order(each.sort_target)}
    query = Query(**same, end=each.range_end, is_descending=each.sort_order == 2, is_serializable=each.serializable)
    return Read(query.revision, query)


def by_protobuf(request):
    success, failure = (tuple(map(operation_by_protobuf, each)) for each in (request.success, request.failure))
    return Transaction(tuple(map(compare_by_protobuf, request.compare)), success, failure)


def expected(message):
    """Return the transaction in a message; None if it is malformed or refused."""
    try:
        transaction = by_protobuf(rpc_pb2.TxnRequest.FromString(message))
    except (DecodeError, Refused):
        return None
    return None if may_change_twice(transaction) else transaction


def parsed(message):
    try:
        return transaction_of(message)
    except (DecodeError, EtcdError):
        return None


def some_message(random):
    requests = Requests(random, "client")
    requests.leases += random.sample(NUMBERS, 2)
    return requests.transaction(NUMBERS).SerializeToString()


def damaged(random, message):
    """Return the message with some bytes changed, inserted or left out, or with another one behind it."""
    for _ in range(random.randrange(1, 3)):
        at = random.randrange(min(len(message), 200) + 1)
        more = random.choice([b"", random.randbytes(1), random.randbytes(1), b"\xff" * 10, b"\x80\x00", b"\x12\x00"])
        message = message[:at] + more + message[at + (len(more) if random.random() < 0.7 else 1) :]
    return message


@pytest.mark.parametrize("seed", range(2))
def test_message_means_what_protobuf_reads(seed):
    random = Random(seed)
    for _ in range(500):
        message = some_message(random)
        assert transaction_of(message) == expected(message)


@pytest.mark.parametrize("seed", range(2))
def test_damaged_message_means_what_protobuf_reads(seed):
    random, accepted = Random(seed), 0
    for _ in range(100):
        message = some_message(random)
        for each in [damaged(random, message) for _ in range(50)]:
            transaction = parsed(each)
            assert transaction == expected(each), each
            accepted += transaction is not None
    assert accepted > 300


@pytest.mark.parametrize("given", [{"count": 3, "range_end": b"b"}, {"count": 1}, {"version": 3}])
@pytest.mark.parametrize("target", [rpc_pb2.Compare.COUNT, rpc_pb2.Compare.VERSION, int(Target.COUNT)])
def test_compare_of_a_count_means_what_protobuf_reads(target, given):
    message = rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare(key=b"a", target=target, **given)]).SerializeToString()
    assert transaction_of(message) == expected(message)


PUT = rpc_pb2.PutRequest(key=b"a", value=b"1").SerializeToString()


def field(tag, content):
    return bytes([tag, len(content)]) + content


@pytest.mark.parametrize(
    "operation",
    [
        pytest.param(field(0x12, PUT + b"\x7d\xff\xff\xff\xff"), id="an unknown field"),
        pytest.param(field(0x12, b"\x0a\x01b" + PUT), id="a key twice"),
        pytest.param(field(0x12, PUT[:3]) + field(0x12, PUT[3:]), id="a put in two parts"),
        pytest.param(field(0x0A, b"") + field(0x12, PUT), id="two members of a oneof"),
        pytest.param(field(0x12, b"\x0a\x81\x00a" + PUT[3:]), id="a length in two bytes"),
    ],
)
def test_unusual_form_means_the_same(operation):
    assert transaction_of(field(0x12, operation)) == Transaction((), (Put(b"a", b"1"),), ())


def nested(levels):
    """Return a put within transactions, encoded by hand: protobuf may refuse to."""
    operation = b"\x12" + varint(len(PUT)) + PUT
    for _ in range(levels):
        transaction = b"\x12" + varint(len(operation)) + operation
        operation = b"\x22" + varint(len(transaction)) + transaction
    return transaction


@pytest.mark.parametrize("levels", [1, 49, 50, 51, 86, 87, MAX_OPERATIONS])
def test_transaction_may_be_nested_as_deep_as_on_etcd(levels):
    operation = Put(b"a", b"1")
    for _ in range(levels):
        operation = Transaction((), (operation,), ())
    assert transaction_of(nested(levels)) == operation


@pytest.mark.parametrize("levels", [MAX_OPERATIONS + 1, 5_000])
def test_deeper_transaction_has_too_many_operations(levels):
    with pytest.raises(EtcdError, match="too many operations"):
        transaction_of(nested(levels))


def test_raised_limit_allows_no_deeper_transaction():
    with pytest.raises(EtcdError, match="too many operations"):
        transaction_of(nested(MAX_OPERATIONS + 1), 20_000)
