"""The calls in progress. A server that stops waits for them, and then ends them.

Rule: after `stop`, no call begins. Calls that exceed their grace period end with UNAVAILABLE.
"""

import asyncio
from collections.abc import Coroutine
from functools import partial
from typing import Any

from meteora.http2 import Headers, ServerStream
from meteora.observability.logs import get_logger
from meteora.rpc.host.admission import Admission
from meteora.rpc.host.call import Call
from meteora.rpc.host.context import CallContext
from meteora.rpc.host.method import Method
from meteora.rpc.wire.status import CallFailed, StatusCode

_log = get_logger("rpc")


class Running:
    """The calls of one server. `max_message_bytes` is the longest request that they take, compressed or not."""

    def __init__(self, max_message_bytes: int, refusal_headers: Headers | None = None) -> None:
        self.max_message_bytes = max_message_bytes
        self.admission = Admission(refusal_headers or [])
        self.converted_bytes = 0
        """Bytes of the responses that wait for their conversion to plain HTTP."""
        self.is_stopping = False
        self.loop: asyncio.AbstractEventLoop
        """The event loop, set before the first request. Each call would otherwise look it up several times."""
        self.outcomes: set[asyncio.Future[Any]] = set()
        """Futures of calls on the fast path."""
        self.calls: set[Call] = set()
        """Calls with handlers."""
        self._tasks: set[asyncio.Task[None]] = set()

    def context(self, method: Method, stream: ServerStream, headers: Headers) -> CallContext:
        """Return the context for a call with a handler."""
        return CallContext(
            method,
            stream,
            headers,
            max_message_bytes=self.max_message_bytes,
            running=self.calls,
            admission=self.admission,
            loop=self.loop,
        )

    def serve(self, stream: ServerStream, service: Coroutine[Any, Any, None]) -> None:
        """Run the task of a stream, and cancel it if the client disconnects."""
        task = self.loop.create_task(service)
        self._tasks.add(task)
        stream.on_ended = task.cancel
        task.add_done_callback(partial(self._served, stream))

    def _served(self, stream: ServerStream, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        # The callback would keep the stream in memory, by the traceback of an error.
        stream.on_ended = None
        if not task.cancelled() and (error := task.exception()) is not None:
            _log.error("call got no response", cause=repr(error))
            if not (stream.is_local_done or stream.ending):
                stream.abandon()

    async def stop(self, grace_seconds: float) -> None:
        """Reject new calls, wait `grace_seconds` for those in progress, and then end them."""
        self.is_stopping = True
        # Calls that were accepted in this iteration of the loop begin first.
        await asyncio.sleep(0)
        ends = self.loop.time() + grace_seconds
        while waited_for := [*(call.task for call in self.calls if call.task is not None), *self.outcomes]:
            # A call on the fast path may need one outcome after another.
            await asyncio.wait(waited_for, timeout=max(ends - self.loop.time(), 0.0))
            if self.loop.time() >= ends:
                break
        for call in tuple(self.calls):
            call.interrupt(stopping())
        for outcome in tuple(self.outcomes):
            outcome.cancel()

    async def wait_for_end(self) -> None:
        """Wait until all calls have ended. Call it after all streams have ended."""
        while self._tasks:
            await asyncio.wait(self._tasks)


def stopping() -> CallFailed:
    """Return the error for calls that a stopping server rejects or ends."""
    return CallFailed(StatusCode.UNAVAILABLE, "the server is stopping")
