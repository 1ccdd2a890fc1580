"""Alarms that programs raise, and end, through the log: all members refuse puts while there is one."""

from collections.abc import Awaitable, Callable
from typing import Any

from meteora.node.lifecycle import Lifecycle
from meteora.state.alarms import AlarmChange
from meteora.state.command import CommandKind, RequestId


class RaisedAlarms:
    """The door to them on one node. `meteora.node.disk.disk_space` lists them with those that nodes raise."""

    def __init__(
        self,
        write: Callable[[CommandKind, bytes, float, RequestId | None], Awaitable[Any]],
        catch_up: Callable[[float], Awaitable[None]],
        lifecycle: Lifecycle,
    ) -> None:
        """`write` applies a command with this value before a deadline, in the event loop's time.

        For `catch_up` see `Node`.
        """
        self._write = write
        self._catch_up = catch_up
        self._lifecycle = lifecycle

    async def change(self, change: AlarmChange, deadline: float) -> None:
        """Raise or end an alarm. When this returns, it holds on this node. Raises as `KeyspaceChanges` does."""
        await self._write(CommandKind.SET_ALARM, change.encode(), deadline, None)
        await self._take_effect()

    async def learn(self, deadline: float) -> None:
        """Wait until this node has all alarms that programs have raised and ended. Raises as `Node.catch_up` does."""
        await self._catch_up(deadline)
        await self._take_effect()

    async def _take_effect(self) -> None:
        # The next tick looks at the alarms before it lets this go on.
        await self._lifecycle.next_tick()
