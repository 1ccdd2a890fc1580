"""The handles that `lock` returns. They work as context managers, as decorators, or with `acquire` and `release`.

Rule: a signal handler can raise between any two calls in a thread. An interrupted `with` must still release its lock.
"""

import asyncio
import threading
import weakref
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from meteora.client.aio.calls import AsyncCalls
from meteora.client.recipes.blocking_lock import AcquiredLock, Lock
from meteora.client.recipes.blocks import Hint
from meteora.client.recipes.decorators import in_async_block, in_block
from meteora.client.recipes.holds import AcquireMethod, Hold, Holds
from meteora.client.recipes.lease import HeldLease
from meteora.client.recipes.lock import AsyncAcquiredLock, AsyncLock
from meteora.client.recipes.residents import residents_of
from meteora.client.recipes.statements import Exit, Statement, beginning, calling_frame

F = TypeVar("F", bound=Callable[..., Any])
A = TypeVar("A", bound=Callable[..., Awaitable[Any]])

_NO_EXCEPTION: Final = (None, None, None)
"""The `__exit__` arguments for a block that exits normally."""

_acquired: Final[dict[Hold, "LockHandle"]] = {}
"""Strong references to handles locked by `acquire`, so that garbage collection does not release their locks."""


class LockHandle(Hint):
    """A reusable lock handle for threads. Use it in `with`, as a decorator, or with `acquire` and `release`."""

    statement = "with client.lock(...) as lock"
    alternative = ", or use the result of `acquire()`"

    def __init__(self, holds: Holds[Any], new_block: Callable[[], AbstractContextManager[Lock]]) -> None:
        self._holds = holds
        self._new_block = new_block

    def acquire(self) -> AcquiredLock:
        """Wait for the lock and return it. To release it, call `release` on it or the handle, or close the client."""
        for each in _acquired.copy():
            if not each.is_held:
                _acquired.pop(each, None)
        hold = None
        try:
            hold = self._holds.begin(AcquireMethod.ACQUIRE, threading.get_ident(), calling_frame())
            lock = AcquiredLock(self._enter(hold), partial(self._end_first, [hold], _NO_EXCEPTION))
            _acquired[hold] = self
        except BaseException as error:
            if hold is not None:
                self._end(hold, None)
            self._holds.note_failure(error, calling_frame())
            raise
        return lock

    def release(self) -> None:
        """Release a lock acquired through this handle, preferring the caller's own. Any thread can call this.

        Raises `LockLost` if the lock was lost, and `RuntimeError` if there is no lock to release. If the handle detects
        that the caller's `acquire` failed, it does not release another caller's lock.
        """
        self._end_first(self._holds.to_release(threading.get_ident(), calling_frame()), _NO_EXCEPTION)

    def __call__(self, function: F) -> F:
        """Decorate a function or a generator function, so that its whole body runs under the lock."""
        self._holds.is_used = True
        return in_block(lambda: self, function)

    def __enter__(self) -> Lock:
        frame = calling_frame()
        statement = beginning(frame, self)
        if statement is None:
            try:
                return self._enter(self._holds.begin(AcquireMethod.ENTER, threading.get_ident(), frame))
            except BaseException as error:
                self._holds.note_failure(error, frame)
                raise
        hold = statement.entered = self._holds.begin(AcquireMethod.STATEMENT, threading.get_ident(), frame)
        statement.when_dropped(partial(self._end, hold, None))
        return self._enter(hold)

    def _enter(self, hold: Hold) -> Lock:
        block: Any = self._new_block()
        try:
            lock: Lock = block.__enter__()
            self._holds.add(hold, block, lock)
        except BaseException:
            self._holds.pop(hold)
            block.gen.close()
            raise
        return lock

    def _exit(self, *ending: Any, statement: Statement) -> None:
        hold, statement.entered = statement.entered, None
        if hold is not None and not hold.is_released:
            self._end(hold, ending)
        elif not self._holds.is_exiting():
            self._end_first(self._holds.to_exit(threading.get_ident(), calling_frame(), hold), ending)
        # Remove the weakref callback, because Python would swallow a signal handler's exception inside it.
        statement.when_dropped(None)

    if TYPE_CHECKING:

        def __exit__(self, *ending: object) -> None: ...

    else:
        __exit__ = Exit(_exit)

    def _end_first(self, holds: list[Hold], ending: tuple[Any, ...]) -> None:
        """Release the first acquisition in `holds` that is still active. Raise `RuntimeError` if there is none."""
        for hold in holds:
            hold.is_released = True
            if self._end(hold, ending):
                return
        raise self._holds.not_acquired()

    def _end(self, hold: Hold, ending: tuple[Any, ...] | None) -> bool:
        """Release an acquisition and return whether it was active. If `ending` is None, a lost lock does not raise.

        During interpreter shutdown, do nothing and return True.
        """
        if self._holds.is_exiting():
            return True
        block = self._holds.pop(hold)
        if block is None:
            return False
        try:
            _acquired.pop(hold, None)
            if ending is not None:
                block.__exit__(*ending)
        finally:
            block.gen.close()
        return True


