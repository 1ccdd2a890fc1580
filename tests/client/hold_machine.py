"""A state machine that takes and ends holds of one shared handle in several threads, tasks and event loops.

The model is the list of open holds. After each step, the cluster must have exactly the keys of those that are not lost.
This module uses only the public client, so it also runs on an earlier release:

    python tests/client/hold_machine.py ENDPOINTS Threads|Tasks SEED EXAMPLES
"""

import asyncio
import logging
import sys
import time
import uuid
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from contextvars import Context
from dataclasses import dataclass
from enum import Enum
from logging.handlers import BufferingHandler

import hypothesis
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from meteora.client import AsyncClient, Client, LockBusy, LockLost

PATIENT_SECONDS = 30.0
KINDS = {"lock": ((), 1), "semaphore": ((3,), 3), "read_lock": ((), 1000)}
"""The further arguments of each method, and its number of holders."""

places = st.integers(0, 2)
choices = st.integers(0, 5)


@dataclass
class Held:
    lock: object
    place: int
    block: object = None
    """The generator with its block; None after `acquire`."""
    is_lost: bool = False


def as_member(name):
    """Return a `str` that equals a name, and gives another text in an f-string."""
    return Enum("Names", {"MEMBER": name}, type=str).MEMBER


def has(condition):
    return precondition(lambda machine: any(map(condition, machine.holds)))


def is_acquired(held):
    return held.block is None


def is_block(held):
    return held.block is not None


class Machine(RuleBasedStateMachine):
    """The rules of both clients. Each call has its own context, as the requests of a web server have."""

    spell = str
    """Makes the program's argument of the lock's name."""

    def __init__(self, endpoints):
        super().__init__()
        self.stack = ExitStack()
        self.observer = self.stack.enter_context(Client(endpoints, timeout_seconds=PATIENT_SECONDS))
        self.name = f"machine-{uuid.uuid4().hex}"
        self.holds = []

    def teardown(self):
        # Hypothesis drops a fault that depends on timing, and so does not show again in its replay.
        if isinstance(fault := sys.exception(), AssertionError):
            sys.stderr.write(f"AssertionError: {fault}\n")
        with self.stack:
            for held in filter(is_block, self.holds):
                with suppress(Exception):
                    self.call(held.place, self.resume, held.block)

    @initialize(kind=st.sampled_from(sorted(KINDS)))
    def choose(self, kind):
        arguments, self.limit = KINDS[kind]
        name = self.spell(self.name)
        self.new_handle = lambda **more: getattr(self.client, kind)(name, *arguments, ttl_seconds=600, **more)
        self.handle = self.new_handle(wait_seconds=0)
        self.acquire(0)

    @property
    def live(self):
        return [each for each in self.holds if not each.is_lost]

    @property
    def is_full(self):
        return len(self.live) == self.limit

    def expect(self, errors, place, *call):
        """Make a call, which must raise one of `errors`. None among them allows a result."""
        result = error = None
        try:
            result = self.call(place, *call)
        except Exception as raised:  # noqa: BLE001  it is judged below
            error = raised
        assert (error and type(error)) in errors, f"broken hold: expected {errors}, got {error!r}"
        return result

    def take(self, place, block, *call):
        if lock := self.expect([LockBusy if self.is_full else None], place, *call):
            self.holds.append(Held(lock, place, block))

    def end(self, held, place, *call, error=None):
        self.holds.remove(held)
        # A client may not have heard of a revocation yet.
        errors = [error] if not held.is_lost else [LockLost, error] if error or held.lock.seconds_left else [LockLost]
        self.expect(errors, place, *call)

    def pick(self, condition, choice):
        found = list(filter(condition, self.holds))
        return found[choice % len(found)]

    @rule(place=places)
    def enter(self, place):
        block = self.block()
        self.take(place, block, self.resume, block)

    @rule(place=places)
    def acquire(self, place):
        self.take(place, None, self.handle.acquire)

    @has(is_block)
    @rule(place=places, choice=choices, error=st.sampled_from([None, KeyError]))
    def leave(self, place, choice, error):
        held = self.pick(is_block, choice)
        self.end(held, place, self.resume, held.block, error, error=error)

    @has(lambda held: hasattr(held.lock, "release"))
    @rule(place=places, choice=choices)
    def release_by_lock(self, place, choice):
        held = self.pick(is_acquired, choice)
        self.end(held, place, held.lock.release)
        self.expect([RuntimeError], place, held.lock.release)

    @rule(place=places)
    def release_by_handle(self, place):
        if acquired := list(filter(is_acquired, self.holds)):
            self.end(self.released_at(place, acquired), place, self.handle.release)
        else:
            self.expect([RuntimeError], place, self.handle.release)

    @precondition(lambda machine: machine.is_full)
    @rule(place=places)
    def release_after_a_refusal(self, place):
        self.expect([RuntimeError], place, self.acquire_and_release)

    @rule(place=places)
    def call_decorated(self, place):
        keys = self.expect([LockBusy if self.is_full else None], place, self.keys_in_decorated)
        assert keys is None or len(keys) == len(self.live) + 1, "broken hold: a decorated body ran without the lock"

    @has(lambda held: not held.is_lost)
    @rule(choice=choices)
    def revoke(self, choice):
        held = self.pick(lambda held: not held.is_lost, choice)
        self.observer.revoke_lease(held.lock.lease_id)
        held.is_lost = True

    def keys(self):
        return set(self.observer.keys(f"{self.name}/"))

    @invariant()
    def cluster_has_the_keys_of_the_holders(self):
        assert all(each.lock.seconds_left for each in self.live), "broken hold: a call has ended another's hold"
        expected, deadline = {each.lock.key for each in self.live}, time.monotonic() + PATIENT_SECONDS
        while (keys := self.keys()) != expected:
            assert keys > expected, "broken hold: a holder has no key"
            assert time.monotonic() < deadline, "broken hold: a key has no holder"


