"""Supervision of a node's background tasks.

A supervised task that fails either stops the node, or is logged and restarted.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Final

from meteora.errors import InternalError, MeteoraError
from meteora.observability.logs import get_logger

FIRST_PAUSE_SECONDS: Final = 1.0
MAX_PAUSE_SECONDS: Final = 60.0
"""Initial and maximum backoff in seconds before a failed task restarts. It doubles after each failure."""

Work = Callable[[], Awaitable[object]]

_log = get_logger("server")


class BackgroundTasks:
    """The background tasks of one run of a node."""

    def __init__(self, parts: AsyncExitStack) -> None:
        """Use `parts` to cancel each task before the components created earlier are closed."""
        self._parts = parts
        self.failure: asyncio.Future[MeteoraError] = asyncio.get_running_loop().create_future()
        """Resolves to the error of the first vital task that fails."""

    def run_vital(self, name: str, work: Work) -> None:
        """Run a task whose failure stops the node."""
        self._own(self._stop_on_error(name, work))

    def run(self, name: str, work: Work) -> None:
        """Run a task, and restart it after each failure."""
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
        except Exception as error:  # noqa: BLE001  the node survives any error
            log = _log.error if isinstance(error, MeteoraError | OSError) else _log.exception
            log("task failed, restarting it", task=name, cause=error, after_seconds=pause_seconds)
        else:
            return
        await asyncio.sleep(pause_seconds)
        pause_seconds = min(2 * pause_seconds, MAX_PAUSE_SECONDS)


async def cancel(task: "asyncio.Future[None]") -> None:
    """Cancel a task and wait for it to finish."""
    task.cancel()
    await asyncio.wait([task])
