"""A new member is closed to clients until it has caught up.

It applies the log from the start, and so passes states that are long over: keys without the users that protect them,
old passwords, former members. It opens once it has applied a read index that a leader gave it after its start.

Rule: the data directory knows of the opening before any client does. So a restart neither opens nor closes a member.
Only an upgrade can close one again, if the earlier release crashed before it had flushed the member's admission.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable

from meteora.errors import NotApplied, Overloaded
from meteora.node.lifecycle import Lifecycle
from meteora.observability.logs import get_logger

_log = get_logger("node")


class Opening:
    """The opening of one node. Deadlines are in the event loop's time, in seconds."""

    def __init__(
        self,
        lifecycle: Lifecycle,
        catch_up: Callable[[float], Awaitable[None]],
        note_caught_up: Callable[[], Awaitable[bool]] | None,
        is_swapping: Callable[[], bool],
    ) -> None:
        """`catch_up` is `Node.catch_up`. Only a new member has `note_caught_up`, which is False if the node stops.

        `is_swapping` is true until the absent voters of a swap count. An empty directory can join before that.
        """
        self.is_open = note_caught_up is None
        """Whether the node serves clients. An open node never closes."""
        self._lifecycle = lifecycle
        self._catch_up = catch_up
        self._is_swapping = is_swapping
        self._note_caught_up = note_caught_up

    def start(self) -> None:
        """Open a closed node once it has caught up, and `note_caught_up` has stored that."""
        if self._note_caught_up is not None:
            _log.info("closed to clients until it has caught up")
            self._lifecycle.own(self._open(self._note_caught_up))

    async def _open(self, note_caught_up: Callable[[], Awaitable[bool]]) -> None:
        has_caught_up = await self.catch_up()
        while self._is_swapping() and not self._lifecycle.is_over:
            await self._lifecycle.next_tick()
        if has_caught_up and not self._is_swapping() and await note_caught_up():
            self.is_open = True
            _log.info("caught up and open to clients")

    async def catch_up(self) -> bool:
        """Apply all that was acknowledged before the call, however long that takes. Return False if the node stops."""
        while not self._lifecycle.is_over:
            try:
                # After a deadline, the next read would get a later index, which a busy cluster may keep out of reach.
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
                raise NotApplied("the node is a new member, and has not caught up: nothing was done, try another one")
            await self._lifecycle.next_tick()