class _Entered(NamedTuple):
    """An entered lock context manager and its lease."""

    block: AbstractAsyncContextManager[AsyncLock]
    lease: HeldLease


class AsyncLockHandle(Hint):
    """A reusable lock handle for tasks. Use it in `async with`, as a decorator, or with `acquire` and `release`."""

    statement = "async with client.lock(...) as lock"
    alternative = ", or use the result of `await acquire()`"

    def __init__(
        self, calls: AsyncCalls, holds: Holds[_Entered], new_block: Callable[[], AbstractAsyncContextManager[AsyncLock]]
    ) -> None:
        self._calls = calls
        self._holds = holds
        self._new_block = new_block

    async def acquire(self) -> AsyncAcquiredLock:
        """Wait for the lock and return it. To release it, call `release` on it or the handle, or close the client.

        The lock is lost if this event loop shuts down. There is no block to cancel, so the client only logs a loss. To
        detect one, call the lock's `check` or write through the lock.
        """
        frame = calling_frame()
        try:
            hold = self._holds.begin(AcquireMethod.ACQUIRE, _this_task(), frame)
            lock = await self._enter(hold, residents_of(self._calls.pool).start(self._new_block()))
        except BaseException as error:
            self._holds.note_failure(error, frame)
            raise
        return AsyncAcquiredLock(lock, partial(self._end_first, [hold], _NO_EXCEPTION))

    async def release(self) -> None:
        """Release a lock acquired through this handle, preferring the caller's own. Any task can call this.

        Raises `LockLost` if the lock was lost, and `RuntimeError` if there is no lock to release. If the handle detects
        that the caller's `acquire` failed, it does not release another caller's lock.
        """
        await self._end_first(self._holds.to_release(_this_task(), calling_frame()), _NO_EXCEPTION)

    def __call__(self, function: A) -> A:
        """Decorate a coroutine function, so that its whole body runs under the lock."""
        self._holds.is_used = True
        return in_async_block(lambda: self, function)

    async def __aenter__(self) -> AsyncLock:
        frame = calling_frame()
        statement = beginning(frame, self)
        if statement is None:
            try:
                return await self._enter(self._holds.begin(AcquireMethod.ENTER, _this_task(), frame), self._new_block())
            except BaseException as error:
                self._holds.note_failure(error, frame)
                raise
        hold = statement.entered = self._holds.begin(AcquireMethod.STATEMENT, _this_task(), frame)
        return await self._enter(hold, self._new_block())

    async def _enter(self, hold: Hold, block: AbstractAsyncContextManager[AsyncLock]) -> AsyncLock:
        lock = await block.__aenter__()
        assert isinstance(lock.lease, HeldLease)
        if hold.way is AcquireMethod.ACQUIRE:
            lock.lease.acquired_by = self
        self._holds.add(hold, _Entered(block, lock.lease), lock)
        return lock

    async def _exit(self, *ending: Any, statement: Statement) -> None:
        hold, statement.entered = statement.entered, None
        if not self._holds.is_exiting():
            is_open = hold is not None and not hold.is_released
            await self._end_first(
                [hold] if is_open else self._holds.to_exit(_this_task(), calling_frame(), hold), ending
            )

    if TYPE_CHECKING:

        async def __aexit__(self, *ending: object) -> None: ...

    else:
        __aexit__ = Exit(_exit)

    async def _end_first(self, holds: list[Hold], ending: tuple[Any, ...]) -> None:
        """Release the first acquisition in `holds` that is still active. Raise `RuntimeError` if there is none."""
        for hold in holds:
            hold.is_released = True
            if entered := self._holds.pop(hold):
                if entered.lease.is_elsewhere:
                    # asyncio finalizes the abandoned context manager on its original loop, if that loop runs again.
                    await entered.lease.exit_from_other_loop(ending[1])
                else:
                    await entered.block.__aexit__(*ending)
                return
        raise self._holds.not_acquired()


def _this_task() -> object:
    """Return a value that identifies the current task without keeping it alive."""
    task = asyncio.current_task()
    return task and weakref.ref(task)
