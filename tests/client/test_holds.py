"""A hold belongs to its acquisition: the cases that `hold_machine` does not search."""

import asyncio
import gc
import math
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from contextvars import Context
from functools import wraps
from types import MethodType

import pytest

from meteora.client import AsyncClient, Client, LeaseLost, LockBusy, LockLost, RequestError
from tests.client.conftest import PATIENT_SECONDS
from tests.client.test_blocking import run_apart
from tests.client.test_lock import forever, queued
from tests.polling import wait_until


@pytest.fixture
def client(endpoints):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        yield client


@pytest.fixture
def thread():
    with ThreadPoolExecutor(1) as pool:
        yield pool


def until_keys(client, name, number):
    with client.mirror(f"{name}/") as queue:
        queue.until(lambda keys: len(keys) == number, PATIENT_SECONDS)


def dependency(handle):
    with handle as lock:
        yield lock


def test_pool_thread_waits_for_its_earlier_request(thread, client):
    handle = client.lock("requests")
    first, second = dependency(handle), dependency(handle)
    thread.submit(Context().run, next, first).result()
    waiting = thread.submit(Context().run, next, second)
    until_keys(client, "requests", 2)
    next(first, None)
    waiting.result().check()
    next(second, None)


def acquiring_dependency(handle):
    lock = handle.acquire()
    try:
        yield lock
    finally:
        handle.release()


class Wrapper:
    def __init__(self, handle):
        self.handle = handle

    def __enter__(self):
        return self.handle.__enter__()

    def __exit__(self, *ending):
        return self.handle.__exit__(*ending)


class AcquiringWrapper(Wrapper):
    def __enter__(self):
        return self.handle.acquire()

    def __exit__(self, *_):
        self.handle.release()


def wrapping_dependency(handle):
    return dependency(Wrapper(handle))


@pytest.mark.parametrize("begin", [dependency, acquiring_dependency, wrapping_dependency])
def test_dependency_ends_its_own_hold(thread, client, begin):
    handle = client.semaphore(begin.__name__, 3)
    requests = [begin(handle) for _ in range(3)]
    locks = [thread.submit(Context().run, next, each).result() for each in requests]
    for number in (1, 2, 0):
        locks[number].check()
        next(requests[number], None)
        assert locks[number].lost.is_set()


@pytest.mark.parametrize("wrap", [lambda handle: handle, Wrapper, AcquiringWrapper])
def test_exit_stack_ends_its_own_hold(thread, client, wrap):
    handle = client.semaphore("stacks", 3)
    stacks = [ExitStack() for _ in range(3)]
    locks = [each.enter_context(wrap(handle)) for each in stacks]
    thread.submit(stacks[1].close).result()
    assert [each.lost.is_set() for each in locks] == [False, True, False]


def test_exit_without_a_statement_ends_no_statement(thread, client):
    handle = client.semaphore("by-hand", 2)
    with handle as kept:
        entered = handle.__enter__()
        thread.submit(handle.__exit__, None, None, None).result()
        assert (kept.lost.is_set(), entered.lost.is_set()) == (False, True)


def test_dropped_look_up_of_exit_ends_no_hold(client):
    def start(resource):
        leave = getattr(resource, "__exit__", None)
        return resource.__enter__() if leave else resource

    handle = client.lock("looked-up")
    start(handle).check()


@pytest.mark.parametrize("is_bound", [True, False])
def test_kept_exit_ends_each_hold(client, is_bound):
    handle = client.lock("kept-exit")
    leave = handle.__exit__ if is_bound else MethodType(type(handle).__exit__, handle)
    for _ in range(2):
        lock = handle.__enter__()
        leave(None, None, None)
        assert lock.lost.is_set()


@pytest.mark.parametrize("begin", ["acquire", "__enter__"])
def test_exit_after_a_refusal_spares_the_holder(thread, client, begin):
    handle = client.lock("refused-exit", wait_seconds=0)
    lock = thread.submit(handle.acquire).result()
    with suppress(LockBusy, RuntimeError), ExitStack() as stack:
        getattr(stack.push(handle), begin)()
    lock.check()


def test_asyncio_exit_after_a_refusal_spares_the_holder(run):
    async def scenario(client):
        handle = client.lock("refused-aexit", wait_seconds=0)
        lock = await asyncio.create_task(handle.acquire())
        with suppress(LockBusy, RuntimeError):
            try:
                await handle.__aenter__()
            finally:
                await handle.__aexit__(None, None, None)
        await lock.release()

    run(scenario)


