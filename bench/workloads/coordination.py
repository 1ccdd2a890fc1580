"""Services that coordinate, each with a token: small calls, leases, a contended lock, and queues."""

import asyncio
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from itertools import count, cycle, islice
from typing import Any, Final

from bench.calls import Call, Caller, timeout_header
from bench.plan import PEAK
from bench.results import CPU, ELECTIONS, THROUGHPUT, Timeline
from bench.shapes import PASSWORD, enable_auth
from bench.workloads.store import Store, delete_op, expect, for_each, prefixed, put_op, unchanged, watch_request
from bench.workloads.turn import Turn, Work, meanwhile
from meteora.pb.etcd import rpc_pb2 as etcd
from meteora.pb.etcd.rpc_pb2_grpc import AuthStub

LEASE_SECONDS: Final = 600
SESSIONS: Final = 20
QUEUES: Final = 4
BACKLOG: Final = 100
"""Jobs that wait in each queue."""
KEEPALIVES_AT_ONCE: Final = 100
SMALL_CALLS_A_SECOND: Final = 4_000
"""Calls of each small kind, for each of the plan's seconds."""

PART: Final = "coordination"
STEADY_PART: Final = "steady coordination"
SMALL: Final = ("small puts", "small gets", "small transactions")
LONE_PUT: Final = "a lone put"
GRANTS: Final = "leases with a key"
KEEPALIVES: Final = "100 keepalives"
HAND_OVERS: Final = "hand-overs of a lock"
JOBS: Final = "jobs through a queue"


async def run(turn: Turn) -> None:
    """Run each load alone."""
    works = await _prepare(turn)
    _small_calls(turn)
    await turn.load(LONE_PUT, partial(turn.store.put, key=b"lone", value=bytes(64)), 1)
    for name, (work, tasks) in works.items():
        await turn.load(name, work, tasks)
    turn.note_size("a node")


