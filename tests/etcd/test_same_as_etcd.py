"""Random requests, sent to a real etcd and to Meteora: the same answers, but for ids, terms and times."""

import random

import grpc
import pytest

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.kv_pb2 import Event
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, LeaseStub
from tests.etcd.conftest import Watcher
from tests.etcd.real_etcd import etcd_version, running_etcd
from tests.server.served import CALL_SECONDS, CHANNEL_OPTIONS, served_cluster

REQUESTS = 400
WATCHES = 25
TTL_SECONDS = 1000
LEASES = (7, -7, 1 << 40)

LEVELS = [[b"%c%d" % (letter, number) for number in range(3)] for letter in b"abc"]
"""Keys by the depth of the transaction that changes them: etcd overlooks some keys that would change twice."""
KEYS = [key for level in LEVELS for key in level]
ENDS = [b"", b"", b"\x00", b"b", b"c1", b"d"]


class Subject:
    """A server with etcd's API."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.channel = channel
        self._stubs = KVStub(channel), LeaseStub(channel)

    def answer(self, method: str, request):
        """The response without what differs between servers, and in an order where etcd has none; or the status."""
        try:
            call = getattr(self._stubs[method.startswith("Lease")], method)
            response = call(request, timeout=CALL_SECONDS)
        except grpc.RpcError as error:
            return error.code(), error.details()
        for field in ("cluster_id", "member_id", "raft_term"):
            response.header.ClearField(field)
        if method == "LeaseTimeToLive" and response.TTL >= 0:
            assert 0 <= response.grantedTTL - response.TTL <= CALL_SECONDS * REQUESTS
            response.ClearField("TTL")
            response.keys.sort()
        if method == "LeaseLeases":
            response.leases.sort(key=lambda lease: lease.ID)
        return response

    def watched(self, request: pb.WatchCreateRequest, last: int) -> tuple[list[Event], int]:
        """The events of a watch up to a revision, and the revision that it was cancelled for."""
        with Watcher(self.channel) as watcher:
            watcher.ask(create_request=request)
            assert watcher.next().created
            events: list[Event] = []
            while not events or events[-1].kv.mod_revision < last:
                response = watcher.next()
                if response.canceled:
                    return events, response.compact_revision
                events += response.events
            return events, 0


@pytest.fixture
def etcd(tmp_path, free_port):
    """A new etcd."""
    with running_etcd(tmp_path, free_port) as address, grpc.insecure_channel(address, CHANNEL_OPTIONS) as channel:
        yield Subject(channel)


@pytest.fixture
def meteora(tmp_path, free_port):
    """A new node of Meteora."""
    with served_cluster(tmp_path / "meteora", free_port, 1) as cluster:
        (served,) = cluster.nodes
        yield Subject(served.channel)


class Requests:
    """Random requests, many of which are wrong in some way."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)
        self.revision = 1
        self.compacted = 0

    def some_revision(self) -> int:
        return self.chance.choice([0, 0, 0, -1, self.chance.randrange(self.revision + 3)])

    def range(self, keys=KEYS) -> pb.RangeRequest:
        pick = self.chance.choice
        request = pb.RangeRequest(
            key=pick([*keys, b"\x00", b""] if pick([True] + [False] * 9) else keys),
            range_end=pick(ENDS),
            revision=self.some_revision(),
            limit=pick([0, 0, 1, 3, -1]),
            sort_order=pick([0, 0, 1, 2]),
            sort_target=pick([0, 0, 1, 2, 3, 4]),
            keys_only=pick([False, False, True]),
            count_only=pick([False, False, False, True]),
            serializable=pick([False, True]),
        )
        if request.sort_target:
            # With more keys, etcd has equal ones in any order.
            request.key, request.range_end = pick(KEYS[:6]), b"c"
            # Without an order, etcd sorts only what the limit has left.
            request.sort_order = request.sort_order or int(request.limit > 0)
        if pick([False, False, True]):
            for name in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
                setattr(request, name, pick([0, 0, self.chance.randrange(self.revision + 2)]))
        return request

    def put(self, keys=KEYS) -> pb.PutRequest:
        pick = self.chance.choice
        return pb.PutRequest(
            key=pick([*keys, b""] if pick([True] + [False] * 19) else keys),
            value=pick([b"", b"1", b"2", b"3" * 2000]),
            lease=pick([0, 0, 0, *LEASES, 99]),
            prev_kv=pick([False, True]),
            ignore_value=pick([False] * 5 + [True]),
            ignore_lease=pick([False] * 5 + [True]),
        )

    def delete(self, keys=KEYS, ends=ENDS) -> pb.DeleteRangeRequest:
        pick = self.chance.choice
        return pb.DeleteRangeRequest(key=pick(keys), range_end=pick(ends), prev_kv=pick([False, True]))

    def compare(self) -> pb.Compare:
        pick = self.chance.choice
        fields = [("version", 2), ("create_revision", self.revision), ("mod_revision", self.revision), ("lease", 7)]
        name, most = pick([*fields, ("value", 0)])
        given = pick([b"", b"1", b"2"]) if name == "value" else self.chance.randrange(most + 1)
        target = pick([name.partition("_")[0].upper()] * 9 + ["VERSION"])
        end = pick([b"", b"", b"", *ENDS])
        return pb.Compare(
            key=pick(KEYS), range_end=end, target=target, result=self.chance.randrange(4), **{name: given}
        )

    def txn(self, depth: int = 0) -> pb.TxnRequest:
        success, failure = self.branch(depth), self.branch(depth)
        compares = [self.compare() for _ in range(self.chance.choice([0, 1, 1, 2]))]
        return pb.TxnRequest(compare=compares, success=success, failure=failure)

    def branch(self, depth: int) -> list[pb.RequestOp]:
        operations = [self.operation(LEVELS[depth]) for _ in range(self.chance.randrange(4))]
        if depth + 1 < len(LEVELS) and self.chance.random() < 0.5:
            operations.insert(self.chance.randrange(len(operations) + 1), pb.RequestOp(request_txn=self.txn(depth + 1)))
        return operations

    def operation(self, keys: list[bytes]) -> pb.RequestOp:
        kind = self.chance.choice(["put", "put", "delete", "range", "nothing"])
        if kind == "delete":
            return pb.RequestOp(request_delete_range=self.delete(keys, [b"", *keys]))
        if kind == "range":
            request = self.range()
            # Less than 0 is "now" to etcd until it has compacted anything, and an error from then on.
            request.revision = max(request.revision, 0)
            return pb.RequestOp(request_range=request)
        if kind == "nothing" and self.chance.random() < 0.1:
            return pb.RequestOp()
        return pb.RequestOp(request_put=self.put(keys))

    def next(self) -> tuple[str, object]:
        """The next method, and its request."""
        pick = self.chance.choice
        lease = pick([*LEASES, 99])
        kinds = {
            "Put": (8, self.put),
            "Range": (6, self.range),
            "Txn": (8, self.txn),
            "DeleteRange": (2, self.delete),
            "Compact": (0.5, lambda: pb.CompactionRequest(revision=self.chance.randrange(1, self.revision + 3))),
            "LeaseGrant": (2, lambda: pb.LeaseGrantRequest(ID=lease, TTL=pick([TTL_SECONDS, TTL_SECONDS, 1 << 40]))),
            "LeaseRevoke": (0.7, lambda: pb.LeaseRevokeRequest(ID=lease)),
            "LeaseTimeToLive": (1, lambda: pb.LeaseTimeToLiveRequest(ID=lease, keys=pick([False, True]))),
            "LeaseLeases": (0.5, pb.LeaseLeasesRequest),
        }
        (method,) = self.chance.choices(list(kinds), [weight for weight, _ in kinds.values()])
        return method, kinds[method][1]()

    def watch(self) -> pb.WatchCreateRequest:
        pick = self.chance.choice
        return pb.WatchCreateRequest(
            key=b"a0",
            range_end=pick([b"", b"\x00", b"a2", b"c"]),
            # At the compacted one, etcd has no previous versions.
            start_revision=self.chance.randrange(self.compacted + 1, self.revision + 2),
            prev_kv=pick([False, True]),
            filters=pick([[], [], [pb.WatchCreateRequest.NOPUT]]),
        )


