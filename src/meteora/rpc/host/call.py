"""The server side of a call: response, deadline and completion.

Invariants:

- The status is sent exactly once and last, unless the stream was reset or the connection was lost.
- Deadlines and server shutdown interrupt calls. An interruption cancels the handler, and a unary response that it
  returns afterwards is discarded. If the stream ends early, it cancels the task.
- `write` waits for the stream's queue to drain, so a slow client applies backpressure to a streaming handler.
"""

import asyncio
import re
from collections.abc import Iterable
from typing import Any, Final, NoReturn
from urllib.parse import quote

import grpc

from meteora.http2 import Headers, ServerStream, StreamEnded, encode_headers
from meteora.http2.peers import UNIX
from meteora.observability.histogram import SAMPLE_INTERVAL
from meteora.observability.logs import get_logger
from meteora.rpc.host.admission import Admission
from meteora.rpc.host.method import Method
from meteora.rpc.wire.deadline import FROM_ARRIVAL, expiry, parse_timeout_seconds
from meteora.rpc.wire.framing import (
    ACCEPTED_ENCODINGS,
    MessageReader,
    TooManyMessages,
    UnknownEncoding,
    frame,
)
from meteora.rpc.wire.metadata import AUTHORITY, Metadatum, decode_metadata, response_headers
from meteora.rpc.wire.parts import Messages, Parts
from meteora.rpc.wire.status import OK, CallFailed, StatusCode, number_of, status_headers

_START_HEADERS: Final[Headers] = [(b":status", b"200"), (b"content-type", b"application/grpc")]

START: Final = encode_headers(_START_HEADERS)
"""The encoded initial headers of every response that has messages."""

TRAILERS_OK: Final = encode_headers(status_headers(OK, ""))

Metadata = Iterable[tuple[str, str]]

_log = get_logger("rpc")


