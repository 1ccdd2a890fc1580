"""Mirrors, shared state and locks for the life of a process, without a block."""

import asyncio
import gc
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from meteora.client import AsyncClient, Client, LockBusy, LockLost, NotApplied, PermissionDenied
from tests.client.conftest import PATIENT_SECONDS
from tests.client.test_blocking import run_apart


@pytest.fixture
def client(endpoints):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        yield client


@dataclass
class Limits:
    workers: int = 1

    def __post_init__(self):
        self.workers = int(self.workers)


def test_global_connects_on_first_use_and_tries_again(free_port):
    with Client(f"127.0.0.1:{free_port()}", timeout_seconds=0.05) as client:
        flags = client.mirror("flags/")
        for _ in range(2):
            with pytest.raises(NotApplied):
                len(flags)


def test_threads_share_the_one_watch_of_a_global(client):
    client.put("one/a", "1")
    with ThreadPoolExecutor(4) as pool:
        states = list(pool.map(lambda _: client.mirror("one/").now, range(8)))
    assert all(state is states[0] and list(state) == ["a"] for state in states)


def test_globals_open_again_after_a_fork(endpoints):
    program = """
flags, counts = client.mirror("fork/flags/", parse=lambda level="0": int(level)), client.shared("fork/counts/")
flags.reach(client.put("fork/flags/level", "1"))
flags.reach(client.put("fork/flags/level", "2"))
counts.run(lambda state: state.update(parent=1))
flags.reach(client.put("fork/flags/level", "invalid"))
if (child := os.fork()) == 0:
    print(flags.settings, end=" ")
    flags.reach(client.put("fork/flags/level", "3"))
    counts.run(lambda state: state.update(child=state["parent"] + 1))
    print(flags.settings, end=" ", flush=True)
    os._exit(0)
os.waitpid(child, 0)
flags.reach(None)
print(flags.settings, counts.run(dict))
"""
    printed = run_apart(program, endpoints, first="import logging; logging.disable()")
    assert printed == "2 3 3 {'child': 2, 'parent': 1}\n"


def test_global_opens_again_after_an_error(client):
    flags = client.mirror("stopped/")
    flags._here()._error = PermissionDenied("for a while")
    assert "a" in flags.reach(client.put("stopped/a", ""))


def test_global_of_a_closed_client_raises(client):
    flags = client.mirror("closed/")
    assert len(flags) == 0
    client.close()
    with pytest.raises(NotApplied, match="closed"):
        len(flags)


def test_asyncio_globals_work_on_one_loop_after_another(endpoints, no_leaked_tasks):
    client = AsyncClient(endpoints, timeout_seconds=PATIENT_SECONDS)
    flags, counts = client.mirror("loops/", parse=Limits), client.shared("loops/")

    async def use(workers):
        await (await counts).run(lambda state: state.update(workers=workers))
        mirror = await flags
        await mirror.reach(None)
        assert (mirror.settings, await flags is mirror) == (Limits(workers), True)

    async def use_and_close():
        async with no_leaked_tasks(), client:
            await use(3)

    asyncio.run(use(2))
    asyncio.run(use_and_close())


@pytest.mark.parametrize("kind", ["mirror", "shared"])
def test_settings_stay_the_last_valid_ones(client, caplog, kind):
    prefix = f"valid/{kind}/"
    client.put(f"{prefix}workers", '"many"')
    source = getattr(client, kind)(prefix, parse=Limits)

    def put(value):
        client.put(f"{prefix}workers", value)
        _ = source.reach(None) if kind == "mirror" else source.run(len)

    with pytest.raises(ValueError, match="many"):
        _ = source.settings
    # Nothing reads the settings between these.
    for value in ("2", "3", b"\xff", '"few"'):
        put(value)
    assert source.settings == Limits(3)
    assert "settings are invalid" in caplog.text
    put("4")
    assert source.settings == Limits(4)


def test_settings_of_shared_state_have_its_own_writes(client):
    limits = client.shared("own/", parse=Limits)
    for workers in range(5):
        limits.run(lambda state, workers: state.update(workers=workers), workers)
        assert limits.settings == Limits(workers)


def test_settings_need_a_function(client):
    with pytest.raises(AttributeError, match="`parse`"):
        _ = client.mirror("unparsed/").settings


@pytest.mark.parametrize("kind", ["mirror", "shared"])
def test_read_after_the_block_warns_at_the_line_of_the_program(client, kind):
    with getattr(client, kind)("ended/", parse=dict) as source:
        pass
    for read in (len, lambda each: each.get("a"), lambda each: each.settings):
        with pytest.warns(RuntimeWarning, match="block has ended") as caught:
            read(source)
        assert caught[0].filename == __file__


