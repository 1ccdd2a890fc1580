"""The lifecycle of a node: its passes, tasks and ticks, and its end.

An error in any of them ends the node (`failed`): it must not go on with a state that it can't trust.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from meteora.errors import NotApplied, OutcomeUnknown

T = TypeVar("T")


class Lifecycle:
    """The lifecycle of one node. All times are the event loop's, in seconds."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, *, run_pass: Callable[[], None], give_up: Callable[[str], None]
    ) -> None:
        """`run_pass` makes one pass of the main loop. `give_up` answers all that waits once the node has failed."""
        self._loop = loop
        self._run_pass = run_pass
        self._give_up = give_up
        self._is_pass_due = False
        self.is_over = False
        """Whether the node has stopped or failed: it begins nothing more."""
        self.failed: asyncio.Future[None] = loop.create_future()
        """Gets the exception that the node can't go on after."""
        self.tasks: set[asyncio.Task[Any]] = set()
        """The tasks under way."""
        self._tick_waiters: dict[asyncio.Future[None], None] = {}
        """In the order of their calls, so that a simulation is the same each time."""

    def ensure_running(self, *, may_be_applied: bool = False) -> None:
        """Raise `NotApplied` if the node has stopped; `OutcomeUnknown` for a write that may have been sent before."""
        if self.is_over:
            raise (OutcomeUnknown if may_be_applied else NotApplied)("the node is stopping: try another one")

    def wake(self) -> None:
        """Make a pass in the next turn of the event loop. All calls until then share it."""
        if not self._is_pass_due and not self.is_over:
            self._is_pass_due = True
            self._loop.call_soon(self._pass)

    def pass_now(self) -> None:
        """Make a pass at once, unless one comes in the next turn."""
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
        """Run `work` in a task of this node: if the task fails, the node has failed."""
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
        """Take any error in the body for the failure of the node."""
        try:
            yield
        except BaseException as error:  # noqa: BLE001  the state can't be trusted after any error
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        """End the node: it can't go on after `error`."""
        # Native code that panics raises no `Exception`, and a future takes nothing else, nor a `StopIteration`.
        is_odd = isinstance(error, StopIteration)
        cause = error if isinstance(error, Exception) and not is_odd else RuntimeError(repr(error))
        if not self.failed.done():
            self.failed.set_exception(cause)
        self._give_up(why_failed(cause))

    async def next_tick(self) -> None:
        """Return at the next tick; at once if the node has stopped or failed, because no tick comes."""
        if self.is_over:
            return
        waiter: asyncio.Future[None] = self._loop.create_future()
        self._tick_waiters[waiter] = None
        try:
            await waiter
        finally:
            del self._tick_waiters[waiter]

    def release_tick_waiters(self) -> None:
        """Let all calls of `next_tick` return."""
        for waiter in self._tick_waiters:
            if not waiter.done():
                waiter.set_result(None)


def why_failed(error: Exception) -> str:
    """Return the cause as the beginning of a sentence."""
    return f"the node has failed: {str(error).removesuffix('.')}"
