"""Many leases."""

import asyncio
from collections.abc import Callable
from time import monotonic

from bench.results import DELAY
from bench.wide.link import GRANT, LEASES, PUT, RENEW, REVOKE, TIME_TO_LIVE, Renewals, events
from bench.wide.trial import PODS, Trial, pod
from bench.workloads.store import expect, for_each
from bench.workloads.turn import meanwhile
from meteora.pb.etcd import rpc_pb2 as etcd


async def renewals(trial: Trial, size: int) -> None:
    """Connections to three nodes renew their leases, together 500 a second, evenly spread."""

    async def join(number: int) -> tuple[Renewals, int]:
        link = await trial.connect(number % 3)
        lease = (await link.call(GRANT, TTL=600)).ID
        await (stream := link.open(RENEW)).send(ID=lease).read()
        return stream, lease

    members = await for_each(range(size), join, 30)
    with trial.cost("a renewal", 4 * size):
        for stream, lease in members * 4:
            stream.send(ID=lease)
            await asyncio.sleep(0.002)
        for stream, _ in members * 4:
            expect((await stream.read()).TTL, 600, "the time of a lease")


async def short_streams(trial: Trial, size: int) -> None:
    """Streams serve one renewal, as for `KeepAliveOnce` of etcd's Go client, or one watch; 50 at a time."""
    lease = (await trial.link.call(GRANT, TTL=600)).ID

    async def renew(_: int) -> None:
        await (stream := trial.link.open(RENEW)).send(ID=lease).read()
        stream.cancel()

    async def watch(_: int) -> None:
        (await trial.link.watch(key=b"a")).cancel()

    for name, work in ("renewal", renew), ("watch", watch):
        trial.link = await trial.connect()
        with trial.cost(f"a stream for one {name}", size):
            await for_each(range(size), work, 50)


async def _leased_keys(trial: Trial, size: int, ttl_seconds: Callable[[], int]) -> list[int]:
    async def grant(number: int) -> int:
        lease = (await trial.link.call(GRANT, TTL=ttl_seconds())).ID
        await trial.link.call(PUT, key=pod(number), lease=lease)
        return lease

    return await for_each(range(size), grant, 200)


async def expiry(trial: Trial, size: int) -> None:
    """Leases with a key each end in the same second, beside one of five seconds that is renewed."""
    ends_at = monotonic() + trial.fixed(5) + size / 1_200
    with trial.cost("a lease with its key", size):
        await _leased_keys(trial, size, lambda: max(int(ends_at - monotonic()), 1))
    deletes = await trial.link.watch(**PODS, start_revision=1, filters=[etcd.WatchCreateRequest.NOPUT])
    other, latencies = await trial.connect(), list[float]()
    lease, stream = (await other.call(GRANT, TTL=5)).ID, other.open(RENEW)

    async def renew() -> None:
        expect((await stream.send(ID=lease).read()).TTL, 5, "the time of the renewed lease")

    async with meanwhile(renew, 1, latencies, pause_seconds=0.5):
        # The first renewal begins even if all events are here.
        await asyncio.sleep(0)
        with trial.cost("an ended lease", size):
            await events(deletes, size)
    trial.sample["until all have ended", DELAY] = (monotonic() - ends_at) * 1000
    trial.sample["the longest renewal", DELAY] = max(latencies) * 1000


async def revokes(trial: Trial, size: int) -> None:
    """Leases with a key each are listed, asked about and revoked, 200 at a time."""
    leases = await _leased_keys(trial, size, lambda: 600)
    with trial.cost("a listed lease", 3 * size):
        for _ in range(3):
            expect(len((await trial.link.call(LEASES)).leases), size, "leases listed")
    with trial.cost("a question about a lease", size):
        await for_each(leases, lambda each: trial.link.call(TIME_TO_LIVE, ID=each, keys=True), 200)
    with trial.cost("a revoked lease", size):
        await for_each(leases, lambda each: trial.link.call(REVOKE, ID=each), 200)
