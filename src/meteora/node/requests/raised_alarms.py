"""Alarms that clients raise and clear through the log. A member rejects puts while it knows of one."""

from collections.abc import Awaitable, Callable
from typing import Any

from meteora.node.lifecycle import Lifecycle
from meteora.state.alarms import AlarmChange
from meteora.state.command import CommandKind, RequestId


class RaisedAlarms:
    """The interface for client-raised alarms. `meteora.node.disk.disk_space` lists them with measured ones."""

    def __init__(
        self,
        write: Callable[[CommandKind, bytes, float, RequestId | None], Awaitable[Any]],
        catch_up: Callable[[float], Awaitable[None]],
        lifecycle: Lifecycle,
    ) -> None:
        """Store the callbacks: `write` is `KeyspaceChanges.write`, and `catch_up` is `Node.catch_up`."""
        self._write = write
        self._catch_up = catch_up
        self._lifecycle = lifecycle

    async def change(self, change: AlarmChange, deadline: float) -> None:
        """Raise or clear an alarm, and wait until that takes effect locally. See `KeyspaceChanges` for errors."""
        await self._write(CommandKind.SET_ALARM, change.encode(), deadline, None)
        await self._take_effect()

    async def learn(self, deadline: float) -> None:
        """Wait until all acknowledged alarm changes take effect locally. See `Node.catch_up` for errors."""
        await self._catch_up(deadline)
        await self._take_effect()

    async def _take_effect(self) -> None:
        # The next tick updates the alarms before this coroutine resumes.
        await self._lifecycle.next_tick()