def test_mirror_follows_while_the_program_keeps_what_it_entered(client):
    mirror = client.mirror("entered/").__enter__()
    gc.collect()
    assert "a" in mirror.reach(client.put("entered/a", ""), PATIENT_SECONDS)


def test_lock_can_be_acquired_again_and_again(client):
    lock, fences = client.lock("again"), []
    for _ in range(2):
        fences.append(lock.acquire().fence)
        with pytest.raises(LockBusy, match="not reentrant"):
            lock.acquire()
        lock.release()
        with lock as held:
            fences.append(held.fence)
    assert fences == sorted(set(fences))
    assert client.leader("again") is None
    with pytest.raises(RuntimeError, match="has not acquired it"):
        lock.release()


def test_lock_decorates_a_function(client, run):
    @client.lock("decorated")
    def holder():
        return client.leader("decorated").created

    async def scenario(other):
        @other.lock("decorated")
        async def async_holder():
            return (await other.leader("decorated")).created

        assert await async_holder() < await async_holder()

    assert holder() < holder()
    run(scenario)


def test_acquired_lock_outlasts_its_object(client):
    held = client.lock("forever").acquire()
    gc.collect()
    held.put("forever-written", "")


def test_another_thread_can_release_a_lock(client):
    lock = client.lock("passed")
    lock.acquire()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lock.release).result()
    assert client.leader("passed") is None


def test_thread_that_lost_a_lock_does_not_release_the_next_holder(client):
    lock = client.lock("successor")
    first = lock.acquire()
    client.revoke_lease(first.lease_id)
    assert first.lost.wait(PATIENT_SECONDS)
    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(lock.acquire).result()
        with pytest.raises(LockLost):
            lock.release()
        assert client.leader("successor").key == second.key
        pool.submit(lock.release).result()


def test_loss_of_an_acquired_lock_cancels_no_task(run, no_leaked_tasks):
    async def scenario(client):
        lock = client.lock("acquired")
        held = await lock.acquire()
        with pytest.raises(LockBusy, match="not reentrant"):
            await lock.acquire()
        await client.revoke_lease(held.lease_id)
        while held.seconds_left:
            await asyncio.sleep(0.01)
        with pytest.raises(LockLost):
            await lock.release()
        async with no_leaked_tasks():
            await lock.acquire()
            await lock.release()
        assert await client.leader("acquired") is None

    run(scenario)


def test_closed_client_releases_its_acquired_locks(run, endpoints):
    async def scenario(client):
        async with AsyncClient(endpoints, timeout_seconds=PATIENT_SECONDS) as other:
            await other.lock("closing", ttl_seconds=600).acquire()
        assert await client.leader("closing") is None

    run(scenario)


def test_task_keeps_no_lock_that_it_has_released(run):
    async def scenario(client):
        lock, held = client.lock("released"), weakref.WeakSet()
        for _ in range(5):
            held.add(await lock.acquire())
            await lock.release()
        gc.collect()
        assert len(held) <= 1

    run(scenario)


def test_process_keeps_no_client_that_was_closed_with_an_acquired_lock(endpoints):
    closed = weakref.WeakSet()
    for _ in range(3):
        with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
            client.lock("abandoned").acquire()
        closed.add(client)
    gc.collect()
    assert set(closed) == {client}


def test_cancelled_acquire_leaves_the_queue(run):
    async def scenario(client):
        async with client.lock("impatient"), client.mirror("impatient/") as queue:
            waiting = asyncio.create_task(client.lock("impatient", ttl_seconds=600).acquire())
            await queue.until(lambda keys: len(keys) == 2)
            waiting.cancel()
            await queue.until(lambda keys: len(keys) == 1)

    run(scenario)


def test_waiting_lead_stops(client):
    stop = threading.Event()
    with client.lock("stopping"), client.mirror("stopping/") as queue, ThreadPoolExecutor(1) as pool:
        leading = pool.submit(client.lead, "stopping", lambda _: "led", ttl_seconds=600, stop=stop)
        queue.until(lambda keys: len(keys) == 2, PATIENT_SECONDS)
        stop.set()
        assert leading.result() is None
        queue.until(lambda keys: len(keys) == 1, PATIENT_SECONDS)


def test_stop_lets_a_leader_finish_and_prevents_a_new_term(run):
    async def scenario(client):
        stop = asyncio.Event()

        async def act(term):
            stop.set()
            await term.put("finished", "")
            return "led"

        assert [await client.lead("finishing", act, stop=stop) for _ in range(2)] == ["led", None]

    run(scenario)
