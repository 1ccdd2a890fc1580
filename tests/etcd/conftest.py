"""A cluster that serves etcd's API, and stubs to ask it with."""

import queue
from collections.abc import Callable, Iterator
from typing import Self

import grpc
import pytest

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.kv_pb2 import Event
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, LeaseStub, WatchStub
from tests.server.served import CALL_SECONDS, ServedCluster, served_cluster

STREAM_SECONDS = 30.0
"""The deadline of a stream, so that a test that waits for a response in vain fails."""


class Store:
    """etcd's services, by a function for each kind of request."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.kv = KVStub(channel)
        self.leases = LeaseStub(channel)

    def range(self, key: bytes, range_end: bytes = b"", **fields) -> pb.RangeResponse:
        return self.kv.Range(pb.RangeRequest(key=key, range_end=range_end, **fields), timeout=CALL_SECONDS)

    def put(self, key: bytes, value: bytes = b"", **fields) -> pb.PutResponse:
        return self.kv.Put(pb.PutRequest(key=key, value=value, **fields), timeout=CALL_SECONDS)

    def put_many(self, key: bytes, count: int) -> None:
        """Make so many revisions of a key, all at the same time."""
        calls = [self.kv.Put.future(pb.PutRequest(key=key), timeout=CALL_SECONDS) for _ in range(count)]
        for each in calls:
            each.result()

    def delete(self, key: bytes, range_end: bytes = b"", **fields) -> pb.DeleteRangeResponse:
        request = pb.DeleteRangeRequest(key=key, range_end=range_end, **fields)
        return self.kv.DeleteRange(request, timeout=CALL_SECONDS)

    def txn(self, compare=(), success=(), failure=()) -> pb.TxnResponse:
        return self.kv.Txn(pb.TxnRequest(compare=compare, success=success, failure=failure), timeout=CALL_SECONDS)

    def compact(self, revision: int) -> pb.CompactionResponse:
        return self.kv.Compact(pb.CompactionRequest(revision=revision), timeout=CALL_SECONDS)

    def grant(self, ttl_seconds: int, lease: int = 0) -> pb.LeaseGrantResponse:
        return self.leases.LeaseGrant(pb.LeaseGrantRequest(TTL=ttl_seconds, ID=lease), timeout=CALL_SECONDS)

    def revoke(self, lease: int) -> pb.LeaseRevokeResponse:
        return self.leases.LeaseRevoke(pb.LeaseRevokeRequest(ID=lease), timeout=CALL_SECONDS)

    def keep_alive(self, *leases: int) -> list[pb.LeaseKeepAliveResponse]:
        """The responses to requests that one stream sends."""
        requests = iter([pb.LeaseKeepAliveRequest(ID=lease) for lease in leases])
        return list(self.leases.LeaseKeepAlive(requests, timeout=CALL_SECONDS))

    def time_to_live(self, lease: int, *, keys: bool = False) -> pb.LeaseTimeToLiveResponse:
        return self.leases.LeaseTimeToLive(pb.LeaseTimeToLiveRequest(ID=lease, keys=keys), timeout=CALL_SECONDS)

    def all_leases(self) -> list[int]:
        return [each.ID for each in self.leases.LeaseLeases(pb.LeaseLeasesRequest(), timeout=CALL_SECONDS).leases]

    @property
    def revision(self) -> int:
        return self.range(b"no such key").header.revision


class Watcher:
    """One stream of watches, from `with` to its end. It reads only the requested responses."""

    def __init__(self, channel: grpc.Channel, **metadata: str) -> None:
        self._requests: queue.SimpleQueue[pb.WatchRequest | None] = queue.SimpleQueue()
        self._responses = WatchStub(channel).Watch(
            iter(self._requests.get, None), metadata=tuple(metadata.items()), timeout=STREAM_SECONDS
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end_requests()
        self._responses.cancel()

    def end_requests(self) -> None:
        self._requests.put(None)

    def ask(self, **request: object) -> None:
        """Send a request: `create_request`, `cancel_request` or `progress_request`."""
        self._requests.put(pb.WatchRequest(**request))

    def next(self) -> pb.WatchResponse:
        return next(self._responses)

    def create(self, key: bytes, range_end: bytes = b"", **fields) -> pb.WatchResponse:
        """Create a watch, and return the answer, which has to be the next response."""
        self.ask(create_request=pb.WatchCreateRequest(key=key, range_end=range_end, **fields))
        return self.next()

    def events(self, count: int) -> list[Event]:
        """Return the next so many events, whatever responses they come in."""
        events: list[Event] = []
        while len(events) < count:
            events += self.next().events
        return events


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, free_port: Callable[[], int]) -> Iterator[ServedCluster]:
    """Three nodes."""
    with served_cluster(tmp_path_factory.mktemp("etcd"), free_port, 3) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def stores(cluster: ServedCluster) -> list[Store]:
    return [Store(each.channel) for each in cluster.nodes]


@pytest.fixture
def store(stores: list[Store]) -> Store:
    """Any node, without any keys."""
    stores[0].delete(b"\x00", b"\x00")
    return stores[0]


@pytest.fixture
def watcher(cluster: ServedCluster) -> Iterator[Watcher]:
    """A stream to the node that `store` asks."""
    with Watcher(cluster.nodes[0].channel) as watcher:
        yield watcher
