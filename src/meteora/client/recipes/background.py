"""A background thread with an event loop, which runs the blocking client's watches, leases and locks.

Rules:

- A client starts the thread on first use in each process.
- A signal handler can raise at any point in a calling thread. Callers therefore share no mutex with the loop, and start
  a task only inside the `try` that cancels it.
- The same task enters and exits an async context manager.
"""

import asyncio
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, Final, Generic, TypeVar

from meteora.client._generated.calls import Calls
from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.hosts import refuse_eventlet, warn_of_uwsgi
from meteora.client.core.outcome import CLIENT_CLOSED
from meteora.client.core.processes import OwnerProcess, PerProcess
from meteora.client.core.threads import Flag, start_thread
from meteora.client.errors import LeaseLost, with_unknown
from meteora.client.recipes.blocking_lock import warn_while_open
from meteora.client.recipes.client_loop import ClientLoop
from meteora.client.recipes.handles import Source
from meteora.client.recipes.job import is_stop
from meteora.client.recipes.residents import F, residents_of
from meteora.errors import NoRoom, NotApplied, OutcomeUnknown

T = TypeVar("T")
U = TypeVar("U")

END_SECONDS: Final = 5.0
"""Base timeout in seconds for the thread to exit after `close`."""


class _BlockFailed(Exception):
    """A placeholder on the loop for an exception in the block. The calling thread raises the original."""


class _BlockStopped(SystemExit):
    """Like `_BlockFailed`, but for an exit or interrupt, which is not a job failure."""


class _BlockStoreFull(_BlockFailed, NoRoom):
    """Like `_BlockFailed`, but for a full store, which does not use up one of the job's attempts."""


def _ending_of(error: BaseException) -> type[BaseException]:
    if is_stop(error):
        return _BlockStopped
    return _BlockStoreFull if isinstance(error, NoRoom) else _BlockFailed


class _Loop:
    """A client's event loop and its thread in one process."""

    def __init__(self, calls: Calls) -> None:
        self.calls = AsyncCalls(calls.target, calls.login, calls.timeout_seconds, calls.routes)
        self.ended = Flag()
        self.is_closed = False
        self.running: set[asyncio.Task[Any]] = set()
        """The callers' tasks. A forked child must not garbage-collect them, because their cleanup uses the parent's
        file descriptors.
        """
        self._home = OwnerProcess()
        self._stop = asyncio.Event()
        self._loops: list[asyncio.AbstractEventLoop] = []
        """The started loops. If callers race to start the thread, the first loop wins and the others exit."""
        self._thread_id = 0
        self._joins: list[Callable[[float], object]] = []

    def start(self) -> None:
        """Start the thread if needed. Raise its startup error, or `NotApplied` if the client is closed."""
        if not self._loops and not self.is_closed:
            refuse_eventlet()
            started = Flag()
            errors: list[Exception] = []
            self._joins.append(start_thread(lambda: self._run(started, errors), "meteora client"))
            started.wait()
            if errors:
                raise errors[0]
            warn_of_uwsgi()
        if self.is_closed:
            raise _closed()

    def _run(self, started: Flag, errors: list[Exception]) -> None:
        loop = None
        try:
            # The application's event loop implementation, such as uvloop, may not work with gevent.
            with asyncio.Runner(loop_factory=ClientLoop) as runner:
                loop = runner.get_loop()
                runner.run(self._serve(loop, started))
        except Exception as error:  # noqa: BLE001  `start` raises it
            errors.append(error)
        finally:
            if self._loops[:1] == [loop]:
                self.ended.set()
            started.set()

    async def _serve(self, loop: asyncio.AbstractEventLoop, started: Flag) -> None:
        self._loops.append(loop)
        started.set()
        if self._loops[0] is not loop or self.is_closed:
            return
        self._thread_id = threading.get_ident()
        await self._stop.wait()
        # Cancel the tasks before closing the pool: they need its connections to release their leases and locks.
        others = asyncio.all_tasks() - {asyncio.current_task()} - self.calls.pool.tasks
        for task in others:
            task.cancel()
        if others:
            await asyncio.wait(others)
        await self.calls.pool.close()

    @property
    def can_wait(self) -> bool:
        """Whether the caller can block on the loop. False in a forked child, and on the running loop's own thread."""
        return self._home.is_here and (self.ended.is_set() or self._thread_id != threading.get_ident())

    def call(self, callback: Callable[[], object]) -> None:
        """Schedule `callback` on the loop, if the loop is running in this process."""
        if self._loops and self._home.is_here:
            with suppress(RuntimeError):  # The loop is closed.
                self._loops[0].call_soon_threadsafe(callback)

    def close(self, release_seconds: float = 0.0) -> None:
        """Cancel all tasks and stop the thread. Allow an extra `release_seconds` for the final requests."""
        self.is_closed = True
        self.call(self._stop.set)
        seconds = min(release_seconds + END_SECONDS, threading.TIMEOUT_MAX)
        if self._loops and self.can_wait and self.ended.wait(seconds):
            for join in self._joins:
                with suppress(RuntimeError):  # The garbage collector may call this from the thread being joined.
                    join(END_SECONDS)


