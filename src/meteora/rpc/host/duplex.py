"""The handler of a call with a stream in each direction, as an object that the host feeds and polls.

A node holds thousands of such calls, and some clients open one for each message. Tasks and generators would take most
of their CPU and memory.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Protocol

from meteora.rpc.host.remote import Remote
from meteora.rpc.wire.parts import Messages, Parts
from meteora.rpc.wire.status import CallFailed


class Call(Protocol):
    """The part of a call that a `Duplex` uses, by gRPC or by plain HTTP."""

    metadata: dict[bytes, bytes]

    @property
    def stream(self) -> Remote:
        """The client's end."""

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline; None without one."""

    def interrupt(self, reason: CallFailed) -> None:
        """End the call with `reason`."""


class Duplex:
    """The handler of one call. The host calls `open` first, and `close` last. An error of any method ends the call."""

    def __init__(self) -> None:
        self.is_over = False
        """Whether the call ends with OK, now that `respond` has no response."""
        self._woken: asyncio.Future[None] | None = None

    async def open(self) -> None:
        """Admit the call. It runs without a task: see `meteora.rpc.host.driver`."""

    def is_full(self) -> bool:
        """Return whether the next request must wait until responses are taken."""
        return False

    def take(self, message: Any) -> None:
        """Process a request; None after the last one."""
        raise NotImplementedError

    def respond(self) -> bytes | Parts | Messages | None:
        """Return the next response, or None if none is due. The host asks only when it has sent the one before."""
        raise NotImplementedError

    def close(self, error: BaseException | None) -> None:
        """Free all that the call holds. May raise the `CallFailed` that the client gets in place of `error`."""

    def wake(self, _: object = None) -> None:
        """Let the host ask for responses again. Also serves as the callback of a future."""
        woken, self._woken = self._woken, None
        if woken is not None and not woken.done():
            woken.set_result(None)

    def woken(self, loop: asyncio.AbstractEventLoop) -> asyncio.Future[None]:
        """Return a future that the next `wake` completes."""
        self._woken = loop.create_future()
        return self._woken


DuplexHandler = Callable[[Call], Duplex]
