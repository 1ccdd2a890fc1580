"""The calls of programs that coordinate. Each function prepares a load, and returns an operation for each of its tasks.

A client's first channel leads to the leader, and its last one to a follower. Operations check their answers.
"""

from functools import partial
from itertools import count
from time import monotonic
from typing import Final

from bench.lean import Channel, Client, Operation
from bench.workloads.store import delete_op, expect, prefixed, put_op, unchanged, watch_request
from meteora.pb.etcd import kv_pb2, lock_pb2
from meteora.pb.etcd import rpc_pb2 as etcd

PUT: Final = "/etcdserverpb.KV/Put"
RANGE: Final = "/etcdserverpb.KV/Range"
DELETE: Final = "/etcdserverpb.KV/DeleteRange"
TXN: Final = "/etcdserverpb.KV/Txn"
WATCH: Final = "/etcdserverpb.Watch/Watch"

SESSIONS: Final = 20
LEASE_SECONDS: Final = 7_200
QUEUES: Final = 4
BACKLOG: Final = 100
"""Jobs that wait in each queue."""


def grant(client: Client) -> int:
    """Return a new lease."""
    response = client.ask("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(TTL=LEASE_SECONDS))
    return etcd.LeaseGrantResponse.FromString(response).ID


def puts(place: int, client: Client) -> list[Operation]:
    """Put one key through one node."""
    request = etcd.PutRequest(key=b"lone", value=bytes(64))

    async def put() -> None:
        await client.channels[place].call(PUT, request)

    return [put]


def events(client: Client) -> list[Operation]:
    """Put a key at the leader. The time counts until a watch at a follower has the event."""
    request, watch = etcd.PutRequest(key=b"watched", value=bytes(64)), client.channels[-1].open(WATCH)

    async def create() -> None:
        await watch.send(watch_request(key=request.key))

    async def put() -> float:
        began_at, call = monotonic(), client.channels[0].call(PUT, request)
        response = await watch
        seconds = monotonic() - began_at
        revisions = [each.kv.mod_revision for each in etcd.WatchResponse.FromString(response).events]
        expect(revisions, [etcd.PutResponse.FromString(await call).header.revision], "the events of a put")
        return seconds

    client.run([create()])
    return [put]


def mutex(client: Client, sessions: int = SESSIONS) -> list[Operation]:
    """Take and release one lock, by the calls of the mutex in etcd's Go client."""
    lock = _Lock(client)
    return [partial(lock.by_mutex, grant(client)) for _ in range(sessions)]


def lock_service(client: Client) -> list[Operation]:
    """Take and release one lock, by the Lock service."""
    lock = _Lock(client)
    return [partial(lock.by_service, grant(client)) for _ in range(SESSIONS)]


def queues(client: Client) -> list[Operation]:
    """Add a job to a queue, read the first one, and take it by a transaction."""
    return [_Queue(client, b"jobs/%d/" % number).pass_a_job for number in range(QUEUES)]


class _Lock:
    NAME: Final = b"lock"

    def __init__(self, client: Client) -> None:
        self._channel = client.next_channel
        self._fence = 0
        self._first = {**prefixed(self.NAME + b"/"), "limit": 1, "sort_target": etcd.RangeRequest.CREATE}

    def _hold(self, fence: int) -> None:
        expect(fence > self._fence, True, "the holders come in the order of their claims")
        self._fence = fence

    async def by_service(self, lease: int) -> None:
        request = lock_pb2.LockRequest(name=self.NAME, lease=lease)
        held = lock_pb2.LockResponse.FromString(await self._channel().call("/v3lockpb.Lock/Lock", request))
        self._hold(held.header.revision)
        await self._channel().call("/v3lockpb.Lock/Unlock", lock_pb2.UnlockRequest(key=held.key))

    async def by_mutex(self, lease: int) -> None:
        key = b"%b/%x" % (self.NAME, lease)
        own = etcd.RangeRequest(key=key)
        owner = etcd.RequestOp(request_range=etcd.RangeRequest(**self._first, sort_order=etcd.RangeRequest.ASCEND))
        request = etcd.TxnRequest(
            compare=[etcd.Compare(key=key, target=etcd.Compare.CREATE, create_revision=0)],
            success=[put_op(key, b"", lease), owner],
            failure=[etcd.RequestOp(request_range=own), owner],
        )
        claim = etcd.TxnResponse.FromString(await self._channel().call(TXN, request))
        fence = claim.header.revision
        if claim.responses[1].response_range.kvs[0].key != key:
            last = etcd.RangeRequest(**self._first, sort_order=etcd.RangeRequest.DESCEND, max_create_revision=fence - 1)
            while (older := await _read(self._channel(), last)).kvs:
                await _until_deleted(self._channel(), older.kvs[0].key, older.header.revision)
            expect((await _read(self._channel(), own)).count, 1, "the holder's claims")
        self._hold(fence)
        await self._channel().call(DELETE, etcd.DeleteRangeRequest(key=key))


async def _read(channel: Channel, request: etcd.RangeRequest) -> etcd.RangeResponse:
    return etcd.RangeResponse.FromString(await channel.call(RANGE, request))


async def _until_deleted(channel: Channel, key: bytes, revision: int) -> None:
    watch = channel.open(WATCH).send(watch_request(key=key, start_revision=revision))
    while not any(each.type == kv_pb2.Event.DELETE for each in etcd.WatchResponse.FromString(await watch).events):
        pass
    channel.cancel(watch)


class _Queue:
    """Keys that come and go in their order."""

    def __init__(self, client: Client, prefix: bytes) -> None:
        self._channel = client.next_channel
        self._added, self._taken = (map((prefix + b"%012d").__mod__, count()) for _ in range(2))
        self._first = etcd.RangeRequest(**prefixed(prefix), limit=1)
        client.ask(TXN, etcd.TxnRequest(success=[put_op(next(self._added), bytes(200)) for _ in range(BACKLOG)]))

    async def pass_a_job(self) -> None:
        await self._channel().call(PUT, etcd.PutRequest(key=next(self._added), value=bytes(200)))
        (job,) = (await _read(self._channel(), self._first)).kvs
        expect(job.key, next(self._taken), "the first job")
        take = etcd.TxnRequest(compare=[unchanged(job.key, job.mod_revision)], success=[delete_op(job.key)])
        expect(etcd.TxnResponse.FromString(await self._channel().call(TXN, take)).succeeded, True, "a job is taken")
