"""The ordinary shapes of a request, and seeded draws of them.

Pure. A plain shape has no option, deadline or token. Every other shape is compared with the plain one that does the
same to the same kind of key.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Any, Final

from bench.calls import Call, Header, numbered_key, timeout_header
from bench.plan import PEAK
from meteora.pb import common_pb2, kv_pb2
from meteora.pb.etcd import rpc_pb2 as etcd

MIX: Final = "mix"

VALUE_BYTES: Final = (32, 96)
LARGE_VALUE_BYTES: Final = (2 << 10, 6 << 10)
DEADLINES_MICROSECONDS: Final = (1_000_000, 5_000_000)
DEADLINE_SPREAD_MICROSECONDS: Final = 5_000
RANGE_LIMIT: Final = 5
KEYS_OF_A_LEASE: Final = 10
"""Keys for each lease. With a token, etcd checks every key of a put's lease, so long lists would slow it down."""

PREPARED_VALUE: Final = b"p" * 64


@dataclass(frozen=True, slots=True)
class Draw:
    """The random parts of one request."""

    shape: "RequestShape"
    key: bytes
    """One of the keys that always exist."""
    other_key: bytes
    own_key: bytes
    """A key that no other request uses. It exists if the shape `needs_own_key`."""
    value: bytes
    lease: int
    timeout_microseconds: int
    request_id: tuple[int, int, int]
    """Client id, sequence and first outstanding sequence."""


@dataclass(frozen=True, slots=True)
class Method:
    """A gRPC method and the type of its reply."""

    path: str
    reply: Any


@dataclass(frozen=True, slots=True)
class RequestShape:
    """One kind of request."""

    method: Method
    request: Callable[[Draw, int], Any]
    """Builds the message from a draw and the revision of its own key."""
    is_right: Callable[[Any], object]
    """Checks that a reply shows the intended work: a delete has found its key, a comparison has held."""
    plain: str = ""
    """The name of its plain form; empty if it is one."""
    on_etcd: str = ""
    """The shape that etcd gets instead, if this one is of Meteora's own API."""
    needs_own_key: bool = False
    needs_leader: bool = False
    has_request_id: bool = False
    is_large: bool = False


