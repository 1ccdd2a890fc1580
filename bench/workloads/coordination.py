"""Services that coordinate, each with a token: bursts of small calls, and leases."""

import time
from collections.abc import AsyncIterator, Callable
from itertools import cycle, islice
from typing import Any, Final

from bench.calls import Call, Caller, timeout_header
from bench.plan import PEAK
from bench.results import CPU, THROUGHPUT
from bench.shapes import enable_auth
from bench.workloads.store import expect, for_each, put_op, unchanged
from bench.workloads.turn import Turn
from meteora.pb.etcd import rpc_pb2 as etcd

LEASE_SECONDS: Final = 600
KEEPALIVES_AT_ONCE: Final = 100
SMALL_CALLS_A_SECOND: Final = 8_000
"""Calls of each small kind, for each of the plan's seconds."""

PART: Final = "coordination"
SMALL: Final = ("small puts", "small gets", "small transactions")
GRANTS: Final = "leases with a key"
KEEPALIVES: Final = "100 keepalives"


async def run(turn: Turn) -> AsyncIterator[None]:
    """Run each load alone. The grants have one turn."""
    renewals = Renewals(turn, await prepare(turn))
    yield
    for _ in range(turn.plan.rounds):
        _small_calls(turn)
        await turn.load(KEEPALIVES, renewals.renew, renewals.tasks)
        turn.note_size("a node")
        yield


async def prepare(turn: Turn) -> list[int]:
    """Enable auth, and return new leases with a key each."""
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
    return leases


class Renewals:
    """Renews leases in turns, on one stream to each node."""

    def __init__(self, turn: Turn, leases: list[int]) -> None:
        self._free = [turn.store.keepalives() for _ in turn.store.channels]
        self._leases = cycle(leases)
        self.tasks = len(self._free)
        """Tasks that may call `renew` at a time."""

    async def renew(self) -> None:
        """Renew the next `KEEPALIVES_AT_ONCE` leases."""
        stream, leases = self._free.pop(), list(islice(self._leases, KEEPALIVES_AT_ONCE))
        for lease in leases:
            await stream.write(etcd.LeaseKeepAliveRequest(ID=lease))
        answers = [await stream.read() for _ in leases]
        expect({each.ID: each.TTL for each in answers}, dict.fromkeys(leases, LEASE_SECONDS), "renewed leases")
        self._free.append(stream)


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
            began, cpu_before = time.monotonic(), turn.racer.cpu_seconds()
            caller.make(total)
            turn.sample[name, THROUGHPUT] = total / (time.monotonic() - began)
            turn.sample[name, CPU] = (turn.racer.cpu_seconds() - cpu_before) / total * 1e6
            caller.replies()
