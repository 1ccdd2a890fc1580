"""The fast path of a unary call: no task and no context, only futures and their callbacks.

A method on the fast path is a function that returns a `Step`. Requests that arrive in parts or compressed, and those of
other hosts, go to a handler. That calls the same function, and awaits its steps by `finished`.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final, cast

import grpc

from meteora.http2 import ServerStream
from meteora.observability.histogram import MEASURED_OF
from meteora.rpc.host.call import START, TRAILERS_OK
from meteora.rpc.host.method import Method
from meteora.rpc.host.remote import Remote
from meteora.rpc.host.running import Running, stopping
from meteora.rpc.wire.deadline import expiry, parse_timeout_seconds
from meteora.rpc.wire.framing import frame, whole_message
from meteora.rpc.wire.parts import Parts
from meteora.rpc.wire.status import CallFailed, number_of

TIMER_SECONDS: Final = 0.25
"""Longest timeout in seconds that gets a timer, which ends the call on time. For longer ones, the method itself ends
the call: it knows the deadline, and checks it at each tick."""

_TIMEOUT: Final = b"grpc-timeout"

_CANCELLED: Final = number_of(grpc.StatusCode.CANCELLED)


class Observer:
    """Hears once how a call has ended."""

    def end(self, error: BaseException | None, response_bytes: int) -> None:
        """Take the error of the call, or the size of its response. Must not raise."""
        raise NotImplementedError


class Wait:
    """A step that waits for a future, which is done in time and can be cancelled. `then` gets its result."""

    __slots__ = ("future", "observer", "then")

    def __init__(self, future: "asyncio.Future[Any]", then: Callable[[Any], "Step"]) -> None:
        self.future = future
        self.then = then
        self.observer: Observer | None = None
        """Only that of a call's first step counts."""


Step = bytes | Parts | Wait
"""The encoded response, or the way to it."""


@dataclass(frozen=True, slots=True)
class FastMethod:
    """A unary method as a function."""

    begin: Callable[[bytes, dict[bytes, bytes], float | None, Remote], Step]
    """Takes the encoded request, its headers, the client's timeout in seconds (None: no limit), and its connection."""
    explain: Callable[["grpc.aio.ServicerContext[Any, Any]", Exception], Awaitable[None]]
    """Ends the call after an error of a step, by the context's `abort`; returns if it does not know the error."""


async def finished(step: Step) -> bytes | Parts:
    """Return the response that a step leads to."""
    observer = step.observer if isinstance(step, Wait) else None
    try:
        while isinstance(step, Wait):
            # An error refers to this frame, and the future to the error: no variable keeps the future.
            futures, then, step = [step.future], step.then, b""
            step = then(await futures.pop())
    except BaseException as error:
        if observer is not None:
            observer.end(error, 0)
        raise
    if observer is not None:
        observer.end(None, size_of(step))
    return step


def size_of(response: bytes | Parts) -> int:
    """Return the bytes of an encoded response."""
    return len(response) if isinstance(response, bytes) else sum(map(len, response))


class FastRoute:
    """The calls of one method on the fast path."""

    def __init__(self, method: Method, fast: FastMethod, running: Running) -> None:
        self.method = method
        self.fast = fast
        self.running = running
        self.counts = method.counts

    def take(self, stream: ServerStream, body: bytes) -> bool:
        """Begin a call whose request is complete. Return False, without any effect, to leave it to the handler."""
        message = whole_message(body, self.running.max_message_bytes)
        if message is None or self.running.is_stopping:
            return False
        counts = self.counts
        counts.seen += 1
        if not counts.measured or counts.seen % MEASURED_OF == 0:
            counts.begin(stream)
        _FastCall(self, stream).begin(message)
        return True


