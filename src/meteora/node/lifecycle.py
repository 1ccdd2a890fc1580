"""The lifecycle of a node: main loop passes, tasks, ticks and shutdown.

An error in a pass, task or tick stops the node (`failed`), because its state can no longer be trusted.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from meteora.errors import NotApplied, OutcomeUnknown

T = TypeVar("T")


class Lifecycle:
    """The lifecycle of one node."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, *, run_pass: Callable[[], None], give_up: Callable[[str], None]
    ) -> None:
        """Set the callbacks that run one main loop pass and that fail all requests after a fatal error."""
        self._loop = loop
        self._run_pass = run_pass
        self._give_up = give_up
        self._is_pass_due = False
        self.is_over = False
        """Whether the node is stopping, has stopped or has failed."""
        self.failed: asyncio.Future[None] = loop.create_future()
        """The future that receives the node's fatal error."""
        self.tasks: set[asyncio.Task[Any]] = set()
        """The running tasks."""
        self._tick_waiters: dict[asyncio.Future[None], None] = {}
        """The waiters of `next_tick` in call order, which keeps simulations deterministic."""

    def ensure_running(self, *, may_be_applied: bool = False) -> None:
        """If the node has stopped, raise `OutcomeUnknown` with `may_be_applied`, and otherwise `NotApplied`."""
        if self.is_over:
            raise (OutcomeUnknown if may_be_applied else NotApplied)("the node is stopping: try another one")

    def wake(self) -> None:
        """Schedule a pass for the next event loop iteration. Calls before then are coalesced."""
        if not self._is_pass_due and not self.is_over:
            self._is_pass_due = True
            self._loop.call_soon(self._pass)

    def pass_now(self) -> None:
        """Run a main loop pass immediately, unless one is already scheduled or the node has stopped."""
        if not self._is_pass_due:
            self._pass()

    def _pass(self) -> None:
        self._is_pass_due = False
        if self.is_over:
            return
        try:
            self._run_pass()
        except BaseException as error:  # noqa: BLE001  as in `stops_on_error`, which costs each pass some microseconds
            self.fail(error)

    def own(self, work: Coroutine[Any, Any, T]) -> "asyncio.Task[T]":
        """Run `work` in a background task. An error in the task is fatal to the node."""
        task = self._loop.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self._disown)
        return task

    def _disown(self, task: asyncio.Task[Any]) -> None:
        self.tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self.fail(error)

    @contextmanager
    def stops_on_error(self) -> Iterator[None]:
        """Treat any error in the body as fatal to the node."""
        try:
            yield
        except BaseException as error:  # noqa: BLE001  the state can't be trusted after any error
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        """Stop the node because of a fatal error."""
        # Wrap errors that are unsafe to set on a future: `StopIteration`, and native panics, which are not an
        # `Exception`.
        is_odd = isinstance(error, StopIteration)
        cause = error if isinstance(error, Exception) and not is_odd else RuntimeError(repr(error))
        if not self.failed.done():
            self.failed.set_exception(cause)
        self._give_up(why_failed(cause))

    async def next_tick(self) -> None:
        """Wait for the next tick. Return immediately if the node has stopped or failed."""
        if self.is_over:
            return
        waiter: asyncio.Future[None] = self._loop.create_future()
        self._tick_waiters[waiter] = None
        try:
            await waiter
        finally:
            del self._tick_waiters[waiter]

    def release_tick_waiters(self) -> None:
        """Wake all callers of `next_tick`."""
        for waiter in self._tick_waiters:
            if not waiter.done():
                waiter.set_result(None)


def why_failed(error: Exception) -> str:
    """Describe a fatal error, as an error message prefix."""
    return f"the node has failed: {str(error).removesuffix('.')}"