def forget_leases_of_bare_keys(request, response) -> None:
    """Make a response like that of etcd 3.7, which takes keys without values from an index that has no leases."""
    if isinstance(response, pb.RangeResponse) and request.keys_only and request.sort_target != request.VALUE:
        for pair in response.kvs:
            pair.ClearField("lease")
    if isinstance(response, pb.TxnResponse):
        for asked, answer in zip(
            request.success if response.succeeded else request.failure, response.responses, strict=True
        ):
            forget_leases_of_bare_keys(
                getattr(asked, asked.WhichOneof("request")), getattr(answer, answer.WhichOneof("response"))
            )


@pytest.mark.parametrize("seed", range(2))
def test_answers_are_those_of_etcd(etcd, meteora, seed):
    requests, release = Requests(seed), etcd_version()
    for number in range(REQUESTS):
        method, request = requests.next()
        expected, answer = etcd.answer(method, request), meteora.answer(method, request)
        if release >= (3, 7):
            forget_leases_of_bare_keys(request, answer)
        assert answer == expected, f"request {number}, {method}: {request}"
        if not isinstance(expected, tuple):
            requests.revision = max(requests.revision, expected.header.revision)
            requests.compacted = request.revision if method == "Compact" else requests.compacted
    for _ in range(WATCHES):
        for subject in (etcd, meteora):
            subject.answer("Put", pb.PutRequest(key=b"a0"))
            last = subject.answer("DeleteRange", pb.DeleteRangeRequest(key=b"a0")).header.revision
        request = requests.watch()
        assert meteora.watched(request, last) == etcd.watched(request, last), request
