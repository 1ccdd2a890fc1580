"""Bursts of small calls at the leader, encoded as by Go's client: grpcio would take more CPU than the nodes."""

import time
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, Final

from bench.calls import Call, Caller, timeout_header
from bench.plan import PEAK
from bench.race import settle
from bench.results import CPU, THROUGHPUT
from bench.workloads.store import put_op, unchanged
from bench.workloads.turn import Turn
from meteora.pb.etcd import rpc_pb2 as etcd

PART: Final = "bursts"
SMALL: Final = ("small puts", "small gets", "small transactions")

CALLS_A_SECOND: Final = 16_000
"""Calls of each kind, for each of the plan's seconds."""


async def run(turn: Turn) -> AsyncIterator[None]:
    """Load a store without auth and leases."""
    for _ in range(turn.plan.rounds):
        small_calls(turn, CALLS_A_SECOND)
        yield


def calls_of_each_kind(turn: Turn, count: int) -> Iterator[tuple[str, list[Call]]]:
    """Yield the name and so many calls of each kind. The calls have the token of the turn's store, if any."""
    access, random = turn.store.access, turn.random
    requests: dict[str, Callable[[bytes], Any]] = {
        "Put": lambda key: etcd.PutRequest(key=key, value=random.randbytes(64)),
        "Range": lambda key: etcd.RangeRequest(key=key),
        "Txn": lambda key: etcd.TxnRequest(
            compare=[unchanged(b"none", 0)], success=[put_op(key, random.randbytes(64))]
        ),
    }
    metadata = [(name.encode(), value.encode()) for name, value in access.metadata]
    for name, (method, request) in zip(SMALL, requests.items(), strict=True):
        calls = [
            Call(
                f"/etcdserverpb.KV/{method}",
                request(b"key/%d" % random.randrange(turn.plan.keys)).SerializeToString(),
                (timeout_header(5_000_000 - random.randrange(5_000)), *metadata),
            )
            for _ in range(count)
        ]
        yield name, calls


def small_calls(turn: Turn, calls_a_second: int) -> None:
    """Measure each kind after a warm-up of a tenth."""
    access, total = turn.store.access, round(calls_a_second * turn.plan.seconds)
    for name, calls in calls_of_each_kind(turn, total + total // 10):
        settle([turn.cluster], quiet_samples=1)
        with Caller(access.addresses[0], PEAK, calls, access.certificates.context("h2")) as caller:
            caller.make(len(calls) - total)
            began, cpu_before = time.monotonic(), turn.racer.cpu_seconds()
            caller.make(total)
            turn.sample[name, THROUGHPUT] = total / (time.monotonic() - began)
            turn.sample[name, CPU] = (turn.racer.cpu_seconds() - cpu_before) / total * 1e6
            caller.replies()
