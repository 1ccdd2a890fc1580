"""An asyncio event loop on virtual time, which runs many simulated processes in one thread.

Rules:

- The loop never sleeps. When no callback is ready, the clock jumps to the next timer. The same calls in the same order
  produce an identical run.
- Every callback belongs to the process in whose context it was scheduled, as do the tasks and timers that it creates. A
  paused process defers its callbacks until it resumes, and a killed process never runs them.
- "True time" is the global virtual time. Each process also has a local clock with its own origin and rate, which
  `time`, `call_later` and `call_at` use. A local clock can jump ahead, and it stops while the machine is suspended.

A loop without callbacks or timers is deadlocked. A loop that runs too many steps without firing a timer is livelocked.
Both are failures of the simulated system.
"""

import asyncio
import gc
import heapq
import math
import sys
import traceback
import warnings
from asyncio import AbstractEventLoop, Future, Handle, Task, TimerHandle
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from typing import Any, TypeVar, TypeVarTuple

MAX_STEPS_AT_ONE_INSTANT = 100_000
"""Number of consecutive callbacks, with no timer firing, above which the loop reports a livelock."""

_BY_TRUE_TIME = -math.inf
"""The `when` value that marks a timer as running on true time, independent of process clocks."""

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")


class Deadlock(Exception):
    """A deadlock or livelock: no callback can ever run again, or virtual time no longer advances."""


class Process:
    """A simulated process with its own clock. It can be paused, resumed and killed."""

    __slots__ = (
        "_held",
        "_local_base",
        "_loop",
        "_true_base",
        "after_step",
        "clock_rate",
        "context",
        "is_dead",
        "is_paused",
        "name",
        "suspended_seconds",
    )

    def __init__(self, loop: "SimulatedLoop", name: str, clock_base: float, clock_rate: float) -> None:
        """Create a process. Callers should use `SimulatedLoop.new_process`."""
        self._loop = loop
        self.name = name
        self.after_step: Callable[[], None] | None = None
        """Called after each callback of this process."""
        self.is_paused = False
        self.is_dead = False
        self.clock_rate = clock_rate
        """Local seconds per true second."""
        self.suspended_seconds = 0.0
        """Local seconds that the clock missed while the machine was suspended."""
        self._local_base, self._true_base = clock_base, loop.now
        self._held: list[Handle] = []
        self.context = copy_context()
        self.context.run(_current.set, self)

    def __repr__(self) -> str:
        return self.name

    def local_time(self) -> float:
        """Return the time on the process's clock, in seconds."""
        return self._local_base + (self._loop.now - self._true_base) * self.clock_rate

    def true_time(self, local_time: float) -> float:
        """Convert a local time to true time, at the current clock rate."""
        return self._true_base + (local_time - self._local_base) / self.clock_rate

    def set_clock_rate(self, rate: float) -> None:
        """Change the clock rate without changing the current local time."""
        self._set_clock(self.local_time(), rate)

    def jump(self, seconds: float) -> None:
        """Move the clock forward, and reschedule the process's timers."""
        self._set_clock(self.local_time() + seconds, self.clock_rate)

    def _set_clock(self, local_time: float, rate: float) -> None:
        self._local_base, self._true_base, self.clock_rate = local_time, self._loop.now, rate
        self._loop.reschedule_timers(self)

    def wake_up(self, seconds: float) -> None:
        """Resume after a machine suspension of `seconds` of true time, during which the clock was stopped."""
        missed_seconds = seconds * self.clock_rate
        self.suspended_seconds += missed_seconds
        self._set_clock(self.local_time() - missed_seconds, self.clock_rate)
        self.resume()

    def pause(self) -> None:
        """Pause the process until `resume`, like SIGSTOP."""
        self.is_paused = True

    def resume(self) -> None:
        """Resume the process, like SIGCONT, and requeue its deferred callbacks."""
        self.is_paused = False
        held, self._held = self._held, []
        for handle in held:
            self._loop.run_when_due(self, handle)

    def kill(self) -> None:
        """Stop the process permanently, like SIGKILL."""
        self.is_dead = True

    def hold(self, handle: Handle) -> None:
        """Defer a callback until `resume`. A dead process keeps its callbacks so that no destructor runs."""
        self._held.append(handle)


_current: ContextVar[Process] = ContextVar("process")