def test_dependency_releases_after_the_refusal_of_another(thread, client):
    handle = client.lock("second-refused", wait_seconds=0)
    first = acquiring_dependency(handle)
    lock = next(first)
    assert isinstance(thread.submit(next, acquiring_dependency(handle)).exception(), LockBusy)
    thread.submit(next, first, None).result()
    assert lock.lost.is_set()


def test_dependency_releases_after_a_refusal_in_its_request(thread, client):
    handle = client.lock("request-refused", wait_seconds=0)
    request = acquiring_dependency(handle)
    lock = Context().run(next, request)
    with pytest.raises(LockBusy):
        request.throw(thread.submit(handle.acquire).exception())
    assert lock.lost.is_set()


@pytest.mark.parametrize("wrap", [Wrapper, AcquiringWrapper])
def test_wrapper_releases_after_a_refusal_in_its_block(thread, client, wrap):
    handle, stack = client.lock("block-refused", wait_seconds=0), ExitStack()
    lock = thread.submit(stack.enter_context, wrap(handle)).result()
    with pytest.raises(LockBusy), stack:
        handle.acquire()
    assert lock.lost.is_set()


def test_generator_around_a_loop_owns_no_block_of_its_tasks(run):
    async def scenario(client):
        handle = client.lock("loop-in-generator")
        async with handle:
            with pytest.raises(RuntimeError, match="has not acquired"):
                await asyncio.create_task(handle.release())

    next(run(each) for each in [scenario])


def test_refusal_outlasts_the_use_of_another_lock(thread, client):
    handle, other = client.lock("outlasting", wait_seconds=0), client.lock("between")
    thread.submit(handle.acquire).result()
    with suppress(LockBusy):
        handle.acquire()
    other.acquire()
    other.release()
    with pytest.raises(RuntimeError, match="has not acquired"):
        handle.release()


def test_release_ends_the_only_hold_from_enter_with_a_warning(thread, client, caplog):
    handle = client.lock("started")
    lock = thread.submit(handle.__enter__).result()
    handle.release()
    assert lock.lost.is_set()
    assert "that another caller acquired with `__enter__`" in caplog.text


def test_release_spares_the_block_of_a_wrapper(thread, client):
    handle = client.lock("wrapped")
    with Wrapper(handle):
        assert isinstance(thread.submit(handle.release).exception(), RuntimeError)


def test_caller_with_all_places_does_not_wait_forever(thread, client):
    handle = client.semaphore("greedy", 2)
    places = [thread.submit(handle.acquire) for _ in range(3)]
    with pytest.raises(LockBusy, match="set `wait_seconds`"):
        places[2].result(PATIENT_SECONDS)


def test_release_spares_a_suspended_block_of_its_thread(client):
    handle = client.lock("suspended")
    for lock in dependency(handle):
        with pytest.raises(RuntimeError, match="has not acquired"):
            handle.release()
        lock.check()


def test_block_can_release_and_acquire_again(client):
    handle = client.lock("pausing")
    with handle:
        handle.release()
        again = handle.acquire()
    assert again.lost.is_set()


def test_release_after_a_handled_refusal_raises(thread, client):
    handle = client.lock("handled", wait_seconds=0)
    lock = thread.submit(handle.acquire).result()
    with suppress(LockBusy):
        handle.acquire()
    with pytest.raises(RuntimeError, match="has not acquired"):
        handle.release()
    lock.check()


def test_release_after_a_timeout_spares_the_holder(run):
    async def scenario(client):
        async def careless():
            try:
                await asyncio.wait_for(handle.acquire(), 0.05)
            finally:
                await handle.release()

        handle = client.lock("timed")
        lock = await handle.acquire()
        with pytest.raises(RuntimeError, match="has not acquired"):
            await asyncio.create_task(careless())
        await lock.release()

    run(scenario)


def test_pool_thread_releases_after_anothers_refusal(thread, client):
    handle = client.lock("pooled", wait_seconds=0)
    lock = handle.acquire()
    assert isinstance(thread.submit(handle.acquire).exception(), LockBusy)
    thread.submit(handle.release).result()
    assert lock.lost.is_set()


