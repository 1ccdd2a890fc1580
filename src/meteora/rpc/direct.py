"""The short path of a unary call: its method returns a future, whose result is the response.

On the long path, a handler runs in a task of its own, with a context that has all of grpcio's features. A direct method
has neither. It gets the request and the client's time-out, and when its future is done, the response is written.

Rule: both paths have the same result. Calls that the short path does not support go to the method's handler: requests
that arrive in parts or compressed, and all calls that the method declines.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, cast

import grpc

from meteora.http2 import ServerStream
from meteora.observability.histogram import MEASURED_OF
from meteora.rpc.call import START, TRAILERS_OK
from meteora.rpc.method import Method
from meteora.rpc.running import Running, stopping
from meteora.rpc.wire.deadline import expiry, parse_timeout_seconds
from meteora.rpc.wire.framing import whole_message
from meteora.rpc.wire.parts import Parts
from meteora.rpc.wire.status import CallFailed, number_of

HURRY_SECONDS: Final = 1.0
"""Longest time-out in seconds that gets a timer, which ends the call on time. For longer ones, the method itself ends
the call: it knows the deadline, and checks it a few times a second."""

_TIMEOUT: Final = b"grpc-timeout"

_CANCELLED: Final = number_of(grpc.StatusCode.CANCELLED)


Begun = tuple["asyncio.Future[Any]", Callable[[Any], "bytes | Parts | Begun"]]
"""The future of a call's result, which is done in time and can be cancelled; and a function that makes the response,
framed (see `meteora.rpc.wire.framing.frame`) or in `Parts`. It returns another `Begun` if the response needs a second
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
    """A header with another value in each request. A method with one takes an `Encoded` as its request."""
    fixed_headers: tuple[tuple[bytes, bytes], ...] = ()
    """Optional headers with their expected values. A request with another value goes to the handler."""


class DirectMethod:
    """A method with a direct implementation, which it uses where possible."""

    def __init__(self, method: Method, direct: Direct, running: Running) -> None:
        self.method = method
        self.direct = direct
        self.running = running
        self.counts = method.counts
        self._unknown_headers = list(direct.unknown_headers)

    def take(self, stream: ServerStream, body: bytes) -> bool:
        """Begin a call whose request is complete. Return False, without any effect, to leave it to the handler."""
        direct, counts, fields = self.direct, self.counts, stream.known.fields
        message = whole_message(body, self.running.max_message_bytes)
        if message is None or self.running.is_stopping or not self._supports(fields):
            return False
        counts.seen += 1
        if not counts.measured or counts.seen % MEASURED_OF == 0:
            counts.begin(stream)
        call = _DirectCall(self, stream)
        try:
            timeout_seconds = parse_timeout_seconds(fields[_TIMEOUT]) if _TIMEOUT in fields else None
            if timeout_seconds == 0:
                raise expiry()
            name = direct.token_header if direct.token_header in fields else b"authorization"
            authorization = fields[name].decode("latin-1") if name in fields else None
            varying = direct.varying_header
            request = Encoded(message, fields.get(varying)) if varying else self.method.parse(message)
            begun = direct.begin(request, timeout_seconds, authorization)
        except Exception as error:  # noqa: BLE001  each is answered, as if a handler had raised it
            call.fail(error)
            return True
        if begun is None:
            # The long path does its own measuring.
            counts.measured.pop(stream, None)
            return False
        call.wait(begun)
        if timeout_seconds is not None and timeout_seconds <= HURRY_SECONDS:
            call.timer = self.running.loop.call_later(timeout_seconds, call.expire)
        return True

    def _supports(self, fields: dict[bytes, bytes]) -> bool:
        for name, value in self.direct.fixed_headers:
            if name in fields and fields[name] != value:
                return False
        for name in self._unknown_headers:  # noqa: SIM110  a generator costs every request a call
            if name in fields:
                return False
        return True


class _DirectCall:
    """One call on the short path."""

    __slots__ = ("_finish", "_has_expired", "_outcome", "_owner", "_stream", "timer")

    def __init__(self, owner: DirectMethod, stream: ServerStream) -> None:
        self._owner = owner
        self._stream = stream
        self._outcome: asyncio.Future[Any]
        self._finish: Callable[[Any], bytes | Parts | Begun]
        self._has_expired = False
        self.timer: asyncio.TimerHandle | None = None

    def wait(self, begun: Begun) -> None:
        """Respond when the future is done."""
        outcome, self._finish = begun
        self._outcome = outcome
        self._owner.running.outcomes.add(outcome)
        self._stream.on_ended = outcome.cancel
        outcome.add_done_callback(self._respond)

    def expire(self) -> None:
        """End the call at its deadline."""
        self._has_expired = True
        self._outcome.cancel()

    def _respond(self, outcome: "asyncio.Future[Any]") -> None:
        """Send the response of an outcome, or its error; or wait for the next outcome that the response needs."""
        owner, stream = self._owner, self._stream
        owner.running.outcomes.discard(outcome)
        stream.on_ended = None
        error = asyncio.CancelledError() if outcome.cancelled() else outcome.exception()
        if stream.ending is not None:
            self._end()
            owner.counts.count(_CANCELLED)
            return  # The client has disconnected.
        if self._has_expired:
            error = expiry()
        if error is not None:
            self.fail(error)
            return
        try:
            body = self._finish(outcome.result())
        except Exception as failure:  # noqa: BLE001  each is answered, as if a handler had raised it
            self.fail(failure)
            return
        if not isinstance(body, bytes | Parts):
            self.wait(body)
            return
        self._end()
        owner.counts.ok += 1
        if isinstance(body, bytes):
            stream.respond(START, body, TRAILERS_OK)
            return
        stream.send_headers(START)
        for piece in body.framed():
            stream.send(piece)
        stream.send_headers(TRAILERS_OK, is_end=True)

    def _end(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
        counts = self._owner.counts
        if self._stream in counts.measured:
            counts.end(self._stream)

    def fail(self, error: BaseException) -> None:
        """End the call as `CallContext.fail` does."""
        # Not in the task: if the client disconnects at once, the task ends before it begins.
        self._end()
        self._owner.running.serve(self._stream, _explain(self._owner, self._stream, error))


async def _explain(owner: DirectMethod, stream: ServerStream, error: BaseException) -> None:
    context = owner.running.context(owner.method, stream, stream.known.headers)
    try:
        if isinstance(error, asyncio.CancelledError) and owner.running.is_stopping:
            context.fail(stopping())
            return
        if isinstance(error, Exception) and not isinstance(error, CallFailed):
            await owner.direct.explain(cast(Any, context), error)
        context.fail(error)
    except Exception as failure:  # noqa: BLE001  of `abort`, or of metadata that can't be read
        context.fail(failure)
    finally:
        context.leave()