class SimulatedLoop(AbstractEventLoop):
    """The part of an event loop that needs no operating system: callbacks, timers, futures and tasks."""

    def __init__(self) -> None:
        self.now = 0.0
        """The true time, in seconds since the start."""
        self.epoch_seconds = 1.8e9
        """The wall clock at true time 0, in seconds since 1970. The default is in January 2027."""
        self.steps = 0
        self._last_step_of_instant = MAX_STEPS_AT_ONE_INSTANT
        self._ready: deque[tuple[Process, Handle]] = deque()
        self._timers: list[tuple[float, int, Process, TimerHandle]] = []
        self._timer_count = 0
        self.outside = Process(self, "outside", 0.0, 1.0)
        """The default process, which runs the network, fault injection and checks."""

    def new_process(self, name: str, clock_base: float = 0.0, clock_rate: float = 1.0) -> Process:
        """Create a process whose clock starts at `clock_base`."""
        return Process(self, name, clock_base, clock_rate)

    def wall_clock(self) -> float:
        """Return the seconds since 1970, which are the same for all processes."""
        return self.epoch_seconds + self.now

    # Running

    def run_until_complete(self, future: Generator[Any, None, T] | Awaitable[T]) -> T:
        """Run until the future is done, and return its result. Raises `Deadlock` or any error from a callback."""
        asyncio._set_running_loop(self)  # noqa: SLF001  every event loop registers this way
        try:
            goal: Future[T] = self.outside.context.run(asyncio.ensure_future, future, loop=self)  # type: ignore[arg-type]
            self._run_until(goal)
            return goal.result()
        finally:
            asyncio._set_running_loop(None)  # noqa: SLF001  as above

    @contextmanager
    def set_aside(self) -> Iterator[None]:
        """Unregister this loop within the block, so that the block can run other event loops."""
        task = asyncio.current_task()
        assert task is not None
        asyncio._leave_task(self, task)  # noqa: SLF001  since Python 3.14 a thread has one current task for all loops
        asyncio._set_running_loop(None)  # noqa: SLF001  as above
        try:
            yield
        finally:
            asyncio._set_running_loop(self)  # noqa: SLF001  as above
            asyncio._enter_task(self, task)  # noqa: SLF001  as above

    def _run_until(self, goal: Future[T]) -> None:
        ready = self._ready
        while not goal.done():
            if not ready:
                self._advance()
                continue
            process, handle = ready.popleft()
            if process.is_paused or process.is_dead:
                process.hold(handle)
            elif not handle.cancelled():
                # Unlike in a standard event loop, an exception in a callback ends the run.
                self._step(process, handle._context, handle._callback, handle._args)  # type: ignore[attr-defined]  # noqa: SLF001

    def _step(
        self,
        process: Process,
        context: Context,
        callback: Callable[..., object],
        arguments: Sequence[Any],
    ) -> None:
        self.steps += 1
        context.run(callback, *arguments)
        if process.after_step is not None:
            process.after_step()
        if self.steps > self._last_step_of_instant:
            raise Deadlock(f"the clock has been stuck at {self.now:.6f} for {MAX_STEPS_AT_ONE_INSTANT} steps")

    def _advance(self) -> None:
        if not self._timers:
            raise Deadlock(f"at {self.now:.6f} nothing is left to run or to wait for")
        self.now = max(self.now, self._timers[0][0])
        self._last_step_of_instant = self.steps + MAX_STEPS_AT_ONE_INSTANT
        while self._timers and self._timers[0][0] <= self.now:
            _, _, process, handle = heapq.heappop(self._timers)
            self._ready.append((process, handle))

    # Methods that asyncio needs

    def time(self) -> float:
        """Return the local time of the calling process."""
        return _current.get(self.outside).local_time()

    def call_soon(
        self, callback: Callable[[*Arguments], object], *args: *Arguments, context: Context | None = None
    ) -> Handle:
        """Schedule a callback in the process of `context`, or by default in the caller's process."""
        if context is None:
            context = copy_context()
        handle = Handle(callback, args, self, context)
        self._ready.append((context.get(_current, self.outside), handle))
        return handle

    def run_when_due(self, process: Process, handle: Handle) -> None:
        """Requeue a deferred callback. A timer that is not due on the process's clock is rescheduled."""
        if isinstance(handle, TimerHandle) and handle.when() > process.local_time():
            self._set_timer(process.true_time(handle.when()), process, handle)
        else:
            self._ready.append((process, handle))

    def reschedule_timers(self, process: Process) -> None:
        """Reschedule a process's timers after its clock has changed."""
        self._timers = [
            (process.true_time(handle.when()), number, process, handle)
            if owner is process and handle.when() != _BY_TRUE_TIME
            else (true_when, number, owner, handle)
            for true_when, number, owner, handle in self._timers
        ]
        heapq.heapify(self._timers)

    def call_later(
        self, delay: float, callback: Callable[[*Arguments], object], *args: *Arguments, context: Context | None = None
    ) -> TimerHandle:
        """Schedule a callback after `delay` seconds on the process's clock."""
        context = copy_context() if context is None else context
        process = context.get(_current, self.outside)
        return self.call_at(process.local_time() + delay, callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[[*Arguments], object], *args: *Arguments, context: Context | None = None
    ) -> TimerHandle:
        """Schedule a callback at the time `when` on the process's clock."""
        context = copy_context() if context is None else context
        process = context.get(_current, self.outside)
        handle = TimerHandle(when, callback, args, self, context)
        self._set_timer(process.true_time(when), process, handle)
        return handle

    def call_in(
        self, process: Process, delay: float, callback: Callable[[*Arguments], object], *args: *Arguments
    ) -> None:
        """Run a callback in `process`, after `delay` seconds of true time."""
        if delay:
            handle = TimerHandle(_BY_TRUE_TIME, callback, args, self, process.context)
            self._set_timer(self.now + delay, process, handle)
        else:
            self._ready.append((process, Handle(callback, args, self, process.context)))

    def run_in(self, process: Process, callback: Callable[[*Arguments], object], *args: *Arguments) -> None:
        """Run a callback in another process immediately, as a separate step. A paused process defers it."""
        if process.is_paused or process.is_dead:
            self.call_in(process, 0.0, callback, *args)
            return
        self._step(process, process.context, callback, args)

    def _set_timer(self, true_when: float, process: Process, handle: TimerHandle) -> None:
        self._timer_count += 1
        heapq.heappush(self._timers, (true_when, self._timer_count, process, handle))

    def run_in_executor(self, executor: object, func: Callable[[*Arguments], T], *args: *Arguments) -> Future[T]:  # noqa: ARG002
        """Run a function without a thread, as a later step of the calling process."""

        async def run() -> T:
            return func(*args)

        return self.create_task(run())

    def create_future(self) -> Future[Any]:
        """Create a future attached to this loop."""
        return Future(loop=self)

    def create_task(
        self, coro: Any, *, name: str | None = None, context: Context | None = None, **options: Any
    ) -> Task[Any]:
        """Create a task on this loop."""
        return Task(coro, loop=self, name=name, context=context, **options)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Ignore asyncio's reports about abandoned tasks and futures, which are expected in a simulation."""

    def _timer_handle_cancelled(self, handle: TimerHandle) -> None:
        """Do nothing: the loop skips a cancelled timer when it becomes due."""

    def get_debug(self) -> bool:
        """Return False: debug mode is not supported."""
        return False

    def is_running(self) -> bool:
        """Return whether this is the current thread's running loop."""
        return asyncio._get_running_loop() is self  # noqa: SLF001  as above

    def is_closed(self) -> bool:
        """Return False: the loop has no resources to close."""
        return False

    def forget(self, failure: BaseException | None = None) -> None:
        """Drop all pending callbacks at the end of a run, and close their coroutines without warnings.

        Also clear the traceback frames of `failure`, which would keep the coroutines alive.
        """
        hook, sys.unraisablehook = sys.unraisablehook, lambda _: None
        try:
            with warnings.catch_warnings():
                # Silence the warnings about coroutines that were never awaited.
                warnings.simplefilter("ignore", RuntimeWarning)
                while failure is not None:
                    _clear_frames(failure)
                    failure = failure.__cause__ or failure.__context__
                # Closing a generator may free other generators and schedule callbacks.
                is_clean = False
                while not is_clean:
                    self._ready.clear()
                    self._timers.clear()
                    is_clean = not gc.collect()
        finally:
            sys.unraisablehook = hook


def _clear_frames(failure: BaseException) -> None:
    """Clear the local variables of all frames reachable from a traceback, except running frames."""
    for frame, _ in traceback.walk_tb(failure.__traceback__):
        for each, _ in traceback.walk_stack(frame):
            with suppress(RuntimeError):
                each.clear()
