"""Counters and locks on three members of an etcd, whose leader is killed again and again."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from meteora.client import AsyncClient, Client, LockLost
from meteora.client.core.retry import TRANSIENT
from meteora.errors import OutcomeUnknown
from tests.client.conftest import PATIENT_SECONDS
from tests.etcd.real_etcd import Etcds

KILLS = 3
CLIENTS = 4
STEPS = 10
"""Steps that the clients complete before each kill, and after the last one."""


def under_kills(etcd: Etcds, step: Callable[[AsyncClient, int], Awaitable[object]]) -> None:
    """Let each client repeat a step, with its own number. A step that is begun is never cancelled."""
    steps, is_over = 0, False

    async def work(number: int) -> None:
        nonlocal steps
        # Each member is the first one of some client.
        addresses = etcd.addresses[number % 3 :] + etcd.addresses[: number % 3]
        async with AsyncClient(addresses) as client:
            while not is_over:
                with suppress(*TRANSIENT, LockLost):
                    await step(client, number)
                    steps += 1

    async def progress() -> None:
        enough = steps + STEPS
        while steps < enough:
            await asyncio.sleep(0.01)

    async def scenario() -> None:
        nonlocal is_over
        async with asyncio.TaskGroup() as workers:
            for number in range(CLIENTS):
                workers.create_task(work(number))
            for _ in range(KILLS):
                leader = await asyncio.to_thread(etcd.leader)
                await progress()
                etcd.kill(leader)
                await progress()
                etcd.start(leader)
            is_over = True

    asyncio.run(scenario())


def final(etcd: Etcds, key: str) -> bytes:
    with Client(etcd.endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        return client.get(key)


def test_update_counts_each_call_once(new_etcd):
    etcd = new_etcd(members=3)
    calls, acknowledged, unknown = iter(range(10**9)), [], []

    async def count(client, _):
        call = next(calls)
        try:
            await client.update("calls", lambda old: (old or b"") + b" %d" % call)
        except OutcomeUnknown:
            unknown.append(call)
            raise
        acknowledged.append(call)

    under_kills(etcd, count)
    counted = [int(each) for each in final(etcd, "calls").split()]
    assert sorted(counted) == sorted(acknowledged + [call for call in unknown if call in counted])


def test_shared_counter_is_exact(new_etcd):
    etcd = new_etcd(members=3)
    done = [0] * CLIENTS

    def add(state, name, number):
        # The own number shows whether a call with an unknown outcome was applied.
        if state.get(name, 0) < number:
            state.update({name: number, "count": state.get("count", 0) + 1})

    async def count(client, number):
        async with client.shared("counter/") as shared:
            for _ in range(5):
                while True:
                    with suppress(*TRANSIENT):
                        await shared.run(add, str(number), done[number] + 1)
                        break
                done[number] += 1

    under_kills(etcd, count)
    assert int(final(etcd, "counter/count")) == sum(done)


def test_lock_never_has_two_holders(new_etcd):
    etcd = new_etcd(members=3)
    holders, fences = set(), []

    async def hold(client, number):
        async with client.lock("lock", ttl_seconds=3) as lock:
            assert not holders
            holders.add(number)
            try:
                fences.append(lock.fence)
                await lock.put("last", str(lock.fence))
                await client.get("last")
            finally:
                holders.remove(number)

    under_kills(etcd, hold)
    assert fences == sorted(set(fences))
