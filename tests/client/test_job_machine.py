"""Random histories of a queue against a model. The workers are threads, and tasks on two loops that share a client.

As a program, the file runs the same search with the client on PYTHONPATH. Its arguments: endpoints, seed, histories.
"""

import asyncio
import os
import secrets
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from queue import SimpleQueue

from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

from meteora.client import AsyncClient, Client, Conflict, Delete, LockLost, Put

PATIENT_SECONDS = 60
SHORTEST_PAUSE_SECONDS = 2
SEED, HISTORIES = 1, 16

NAMES = st.sampled_from(["a", "a/1f"])
HOSTS = st.sampled_from(["thread", 0, 1])
WORKERS = st.integers(0, 1)


class TimeLimit(BaseException):
    pass


class ThreadWorker:
    """One `take`, whose block runs orders. It answers with its entry, with each order's result, and with its end."""

    def __init__(self, threads, taking):
        self._orders, self._answers = SimpleQueue(), SimpleQueue()
        threads.submit(self._work, taking)

    def _work(self, taking):
        with self._reporting(), taking as self.job:
            self._answers.put(self.job.item)
            while callable(order := self._orders.get()):
                with self._reporting():
                    order(self.job)
            if order:
                raise order

    @contextmanager
    def _reporting(self):
        try:
            yield
        except BaseException as error:  # noqa: BLE001  the machine judges it
            self._answers.put(error)
        else:
            self._answers.put(None)

    def answer(self):
        return self._answers.get(timeout=PATIENT_SECONDS)

    def order(self, order):
        """Let the block call a function, raise an error, or end for None."""
        self._orders.put(order)
        return self.answer()

    def stop(self):
        return self.order(SystemExit())


class TaskWorker(ThreadWorker):
    def __init__(self, loop, taking, seconds=None):
        self._loop, self._orders, self._answers = loop, asyncio.Queue(), SimpleQueue()
        self._running = asyncio.run_coroutine_threadsafe(self._work(taking, seconds), loop)

    async def _work(self, taking, seconds):
        with self._reporting():
            async with asyncio.timeout(seconds), taking as self.job:
                self._answers.put(self.job.item)
                while callable(order := await self._orders.get()):
                    with self._reporting():
                        await order(self.job)
                if order:
                    raise order

    def order(self, order):
        self._loop.call_soon_threadsafe(self._orders.put_nowait, order)
        return self.answer()

    def stop(self):
        self._running.cancel()
        return self.answer()


@dataclass(eq=False)
class ModelJob:
    value: str
    attempts: int = 0
    pause_key: str = ""