class ServerCall:
    """A server-side call, from the request headers to the response trailers."""

    __slots__ = (
        "_admission",
        "_admitted_bytes",
        "_awaits_end",
        "_deadline",
        "_has_ended",
        "_has_started",
        "_headers",
        "_interruption",
        "_loop",
        "_reader",
        "_running",
        "_status",
        "_timer",
        "max_message_bytes",
        "metadata",
        "method",
        "stream",
        "task",
    )

    def __init__(
        self,
        method: Method,
        stream: ServerStream,
        headers: Headers,
        *,
        max_message_bytes: int,
        running: "set[ServerCall]",
        admission: Admission,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.method = method
        self.stream = stream
        self.max_message_bytes = max_message_bytes
        self.task: asyncio.Task[Any] | None = None
        self.metadata = dict(headers)
        """The last value of each header."""
        self._headers = headers
        self._reader: MessageReader | None = None
        self._running = running
        self._admission = admission
        self._admitted_bytes = 0
        self._loop = loop
        self._status = OK
        self._awaits_end = False
        self._has_started = False
        self._has_ended = False
        self._interruption: CallFailed | None = None
        self._deadline: float | None = None
        self._timer: asyncio.TimerHandle | None = None

    # The request

    @property
    def reader(self) -> MessageReader:
        """The reader for the request's messages."""
        if self._reader is None:
            encoding = self.metadata.get(b"grpc-encoding") or b"identity"
            self._reader = MessageReader(self._read, encoding, self.max_message_bytes, self.stream.keep)
        return self._reader

    async def _read(self) -> bytes | None:
        try:
            return await self.stream.read()
        except StreamEnded:
            # The stream has ended early, so it has cancelled this task or is about to.
            raise asyncio.CancelledError from None

    def invocation_metadata(self) -> tuple[Metadatum, ...]:
        """Return the client's decoded metadata. Raise `CallFailed` if it is malformed."""
        return decode_metadata(self._headers)

    def peer(self) -> str:
        """Return the client's address as a gRPC peer string, such as `ipv4:host:port`."""
        return peer_text(self.stream.peer)

    def called_host(self) -> str:
        """Return the requested host without port and brackets, or an empty string if the client sent none."""
        authority = (self.metadata.get(AUTHORITY) or self.metadata.get(b"host") or b"").decode("latin-1")
        return re.sub(r":\d*$", "", authority).strip("[]")

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline (at least 0), or None if there is no deadline."""
        return None if self._deadline is None else max(self._deadline - self._loop.time(), 0.0)

    def begin(self) -> None:
        """Register the call as the first step of its task.

        Unless the request has the `FROM_ARRIVAL` header, start its timeout, if any, and raise `CallFailed` if the
        timeout is malformed or zero.
        """
        self.task = asyncio.current_task(self._loop)
        self._running.add(self)
        self._measure()
        if FROM_ARRIVAL not in self.metadata:
            self._limit_time()

    async def read_only(self) -> bytes:
        """Read, admit and return the single request message.

        Raise `CallFailed` if there is a second message. A second message that arrives later interrupts the call.
        """
        message = await self.reader.read_only()
        if FROM_ARRIVAL in self.metadata:
            self._limit_time()
        if self.stream.has_received:
            raise TooManyMessages
        if not self.stream.is_remote_done:
            self._awaits_end = True
            self.stream.on_received = self._refuse_more
        self.admit(len(message))
        self.stream.begin()
        return message

    def _refuse_more(self) -> None:
        if self.stream.has_received:
            self.interrupt(TooManyMessages())

    def admit(self, count: int) -> None:
        """Release any earlier charge and admit a request of `count` bytes. Raise `CallFailed` on rejection."""
        self._release_memory()
        self._admitted_bytes = self._admission.enter(count, self.stream.peer)

    def _release_memory(self) -> None:
        if self._admitted_bytes:
            self._admission.leave(self._admitted_bytes, self.stream.peer)
            self._admitted_bytes = 0

    def _measure(self) -> None:
        method, counts = self.method, self.method.counts
        counts.seen += 1
        is_due = not counts.measured or counts.seen % SAMPLE_INTERVAL == 0
        if is_due and not (method.request_streaming or method.response_streaming):
            counts.begin(self.stream)

    def _limit_time(self) -> None:
        timeout = self.metadata.get(b"grpc-timeout")
        if timeout is None:
            return
        timeout_seconds = parse_timeout_seconds(timeout)
        if timeout_seconds <= 0:
            raise expiry()
        self._deadline = self._loop.time() + timeout_seconds
        self._timer = self._loop.call_at(self._deadline, self.interrupt, expiry())

    def interrupt(self, reason: CallFailed) -> None:
        """Cancel the handler so that the call ends with `reason`, if it is running and not yet interrupted."""
        if self._interruption is None and not self._has_ended and self.task is not None:
            self._interruption = reason
            self.task.cancel()

    # The response

    async def write(self, response: Any) -> None:
        """Send a message, waiting for flow control."""
        await self._send(self.method.serialize(response))

    async def _send(self, message: bytes | Parts | Messages) -> None:
        if not self._has_started:
            self._has_started = True
            self.stream.send_headers(START)
        self.method.counts.sent_bytes += send_message(self.stream, message)
        try:
            await self.stream.drained()
        except StreamEnded:
            raise asyncio.CancelledError from None

    # Completion

    async def answer(self, response: Any) -> None:
        """Send the unary response, unless the call was interrupted, and finish the call."""
        if self._interruption is None:
            message = self.method.serialize(response)
            if isinstance(message, bytes):
                self._has_ended = True
                self.method.counts.sent_bytes += len(message)
                self.stream.respond(START, frame(message), TRAILERS_OK)
                return
            if self._timer is not None:
                # The whole response is queued before any status, so an expiry would only make the client discard it.
                self._timer.cancel()
            await self._send(message)
        self.finish()

    async def abort(self, code: grpc.StatusCode, details: str = "", metadata: Metadata = ()) -> NoReturn:
        """Raise `CallFailed`, for servicers that are written against grpcio."""
        raise aborted(code, details, metadata)

    def set_code(self, code: grpc.StatusCode) -> NoReturn:
        """Raise `CallFailed`. Only generated servicers call this, for unimplemented methods."""
        raise aborted(code, "Method not implemented!")

    def finish(self) -> None:
        """Finish the call with OK, or with the interruption's status."""
        if self._interruption is None:
            self._end(OK, "", [])
            return
        if self.task is not None:
            # `interrupt` requested this cancellation and it has been handled, so the task continues.
            self.task.uncancel()
        self._end(self._interruption.code, self._interruption.details, trailers_of(self._interruption))

    def fail(self, error: BaseException) -> bool:
        """Finish the call after an error. Return False if the error was not handled and must be re-raised.

        Raising it here would create a reference cycle between the error and this frame. The cycle would keep the call
        and its request in memory until the next garbage collection.
        """
        if self._has_ended or not isinstance(error, Exception | asyncio.CancelledError):
            return False
        failure = failure_of(error, self.method.path)
        if self._interruption is not None:
            self.finish()
        elif isinstance(error, asyncio.CancelledError) and self.task is not None and self.task.cancelling():
            self._status = StatusCode.CANCELLED
            return False
        else:
            self._end(failure.code, failure.details, trailers_of(failure))
        return True

    def leave(self) -> None:
        """Unregister the call. Runs last, however the call ended."""
        self._has_ended = True
        if self._awaits_end:
            self.stream.on_received = None
        self._running.discard(self)
        self._release_memory()
        counts = self.method.counts
        if self.stream in counts.measured:
            counts.end(self.stream)
        counts.count(self._status)
        # A failed task keeps its error, whose traceback would keep this call and its reader in memory.
        self.task = self._reader = None
        if self._timer is not None:
            self._timer.cancel()

    def _end(self, code: int, details: str, trailers: Headers) -> None:
        self._has_ended = True
        self._status = code
        headers = status_headers(code, details, trailers)
        if self._has_started:
            self.stream.send_headers(encode_headers(headers), is_end=True)
        else:
            send_status(self.stream, headers)


def peer_text(client: tuple[str, int] | None) -> str:
    """Format a client address as a gRPC peer string."""
    if client is None:
        return "unknown:"
    host, port = client
    if host == UNIX:
        return f"{UNIX}:{port}"
    return f"ipv6:{quote(f'[{host}]', safe=':')}:{port}" if ":" in host else f"ipv4:{host}:{port}"


def aborted(code: grpc.StatusCode, details: str, metadata: Metadata = ()) -> CallFailed:
    """Return a `CallFailed` for a grpcio status code."""
    return CallFailed(StatusCode(number_of(code)), details, metadata)


def failure_of(error: BaseException, path: str) -> CallFailed:
    """Convert a handler's exception to a status, and log it if unexpected. Call this in an `except` block."""
    if isinstance(error, CallFailed):
        return error
    if isinstance(error, asyncio.CancelledError):
        # The handler awaited a future that another task cancelled. Without a response, the client would hang.
        return CallFailed(StatusCode.CANCELLED, "the call was cancelled by the server")
    _log.exception("handler failed", method=path)
    return CallFailed(StatusCode.UNKNOWN, f"Unexpected {type(error)}: {error}")


def trailers_of(failure: CallFailed) -> Headers:
    """Return the headers that follow the status of a failed call."""
    trailers = response_headers(failure.metadata)
    if isinstance(failure, UnknownEncoding):
        trailers.append((b"grpc-accept-encoding", ACCEPTED_ENCODINGS))
    return trailers


def send_message(stream: ServerStream, message: bytes | Parts | Messages) -> int:
    """Send an encoded response, and return its length."""
    if isinstance(message, bytes):
        stream.send(frame(message))
        return len(message)
    for piece in message.framed() if isinstance(message, Parts) else (message.framed(),):
        stream.send(piece)
    return sum(map(len, message))


def send_status(stream: ServerStream, headers: Headers) -> None:
    """Send a trailers-only response."""
    stream.send_headers(encode_headers(_START_HEADERS + headers), is_end=True)
