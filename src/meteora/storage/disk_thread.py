"""A thread that runs blocking disk I/O off the event loop.

Rule: each `DiskThread` runs its jobs one at a time, in submission order.
"""

import asyncio
import contextlib
import threading
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any, TypeVar, TypeVarTuple

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

_Job = Callable[[], None]


class DiskThread:
    """A dedicated worker thread. A node has several, so that one kind of work doesn't queue behind another.

    `concurrent.futures` costs nearly twice as much per call: 57 versus 32 microseconds on uvloop.
    """

    def __init__(self, name: str) -> None:
        """Start the thread. `name` identifies it in stack dumps."""
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._closed = False
        # A daemon thread, so that exiting without `close` doesn't hang. On disk, that is equivalent to a kill.
        self._thread = threading.Thread(target=self._work, name=name, daemon=True)
        self._thread.start()

    async def run(self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Run `function(*arguments)` on the thread, and return its result or raise its exception.

        If the caller is cancelled, the function still runs. Raises `RuntimeError` after `close`.
        """
        self._refuse_if_closed()
        loop = asyncio.get_running_loop()
        reply: asyncio.Future[T] = loop.create_future()

        def job() -> None:
            try:
                result = function(*arguments)
            except BaseException as error:  # noqa: BLE001 - passed to the caller
                _call_on_loop(loop, _set_exception, reply, error)
            else:
                _call_on_loop(loop, _set_result, reply, result)

        self._jobs.put(job)
        return await reply

    def begin(self, function: Callable[[], object], done: Callable[[BaseException | None], object]) -> None:
        """Run `function` on the thread, then call `done` on the current loop with its exception or None.

        This is the callback form of `run`, for callers without a task. Raises `RuntimeError` after `close`.
        """
        self._refuse_if_closed()
        loop = asyncio.get_running_loop()

        def job() -> None:
            try:
                function()
            except BaseException as error:  # noqa: BLE001 - passed to the caller
                _call_on_loop(loop, done, error)
            else:
                _call_on_loop(loop, done, None)

        self._jobs.put(job)

    def call(self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Run `function` like `run`, but block the calling thread. Intended for startup and shutdown.

        Raises `RuntimeError` after `close`.
        """
        self._refuse_if_closed()
        reply: Future[T] = Future()

        def job() -> None:
            try:
                reply.set_result(function(*arguments))
            except BaseException as error:  # noqa: BLE001 - passed to the caller
                reply.set_exception(error)

        self._jobs.put(job)
        return reply.result()

    def close(self) -> None:
        """Finish the queued jobs, then stop the thread. Idempotent."""
        self._closed = True
        self._jobs.put(None)
        self._thread.join()

    def _refuse_if_closed(self) -> None:
        if self._closed:
            raise RuntimeError(f"{self._thread.name} is closed")

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            job()
            # Don't keep this job's arguments and result alive while waiting for the next job.
            del job


def _call_on_loop(loop: asyncio.AbstractEventLoop, *callback_and_arguments: Any) -> None:
    # A closed loop raises `RuntimeError`, and has no waiter left to notify.
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(*callback_and_arguments)


def _set_result(reply: "asyncio.Future[T]", result: T) -> None:
    if not reply.done():
        reply.set_result(result)


def _set_exception(reply: "asyncio.Future[T]", error: BaseException) -> None:
    if not reply.done():
        # A future rejects `StopIteration`, which would leave the caller waiting forever.
        reply.set_exception(RuntimeError(repr(error)) if isinstance(error, StopIteration) else error)
