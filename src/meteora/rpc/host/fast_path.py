"""The unary fast path: a `Driver` runs the handler, without a task or a `ServerCall`.

Requests that are compressed, large or slow to arrive, or that use plain HTTP, go to the method's regular handler
instead.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from meteora.http2 import ServerStream
from meteora.observability.histogram import SAMPLE_INTERVAL
from meteora.rpc.host.call import START, TRAILERS_OK, failure_of, send_message, send_status, trailers_of
from meteora.rpc.host.driver import Driver
from meteora.rpc.host.method import Method
from meteora.rpc.host.remote import Remote
from meteora.rpc.host.running import Running
from meteora.rpc.wire.deadline import expiry, parse_timeout_seconds
from meteora.rpc.wire.framing import frame, whole_message
from meteora.rpc.wire.parts import Parts
from meteora.rpc.wire.status import CallFailed, StatusCode, status_headers

TIMER_SECONDS: Final = 0.25
"""Longest timeout, in seconds, that the fast path enforces with a timer. The handler receives the timeout and must
enforce longer ones.
"""

_TIMEOUT: Final = b"grpc-timeout"

FastHandler = Callable[[bytes, dict[bytes, bytes], float | None, Remote], Awaitable[bytes | Parts]]
"""A fast-path handler. It receives the encoded request, the headers, the timeout in seconds (or None) and the
connection. It returns the encoded response or raises `CallFailed`.
"""


def size_of(response: bytes | Parts) -> int:
    """Return the size of an encoded response in bytes."""
    return len(response) if isinstance(response, bytes) else sum(map(len, response))


class FastRoute:
    """The fast-path route of one method."""

    def __init__(self, method: Method, handler: FastHandler, running: Running) -> None:
        self.path = method.path
        self.counts = method.counts
        self.handler = handler
        self.running = running

    def take(self, stream: ServerStream, body: bytes) -> bool:
        """Start a call whose request is complete. Return False, without side effects, to fall back to a task."""
        message = whole_message(body, self.running.max_message_bytes)
        if message is None or self.running.is_stopping:
            return False
        counts = self.counts
        counts.seen += 1
        counts.received_bytes += len(message)
        if not counts.measured or counts.seen % SAMPLE_INTERVAL == 0:
            counts.begin(stream)
        call = FastCall(self, stream)
        call.start(call.serve(message))
        return True


class DrivenCall(Driver):
    """A call without a task."""

    def __init__(self, stream: ServerStream) -> None:
        Driver.__init__(self)
        self.stream = stream
        self._timer: asyncio.TimerHandle | None = None
        self._interruption: CallFailed | None = None

    def interrupt(self, reason: CallFailed) -> None:
        """Cancel the handler so that the call fails with `reason`, unless it is already interrupted."""
        if self._interruption is None:
            self._interruption = reason
            self.cancel()

    def _expire(self) -> None:
        self.interrupt(expiry())


class FastCall(DrivenCall):
    """One call on the fast path."""

    def __init__(self, route: FastRoute, stream: ServerStream) -> None:
        DrivenCall.__init__(self, stream)
        self._route = route
        self._admitted_bytes = 0

    async def serve(self, message: bytes) -> None:
        """Run the handler, and send its response or its error."""
        route, stream = self._route, self.stream
        try:
            timeout_seconds = self._enter(len(message))
            response = await route.handler(message, stream.known.fields, timeout_seconds, stream.server_connection)
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001  converted to a status
            self._leave()
            self._fail(self._interruption or failure_of(error, route.path))
        else:
            self._leave()
            self._respond(response)

    def _enter(self, size_bytes: int) -> float | None:
        """Register the call and return its timeout in seconds. Raise `CallFailed` if the call is rejected."""
        running, fields = self._route.running, self.stream.known.fields
        running.fast_calls.add(self)
        self.stream.on_ended = self.cancel
        timeout_seconds = parse_timeout_seconds(fields[_TIMEOUT]) if _TIMEOUT in fields else None
        if timeout_seconds is not None and timeout_seconds <= TIMER_SECONDS:
            if not timeout_seconds:
                raise expiry()
            self._timer = running.loop.call_later(timeout_seconds, self._expire)
        self._admitted_bytes = running.admission.enter(size_bytes, self.stream.server_connection.peer)
        return timeout_seconds

    def _leave(self) -> None:
        route, stream = self._route, self.stream
        route.running.fast_calls.discard(self)
        stream.on_ended = None
        if self._timer is not None:
            self._timer.cancel()
        if self._admitted_bytes:
            route.running.admission.leave(self._admitted_bytes, stream.server_connection.peer)
        if stream in route.counts.measured:
            route.counts.end(stream)

    def _respond(self, response: bytes | Parts) -> None:
        counts, stream = self._route.counts, self.stream
        counts.ok += 1
        counts.sent_bytes += size_of(response)
        if isinstance(response, bytes):
            stream.respond(START, frame(response), TRAILERS_OK)
            return
        stream.send_headers(START)
        send_message(stream, response)
        stream.send_headers(TRAILERS_OK, is_end=True)

    def _fail(self, failure: CallFailed) -> None:
        if self.stream.ending is not None:
            self._route.counts.count(StatusCode.CANCELLED.value)
            return
        self._route.counts.count(failure.code.value)
        send_status(self.stream, status_headers(failure.code, failure.details, trailers_of(failure)))