def test_producer_waits_until_a_consumer_releases(thread, client):
    handle = client.semaphore("throttle", 2, wait_seconds=math.inf)
    places = [thread.submit(handle.acquire) for _ in range(3)]
    until_keys(client, "throttle", 3)
    handle.release()
    assert [each.result().lost.is_set() for each in places] == [True, False, False]


def test_task_releases_the_place_that_it_has_inherited(run):
    async def scenario(client):
        handle = client.semaphore("inherited", 2)
        places = [await handle.acquire(), await handle.acquire()]
        await asyncio.create_task(handle.release())
        assert [each.seconds_left > 0 for each in places] == [True, False]

    run(scenario)


def test_child_process_releases_no_lock_of_its_parent(endpoints):
    program = """
import asyncio, meteora
other = meteora.AsyncClient(sys.argv[1], timeout_seconds=30)
with asyncio.Runner() as runner:
    locks = client.lock("forked-a").acquire(), runner.run(other.lock("forked-b", ttl_seconds=600).acquire())
    if (child := os.fork()) == 0:
        try:
            locks[0].release()
            asyncio.run(other.close())
            asyncio.run(locks[1].release())
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    print(len(client.keys("forked-")))
    runner.run(other.close())
"""
    assert run_apart(program, endpoints, first=f"import sys; sys.argv.append({endpoints!r})") == "2\n"


def test_collected_generator_cleans_up_under_its_lock(client):
    def stream(cycle):
        with handle as lock:
            try:
                yield cycle
            finally:
                lost.append(lock.lost.is_set())

    handle, lost, cycle = client.lock("collected"), [], []
    cycle.append(stream(cycle))
    next(cycle[0])
    del cycle
    gc.collect()
    until_keys(client, "collected", 0)
    assert lost == [False]


def test_dropped_block_is_logged(client, caplog):
    lock = client.lock("dropped").__enter__()
    assert lock.lost.wait(PATIENT_SECONDS)
    assert "releasing lock of garbage-collected handle" in caplog.text