PUT: Final = Method("/etcdserverpb.KV/Put", etcd.PutResponse)
RANGE: Final = Method("/etcdserverpb.KV/Range", etcd.RangeResponse)
DELETE: Final = Method("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeResponse)
TXN: Final = Method("/etcdserverpb.KV/Txn", etcd.TxnResponse)
OWN_PUT: Final = Method("/meteora.kv.KvService/Put", kv_pb2.PutReply)
OWN_GET: Final = Method("/meteora.kv.KvService/Get", kv_pb2.GetReply)
OWN_DELETE: Final = Method("/meteora.kv.KvService/Delete", kv_pb2.DeleteReply)


def _put(is_right: Callable[[Any], object] = lambda reply: reply.header.revision, **options: Any) -> RequestShape:
    return RequestShape(PUT, lambda d, _: etcd.PutRequest(key=d.key, value=d.value, **options), is_right, "plain-put")


def _create(*, has_lease: bool = False) -> RequestShape:
    def request(draw: Draw, _: int) -> etcd.PutRequest:
        return etcd.PutRequest(key=draw.own_key, value=draw.value, lease=has_lease * draw.lease)

    return replace(_put(), request=request, plain="plain-create")


def _get(**options: Any) -> RequestShape:
    return RequestShape(RANGE, lambda d, _: etcd.RangeRequest(key=d.key, **options), lambda r: r.kvs, "plain-get")


def _range(**options: Any) -> RequestShape:
    """Return a read of the ten keys with one prefix. The colon comes after the digits."""

    def request(draw: Draw, _: int) -> etcd.RangeRequest:
        return etcd.RangeRequest(key=draw.key[:-1], range_end=draw.key[:-1] + b":", **options)

    return RequestShape(RANGE, request, lambda reply: reply.count, "plain-range")


def _txn(request: Callable[[Draw, int], etcd.TxnRequest], *, holds: bool = True, **options: Any) -> RequestShape:
    return RequestShape(TXN, request, lambda reply: reply.succeeded == holds, "plain-txn", **options)


def _create_if_absent(*, has_lease: bool = False) -> RequestShape:
    def request(draw: Draw, _: int) -> etcd.TxnRequest:
        return _if_unchanged(draw.own_key, 0, _put_op(draw.own_key, draw.value, has_lease * draw.lease))

    return replace(_txn(request), plain="plain-txn-create")


def _own(method: Method, request: Callable[[Draw, int], Any], on_etcd: str, **options: Any) -> RequestShape:
    plain = "plain-own-" + method.path.rpartition("/")[2].lower()
    return RequestShape(method, request, lambda reply: reply.state == common_pb2.OK, plain, on_etcd, **options)


def _put_op(key: bytes, value: bytes, lease: int = 0) -> etcd.RequestOp:
    return etcd.RequestOp(request_put=etcd.PutRequest(key=key, value=value, lease=lease))


def _get_op(key: bytes) -> etcd.RequestOp:
    return etcd.RequestOp(request_range=etcd.RangeRequest(key=key))


def _exists(key: bytes) -> etcd.Compare:
    return etcd.Compare(key=key, target=etcd.Compare.CREATE, result=etcd.Compare.GREATER, create_revision=0)


def _if_unchanged(key: bytes, revision: int, then: etcd.RequestOp) -> etcd.TxnRequest:
    """Return Kubernetes' transaction, which reads the key if it has changed."""
    unchanged = etcd.Compare(key=key, target=etcd.Compare.MOD, mod_revision=revision)
    return etcd.TxnRequest(compare=[unchanged], success=[then], failure=[_get_op(key)] if revision else [])


def _put_if_exists(draw: Draw, _: int) -> etcd.TxnRequest:
    return etcd.TxnRequest(compare=[_exists(draw.key)], success=[_put_op(draw.key, draw.value)])


def _swap(draw: Draw, _: int) -> etcd.TxnRequest:
    same = etcd.Compare(key=draw.own_key, target=etcd.Compare.VALUE, value=PREPARED_VALUE)
    return etcd.TxnRequest(compare=[same], success=[_put_op(draw.own_key, draw.value)])


def _delete_if_unchanged(draw: Draw, revision: int) -> etcd.TxnRequest:
    delete = etcd.RequestOp(request_delete_range=etcd.DeleteRangeRequest(key=draw.own_key))
    return _if_unchanged(draw.own_key, revision, delete)


def _own_put_with_id(draw: Draw, _: int) -> kv_pb2.PutReq:
    client_id, sequence, first_outstanding = draw.request_id
    request_id = kv_pb2.RequestId(client_id=client_id, sequence=sequence, first_outstanding=first_outstanding)
    return kv_pb2.PutReq(key=draw.key, value=draw.value, request_id=request_id)


ORDINARY: Final[Mapping[str, RequestShape]] = {
    "put": _put(),
    "put-lease": _create(has_lease=True),
    "put-prev-kv": _put(lambda reply: reply.prev_kv.key, prev_kv=True),
    # Its own key: large values under the shared keys would make later reads large, too.
    "put-large": replace(_create(), is_large=True),
    "get": _get(),
    "get-serializable": _get(serializable=True),
    "get-hasleader": replace(_get(), needs_leader=True),
    "range": _range(),
    "range-limit": _range(limit=RANGE_LIMIT),
    "range-keys": _range(keys_only=True),
    "range-count": _range(count_only=True),
    "delete": RequestShape(
        DELETE,
        lambda d, _: etcd.DeleteRangeRequest(key=d.own_key),
        lambda r: r.deleted,
        "plain-delete",
        needs_own_key=True,
    ),
    "txn-update": _txn(lambda d, at: _if_unchanged(d.own_key, at, _put_op(d.own_key, d.value)), needs_own_key=True),
    # No key has revision 1, which is that of the empty store.
    "txn-conflict": _txn(lambda d, _: _if_unchanged(d.key, 1, _put_op(d.key, d.value)), holds=False),
    "txn-create-lease": _create_if_absent(has_lease=True),
    "txn-value": _txn(_swap, needs_own_key=True),
    "txn-delete": _txn(_delete_if_unchanged, needs_own_key=True),
    "txn-reads": _txn(lambda d, _: etcd.TxnRequest(compare=[_exists(d.key)], success=[_get_op(d.other_key)])),
    "txn-hasleader": _txn(_put_if_exists, needs_leader=True),
    "txn-request-id": _txn(_put_if_exists, has_request_id=True),
    "own-put": _own(OWN_PUT, lambda d, _: kv_pb2.PutReq(key=d.key, value=d.value), "put"),
    "own-put-request-id": _own(OWN_PUT, _own_put_with_id, "put", has_request_id=True),
    "own-get": _own(OWN_GET, lambda d, _: kv_pb2.GetReq(key=d.key), "get"),
    "own-get-serializable": _own(OWN_GET, lambda d, _: kv_pb2.GetReq(key=d.key, serializable=True), "get-serializable"),
    "own-delete": _own(OWN_DELETE, lambda d, _: kv_pb2.DeleteReq(key=d.own_key), "delete", needs_own_key=True),
}

PLAIN: Final[Mapping[str, RequestShape]] = {
    "plain-put": replace(ORDINARY["put"], plain=""),
    "plain-create": replace(_create(), plain=""),
    "plain-get": replace(ORDINARY["get"], plain=""),
    "plain-range": replace(ORDINARY["range"], plain=""),
    "plain-delete": replace(ORDINARY["delete"], plain=""),
    "plain-txn": replace(_txn(_put_if_exists), plain=""),
    "plain-txn-create": replace(_create_if_absent(), plain=""),
    "plain-own-delete": replace(ORDINARY["own-delete"], plain=""),
    "plain-own-put": replace(ORDINARY["own-put"], plain=""),
    "plain-own-get": replace(ORDINARY["own-get"], plain=""),
}

SHAPES: Final = {**PLAIN, **ORDINARY}
NAMES: Final = (*SHAPES, MIX)


def drawn_from(name: str) -> list[RequestShape]:
    """Return the shapes that a load draws from, each as likely as the others."""
    return list(ORDINARY.values()) if name == MIX else [SHAPES[name]]


def chosen(names: Sequence[str]) -> list[str]:
    """Return these names with their plain forms, in order; all if none is given. Raises `ValueError`."""
    if unknown := set(names) - set(NAMES):
        raise ValueError(f"there is no shape {', '.join(sorted(unknown))}: choose from {', '.join(NAMES)}")
    wanted = {*names, *(shape.plain for name in names for shape in drawn_from(name))}
    # New keys push the shared ones out of Meteora's cache. So the loads that add none come first, on equal terms.
    loads = [name for name in NAMES if name in wanted or not names]
    return sorted(loads, key=lambda name: (name != MIX) + 1 if _adds_keys(name) else 0)


def _adds_keys(name: str) -> bool:
    samples = draw(name, len(ORDINARY), keys=1)
    return any(each.own_key in each.shape.request(each, 0).SerializeToString() for each in samples)


def lease_ids(keys: int) -> range:
    """Return the ids of the leases that the requests use."""
    return range(1, keys // KEYS_OF_A_LEASE + 2)


def draw(name: str, count: int, keys: int) -> list[Draw]:
    """Return the requests of a load, which are the same each time. Each connection is a client with its own id."""
    random, shapes, leases, prefix = Random(name), drawn_from(name), lease_ids(keys), b"own/%02d/" % NAMES.index(name)
    clients = [random.getrandbits(62) + 1 for _ in range(PEAK.connections)]
    sequences: Counter[int] = Counter()
    draws = []
    for number, place in enumerate(random.sample(range(count), count)):
        shape, client = random.choice(shapes), clients[number % len(clients)]
        sequences[client] += shape.has_request_id
        key, other_key = numbered_key(random.randrange(keys)), numbered_key(random.randrange(keys))
        value = random.randbytes(random.randint(*(LARGE_VALUE_BYTES if shape.is_large else VALUE_BYTES)))
        timeout = random.choice(DEADLINES_MICROSECONDS) - random.randrange(DEADLINE_SPREAD_MICROSECONDS)
        request_id = (client, sequences[client], max(1, sequences[client] - PEAK.streams))
        own_key = b"%s%09d" % (prefix, place)
        draws.append(Draw(shape, key, other_key, own_key, value, random.choice(leases), timeout, request_id))
    return draws


def plain_form(drawn: Draw) -> Draw:
    """Return the same request without its options."""
    return replace(drawn, shape=SHAPES[drawn.shape.plain]) if drawn.shape.plain else drawn


def for_etcd(drawn: Draw) -> Draw:
    """Return the same request by etcd's API."""
    if not drawn.shape.on_etcd:
        return drawn
    return replace(drawn, shape=replace(SHAPES[drawn.shape.on_etcd], plain=drawn.shape.plain))


def call(drawn: Draw, revision: int, token: bytes) -> Call:
    """Return the call. `revision` is that of its own key; `token` is empty while auth is disabled."""
    shape = drawn.shape
    metadata: list[Header] = [timeout_header(drawn.timeout_microseconds)] if shape.plain else []
    if token:
        metadata.append((b"authorization", b"Bearer " + token) if shape.on_etcd else (b"token", token))
    if shape.needs_leader:
        metadata.append((b"hasleader", b"true"))
    if shape.has_request_id and not shape.on_etcd:
        metadata.append((b"meteora-request-id", b"%d-%d-%d-0" % drawn.request_id))
    return Call(shape.method.path, shape.request(drawn, revision).SerializeToString(), tuple(metadata))
