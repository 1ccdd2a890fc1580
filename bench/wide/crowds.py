"""Many connections, and none."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from statistics import median
from time import monotonic
from typing import Final, NamedTuple

from bench.calls import LoadFailed
from bench.results import ATTEMPTS, DELAY, RESIDENT, UNIT_MEMORY, WAKE_UPS
from bench.shapes import PASSWORD, USER, enable_auth
from bench.wide.link import GRANT, LOGIN, PUT, RANGE, RENEW, Link, Renewals, Watch, events
from bench.wide.trial import Trial, pod
from bench.workloads.store import for_each
from bench.workloads.turn import meanwhile

SETTING: Final = b"/setting"
RESUMED: Final = "until a watch has its event"


class _Member(NamedTuple):
    link: Link
    lease: int
    renewals: Renewals
    watch: Watch


async def fleet(trial: Trial, size: int) -> None:
    """Connections with a lease, a key and a watch each come, idle, renew, get events, and go."""

    async def join(number: int) -> _Member:
        link = await trial.connect()
        lease = (await link.call(GRANT, TTL=600)).ID
        await link.call(PUT, key=b"/members/%d" % number, lease=lease)
        await (renewals := link.open(RENEW)).send(ID=lease).read()
        return _Member(link, lease, renewals, await link.watch(key=SETTING))

    before = trial.counter("status", "RssAnon")
    with trial.cost("a new member", size):
        members = await for_each(range(size), join, 100)
    trial.sample["a member", UNIT_MEMORY] = (trial.counter("status", "RssAnon") - before) / size
    await asyncio.sleep(trial.fixed(2))
    with trial.cost("an idle second", seconds := trial.fixed(6)):
        await asyncio.sleep(seconds)
    with trial.cost("a renewal", size):
        await for_each(members, lambda each: each.renewals.send(ID=each.lease).read(), 100)
    with trial.cost("a delivered event", 5 * size, timed=True):
        for _ in range(5):
            await trial.link.call(PUT, key=SETTING, value=trial.value(200))
            await for_each(members, lambda each: events(each.watch, 1), 1)
    with trial.cost("a member that goes", size):
        for member in members:
            member.link.abort()
        await trial.settle()


async def long_event(trial: Trial, size: int) -> None:
    """Connections watch a setting of 200 KB, which changes."""
    watches = await for_each(await trial.connections(size, 50), lambda link: link.watch(key=SETTING), 50)
    with trial.cost("a delivered event", 2 * size):
        for _ in range(2):
            await trial.link.call(PUT, key=SETTING, value=trial.value(200_000))
            await for_each(watches, lambda watch: events(watch, 1), size)
    trial.sample["the peak", RESIDENT] = trial.counter("status", "VmHWM") / 1024


async def _attempts(work: Callable[[], Awaitable[object]], pause_seconds: float) -> int:
    """Repeat some work until it succeeds, and return how often it began."""
    attempts = 1
    while True:
        with suppress(OSError, LoadFailed):
            await work()
            return attempts
        attempts += 1
        await asyncio.sleep(pause_seconds)


async def handshakes(trial: Trial, size: int) -> None:
    """After 100 others, clients connect by TLS at once, and read a key. One that fails retries after a second."""

    async def read() -> None:
        await (await trial.connect()).call(RANGE, key=b"a")

    # The first connections fill memory that the start has freed, and would make a small crowd look cheap.
    await for_each(range(trial.fixed(100)), lambda _: read(), 10)
    before = trial.counter("status", "RssAnon")
    with trial.cost("a client", size, timed=True):
        attempts = await for_each(range(size), lambda _: _attempts(read, trial.random.uniform(0.8, 1.2)), size)
    trial.sample["a client", ATTEMPTS] = sum(attempts) / size
    trial.sample["a client", UNIT_MEMORY] = (trial.counter("status", "RssAnon") - before) / size


async def busy_door(trial: Trial, size: int) -> None:
    """Clients connect and watch a key that changes fifty times a second, as do 1,000 that are there."""

    async def join(_: int) -> None:
        await (await trial.connect()).watch(key=SETTING)

    await for_each(range(trial.fixed(1_000)), join, 50)
    async with meanwhile(partial(trial.link.call, PUT, key=SETTING), 1, pause_seconds=0.02):
        began_at = monotonic()
        await for_each(range(size), join, size)
        trial.sample["until all are in", DELAY] = (monotonic() - began_at) * 1000


async def logins(trial: Trial, size: int) -> None:
    """Clients log in at once with the right password. One that is refused tries again after a second."""
    # A node may remember a password, so the crowd's user does not log in before.
    await asyncio.to_thread(enable_auth, trial.cluster.addresses[0], token_of="root")
    clients = [partial(link.call, LOGIN, name=USER, password=PASSWORD) for link in await trial.connections(size, 10)]
    with trial.cost("a login", size):
        attempts = await for_each(clients, lambda log_in: _attempts(log_in, 1), size)
    trial.sample["a client", ATTEMPTS] = sum(attempts) / size


async def resume(trial: Trial, size: int) -> None:
    """Watches of quiet keys come back, 200 a second, from revisions up to 100,000 changes ago."""
    await trial.fill((pod(each % 1_000) for each in range(trial.fixed(100_000))), 100)
    latest = await trial.revision()
    await trial.fill((b"/own/%d" % each for each in range(size)), 10)
    links = await trial.connections(size, 50)
    await trial.settle()

    async def come_back(number: int) -> float:
        await asyncio.sleep(number / 200)
        began_at, revision = monotonic(), trial.random.randint(2, latest)
        await events(await links[number].watch(key=b"/own/%d" % number, start_revision=revision), 1)
        return monotonic() - began_at

    with trial.cost("a watch", size):
        trial.sample[RESUMED, DELAY] = median(await for_each(range(size), come_back, size)) * 1000


async def idle(trial: Trial, size: int) -> None:
    """Seconds pass in which three nodes have nothing to do."""
    nodes, unit = trial.cluster.nodes, "a second of a node"
    await asyncio.sleep(trial.fixed(4))
    before = sum(each.wake_ups for each in nodes)
    with trial.cost(unit, len(nodes) * size):
        await asyncio.sleep(size)
    trial.sample[unit, WAKE_UPS] = (sum(each.wake_ups for each in nodes) - before) / len(nodes) / size
    trial.sample["a node", RESIDENT] = nodes[0].memory_mib
