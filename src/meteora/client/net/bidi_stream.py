"""Server-streaming and bidirectional calls of the asyncio client."""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Generic

from meteora.client.core.messages import reply_of
from meteora.client.core.methods import Method, ReplyT, RequestT
from meteora.client.core.outcome import CLIENT_CLOSING, Failure, failure_of
from meteora.client.net.connection import NodeConnection
from meteora.rpc.client.call import ClientCall
from meteora.rpc.wire.status import CallFailed


class BidiStream(Generic[RequestT, ReplyT]):
    """A streaming call on asyncio. The caller must `close` it."""

    def __init__(
        self,
        connection: NodeConnection,
        call: ClientCall,
        method: Method[RequestT, ReplyT],
        is_closing: Callable[[], bool],
    ) -> None:
        """Wrap a call. `is_closing` returns whether the client is closing."""
        self._connection = connection
        self._call = call
        self._method = method
        self._is_closing = is_closing
        self._progress = asyncio.Event()
        call.set_listener(self._progress.set)

    @property
    def is_over(self) -> bool:
        """Whether no more data will arrive."""
        return self._call.is_over

    @property
    def is_arriving(self) -> bool:
        """Whether the next reply is partly received and still arriving."""
        return self._connection.is_arriving(self._call)

    @property
    def received_bytes(self) -> int:
        """A counter that changes whenever reply bytes arrive."""
        return self._call.received_bytes

    def send(self, request: RequestT) -> None:
        """Send another request."""
        self._connection.send_on(self._call, request.SerializeToString(), has_more=True)

    async def next(self, timeout_seconds: float = inf, max_bytes: float = inf) -> ReplyT | Failure | None:
        """Return the next reply or a failure. Return None at the end of the stream or on timeout.

        Also return None instead of waiting for the rest of a reply larger than `max_bytes`.
        """
        is_late = False

        def give_up() -> None:
            nonlocal is_late
            is_late = True
            self._progress.set()

        timer = None if timeout_seconds == inf else asyncio.get_running_loop().call_later(timeout_seconds, give_up)
        try:
            while True:
                self._progress.clear()
                if (answer := self._call.take()) is not None:
                    self._connection.note_reply(self._call)
                    reply = reply_of(self._method, answer)
                    return failure_of(reply) if isinstance(reply, CallFailed) else reply
                if self._call.is_over:
                    return self._ending()
                if is_late or self._call.announced_bytes > max_bytes:
                    return None
                await self._progress.wait()
        finally:
            if timer is not None:
                timer.cancel()

    def _ending(self) -> Failure | None:
        failure = self._call.failure()
        if failure is None:
            return None
        return CLIENT_CLOSING if self._is_closing() else failure_of(failure)

    def close(self) -> None:
        """Cancel the call if it is still active, and wake a pending `next`."""
        self._connection.end_call(self._call)
        self._progress.set()
        self._connection.end_if_retired()
