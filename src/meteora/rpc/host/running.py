"""Tracking of calls in progress, for graceful shutdown.

Rule: no call is accepted after `stop`. Calls that outlast the grace period fail with UNAVAILABLE.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from meteora.http2 import Headers, ServerStream
from meteora.observability.logs import get_logger
from meteora.rpc.host.admission import Admission
from meteora.rpc.host.call import ServerCall
from meteora.rpc.host.method import Method
from meteora.rpc.wire.status import CallFailed, StatusCode

if TYPE_CHECKING:
    from meteora.rpc.host.fast_path import DrivenCall

Screen = Callable[[str, ServerCall], Awaitable[None]]
"""A check of the method path and the call before the request is parsed. It raises `CallFailed` to reject the call."""

_log = get_logger("rpc")


class Running:
    """A server's calls in progress. `max_message_bytes` is the request size limit, compressed or not."""

    def __init__(self, max_message_bytes: int, refusal_metadata: Sequence[tuple[str, str]] = ()) -> None:
        self.max_message_bytes = max_message_bytes
        self.admission = Admission(refusal_metadata)
        self.converted_bytes = 0
        """Total protobuf bytes of the unary responses that await or are undergoing conversion for plain HTTP."""
        self.screen: Screen | None = None
        """The check applied to callers of large plain HTTP requests."""
        self.is_stopping = False
        self.loop: asyncio.AbstractEventLoop
        """The event loop, set before the first request. Each call would otherwise look it up several times."""
        self.fast_calls: set[DrivenCall] = set()
        self.calls: set[ServerCall] = set()
        """Calls that run in tasks."""
        self._tasks: set[asyncio.Task[None]] = set()

    def new_call(self, method: Method, stream: ServerStream, headers: Headers) -> ServerCall:
        """Create a call that will run in a task."""
        return ServerCall(
            method,
            stream,
            headers,
            max_message_bytes=self.max_message_bytes,
            running=self.calls,
            admission=self.admission,
            loop=self.loop,
        )

    def serve(self, stream: ServerStream, service: Coroutine[Any, Any, None]) -> None:
        """Run `service` in a task, which is cancelled if the stream ends early."""
        task = self.loop.create_task(service)
        self._tasks.add(task)
        stream.on_ended = task.cancel
        task.add_done_callback(partial(self._served, stream))

    def _served(self, stream: ServerStream, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        # The callback would keep the stream alive through an exception's traceback.
        stream.on_ended = None
        if not task.cancelled() and (error := task.exception()) is not None:
            _log.error("call failed without a response", cause=repr(error))
            if not (stream.is_local_done or stream.ending):
                stream.abandon()

    async def stop(self, grace_seconds: float) -> None:
        """Reject new calls, wait up to `grace_seconds` for calls in progress, and interrupt the rest."""
        self.is_stopping = True
        # Let calls that were accepted in this loop iteration start first.
        await asyncio.sleep(0)
        ends = self.loop.time() + grace_seconds
        while waited_for := [*(call.task for call in self.calls if call.task is not None), *self._awaited()]:
            # A call on the fast path may await one future after another.
            await asyncio.wait(waited_for, timeout=max(ends - self.loop.time(), 0.0))
            if self.loop.time() >= ends:
                break
        for call in tuple(self.calls):
            call.interrupt(stopping())
        for fast_call in tuple(self.fast_calls):
            fast_call.interrupt(stopping())

    def _awaited(self) -> list[asyncio.Future[Any]]:
        """Return the futures awaited by the calls that run without a task."""
        return [call.awaited for call in self.fast_calls if call.awaited is not None]

    async def wait_for_end(self) -> None:
        """Wait until all gRPC calls have ended. The caller must end their streams first."""
        while waited_for := [*self._tasks, *self._awaited()]:
            await asyncio.wait(waited_for)


def stopping() -> CallFailed:
    """Return the error for calls that are rejected or interrupted during shutdown."""
    return CallFailed(StatusCode.UNAVAILABLE, "the server is stopping")
