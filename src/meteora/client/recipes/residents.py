"""Tasks that keep a context manager open without a `with` block, for global mirrors and locks from `acquire`.

Rule: each task stops when its client closes or its event loop shuts down.
"""

import asyncio
from collections.abc import Callable, Hashable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

from meteora.client.core.outcome import CLIENT_CLOSED
from meteora.client.net.async_pool import AsyncPool
from meteora.errors import NotApplied

if TYPE_CHECKING:
    from meteora.client.recipes.mirror_monitor import Monitor
    from meteora.client.recipes.settings import Parser


class Following(Protocol):
    """A mirror or shared state."""

    _monitor: "Monitor"
    _parser: "Parser"

    @property
    def _is_following(self) -> bool: ...


def is_following(value: Following) -> bool:
    """Return whether a mirror or shared state still receives updates."""
    return value._is_following  # noqa: SLF001  package-internal


def finish_parsing(value: Following) -> None:
    """Block until the current values of a mirror or shared state are parsed, unless called from `parse`."""
    value._parser.finish()  # noqa: SLF001  package-internal


T = TypeVar("T")
F = TypeVar("F", bound=Following)


class Resident(Generic[T]):
    """A task that keeps a context manager open. A lost lease cancels this task instead of an application task."""

    def __init__(self, pool: AsyncPool, context: AbstractAsyncContextManager[T]) -> None:
        self.entered: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._left = asyncio.Event()
        self.task = pool.start(self._stay(context))

    async def _stay(self, context: AbstractAsyncContextManager[T]) -> None:
        async with context as value:
            self.entered.set_result(value)
            await self._left.wait()

    async def value(self) -> T:
        """Wait until the task has entered the context and return its value, or raise the context's exception."""
        if not self.entered.done():
            either: list[asyncio.Future[Any]] = [self.entered, self.task]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        if not self.entered.done():
            self._raise_error()
        return self.entered.result()

    async def __aenter__(self) -> T:
        try:
            return await self.value()
        except BaseException:
            self.task.cancel()
            raise

    async def __aexit__(self, *_: object) -> None:
        self._left.set()
        if not self.task.done():
            await asyncio.wait([self.task])
        self._raise_error()

    def _raise_error(self) -> None:
        if self.task.cancelled():
            raise NotApplied(CLIENT_CLOSED.reason)
        self.task.result()


class Residents:
    """The `Resident` tasks of one client on one event loop."""

    def __init__(self, pool: AsyncPool) -> None:
        self._pool = pool
        self._tasks: set[asyncio.Task[None]] = set()
        self._following: dict[Hashable, Resident[Any]] = {}

    def start(self, context: AbstractAsyncContextManager[T]) -> Resident[T]:
        """Start a task that enters a context."""
        resident = Resident(self._pool, context)
        self._tasks.add(resident.task)
        resident.task.add_done_callback(self._forget)
        return resident

    def _forget(self, task: "asyncio.Task[None]") -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()  # Otherwise asyncio logs an exception that the application may never retrieve.

    async def follow(self, key: Hashable, context: Callable[[], AbstractAsyncContextManager[F]]) -> F:
        """Return the mirror or shared state cached under `key`. Open a new one if it is missing or has stopped."""
        resident: Resident[F] | None = self._following.get(key)
        if resident is not None and resident.entered.done() and not is_following(resident.entered.result()):
            resident.task.cancel()
            resident = None
        if resident is None or resident.task.done():
            resident = self._following[key] = self.start(context())
        value = await resident.value()
        await value._monitor.refresh()  # noqa: SLF001  package-internal
        return value

    async def close(self) -> None:
        """Cancel all tasks and wait until they have exited their contexts."""
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)


def residents_of(pool: AsyncPool) -> Residents:
    """Return the client's `Residents` for the current event loop."""
    return pool.loop_singleton(Residents, pool)
