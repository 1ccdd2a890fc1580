"""The short path of a unary call: its method returns a future, whose result is the response.

On the long path, a handler runs in a task of its own, with a context that has all of grpcio's features. A direct method
has neither. It gets the request and the client's time-out, and when its future is done, the response is written.

Rule: both paths have the same result. Calls that the short path does not support go to the method's handler: requests
that arrive in parts or compressed, short deadlines, and all calls that the method declines.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple, cast

import grpc

from meteora.http2 import Headers, Route, ServerStream
from meteora.observability.histogram import MEASURED_OF
from meteora.rpc.call import START, TRAILERS_OK
from meteora.rpc.deadline import parse_timeout_seconds
from meteora.rpc.framing import whole_message
from meteora.rpc.method import Method
from meteora.rpc.parts import Parts
from meteora.rpc.running import Running, stopping
from meteora.rpc.status import CallFailed, number_of

HURRY_SECONDS: Final = 1.0
"""Longest time-out in seconds that gets a timer, which ends the call on time. For longer ones, the method itself ends
the call: it knows the deadline, and checks it a few times a second."""

_CANCELLED: Final = number_of(grpc.StatusCode.CANCELLED)


Begun = tuple["asyncio.Future[Any]", Callable[[Any], "bytes | Parts | Begun"]]
"""The future of a call's result, which is done in time and can be cancelled; and a function that makes the response,
framed (see `meteora.rpc.framing.frame`) or in `Parts`. It returns another `Begun` if the response needs a second
result."""


class Encoded(NamedTuple):
    """A request as it arrived, for a method with a varying header."""

    message: bytes
    varying: bytes | None
    """The value of the header; None without it."""


@dataclass(frozen=True, slots=True)
class Direct:
    """The direct implementation of a method."""

    begin: Callable[[Any, float | None, str | None], "Begun | None"]
    """Takes the request, the client's time-out in seconds (None: no limit), and the header `authorization` (None
    without one). Returns None to decline the call, before it has any effect."""
    explain: Callable[["grpc.aio.ServicerContext[Any, Any]", Exception], Awaitable[None]]
    """Ends the call after an error of `begin` or the future, by the context's `abort`; returns if it does not know the
    error."""
    token_header: bytes = b""
    """Another header with the same content as `authorization`, which it overrides."""
    unknown_headers: frozenset[bytes] = frozenset()
    """Headers that only the handler supports."""
    varying_header: bytes = b""
    """A header with another value in each request. A method with one takes an `Encoded` as its request. All methods of
    a server have the same one, or none."""
    fixed_headers: tuple[tuple[bytes, bytes], ...] = ()
    """Optional headers with their expected values. A request with another value goes to the handler."""


class DirectMethod:
    """A method with a direct implementation, which it uses where possible."""

    def __init__(self, method: Method, direct: Direct, running: Running) -> None:
        self._method = method
        self._direct = direct
        self._begin = direct.begin
        self._explain = direct.explain
        self._running = running
        self._outcomes = running.outcomes
        self._max_message_bytes = running.max_message_bytes
        self._counts = method.counts

    def route(self, headers: Headers, opened: Callable[[ServerStream], None]) -> Route:
        """Return the route of requests with these headers; `opened` is the long path."""
        fields = dict(headers)
        timeout = fields.get(b"grpc-timeout")
        token = fields.get(self._direct.token_header, fields.get(b"authorization"))
        authorization = None if token is None else token.decode("latin-1")
        try:
            timeout_seconds = None if timeout is None else parse_timeout_seconds(timeout)
        except CallFailed:
            return Route(opened)  # The long path reports the error.
        if timeout_seconds is not None and timeout_seconds <= HURRY_SECONDS:
            return Route(opened)
        unknown_headers = self._direct.unknown_headers
        differs = any(fields.get(name, value) != value for name, value in self._direct.fixed_headers)
        if differs or not unknown_headers.isdisjoint(fields):
            return Route(opened)
        counts, routed_value = self._counts, fields.get(self._direct.varying_header)

        def whole(stream: ServerStream, body: bytes) -> bool:
            message = whole_message(body, self._max_message_bytes)
            if message is None or self._running.is_stopping:
                return False
            varying = stream.known.varying
            if varying is not None and varying[0] in unknown_headers:
                return False
            counts.seen += 1
            if not counts.measured or counts.seen % MEASURED_OF == 0:
                counts.begin(stream)
            try:
                request = self._read(message, routed_value if varying is None else varying[1])
                begun = self._begin(request, timeout_seconds, authorization)
            except Exception as error:  # noqa: BLE001  each is answered, as if a handler had raised it
                # Not in the task: if the client disconnects at once, the task ends before it begins.
                self._end_measured(stream)
                self._running.serve(stream, self._fail(stream, headers, error))
                return True
            if begun is None:
                # The long path does its own measuring.
                counts.measured.pop(stream, None)
                return False
            self._wait(headers, stream, begun)
            return True

        return Route(opened, whole)

    def _read(self, message: bytes, varying: bytes | None) -> Any:
        """Return the request as the method takes it. Raise `CallFailed` if it can't be read."""
        return Encoded(message, varying) if self._direct.varying_header else self._method.parse(message)

    def _wait(self, headers: Headers, stream: ServerStream, begun: Begun) -> None:
        outcome, finish = begun
        self._outcomes.add(outcome)
        stream.on_ended = outcome.cancel
        outcome.add_done_callback(partial(self._end, headers, stream, finish))

    def _end(
        self,
        headers: Headers,
        stream: ServerStream,
        finish: Callable[[Any], "bytes | Parts | Begun"],
        outcome: "asyncio.Future[Any]",
    ) -> None:
        """Send the response of an outcome, or its error; or wait for the next outcome that the response needs."""
        self._outcomes.discard(outcome)
        stream.on_ended = None
        if outcome.cancelled():
            error: BaseException | None = asyncio.CancelledError()
        else:
            error = outcome.exception()
        counts = self._counts
        if stream.ending is not None:
            self._end_measured(stream)
            counts.count(_CANCELLED)
            return  # The client has disconnected.
        if error is not None:
            self._end_measured(stream)
            self._running.serve(stream, self._fail(stream, headers, error))
            return
        try:
            body = finish(outcome.result())
        except Exception as failure:  # noqa: BLE001  each is answered, as if a handler had raised it
            self._end_measured(stream)
            self._running.serve(stream, self._fail(stream, headers, failure))
        else:
            if not isinstance(body, bytes | Parts):
                self._wait(headers, stream, body)
                return
            self._end_measured(stream)
            counts.ok += 1
            if isinstance(body, bytes):
                stream.respond(START, body, TRAILERS_OK)
                return
            stream.send_headers(START)
            for piece in body.framed():
                stream.send(piece)
            stream.send_headers(TRAILERS_OK, is_end=True)

    def _end_measured(self, stream: ServerStream) -> None:
        if stream in self._counts.measured:
            self._counts.end(stream)

    async def _fail(self, stream: ServerStream, headers: Headers, error: BaseException) -> None:
        """End the call as `CallContext.fail` does."""
        context = self._running.context(self._method, stream, stream.all_headers(headers))
        try:
            if isinstance(error, asyncio.CancelledError) and self._running.is_stopping:
                context.fail(stopping())
                return
            if isinstance(error, Exception) and not isinstance(error, CallFailed):
                await self._explain(cast(Any, context), error)
            context.fail(error)
        except Exception as failure:  # noqa: BLE001  of `abort`, or of metadata that can't be read
            context.fail(failure)
        finally:
            context.leave()
