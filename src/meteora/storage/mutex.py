"""A mutex for the event loop. Unlike `asyncio.Lock`, code without a task can take it."""

import asyncio
from collections import deque
from types import TracebackType


class Mutex:
    """A fair mutex. `async with` waits for it; a caller that must not wait uses `try_take` and `release`."""

    def __init__(self) -> None:
        self._is_taken = False
        self._waiting: deque[asyncio.Future[None]] = deque()

    def try_take(self) -> bool:
        """Acquire the mutex without waiting, and return whether that succeeded."""
        if self._is_taken:
            return False
        self._is_taken = True
        return True

    def release(self) -> None:
        """Release the mutex, handing it to the longest-waiting task, if any."""
        while self._waiting:
            waiter = self._waiting.popleft()
            if not waiter.done():
                # The mutex stays locked, so a later caller cannot overtake the waiter.
                waiter.set_result(None)
                return
        self._is_taken = False

    async def __aenter__(self) -> None:
        if self.try_take():
            return
        waiter = asyncio.get_running_loop().create_future()
        self._waiting.append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            if waiter.done() and not waiter.cancelled():
                # This task was cancelled after it was handed the mutex.
                self.release()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.release()
