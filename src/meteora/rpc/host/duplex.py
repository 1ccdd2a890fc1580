"""The handler interface for bidirectional streaming calls: an object that the server feeds and polls.

A node holds thousands of such calls, and some clients open one per message. Tasks and generators would dominate their
CPU and memory cost.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Protocol

from meteora.rpc.host.remote import Remote
from meteora.rpc.wire.parts import Messages, Parts
from meteora.rpc.wire.status import CallFailed


class Call(Protocol):
    """The call interface that a `Duplex` uses, over gRPC or plain HTTP."""

    metadata: dict[bytes, bytes]

    @property
    def stream(self) -> Remote:
        """The client's address and certificate."""

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline; None without one."""

    def interrupt(self, reason: CallFailed) -> None:
        """End the call with `reason`."""


class Duplex:
    """A call's handler. The server calls `open` first and `close` last. Any exception fails the call."""

    def __init__(self) -> None:
        self.is_over = False
        """Whether the call should finish with OK because there are no more responses."""
        self._woken: asyncio.Future[None] | None = None

    async def open(self) -> None:
        """Admit the call. This method may run without a task: see `meteora.rpc.host.driver`."""

    def is_full(self) -> bool:
        """Return whether the handler can't accept another request now."""
        return False

    def take(self, message: Any) -> None:
        """Process a request. `message` is None after the last request."""
        raise NotImplementedError

    def respond(self) -> bytes | Parts | Messages | None:
        """Return the next response, or None if none is ready. Called only after the previous one was sent."""
        raise NotImplementedError

    def close(self, error: BaseException | None) -> None:
        """Release the call's resources. May raise a `CallFailed` to send to the client instead of `error`."""

    def wake(self, _: object = None) -> None:
        """Make the server poll for responses again. This can be used as a future's done callback."""
        woken, self._woken = self._woken, None
        if woken is not None and not woken.done():
            woken.set_result(None)

    def woken(self, loop: asyncio.AbstractEventLoop) -> asyncio.Future[None]:
        """Return a future that the next `wake` completes."""
        self._woken = loop.create_future()
        return self._woken


DuplexHandler = Callable[[Call], Duplex]
