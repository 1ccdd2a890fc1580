"""The gate that keeps a new member closed to clients until it has caught up.

A new member can pass through outdated states while it catches up: keys without access control, old passwords, former
members. It opens only after it has applied a read index obtained after its start.

The member records this in its data directory before it opens, so it normally stays open after a restart. See
`meteora.node.disk.belonging` for the cases in which startup closes it again.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable

from meteora.errors import NotApplied, Overloaded
from meteora.node.lifecycle import Lifecycle
from meteora.observability.logs import get_logger

_log = get_logger("node")


class Opening:
    """The gate that opens one node to clients. Deadlines are event loop times in seconds."""

    def __init__(
        self,
        lifecycle: Lifecycle,
        catch_up: Callable[[float], Awaitable[None]],
        note_caught_up: Callable[[], Awaitable[bool]] | None,
        is_swapping: Callable[[], bool],
    ) -> None:
        """Start closed if `note_caught_up` is given.

        `note_caught_up` returns whether the node may open. `catch_up` is `Node.catch_up`. `is_swapping` returns True
        while etcd voters of an in-place migration await promotion. A new node can join during that time.
        """
        self.is_open = note_caught_up is None
        """Whether the node is open to clients. Once True, it stays True for this run."""
        self._lifecycle = lifecycle
        self._catch_up = catch_up
        self._is_swapping = is_swapping
        self._note_caught_up = note_caught_up

    def start(self) -> None:
        """Open a closed node in the background, once it has caught up and `note_caught_up` has persisted that."""
        if self._note_caught_up is not None:
            _log.info("closed to clients until caught up")
            self._lifecycle.own(self._open(self._note_caught_up))

    async def _open(self, note_caught_up: Callable[[], Awaitable[bool]]) -> None:
        has_caught_up = await self.catch_up()
        while self._is_swapping() and not self._lifecycle.is_over:
            await self._lifecycle.next_tick()
        if has_caught_up and not self._is_swapping() and await note_caught_up():
            self.is_open = True
            _log.info("caught up and open to clients")

    async def catch_up(self) -> bool:
        """Wait, without a timeout, until all previously acknowledged writes are applied.

        Return False if the node stops first.
        """
        while not self._lifecycle.is_over:
            try:
                # No deadline: each retry would get a later read index, which the node might never reach in a busy
                # cluster.
                await self._catch_up(math.inf)
            except (NotApplied, Overloaded):
                await self._lifecycle.next_tick()
            else:
                return True
        return False

    async def wait(self, deadline: float) -> None:
        """Wait until the node is open. Raises `NotApplied` at the deadline, or if the node stops."""
        while not self.is_open:
            self._lifecycle.ensure_running()
            if asyncio.get_running_loop().time() >= deadline:
                raise NotApplied("the node is a new member and has not caught up: nothing was done, try another node")
            await self._lifecycle.next_tick()