class Queue(RuleBasedStateMachine):
    def __init__(self, client, async_client, threads, loops):
        super().__init__()
        self.client, self.async_client, self.threads, self.loops = client, async_client, threads, loops
        self.prefix = f"machine/{secrets.token_hex(8)}/"
        self.values = map(str, count())
        self.jobs = {}
        """By key, in the order of the keys' creation."""
        self.running = {}
        """By key: the worker, and its job; None once it has deleted that."""
        self.failed = []

    @initialize(limit=st.sampled_from([2, 1]), host=HOSTS)
    def begin(self, limit, host):
        self.limit = limit
        self.put("a")
        self.take(host)

    def teardown(self):
        # Hypothesis drops a fault that depends on timing, and so does not show again in its replay.
        if isinstance(fault := sys.exception(), AssertionError):
            sys.stderr.write(f"AssertionError: {fault}\n")
        for worker, _ in self.running.values():
            worker.stop()
        self.client.delete_prefix(self.prefix)

    def _start(self, host, seconds=None):
        client = self.client if host == "thread" else self.async_client
        taking = client.take(self.prefix, ttl_seconds=600, wait_seconds=0, max_attempts=self.limit)
        return ThreadWorker(self.threads, taking) if host == "thread" else TaskWorker(self.loops[host], taking, seconds)

    def _oldest(self):
        return next((key for key, job in self.jobs.items() if key not in self.running and not job.pause_key), None)

    def _claims(self):
        return [each for each in self.client.entries(f"{self.prefix}.claims/") if "#" not in each.key]

    def _settle(self):
        """Wait for the releases, which go on in the background on a slow machine."""
        end = time.monotonic() + PATIENT_SECONDS
        while sum(not each.value for each in self._claims()) != len(self.running):
            assert time.monotonic() < end, "a claim has no worker"

    def _chosen(self, number, host):
        """Return a running job. Start one if there is none, so that no step is wasted."""
        if not self.running:
            self.take(host)
        if not self.running:
            self.put("a")
            self.take(host)
        key = list(self.running)[number % len(self.running)]
        return key, *self.running[key]

    @rule(name=NAMES)
    def put(self, name):
        job = self.jobs[self.prefix + name] = ModelJob(next(self.values))
        self.client.put(self.prefix + name, job.value)

    @rule(name=NAMES)
    def withdraw(self, name):
        self.jobs.pop(self.prefix + name, None)
        self.client.delete(self.prefix + name)

    @rule(host=HOSTS)
    def take(self, host):
        while (key := self._oldest()) and self.jobs[key].attempts == self.limit:
            self.failed.append(self.jobs.pop(key).value)
        worker = self._start(host)
        if isinstance(got := worker.answer(), BaseException):
            assert (key, type(got)) == (None, TimeoutError), "wrong: a free job got no attempt"
        else:
            assert got.key not in self.running
            self.running[got.key] = worker, self.jobs.get(key)
            assert got.key == key, "wrong: the job is not the oldest free one"
            assert got.text == self.jobs[key].value
            self.jobs[key].attempts += 1
        self._settle()

    @rule(loop=st.integers(0, 1), milliseconds=st.integers(0, 30))
    def take_with_time_limit(self, loop, milliseconds):
        """The cancellation comes before the block or in it. Only the second counts."""
        if (key := self._oldest()) and self.jobs[key].attempts < self.limit:
            worker = self._start(loop, milliseconds / 1000)
            if not isinstance(got := worker.answer(), BaseException):
                self.jobs[key].attempts += 1
                got = worker.answer()
            assert isinstance(got, TimeoutError)
            self._settle()

    @rule(number=WORKERS, host=HOSTS, how=st.sampled_from(["finish", "delete", "put", "update"]))
    def change_own_key(self, number, host, how):
        (key, worker, job), value = self._chosen(number, host), next(self.values)
        if job is None:
            return
        orders = {
            "finish": lambda held: held.transaction(Put("machine-result", value), Delete(key)),
            "delete": lambda held: held.delete(key),
            "put": lambda held: held.put(key, value),
            "update": lambda held: held.update(key, lambda _: value),
        }
        error = worker.order(orders[how])
        if self.jobs.get(key) is not job:
            assert isinstance(error, LockLost), "wrong: a job has changed another revision of its key"
            return
        assert error is None
        job.value = value
        if how in {"finish", "delete"}:
            del self.jobs[key]
            self.running[key] = worker, None

    @rule(number=WORKERS, host=HOSTS, how=st.sampled_from(["well", "stop", "crash", ValueError, TimeLimit]))
    def end(self, number, host, how):
        (key, worker, job), began_at = self._chosen(number, host), time.monotonic()
        del self.running[key]
        is_current = job is not None and self.jobs.get(key) is job
        if how == "crash":
            self.client.revoke_lease(worker.job.lease_id)
        if how in {"stop", "crash"}:
            worker.stop()
            pauses = [each for each in self.client.entries(f"{worker.job.name}/") if each.value]
            assert pauses == [], "wrong: a stop has paused the job"
        elif how == "well":
            assert worker.order(None) is None
            if is_current:
                del self.jobs[key]
        else:
            assert isinstance(worker.order(how()), how)
            if is_current and job.attempts == self.limit:
                self.failed.append(self.jobs.pop(key).value)
            elif is_current:
                job.pause_key = self._hold_pause(worker.job.name)
                is_over = time.monotonic() - began_at >= SHORTEST_PAUSE_SECONDS
                assert job.pause_key or is_over, "wrong: a failed job has no pause"
        self._settle()

    def _hold_pause(self, name):
        """Detach a pause from its lease, so that a rule ends it, and not the clock. Return its key."""
        for each in self.client.entries(f"{name}/"):
            if each.value:
                with suppress(Conflict):
                    self.client.put(each.key, each.value, if_revision=each.revision)
                    return each.key
        return ""

    @rule()
    def end_pauses(self):
        for job in self.jobs.values():
            if job.pause_key:
                self.client.delete(job.pause_key)
                job.pause_key = ""

    @invariant()
    def store_has_the_jobs_of_the_model(self):
        stored = {each.key: each.text for each in self.client.entries(self.prefix)}
        jobs = {key: value for key, value in stored.items() if ".claims/" not in key}
        failed = [value for key, value in stored.items() if "#failed/" in key]
        assert jobs == {key: job.value for key, job in self.jobs.items()}, "wrong: the queue has other jobs"
        assert sorted(failed) == sorted(self.failed), "wrong: other jobs were set aside"


@contextmanager
def running_loop():
    runner, stop = asyncio.Runner(loop_factory=asyncio.new_event_loop), asyncio.Event()
    loop = runner.get_loop()

    def serve():
        with runner:
            runner.run(stop.wait())

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join()


def search(endpoints, number, histories):
    with ExitStack() as stack:
        client = stack.enter_context(Client(endpoints, timeout_seconds=PATIENT_SECONDS))
        async_client = AsyncClient(endpoints, timeout_seconds=PATIENT_SECONDS)
        threads = stack.enter_context(ThreadPoolExecutor())
        loops = [stack.enter_context(running_loop()) for _ in range(2)]
        limits = settings(
            max_examples=histories,
            stateful_step_count=30,
            phases=[Phase.generate],
            deadline=None,
            database=None,
            report_multiple_bugs=False,
            suppress_health_check=list(HealthCheck),
        )
        run_state_machine_as_test(seed(number)(lambda: Queue(client, async_client, threads, loops)), settings=limits)


def test_queue_follows_the_model(endpoints):
    search(endpoints, SEED, HISTORIES)


def test_queue_that_clients_watch_follows_the_model(endpoints, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.queue_follower.SHORT_KEYS", 0)
    search(endpoints, SEED + 1, HISTORIES // 2)


def test_search_finds_the_faults_of_release_0_5_0(endpoints, tmp_path):
    from tests.cluster.earlier_release import RELEASE_0_5_0, unpacked  # noqa: PLC0415  the program has no `tests`

    path = os.pathsep.join([str(unpacked(tmp_path, RELEASE_0_5_0)), os.environ.get("PYTHONPATH", "")])
    command = [sys.executable, __file__, endpoints, str(SEED), "200"]
    ended = subprocess.run(command, env=os.environ | {"PYTHONPATH": path}, capture_output=True, text=True, check=False)
    sys.stdout.write(ended.stderr)
    assert "AssertionError: wrong: " in ended.stderr


if __name__ == "__main__":
    search(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
