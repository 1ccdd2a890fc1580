"""The tasks that run beside a node's own.

Rule: no failure goes unseen. A failed task stops the node, or is logged and started again.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Final

from meteora.errors import InternalError, MeteoraError
from meteora.observability.logs import get_logger

FIRST_PAUSE_SECONDS: Final = 1.0
MAX_PAUSE_SECONDS: Final = 60.0
"""Seconds before a failed task starts again: doubles from the first to the longest."""

Work = Callable[[], Awaitable[object]]

_log = get_logger("server")


class BackgroundTasks:
    """The background tasks of one run of a node."""

    def __init__(self, parts: AsyncExitStack) -> None:
        """`parts` cancels each task before it closes the parts that are older than the task."""
        self._parts = parts
        self.failure: asyncio.Future[MeteoraError] = asyncio.get_running_loop().create_future()
        """Gets the error of the first vital task that fails."""

    def run_vital(self, name: str, work: Work) -> None:
        """Run work that the node can't do without."""
        self._own(self._stop_on_error(name, work))

    def run(self, name: str, work: Work) -> None:
        """Run work, and start it again after each failure."""
        self._own(_restart_on_error(name, work))

    def _own(self, work: Awaitable[None]) -> None:
        self._parts.push_async_callback(cancel, asyncio.ensure_future(work))

    async def _stop_on_error(self, name: str, work: Work) -> None:
        try:
            await work()
        except MeteoraError as error:
            self._fail(error)
        except Exception as error:  # noqa: BLE001  the node stops after any error
            _log.exception("task failed, stopping the node", task=name)
            failure = InternalError(f"the task '{name}' failed: {error!r}. The data is kept; please report this")
            failure.__cause__ = error
            self._fail(failure)

    def _fail(self, error: MeteoraError) -> None:
        if not self.failure.done():
            self.failure.set_result(error)


async def _restart_on_error(name: str, work: Work) -> None:
    pause_seconds = FIRST_PAUSE_SECONDS
    while True:
        try:
            await work()
        except Exception as error:  # noqa: BLE001  the node goes on after any error
            log = _log.error if isinstance(error, MeteoraError | OSError) else _log.exception
            log("task failed, restarting it", task=name, cause=error, after_seconds=pause_seconds)
        else:
            return
        await asyncio.sleep(pause_seconds)
        pause_seconds = min(2 * pause_seconds, MAX_PAUSE_SECONDS)


async def cancel(task: "asyncio.Future[None]") -> None:
    """Cancel a task, and wait for its end."""
    task.cancel()
    await asyncio.wait([task])
