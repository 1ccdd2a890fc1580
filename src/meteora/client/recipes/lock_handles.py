"""The objects that `lock` returns. A program uses each in a block, or without one."""

import asyncio
import threading
import warnings
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncContextDecorator, ContextDecorator
from functools import partial
from typing import Any, Final, Generic, TypeVar

from meteora.client.aio.calls import AsyncCalls
from meteora.client.recipes.blocks import Hint
from meteora.client.recipes.lock import AsyncLock, locking
from meteora.client.recipes.lock_kinds import EXCLUSIVE, Hold, LockKind

T = TypeVar("T")
B = TypeVar("B")


class _Blocks(Generic[B]):
    """The open blocks of one handle of a lock, each with the task or thread that has opened it."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._open: list[tuple[object, B]] = []
        self.is_used = False

    def __del__(self) -> None:
        if not self.is_used:
            message = f"lock {self._name} was never taken: use it in a `with` block, or call `acquire`"
            warnings.warn(message, ResourceWarning, stacklevel=2, source=self)

    def add(self, owner: object, block: B) -> None:
        self._open.append((owner, block))

    def pop(self, owner: object) -> B:
        """Return the owner's last block, or the only one. An owner that has lost its lock must not release the next."""
        blocks = self._open.copy()
        own = [each for each in blocks if each[0] == owner]
        if not own and len(blocks) != 1:
            raise RuntimeError(f"lock {self._name} can't be released: this task or thread has not acquired it")
        found = (own or blocks)[-1]
        self._open.remove(found)
        return found[1]


_acquired: Final[dict[object, Any]] = {}
"""The locks from `acquire`, by their blocks. Without this, the garbage collector would release one that is in use."""


def _forget_ended() -> None:
    """Drop the blocks that nobody needs to release: their locks are lost, or their clients are closed."""
    for block, lock in _acquired.copy().items():
        if not lock.seconds_left:
            _acquired.pop(block, None)


class LockHandle(Hint, ContextDecorator, Generic[T]):
    """A lock that threads can take any number of times: by `with`, or by `acquire` and `release`."""

    statement = "with client.lock(...) as lock"
    alternative = ", or use the result of `acquire()`"

    def __init__(self, name: str, new_block: Callable[[], AbstractContextManager[T]]) -> None:
        self._new_block = new_block
        self._blocks: _Blocks[AbstractContextManager[T]] = _Blocks(name)

    def acquire(self) -> T:
        """Wait for the lock, and return it. It is held until `release`, or until the client is closed."""
        _forget_ended()
        block = self._new_block()
        lock = _acquired[block] = self._enter(block)
        return lock

    def release(self) -> None:
        """Give the lock back. Raises `LockLost` if it was lost, and `RuntimeError` if it was not acquired."""
        self.__exit__(None, None, None)

    def __enter__(self) -> T:
        return self._enter(self._new_block())

    def _enter(self, block: AbstractContextManager[T]) -> T:
        self._blocks.is_used = True
        lock = block.__enter__()
        self._blocks.add(threading.get_ident(), block)
        return lock

    def __exit__(self, *ending: Any) -> bool | None:
        block = self._blocks.pop(threading.get_ident())
        _acquired.pop(block, None)
        return block.__exit__(*ending)


class AsyncLockHandle(Hint, AsyncContextDecorator):
    """A lock that tasks can take any number of times: by `async with`, or by `acquire` and `release`."""

    statement = "async with client.lock(...) as lock"
    alternative = ", or use the result of `await acquire()`"

    def __init__(
        self,
        calls: AsyncCalls,
        name: str,
        value: bytes | str,
        ttl_seconds: float,
        wait_seconds: float | None,
        *,
        kind: LockKind = EXCLUSIVE,
    ) -> None:
        self._calls = calls
        self._name = name
        self._kind = kind
        self._value = value
        self._new_block = partial(locking, calls, name, value, ttl_seconds, wait_seconds, kind=kind)
        self._blocks: _Blocks[AbstractAsyncContextManager[AsyncLock]] = _Blocks(name)

    async def acquire(self) -> AsyncLock:
        """Wait for the lock, and return it. It is held until `release`, or until the client is closed.

        A loss cancels no task, because there is no block: call the lock's `check`, and write through it.
        """
        self._blocks.is_used = True
        hold = Hold((id(self._calls), id(asyncio.current_task())), self._name, self._value)
        hold.begin(self._kind)
        lock = hold.lock = await self._enter(self._calls.pool.residents.start(self._new_block()))
        return lock

    async def release(self) -> None:
        """Give the lock back. Raises `LockLost` if it was lost, and `RuntimeError` if it was not acquired."""
        await self.__aexit__(None, None, None)

    async def __aenter__(self) -> AsyncLock:
        self._blocks.is_used = True
        return await self._enter(self._new_block())

    async def _enter(self, block: AbstractAsyncContextManager[AsyncLock]) -> AsyncLock:
        lock = await block.__aenter__()
        self._blocks.add(asyncio.current_task(), block)
        return lock

    async def __aexit__(self, *ending: Any) -> bool | None:
        return await self._blocks.pop(asyncio.current_task()).__aexit__(*ending)