class Threads(Machine):
    """A place is a thread."""

    def __init__(self, endpoints):
        super().__init__(endpoints)
        self.client = self.stack.enter_context(Client(endpoints, timeout_seconds=PATIENT_SECONDS))
        self.threads = [self.stack.enter_context(ThreadPoolExecutor(1)) for _ in range(3)]

    def call(self, place, *call):
        return self.threads[place].submit(Context().run, *call).result(PATIENT_SECONDS)

    def block(self):
        with self.handle as lock:
            yield lock

    def resume(self, block, error=None):
        return block.throw(error) if error else next(block, None)

    def released_at(self, place, acquired):
        return next((each for each in acquired if each.place == place), acquired[0])

    def acquire_and_release(self):
        try:
            self.handle.acquire()
        finally:
            self.handle.release()

    def keys_in_decorated(self):
        @self.handle
        def keys():
            yield from self.keys()

        return list(keys())


class Loop:
    """An `asyncio.run` in a thread."""

    def __init__(self):
        self._thread, self._stop, started = ThreadPoolExecutor(1), Future(), Future()

        async def serve():
            started.set_result(asyncio.get_running_loop())
            await asyncio.wrap_future(self._stop)

        self._thread.submit(asyncio.run, serve())
        self.loop = started.result()

    def end(self):
        self._stop.set_result(None)
        self._thread.shutdown()


class Tasks(Machine):
    """A place is an event loop, and each call is a new task."""

    def __init__(self, endpoints):
        super().__init__(endpoints)
        self.client = AsyncClient(endpoints, timeout_seconds=PATIENT_SECONDS)
        self.loops = [Loop() for _ in range(3)]
        self.log = BufferingHandler(10_000)
        logging.getLogger("meteora").addHandler(self.log)
        self.stack.callback(logging.getLogger("meteora").removeHandler, self.log)
        self.stack.callback(lambda: [each.end() for each in self.loops])
        self.stack.callback(self.call, 0, self.client.close)

    def call(self, place, function, *arguments):
        return asyncio.run_coroutine_threadsafe(function(*arguments), self.loops[place].loop).result(PATIENT_SECONDS)

    async def block(self):
        async with self.handle as lock:
            yield lock

    async def resume(self, block, error=None):
        return await (block.athrow(error) if error else anext(block, None))

    def released_at(self, _, acquired):
        return acquired[0]

    async def acquire_and_release(self):
        try:
            await self.handle.acquire()
        finally:
            await self.handle.release()

    async def keys_in_decorated(self):
        return await self.handle(self.client.keys)(f"{self.name}/")

    @rule(place=places, in_block=st.booleans(), times=st.integers(1, 3))
    def cancel(self, place, in_block, times):
        """Cancel a task once its key is in the queue: it waits, is about to hold, or holds."""

        async def hold():
            if in_block:
                async with self.new_handle():
                    await asyncio.Future()
            lock = self.new_handle()
            await lock.acquire()
            try:
                await asyncio.Future()
            finally:
                await lock.release()

        async def cancel():
            task = asyncio.create_task(hold())
            while len(await self.client.keys(f"{self.name}/")) == len(self.live):
                pass
            for _ in range(times):
                task.cancel()
                await asyncio.sleep(0)
            await asyncio.wait([task])
            return task.cancelled()

        assert self.call(place, cancel), "broken hold: a cancellation was lost"

    @rule(place=places)
    def end_loop(self, place):
        ended = [each for each in self.live if each.place == place]
        self.log.flush()
        self.loops[place].end()
        self.loops[place] = Loop()
        assert len(self.log.buffer) >= len(ended), "broken hold: a lock has ended silently with its loop"
        for each in ended:
            each.is_lost = True
        # asyncio has closed the generators of that loop.
        self.holds = [each for each in self.holds if each.place != place or is_acquired(each)]


def search(endpoints, machine, seed, examples):
    """Run seeded examples of a machine, and raise at the first broken hold."""
    settings = hypothesis.settings(
        max_examples=examples,
        stateful_step_count=25,
        deadline=None,
        database=None,
        phases=[hypothesis.Phase.generate],
        report_multiple_bugs=False,
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    run_state_machine_as_test(hypothesis.seed(seed)(lambda: machine(endpoints)), settings=settings)


if __name__ == "__main__":
    search(sys.argv[1], {"Threads": Threads, "Tasks": Tasks}[sys.argv[2]], int(sys.argv[3]), int(sys.argv[4]))