def test_open_blocks_print_nothing_at_the_exit(endpoints, client):
    program = f"""
import os, sys, meteora
client = meteora.Client({endpoints!r}, timeout_seconds=30)
def request():
    with client.lock("exit-a", ttl_seconds=600), client.lease():
        yield
os.kept = request(), client.lock("exit-b", ttl_seconds=600), list(sys.modules.values())
next(os.kept[0])
os.kept[1].__enter__()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    assert (done.stderr, client.keys("exit-")) == ("", [])


async def coroutine():
    pass


def generator():
    yield


async def async_generator():
    yield


def hidden(function):
    return wraps(function)(lambda: function())  # noqa: PLW0108  a plain function around it


LAZY = [coroutine, async_generator, hidden(coroutine), hidden(generator), contextmanager(generator)]


@pytest.mark.parametrize("function", LAZY)
def test_decorator_raises_for_a_body_beyond_its_block(client, function):
    for block in (client.lock("lazy"), client.lease()):
        with pytest.raises(TypeError, match=function.__name__):
            block(function)()


@pytest.mark.parametrize("function", [generator, async_generator])
def test_asyncio_decorator_refuses_a_generator(endpoints, function):
    for block in (AsyncClient(endpoints).lock("lazy"), AsyncClient(endpoints).lease()):
        with pytest.raises(TypeError, match="open the block in that body"):
            block(function)


def test_decorator_warns_of_a_returned_generator(client):
    with pytest.warns(RuntimeWarning, match="body of generator runs after"):
        assert list(client.lock("returned")(lambda _: generator())(0)) == [None]


def test_release_names_the_end_of_the_loop(endpoints):
    lock = asyncio.run(AsyncClient(endpoints, timeout_seconds=PATIENT_SECONDS).lock("ended").acquire())
    with pytest.raises(LockLost, match="its event loop has ended; use `Client`"):
        asyncio.run(lock.release())


@pytest.mark.parametrize("by", ["release", "close"])
def test_lock_of_a_resting_loop_ends_from_another(endpoints, client, caplog, by):
    other = AsyncClient(endpoints, timeout_seconds=PATIENT_SECONDS)
    with asyncio.Runner() as resting:
        lock = resting.run(other.lock("resting", ttl_seconds=600).acquire())
        asyncio.run(lock.release() if by == "release" else other.close())
        until_keys(client, "resting", 0)
    assert "is lost" not in caplog.text


def test_loss_of_an_acquired_lock_is_logged_once(run, caplog):
    async def scenario(client):
        lock = await client.lock("logged").acquire()
        await client.delete(lock.key)
        while "lock was lost" not in caplog.text:
            await asyncio.sleep(0.01)
        with pytest.raises(LockLost):
            await lock.release()

    run(scenario)
    assert caplog.text.count("lock was lost") == 1


def test_loss_of_a_threads_acquired_lock_is_logged(client, caplog):
    lock = client.lock("logged for a thread").acquire()
    client.delete(lock.key)
    wait_until(lambda: "lock was lost" in caplog.text)


@pytest.mark.parametrize("closer", ["block", "another task"])
def test_close_ends_the_block_of_a_lease(run, client, closer):
    async def scenario(other):
        async def hold():
            async with other.lease(ttl_seconds=600) as lease:
                await other.put("closed-lease", "", lease=lease)
                entered.set()
                if closer == "block":
                    await other.close()
                await forever()

        entered, holding = asyncio.Event(), asyncio.create_task(hold())
        await entered.wait()
        if closer != "block":
            await other.close()
        with pytest.raises(LeaseLost, match="the client was closed"):
            await holding

    run(scenario)
    assert client.get("closed-lease") is None


@pytest.mark.parametrize("in_group", [False, True])
def test_close_spares_the_cleanup_of_a_cancelled_block(run, client, monkeypatch, in_group):
    monkeypatch.setattr("meteora.client.recipes.lease.RELEASE_SECONDS", PATIENT_SECONDS)
    saved = []

    async def scenario(other):
        async def work():
            async with other.lock("cleaning", ttl_seconds=600) as lock:
                entered.set()
                try:
                    await forever()
                finally:
                    saved.append(await lock.put("cleaned", ""))

        async def supervise():
            async with asyncio.TaskGroup() as group:
                group.create_task(work())

        entered, working = asyncio.Event(), asyncio.create_task(supervise() if in_group else work())
        await entered.wait()
        working.cancel()
        await other.close()
        await asyncio.wait([working])

    run(scenario)
    assert (len(saved), client.leader("cleaning")) == (1, None)


def test_close_lets_a_stopped_block_end_and_admits_no_waiter(run, client, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.lease.RELEASE_SECONDS", PATIENT_SECONDS)

    async def scenario(other):
        async def work():
            async with other.lock("stopping", ttl_seconds=600) as lock:
                entered.set()
                await stop.wait()
                await lock.update("stopped", lambda old: (old or b"") + b"x")

        entered, stop, working = asyncio.Event(), asyncio.Event(), asyncio.create_task(work())
        await entered.wait()
        waiting = asyncio.create_task(work())
        await queued(other, "stopping", 2)
        stop.set()
        await other.close()
        await working
        with pytest.raises(RequestError, match="closed"):
            await waiting

    run(scenario)
    assert (client.get("stopped"), client.keys("stopping/")) == (b"x", [])


@pytest.mark.parametrize(("has_mirror", "limit_seconds"), [(False, 0.01), (True, 0)])
def test_cancelled_close_ends_blocks_and_their_locks(run, client, monkeypatch, has_mirror, limit_seconds):
    monkeypatch.setattr("meteora.client.recipes.lease.RELEASE_SECONDS", PATIENT_SECONDS)

    async def scenario(other):
        async def work():
            async with other.lock("hurried", ttl_seconds=600):
                entered.set()
                await forever()

        entered, working = asyncio.Event(), asyncio.create_task(work())
        await entered.wait()
        if has_mirror:
            await other.mirror("beside/")
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(limit_seconds):
                await other.close()
        assert client.leader("hurried") is None
        with pytest.raises(LockLost, match="the client was closed"):
            await working

    run(scenario)


def test_block_may_close_its_client_as_its_last_step(run, client):
    async def scenario(other):
        async with other.lock("last-step", ttl_seconds=600):
            await other.close()

    run(scenario)
    assert client.leader("last-step") is None


def test_close_leaves_no_key_of_a_leader_or_a_candidate(run, client):
    async def scenario(other):
        async with other.announce("closed-alive", ttl_seconds=600):
            leads = [other.lead("closed-leader", lambda _: forever(), ttl_seconds=600) for _ in range(3)]
            ended = asyncio.gather(*leads, return_exceptions=True)
            await queued(other, "closed-leader", 3)
            await other.close()
            assert all(isinstance(each, RequestError) for each in await ended)

    run(scenario)
    assert client.keys("closed-") == []
