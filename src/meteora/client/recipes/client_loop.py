"""The blocking client's event loop, and the worker threads that run application code for it.

Rule: keep application code off this loop, unless no worker thread can be started. That includes `parse`, functions
passed to `shared.run`, and log filters and handlers. Such code could deadlock on an import or lock held by a thread
that is waiting for the loop. It could also delay lease renewals.

An asyncio client uses the application's own loop, so it runs the same code inline.
"""

import asyncio
from asyncio.selector_events import BaseSelectorEventLoop
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import FunctionType, SimpleNamespace
from typing import Any, Final

from meteora.client.core.threads import Flag, start_thread
from meteora.clocks import monotonic
from meteora.observability.logs import get_logger

MAX_IDLE_WORKERS: Final = 2
"""Maximum idle worker threads that a loop keeps for reuse."""

MAX_WAITING_LOGS: Final = 100
"""Maximum log events queued behind a blocked log handler. The oldest are dropped."""

JOIN_SECONDS: Final = 1.0
"""Timeout in seconds for the worker threads to exit in `close`."""

Work = Callable[[], object]

_log = get_logger("client")


class _Worker:
    """A daemon thread. `concurrent.futures` threads would delay interpreter exit, and are greenlets under gevent."""

    def __init__(self) -> None:
        self._inbox: deque[Work | None] = deque()
        self._has_work = Flag()
        self.has_ended = False
        self.join = start_thread(self._serve, "meteora worker")

    def give(self, work: Work | None) -> None:
        """Queue a function for the thread to call. None stops the thread."""
        self._inbox.append(work)
        self._has_work.set()

    def _serve(self) -> None:
        while True:
            self._has_work.wait()
            self._has_work.clear()
            while self._inbox:
                if (work := self._inbox.popleft()) is None:
                    self.has_ended = True
                    return
                work()
                del work  # It could keep an otherwise unreferenced client alive.


class _Unlogged(BaseSelectorEventLoop):
    """A loop that skips asyncio's "Using selector" log. A log filter that reads a mirror would deadlock on it."""

    def __init__(self, *arguments: Any) -> None:
        # A log filter would run too late, after `logging` has taken its lock and called the application's record
        # factory.
        init = BaseSelectorEventLoop.__init__
        names = init.__globals__ | {"logger": SimpleNamespace(debug=lambda *_: None)}
        FunctionType(init.__code__, names, None, init.__defaults__, init.__closure__)(self, *arguments)


class ClientLoop(asyncio.SelectorEventLoop, _Unlogged):
    """The event loop of a blocking client."""

    def __init__(self) -> None:
        self._workers: set[_Worker] = set()
        self._idle: list[_Worker] = []
        self.logs = SerialWorkQueue(MAX_WAITING_LOGS)
        super().__init__()
        self.set_debug(False)

    def time(self) -> float:
        """Return the real monotonic time, so that timers still fire while a test freezes the application's clock."""
        return monotonic()

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Queue an error for logging in a worker thread. The garbage collector can call this from any thread."""
        with suppress(RuntimeError):  # The loop is closed.
            self.call_soon_threadsafe(self.logs.add, partial(super().default_exception_handler, context))

    def run_in_worker(self, work: Work) -> "asyncio.Future[None]":
        """Call `work` in a worker thread, or inline if none can be started, ignoring exceptions.

        Return a future that completes after the call.
        """
        done: asyncio.Future[None] = self.create_future()
        try:
            worker = self._idle.pop() if self._idle else _Worker()
        except RuntimeError:
            # Python can't start threads during interpreter shutdown.
            with suppress(BaseException):
                work()
            done.set_result(None)
            return done

        def run() -> None:
            with suppress(BaseException):
                work()
            with suppress(RuntimeError):  # The loop is closed.
                self.call_soon_threadsafe(self._note_return, worker, done)

        self._workers.add(worker)
        worker.give(run)
        return done

    def _note_return(self, worker: _Worker, done: "asyncio.Future[None]") -> None:
        if len(self._idle) < MAX_IDLE_WORKERS:
            self._idle.append(worker)
        else:
            self._workers = {each for each in self._workers if not each.has_ended}
            worker.give(None)
        if not done.done():
            done.set_result(None)

    def close(self) -> None:
        """Close the loop and stop the worker threads."""
        super().close()
        deadline = monotonic() + JOIN_SECONDS
        for worker in self._workers:
            worker.give(None)
        while self._workers:
            self._workers.pop().join(max(deadline - monotonic(), 0.0))


class SerialWorkQueue:
    """A queue of functions that a `ClientLoop` runs sequentially in worker threads."""

    def __init__(self, max_waiting: int) -> None:
        self._waiting: deque[Work] = deque(maxlen=max_waiting)
        self._is_busy = False

    def add(self, work: Work) -> None:
        """Queue a function. If the queue is full, drop the oldest one."""
        self._waiting.append(work)
        if not self._is_busy:
            self._start_next()

    def _start_next(self, _: object = None) -> None:
        self._is_busy = bool(self._waiting)
        if self._is_busy and (loop := client_loop()):
            loop.run_in_worker(self._waiting.popleft()).add_done_callback(self._start_next)


def client_loop() -> ClientLoop | None:
    """Return the loop of a blocking client if this thread runs one."""
    with suppress(RuntimeError):
        if isinstance(loop := asyncio.get_running_loop(), ClientLoop):
            return loop
    return None


def log_warning(event: str, /, **fields: object) -> None:
    """Log a warning from any thread. Ignore exceptions from the application's log filters and handlers."""
    write = partial(_log.warning, event, **fields)
    if loop := client_loop():
        loop.logs.add(write)
    else:
        with suppress(Exception):
            write()