class _FastCall:
    """One call on the fast path."""

    __slots__ = ("_admitted_bytes", "_has_expired", "_observer", "_route", "_stream", "_timer", "_wait")

    def __init__(self, route: FastRoute, stream: ServerStream) -> None:
        self._route = route
        self._stream = stream
        self._wait: Wait | None = None
        self._observer: Observer | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._admitted_bytes = 0
        self._has_expired = False

    def begin(self, message: bytes) -> None:
        running, fields, size_bytes = self._route.running, self._stream.known.fields, len(message)
        self._route.counts.received_bytes += size_bytes
        try:
            timeout_seconds = parse_timeout_seconds(fields[_TIMEOUT]) if _TIMEOUT in fields else None
            if timeout_seconds is not None and timeout_seconds <= TIMER_SECONDS:
                if not timeout_seconds:
                    raise expiry()
                self._timer = running.loop.call_later(timeout_seconds, self._expire)
            self._admitted_bytes = running.admission.enter(size_bytes)
            step = self._route.fast.begin(message, fields, timeout_seconds, self._stream.server_connection)
        except Exception as error:  # noqa: BLE001  each is answered, as if a handler had raised it
            self._fail(error)
        else:
            self._take(step)

    def _take(self, step: Step) -> None:
        """Send the response, or wait for the future that it needs."""
        stream = self._stream
        if isinstance(step, Wait):
            if self._wait is None:
                self._observer = step.observer
            self._wait, future = step, step.future
            self._route.running.outcomes.add(future)
            stream.on_ended = future.cancel
            future.add_done_callback(self._resume)
            return
        if isinstance(step, bytes):
            self._succeed(len(step))
            stream.respond(START, frame(step), TRAILERS_OK)
            return
        self._succeed(size_of(step))
        stream.send_headers(START)
        for piece in step.framed():
            stream.send(piece)
        stream.send_headers(TRAILERS_OK, is_end=True)

    def _succeed(self, response_bytes: int) -> None:
        self._end(None, response_bytes)
        counts = self._route.counts
        counts.ok += 1
        counts.sent_bytes += response_bytes

    def _expire(self) -> None:
        self._has_expired = True
        if self._wait is not None:
            self._wait.future.cancel()

    def _resume(self, future: "asyncio.Future[Any]") -> None:
        route, stream, wait = self._route, self._stream, self._wait
        assert wait is not None
        route.running.outcomes.discard(future)
        stream.on_ended = None
        error = asyncio.CancelledError() if future.cancelled() else future.exception()
        if stream.ending is not None:
            self._end(asyncio.CancelledError())
            route.counts.count(_CANCELLED)
        elif self._has_expired:
            self._fail(expiry())
        elif error is not None:
            self._fail(error)
        else:
            try:
                step = wait.then(future.result())
            except Exception as failure:  # noqa: BLE001  each is answered, as if a handler had raised it
                self._fail(failure)
            else:
                self._take(step)

    def _end(self, error: BaseException | None, response_bytes: int = 0) -> None:
        route = self._route
        self._wait = None
        if self._timer is not None:
            self._timer.cancel()
        if self._admitted_bytes:
            route.running.admission.leave(self._admitted_bytes)
        if self._stream in route.counts.measured:
            route.counts.end(self._stream)
        if self._observer is not None:
            self._observer.end(error, response_bytes)

    def _fail(self, error: BaseException) -> None:
        """End the call as `CallContext.fail` does."""
        # Not in the task: if the client disconnects at once, the task ends before it begins.
        self._end(error)
        self._route.running.serve(self._stream, _explain(self._route, self._stream, error))


async def _explain(route: FastRoute, stream: ServerStream, error: BaseException) -> None:
    context = route.running.context(route.method, stream, stream.known.headers)
    try:
        if isinstance(error, asyncio.CancelledError) and route.running.is_stopping:
            context.fail(stopping())
            return
        if isinstance(error, Exception) and not isinstance(error, CallFailed):
            await route.fast.explain(cast(Any, context), error)
        context.fail(error)
    except Exception as failure:  # noqa: BLE001  of `abort`, or of metadata that can't be read
        context.fail(failure)
    finally:
        context.leave()