async def run_steadily(turn: Turn) -> None:
    """Run keepalives, the lock and the queues together for long, with a compaction each minute."""
    works, term = await _prepare(turn), await _term(turn.store)
    login = await AuthStub(turn.store.channels[0]).Authenticate(
        etcd.AuthenticateRequest(name="root", password=PASSWORD)
    )
    root = Store(turn.store.access._replace(metadata=(("token", login.token),)))
    seconds, done = round(turn.plan.steady_seconds), {name: list[float]() for name in works}
    minute, totals = min(60, seconds // 2), list[int]()
    async with AsyncExitStack() as running:
        running.push_async_callback(root.close)
        for name, (work, tasks) in works.items():
            per_second = turn.plan.leases / KEEPALIVES_AT_ONCE / 10 if name == KEEPALIVES else 0
            await running.enter_async_context(meanwhile(work, tasks, done[name], per_second=per_second))
        for number in range(seconds // minute):
            revision, cpu_before = turn.store.revision, turn.cpu_seconds()
            for _ in range(minute):
                await asyncio.sleep(1)
                totals.append(sum(map(len, done.values())))
            which = "last minute" if number else "first minute"
            turn.sample[which, CPU] = (turn.cpu_seconds() - cpu_before) / totals[-1] * 1e6
            turn.note_size(which)
            for name, latencies in done.items():
                turn.sample[f"{name}, {which}", THROUGHPUT] = len(latencies) / minute
                latencies.clear()
            await root.compact(revision)
    each_second = (total - (totals[at - 1] if at % minute else 0) for at, total in enumerate(totals))
    turn.bench.results.timelines.append(Timeline(turn.system, STEADY_PART, tuple(each_second)))
    turn.sample[STEADY_PART, ELECTIONS] = await _term(turn.store) - term


async def _term(store: Store) -> int:
    return int((await store.range(key=b"any")).header.raft_term)


async def _prepare(turn: Turn) -> dict[str, tuple[Work, int]]:
    """Enable auth, and grant the leases. Return the work of each load, with its tasks."""
    store = turn.store
    token = enable_auth(store.access.addresses[0], store.access.certificates.context("h2"))
    store.access = store.access._replace(metadata=(("token", token.decode()),))
    leases: list[int] = []

    async def announce(number: int) -> None:
        leases.append(lease := await store.grant(LEASE_SECONDS))
        await store.txn(success=[put_op(b"alive/%d" % number, bytes(64), lease)])
        requests.append(0)

    async with turn.measured(GRANTS) as requests:
        await for_each(range(turn.plan.leases), announce, 64)
    streams, renewed = [store.keepalives() for _ in store.channels], cycle(leases)
    lock = _Lock(store)
    sessions = [(lease, store.watches()) for lease in leases[:SESSIONS]]
    queues = [await _Queue(store, b"jobs/%d/" % number).filled() for number in range(QUEUES)]
    return {
        KEEPALIVES: _each_in_turn(
            streams, lambda stream: _keep_alive(stream, list(islice(renewed, KEEPALIVES_AT_ONCE)))
        ),
        HAND_OVERS: _each_in_turn(sessions, lambda session: lock.take_and_release(*session)),
        JOBS: _each_in_turn(queues, _Queue.pass_a_job),
    }


def _each_in_turn(free: list[Any], use: Callable[[Any], Any]) -> tuple[Work, int]:
    """Return work that uses one of some things alone, and a task for each thing."""

    async def work() -> None:
        thing = free.pop()
        await use(thing)
        free.append(thing)

    return work, len(free)


def _small_calls(turn: Turn) -> None:
    """Load the leader as Go's client does: grpcio would take more CPU for such a call than the nodes."""
    access, random = turn.store.access, turn.random
    requests: dict[str, Callable[[bytes], Any]] = {
        "Put": lambda key: etcd.PutRequest(key=key, value=random.randbytes(64)),
        "Range": lambda key: etcd.RangeRequest(key=key),
        "Txn": lambda key: etcd.TxnRequest(
            compare=[unchanged(b"none", 0)], success=[put_op(key, random.randbytes(64))]
        ),
    }
    token, total = (b"token", access.metadata[0][1].encode()), round(SMALL_CALLS_A_SECOND * turn.plan.seconds)
    for name, (method, request) in zip(SMALL, requests.items(), strict=True):
        calls = [
            Call(
                f"/etcdserverpb.KV/{method}",
                request(b"key/%d" % random.randrange(turn.plan.keys)).SerializeToString(),
                (timeout_header(5_000_000 - random.randrange(5_000)), token),
            )
            for _ in range(total)
        ]
        with Caller(access.addresses[0], PEAK, calls, access.certificates.context("h2")) as caller:
            began, cpu_before = time.monotonic(), turn.cpu_seconds()
            caller.make(total)
            turn.sample[name, THROUGHPUT] = total / (time.monotonic() - began)
            turn.sample[name, CPU] = (turn.cpu_seconds() - cpu_before) / total * 1e6
            caller.replies()


async def _keep_alive(stream: Any, leases: list[int]) -> None:
    for lease in leases:
        await stream.write(etcd.LeaseKeepAliveRequest(ID=lease))
    answers = [await stream.read() for _ in leases]
    expect({each.ID: each.TTL for each in answers}, dict.fromkeys(leases, LEASE_SECONDS), "renewed leases")


class _Lock:
    """One lock, taken by the requests of the mutex in etcd's Go client."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._fence = 0
        self._oldest = {**prefixed(b"lock/"), "limit": 1, "sort_target": etcd.RangeRequest.CREATE}

    async def take_and_release(self, lease: int, watches: Any) -> None:
        store, key = self._store, b"lock/%x" % lease
        owner = etcd.RequestOp(request_range=etcd.RangeRequest(**self._oldest, sort_order=etcd.RangeRequest.ASCEND))
        claim = await store.txn(compare=[unchanged(key, 0)], success=[put_op(key, b"", lease), owner])
        fence = claim.header.revision
        before = {**self._oldest, "sort_order": etcd.RangeRequest.DESCEND, "max_create_revision": fence - 1}
        while (older := await store.range(**before)).kvs:
            await _until_changed(watches, older.kvs[0].key, older.header.revision)
        expect(fence > self._fence, True, "the holders come in the order of their claims")
        self._fence = fence
        await store.delete(key=key)


async def _until_changed(watches: Any, key: bytes, revision: int) -> None:
    """Watch a key up to its first change after a revision. The stream may still have events of an earlier watch."""
    await watches.write(watch_request(key=key, start_revision=revision + 1))
    while not (created := await watches.read()).created:
        pass
    while not (response := await watches.read()).events:
        pass
    expect(response.watch_id, created.watch_id, "the watch of an event")
    await watches.write(etcd.WatchRequest(cancel_request=etcd.WatchCancelRequest(watch_id=created.watch_id)))


class _Queue:
    """Keys that come and go in their order."""

    def __init__(self, store: Store, prefix: bytes) -> None:
        self._store, self._prefix = store, prefix
        self._added, self._taken = count(), count()

    def _key(self, number: int) -> bytes:
        return self._prefix + b"%012d" % number

    async def filled(self) -> "_Queue":
        await self._store.txn(success=[put_op(self._key(next(self._added)), bytes(200)) for _ in range(BACKLOG)])
        return self

    async def pass_a_job(self) -> None:
        await self._store.put(key=self._key(next(self._added)), value=bytes(200))
        (job,) = (await self._store.range(**prefixed(self._prefix), limit=1)).kvs
        expect(job.key, self._key(next(self._taken)), "the first job")
        taken = await self._store.txn(compare=[unchanged(job.key, job.mod_revision)], success=[delete_op(job.key)])
        expect(taken.succeeded, True, "a job is taken")