class _Task(Generic[T]):
    """A task on the loop, for a caller in another thread."""

    def __init__(self, loop: _Loop) -> None:
        self.done = Flag()
        self._loop = loop
        self._task: asyncio.Task[T] | None = None

    def start(self, work: Callable[[], Coroutine[Any, Any, T]]) -> None:
        """Start the task."""
        self._loop.start()
        if not self._loop.can_wait:
            raise RuntimeError(
                "can't make a blocking call from the client's background thread, for example in a `__del__` method"
            )
        self._loop.call(lambda: self._create(work))

    def _create(self, work: Callable[[], Coroutine[Any, Any, T]]) -> None:
        if not self._loop.is_closed:
            self._task = asyncio.create_task(work())
            self._loop.running.add(self._task)
            self._task.add_done_callback(self._note_end)

    def _note_end(self, task: "asyncio.Task[T]") -> None:
        self._loop.running.discard(task)
        if not task.cancelled():
            task.exception()  # Otherwise asyncio logs an exception that an interrupted caller never retrieved.
        self.done.set()

    def result(self) -> T:
        """Wait for the task, and return its result or raise its error."""
        if not self.done.wait(None, self._loop.ended) or self._task is None or self._task.cancelled():
            raise _closed()
        return self._task.result()

    def cancel(self) -> None:
        """Cancel the task if it is still running, without waiting for it."""
        if not self.done.is_set():
            self._loop.call(lambda: self._task and self._task.cancel())


class _ContextTask(_Task[None], Generic[T]):
    """A task that keeps an async context manager open while another thread runs the `with` block."""

    def __init__(self, loop: _Loop, context: Callable[[AsyncCalls], AbstractAsyncContextManager[T]]) -> None:
        super().__init__(loop)
        self._context = context
        self._entered = Flag()
        self._left = asyncio.Event()
        self._ended = Flag()
        """A flag that is set just before the context exits. Applications can also set it, as `Lease.lost`."""
        self._ending: type[BaseException] | None = None
        self._value: T
        self.is_over = False
        """Whether the block has exited, even if a signal handler made the thread skip `leave`."""

    async def _hold(self) -> None:
        with suppress(_BlockFailed, _BlockStopped):
            async with self._context(self._loop.calls) as self._value:
                self._entered.set()
                try:
                    await self._left.wait()
                finally:
                    # Notify the block before the context releases its lock.
                    self._ended.set()
                    warn_while_open(self._value, lambda: not (self._left.is_set() or self.is_over))
                if self._ending is not None:
                    raise self._ending

    def enter(self) -> tuple[T, Flag]:
        """Enter the context. Return its value and a flag that is set when it exits."""
        self.start(self._hold)
        if not self._entered.wait(None, self.done, self._loop.ended):
            self.result()
        return self._value, self._ended

    def leave(self, error: BaseException | None) -> None:
        """Exit the context. `error` is the block's exception, if any.

        An exception from the context may replace `error`, but never masks an `OutcomeUnknown`.
        """
        if error is not None:
            self._ending = _ending_of(error)
        self._loop.call(self._left.set)
        if not self._loop.can_wait:
            return
        self.done.wait(None, self._loop.ended)
        if error is None or isinstance(error, Exception):
            try:
                self.result()
            except Exception as ending:
                if not isinstance(error, OutcomeUnknown):
                    raise ending from error
                if isinstance(ending, LeaseLost):
                    raise with_unknown(ending, error) from error


class Background:
    """The background event loop of one blocking client."""

    _is_exiting = staticmethod(sys.is_finalizing)
    """A reference to `sys.is_finalizing` that stays valid after Python clears module globals at shutdown."""

    def __init__(self, calls: Calls) -> None:
        loops = self._loops = PerProcess(lambda: _Loop(calls))
        # Clean up if the client is never closed.
        weakref.finalize(self, lambda: loops.get().close())

    def close(self) -> None:
        """Stop the thread, if any. The leases and locks of open `with` blocks are marked as lost."""
        loop = self._loops.get()
        loop.close(loop.calls.timeout_seconds)

    def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run `work` on the loop and return its result."""
        task: _Task[T] = _Task(self._loops.get())
        try:
            task.start(work)
            return task.result()
        finally:
            task.cancel()

    def follow(self, source: Source[F], earlier: F | None) -> F:
        """Return a mirror or shared state that needs no `with` block, and is closed together with the client."""
        calls = self._loops.get().calls
        return self.run(lambda: residents_of(calls.pool).follow(source.key, lambda: source.context(calls, earlier)))

    def stay(
        self, context: Callable[[AsyncCalls], AbstractAsyncContextManager[T]], wrap: Callable[[T, Flag], U]
    ) -> Generator[U, None, None]:
        """Yield once for the calling thread's `with` block, while a task on the loop keeps `context` open.

        `wrap` builds the yielded value from the context's value and a flag that is set when the context exits.
        """
        stay = _ContextTask(self._loops.get(), context)
        try:
            value = wrap(*stay.enter())
            try:
                yield value
            except BaseException as error:
                if not self._is_exiting():
                    stay.leave(error)
                raise
            stay.leave(None)
        finally:
            stay.is_over = True
            if not self._is_exiting():
                stay.cancel()


def _closed() -> NotApplied:
    """Return the error for work that was rejected or cancelled because the client is closed."""
    return NotApplied(CLIENT_CLOSED.reason)
