"""Each recipe of both clients reports a block that stays open after the loss of its lease."""

import asyncio
from contextlib import suppress

import pytest

from meteora.client import Client, LeaseLost
from meteora.client.core.etcd_methods import LEASE_REVOKE
from meteora.pb.etcd import rpc_pb2
from tests.client.conftest import PATIENT_SECONDS
from tests.polling import wait_until

WARNING = "block is still running after losing its lease"

BLOCKS = {
    "lease": lambda client, _: client.lease(),
    "lock": lambda client, name: client.lock(name),
    "read_lock": lambda client, name: client.read_lock(name),
    "write_lock": lambda client, name: client.write_lock(name),
    "semaphore": lambda client, name: client.semaphore(name, 2),
    "take": lambda client, name: client.take(f"{name}-jobs/"),
}


@pytest.fixture(autouse=True)
def short_periods(monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.lease.REPEAT_SECONDS", 0.01)
    monkeypatch.setattr("meteora.client.recipes.lease.RENEWALS", 100)


async def hold_in_task(client, recipe, name, body):
    if recipe == "lead":
        stop = asyncio.Event()
        await client.lead(name, lambda term: stop.set() or body(term), stop=stop)
    else:
        with pytest.raises(LeaseLost):
            async with BLOCKS[recipe](client, name) as held:
                await body(held)


def hold_in_thread(client, recipe, name, body):
    if recipe == "lead":
        stop = asyncio.Event()
        client.lead(name, lambda term: stop.set() or body(term), stop=stop)
    else:
        with pytest.raises(LeaseLost), BLOCKS[recipe](client, name) as held:
            body(held)


@pytest.mark.parametrize("recipe", [*BLOCKS, "lead"])
@pytest.mark.parametrize("kind", ["task", "thread"])
def test_loss_is_repeated_while_the_block_is_open(run, endpoints, caplog, kind, recipe):
    name = f"{kind}-{recipe}"

    async def scenario(client):
        async def ignore_loss(held):
            with suppress(asyncio.CancelledError):
                await client._calls.write(LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=held.lease_id))
            deadline = loop.time() + PATIENT_SECONDS
            while caplog.text.count(WARNING) < 2 and loop.time() < deadline:
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(0.01)
            if kind == "task":
                await asyncio.sleep(PATIENT_SECONDS)
                pytest.fail("the block was not cancelled again")

        def in_thread(held):
            asyncio.run_coroutine_threadsafe(ignore_loss(held), loop).result()

        loop = asyncio.get_running_loop()
        await client.put(f"{name}-jobs/1", "")
        if kind == "task":
            await hold_in_task(client, recipe, name, ignore_loss)
        else:
            with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as blocking:
                await asyncio.to_thread(hold_in_thread, blocking, recipe, name, in_thread)
        assert asyncio.current_task().cancelling() == 0

    run(scenario)
    assert caplog.text.count(WARNING) >= 2


def test_no_warning_repeats_without_an_open_block(endpoints, caplog):
    def lose(lock):
        client._calls.write(LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lock.lease_id))
        assert lock.lost.wait(PATIENT_SECONDS)

    def warnings():
        return [line for line in caplog.text.splitlines() if WARNING in line]

    def stay_open(lock):
        lose(lock)
        wait_until(lambda: sum("lock open is" in line for line in warnings()) >= 3)

    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        acquired = client.lock("acquired").acquire()
        lose(acquired)
        hold_in_thread(client, "lock", "left", lose)
        hold_in_thread(client, "lock", "open", stay_open)
    assert ["lock open is" in line for line in warnings()[-3:]] == [True] * 3
