"""Locks and leaders on a real cluster. tests/simulation/test_clients.py tests them over time."""

import asyncio
from contextlib import AsyncExitStack, ExitStack
from contextvars import copy_context

import pytest

from meteora.client import AsyncClient, Client, LockBusy, LockLost, Put
from meteora.client.recipes.lease import grant
from meteora.errors import InvalidRequest
from tests.client.conftest import PATIENT_SECONDS
from tests.client.hold_machine import as_member


async def forever():
    await asyncio.Event().wait()


def test_one_task_at_a_time_has_a_lock(run, no_leaked_tasks):
    async def scenario(client):
        inside = 0

        async def work():
            nonlocal inside
            async with client.lock("exclusive"):
                inside += 1
                assert inside == 1
                await asyncio.sleep(0)
                inside -= 1

        async with no_leaked_tasks():
            await asyncio.gather(*(work() for _ in range(10)))

    run(scenario)


def test_lock_has_etcds_layout_of_keys(run):
    async def scenario(client):
        async with client.lock("layout", value="me") as lock:
            holder = await client.leader("layout")
            assert (holder.key, holder.text) == (f"layout/{holder.lease_id:x}", "me")
            assert (lock.lease_id, lock.fence) == (holder.lease_id, holder.created)
        assert await client.leader("layout") is None

    run(scenario)


def test_lock_waits_for_the_key_of_another_program(run):
    async def scenario(client):
        other = await grant(client._calls, 60)
        key = f"foreign/{other.lease_id:x}"
        await client.put(key, "", lease=other)
        waiting = asyncio.create_task(client.lock("foreign").__aenter__())
        while len(await client.entries("foreign/")) < 2:
            await asyncio.sleep(0.01)
        assert not waiting.done()
        await client.delete(key)
        assert (await waiting).key != key

    run(scenario)


def test_lock_that_is_held_is_busy(run):
    async def scenario(client):
        async def use():
            async with client.lock("busy", wait_seconds=0):
                raise AssertionError

        async with client.lock("busy", value="holder"):
            with pytest.raises(LockBusy, match=r"lock busy is held by busy/\w+ \(b'holder'\)"):
                await use()
        # The client that gave up has left the queue.
        assert await client.entries("busy/") == []

    run(scenario)


@pytest.mark.parametrize(("kind", "limit"), [("lock", []), ("read_lock", []), ("semaphore", [1])])
def test_refused_try_never_joins_the_queue(run, kind, limit):
    name = f"refused-{kind}"

    async def scenario(client):
        async def attempt():
            async with getattr(client, kind)(name, *limit, wait_seconds=0):
                raise AssertionError

        holder = client.semaphore(name, 1) if kind == "semaphore" else client.lock(name)
        async with holder, client.watch(prefix=name) as changes:
            with pytest.raises(LockBusy, match="is held by"):
                await asyncio.create_task(attempt())
            await client.put(f"{name}-end", "")
            assert (await anext(changes)).key == f"{name}-end"

    run(scenario)


def test_tries_at_once_fill_a_semaphore_exactly(run):
    async def scenario(client):
        async with client.watch(prefix="tries") as changes:
            tries = [client.semaphore("tries", 4, wait_seconds=0).acquire() for _ in range(10)]
            results = await asyncio.gather(*tries, return_exceptions=True)
            assert sum(isinstance(each, LockBusy) for each in results) == 6
            await client.put("tries-end", "")
            assert [(await anext(changes)).key == "tries-end" for _ in range(5)] == [False] * 4 + [True]

    run(scenario)


def test_try_of_a_reader_joins_other_readers(run):
    async def scenario(client):
        for _ in range(2):
            await asyncio.create_task(client.read_lock("readers-try", wait_seconds=0).acquire())
        assert len(await client.entries("readers-try/")) == 2

    run(scenario)


def test_each_holder_has_a_higher_fence(run):
    async def scenario(client):
        fences = []
        for _ in range(3):
            async with client.lock("fence") as lock:
                fences.append(lock.fence)
        assert fences == sorted(set(fences))

    run(scenario)


def test_write_of_a_holder_that_has_lost_its_lock_is_refused(run):
    async def scenario(client):
        async with client.lock("fenced") as lock:
            await lock.put("fenced-value", "1")
            assert await lock.update("fenced-value", lambda old: old + b"2") == b"12"
        for write in (lock.put("fenced-value", "late"), lock.delete("fenced-value"), lock.update("fenced-value", str)):
            with pytest.raises(LockLost):
                await write
        assert await client.get("fenced-value") == b"12"

    run(scenario)


