"""The leader's FIFO lock for members that want to change users or roles.

A change applies only at the auth revision that it was based on. Without the lock, the member nearest to the leader
could win every race. The lock only provides fairness: a change is just as safe without it, or after it has expired.
"""

import asyncio
from typing import Final

TURN_SECONDS: Final = 2.0
"""Seconds after which the lock expires, because its holder may have failed. The holder's change continues."""


class Turns:
    """A FIFO lock that one member holds at a time, for at most `TURN_SECONDS`."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._expiry: asyncio.TimerHandle | None = None
        self._holder = 0

    async def take(self, node_id: int) -> None:
        """Acquire the lock for a member. If the member already holds it, it moves to the end of the queue."""
        self.end(node_id)
        await self._lock.acquire()
        self._holder = node_id
        self._expiry = asyncio.get_running_loop().call_later(TURN_SECONDS, self.end, node_id)

    def end(self, node_id: int) -> None:
        """Release the lock if this member holds it."""
        if self._expiry is not None and self._holder == node_id:
            self._expiry.cancel()
            self._expiry = None
            self._lock.release()
