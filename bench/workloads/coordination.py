"""Services that coordinate, each with a token: bursts of small calls, and leases."""

from collections.abc import AsyncIterator
from itertools import cycle, islice
from typing import Final

from bench.shapes import enable_auth
from bench.workloads.bursts import small_calls
from bench.workloads.store import expect, for_each, put_op
from bench.workloads.turn import Turn
from meteora.pb.etcd import rpc_pb2 as etcd

LEASE_SECONDS: Final = 600
KEEPALIVES_AT_ONCE: Final = 100
SMALL_CALLS_A_SECOND: Final = 8_000
"""Calls of each small kind, for each of the plan's seconds."""

PART: Final = "coordination"
GRANTS: Final = "leases with a key"
KEEPALIVES: Final = "100 keepalives"


async def run(turn: Turn) -> AsyncIterator[None]:
    """Run each load alone. The grants have one turn."""
    renewals = Renewals(turn, await prepare(turn))
    yield
    for _ in range(turn.plan.rounds):
        small_calls(turn, SMALL_CALLS_A_SECOND)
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
