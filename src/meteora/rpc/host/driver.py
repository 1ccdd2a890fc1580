"""Execution of a coroutine without a task. A task would double the CPU cost of a get.

Rule: such a coroutine may await futures and `asyncio.sleep`. It must not use anything that needs the current task, such
as `asyncio.timeout`, `asyncio.wait_for` or `TaskGroup`. To use those, it must start a task and await that task.
"""

import asyncio
from collections.abc import Coroutine, Generator
from typing import Any, Final

_RETURNED: Final = object()


class Driver:
    """The driver of one coroutine. The coroutine must handle its own errors and return nothing."""

    def __init__(self) -> None:
        self.awaited: asyncio.Future[Any] | None = None
        """The future that the coroutine is awaiting, or None if it is not suspended."""
        self._steps: Generator[Any, None, None] | None = None
        self._must_cancel = False

    def start(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Run the coroutine until it first suspends or finishes.

        The caller must not run in a task, or the coroutine would see that task as the current task.
        """
        self._steps = coroutine.__await__()
        self._step(None)

    def cancel(self) -> None:
        """Cancel the awaited future, and raise `CancelledError` at its `await`, as `Task.cancel` does."""
        if self.awaited is None or not self.awaited.cancel():
            self._must_cancel = True

    def _step(self, done: object) -> None:
        # The future's error would refer to this frame, and the cycle would keep the request in memory.
        del done
        steps, self._steps, self.awaited = self._steps, None, None
        assert steps is not None
        # `next` is `send(None)` without the cost of `StopIteration`.
        awaited = self._throw_cancellation(steps) if self._must_cancel else next(steps, _RETURNED)
        if awaited is not _RETURNED:
            self._steps = steps
            self._wait_for(awaited)

    def _throw_cancellation(self, steps: Generator[Any, None, None]) -> object:
        self._must_cancel = False
        try:
            return steps.throw(asyncio.CancelledError())
        except StopIteration:
            return _RETURNED

    def _wait_for(self, future: Any) -> None:
        if future is None:
            # `asyncio.sleep(0)` yields None.
            future = asyncio.get_running_loop().create_future()
            future.set_result(None)
        future._asyncio_future_blocking = False  # noqa: SLF001  as a task does: else no other coroutine can await it
        future.add_done_callback(self._step)
        self.awaited = future
        if self._must_cancel and future.cancel():
            self._must_cancel = False