def test_holder_learns_that_its_key_was_deleted(run, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.lock.GUARD_SECONDS", 0.0)

    async def scenario(client):
        async def hold():
            async with client.lock("taken", ttl_seconds=60) as lock:
                await client.delete(lock.key)
                await forever()

        with pytest.raises(LockLost, match="lock taken is lost: its key was deleted"):
            await hold()

    run(scenario)


def test_lock_refuses_writes_to_its_own_queue(run):
    async def scenario(client):
        async with client.lock("own") as lock:
            with pytest.raises(ValueError, match="keys under own/ are the queue of lock own"):
                await lock.put("own/ticks", "1")

    run(scenario)


def test_key_that_would_block_a_lock_is_reported(run):
    async def scenario(client):
        await client.put("blocked/ticks", "1")

        async def use():
            async with client.lock("blocked"):
                raise AssertionError

        with pytest.raises(InvalidRequest, match="key blocked/ticks would block lock 'blocked' forever"):
            await use()

    run(scenario)


@pytest.mark.parametrize(("first", "second"), [("nested", "nested/inner"), ("nested/inner", "nested")])
def test_lock_within_the_queue_of_another_one_is_refused(run, first, second):
    async def scenario(client):
        async with client.lock(first):
            with pytest.raises(ValueError, match="locks nested and nested/inner conflict"):
                await client.lock(second).__aenter__()
        async with client.lock(second):
            pass

    run(scenario)


def test_holder_can_be_a_condition_of_others(run):
    async def scenario(client):
        async with client.lock("condition") as lock:
            await client.transaction(Put("condition-value", "1"), when=[lock.held])

    run(scenario)


def test_next_client_leads_when_the_leader_is_cancelled(run, endpoints):
    async def scenario(client):
        led = asyncio.Queue()

        async def act(term):
            led.put_nowait(await client.leader("leader"))
            await forever()

        async with AsyncClient(endpoints) as other:
            tasks = {
                name: asyncio.create_task(each.lead("leader", act, value=name))
                for name, each in (("a", client), ("b", other))
            }
            first = (await led.get()).text
            tasks.pop(first).cancel()
            assert (await led.get()).text in tasks
            for task in tasks.values():
                task.cancel()
                await asyncio.wait([task])

    run(scenario)


def test_leader_that_lost_its_term_is_elected_again(run, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.lock.GUARD_SECONDS", 0.0)

    async def scenario(client):
        fences = []

        async def act(term):
            fences.append(term.fence)
            if len(fences) == 1:
                await client.delete(term.key)
                await forever()
            return "done"

        assert await client.lead("again", act) == "done"
        assert fences == sorted(set(fences))

    run(scenario)


def test_leader_whose_write_was_refused_is_elected_again(run):
    async def scenario(client):
        fences = []

        async def act(term):
            fences.append(term.fence)
            if len(fences) == 1:
                await client.delete(term.key)
            await term.put("refused", str(term.fence))

        await client.lead("refused-leader", act)
        assert len(fences) == 2
        assert await client.get("refused") == str(fences[1]).encode()

    run(scenario)


def test_leader_whose_write_was_refused_in_a_task_group_is_elected_again(run):
    async def scenario(client):
        fences = []

        async def act(term):
            fences.append(term.fence)
            if len(fences) == 1:
                await client.delete(term.key)
            async with asyncio.TaskGroup() as group:
                group.create_task(term.put("grouped", ""))

        await client.lead("grouped-leader", act)
        assert len(fences) == 2

    run(scenario)


def test_loss_hides_no_other_error_of_its_group(run):
    async def scenario(client):
        with pytest.raises(ExceptionGroup):
            async with client.lock("mixed-group") as lock:
                raise ExceptionGroup("", [LockLost("", lock.lease_id), ZeroDivisionError()])

    run(scenario)


def test_loss_of_a_lock_within_a_term_does_not_end_the_term_in_silence(run):
    async def scenario(client):
        async def act(term):
            async with client.lock("inner") as inner:
                await client.delete(inner.key)
                await inner.put("inner-value", "")

        with pytest.raises(LockLost, match="lock inner is lost"):
            await client.lead("outer", act)

    run(scenario)


async def queued(client, name, length):
    """Wait until a queue has so many keys."""
    async with client.mirror(f"{name}/") as queue:
        await queue.until(lambda keys: len(keys) == length)


class Holder:
    """A task that holds a lock until it is told to leave."""

    def __init__(self, lock):
        self.holds, self._leaves = asyncio.Event(), asyncio.Event()
        self._task = asyncio.create_task(self._hold(lock))

    async def _hold(self, lock):
        async with lock:
            self.holds.set()
            await self._leaves.wait()

    async def leave(self):
        self._leaves.set()
        await self._task


async def in_order(client, name, *locks):
    holders = []
    for lock in locks:
        holders.append(Holder(lock))
        await queued(client, name, len(holders))
    return holders


@pytest.mark.parametrize("leaving", [0, 1])
def test_any_free_place_goes_to_the_first_that_waits(run, leaving):
    async def scenario(client):
        holders = await in_order(client, "places", *(client.semaphore("places", 2) for _ in range(4)))
        await asyncio.gather(holders[0].holds.wait(), holders[1].holds.wait())
        assert not holders[2].holds.is_set()
        await holders.pop(leaving).leave()
        await holders[1].holds.wait()
        assert not holders[2].holds.is_set()
        for each in holders:
            await each.leave()

    run(scenario)


def test_readers_share_a_lock_and_do_not_overtake_a_writer(run):
    async def scenario(client):
        locks = (client.read_lock, client.read_lock, client.write_lock, client.read_lock)
        first, second, writer, late = await in_order(client, "rw", *(lock("rw") for lock in locks))
        await asyncio.gather(first.holds.wait(), second.holds.wait())
        await second.leave()
        assert not writer.holds.is_set()
        await first.leave()
        await writer.holds.wait()
        assert not late.holds.is_set()
        await writer.leave()
        await late.leave()

    run(scenario)


KINDS = {
    "lock": lambda client, name: client.lock(name),
    "read": lambda client, name: client.read_lock(name),
    "one": lambda client, name: client.semaphore(name, 1),
    "two": lambda client, name: client.semaphore(name, 2),
}


@pytest.mark.parametrize(("first", "second"), [("one", "two"), ("two", "lock"), ("two", "read"), ("read", "two")])
def test_other_rule_for_one_name_is_refused(run, first, second):
    async def scenario(client):
        (holder,) = await in_order(client, "rules", KINDS[first](client, "rules"))
        with pytest.raises(InvalidRequest, match="either for locks or for a semaphore"):
            await KINDS[second](client, "rules").__aenter__()
        await holder.leave()

    run(scenario)


@pytest.mark.parametrize("kind", ["read", "two"])
def test_place_that_was_deleted_fences_its_writes(run, kind):
    async def scenario(client):
        async with KINDS[kind](client, "place") as place:
            await place.put("place-value", "1")
            await client.delete(place.key)
            with pytest.raises(LockLost):
                await place.put("place-value", "2")

    run(scenario)


NESTINGS = [("lock", "lock"), ("read", "lock"), ("lock", "read"), ("read", "read"), ("two", "two", "two")]


@pytest.mark.parametrize("kinds", NESTINGS)
def test_task_does_not_wait_for_itself(run, kinds):
    async def scenario(client):
        async with AsyncExitStack() as stack:
            for kind in kinds[:-1]:
                await stack.enter_async_context(KINDS[kind](client, "self"))
            with pytest.raises(LockBusy, match="this task or thread"):
                await stack.enter_async_context(KINDS[kinds[-1]](client, "self"))
        async with client.lock("self"):
            pass

    run(scenario)


@pytest.mark.parametrize("kinds", NESTINGS)
def test_thread_does_not_wait_for_itself(endpoints, kinds):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        with ExitStack() as stack:
            for kind in kinds[:-1]:
                stack.enter_context(KINDS[kind](client, "self")).put("self-value", "")
            with pytest.raises(LockBusy, match="this task or thread"):
                stack.enter_context(KINDS[kinds[-1]](client, "self"))
        with client.lock("self"):
            pass


def test_thread_waits_for_the_lock_of_another_request(endpoints):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client, ExitStack() as stack:
        copy_context().run(stack.enter_context, client.lock("request"))
        with pytest.raises(LockBusy, match=r"held by request/\w+$"):
            stack.enter_context(client.lock("request", wait_seconds=0))


def test_name_that_contains_the_lock_of_another_client_is_explained(run, endpoints):
    async def scenario(client):
        async with AsyncClient(endpoints, timeout_seconds=PATIENT_SECONDS) as other, other.read_lock("outer/inner"):
            with pytest.raises(InvalidRequest, match="'outer/inner' is in use and is nested under 'outer'"):
                await client.lock("outer").__aenter__()

    run(scenario)


def test_list_of_writes_is_a_type_error(endpoints):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client, client.lock("listed") as lock:
        for writer in (client, lock):
            with pytest.raises(TypeError, match=r"not list.*\*writes"):
                writer.transaction([Put("a", "1")])


spellings = pytest.mark.parametrize("name", [as_member("spelled"), b"spelled"], ids=["enum", "bytes"])


@spellings
def test_each_spelling_of_a_name_is_the_same_lock(endpoints, name):
    with (
        Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client,
        Client(endpoints, timeout_seconds=PATIENT_SECONDS) as other,
        other.lock("spelled"),
        pytest.raises(LockBusy),
    ):
        client.lock(name, wait_seconds=0).acquire()


@spellings
def test_each_spelling_of_a_name_is_the_same_lock_on_asyncio(run, endpoints, name):
    async def scenario(client):
        async with AsyncClient(endpoints, timeout_seconds=PATIENT_SECONDS) as other, other.lock("spelled"):
            with pytest.raises(LockBusy):
                await client.lock(name, wait_seconds=0).acquire()

    run(scenario)


@spellings
def test_each_spelling_of_a_name_has_the_same_leader(endpoints, name):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client, client.lock("spelled") as lock:
        assert client.leader(name) == client.entry(lock.key)


def test_number_as_a_name_is_a_type_error(endpoints):
    with Client(endpoints) as client, pytest.raises(TypeError, match="expected bytes or str, not int"):
        client.lock(7)
