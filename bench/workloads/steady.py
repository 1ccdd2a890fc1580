"""Keepalives, a contended lock and queues together for long, with a compaction each minute."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Final

from bench import recipes
from bench.lean import Client
from bench.results import CPU, ELECTIONS, THROUGHPUT, Timeline
from bench.shapes import PASSWORD
from bench.workloads.coordination import KEEPALIVES, KEEPALIVES_AT_ONCE, Renewals, prepare
from bench.workloads.store import Store
from bench.workloads.turn import Turn, meanwhile
from meteora.pb.etcd import rpc_pb2 as etcd
from meteora.pb.etcd.rpc_pb2_grpc import AuthStub

PART: Final = "steady coordination"
RENEWED_SECONDS: Final = 10
"""Seconds between two renewals of a lease."""


async def run(turn: Turn) -> AsyncIterator[None]:
    """Note the figures of the first and the last minute, and the operations of each second."""
    leases, access = await prepare(turn), turn.store.access
    renewals, term = Renewals(turn, leases), (await _header(turn.store)).raft_term
    login = await AuthStub(turn.store.channels[0]).Authenticate(
        etcd.AuthenticateRequest(name="root", password=PASSWORD)
    )
    root = Store(access._replace(metadata=(("token", login.token),)))
    seconds, renewed, each_second = round(turn.plan.steady_seconds), list[float](), list[int]()
    minute, per_second = min(60, seconds // 2), len(leases) / KEEPALIVES_AT_ONCE / RENEWED_SECONDS
    with Client(access.addresses, access.certificates, access.metadata[0][1]) as client:
        loads = {"hand-overs of a lock": recipes.mutex(client), "jobs through queues": recipes.queues(client)}
        async with aclosing(root), meanwhile(renewals.renew, renewals.tasks, renewed, per_second=per_second):
            for number in range(seconds // minute):
                revision, cpu_before = (await _header(root)).revision, turn.racer.cpu_seconds()
                done = dict.fromkeys([KEEPALIVES, *loads], 0)
                for _ in range(minute):
                    latencies = await asyncio.to_thread(client.repeat, 1, *loads.values())
                    counts = dict(zip(done, map(len, [renewed, *latencies]), strict=True))
                    renewed.clear()
                    each_second.append(sum(counts.values()))
                    done = {name: count + counts[name] for name, count in done.items()}
                which = "last minute" if number else "first minute"
                turn.sample[which, CPU] = (turn.racer.cpu_seconds() - cpu_before) / sum(done.values()) * 1e6
                turn.sample |= {(f"{name}, {which}", THROUGHPUT): count / minute for name, count in done.items()}
                turn.note_size(which)
                await root.compact(revision)
    turn.bench.results.timelines.append(Timeline(turn.system, PART, tuple(each_second)))
    turn.sample[PART, ELECTIONS] = (await _header(turn.store)).raft_term - term
    yield


async def _header(store: Store) -> etcd.ResponseHeader:
    header: etcd.ResponseHeader = (await store.range(key=b"any")).header
    return header
