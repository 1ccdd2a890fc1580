"""A gRPC call over HTTP/2, used by both Python clients and by nodes. Only `ClientCall.read` is async.

Rule: a call ends with the status that the server sent, unless the client times out, cancels it or rejects a response
message. Without a status, the HTTP status or reset code is mapped to a gRPC code, and a connection failure becomes
UNAVAILABLE. Each failure records whether the server may have received the request.
"""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from math import ceil
from typing import Final
from urllib.parse import unquote_to_bytes

from meteora import __version__
from meteora.http2 import ClientConnection, Headers, StreamEnded, StreamReset, encode_headers
from meteora.http2.frames import ErrorCode
from meteora.rpc.wire.deadline import format_timeout
from meteora.rpc.wire.framing import PREFIX, MessageReader, frame
from meteora.rpc.wire.metadata import Metadatum, decode_metadata
from meteora.rpc.wire.status import MAX_DETAILS_CHARACTERS, CallFailed, StatusCode

TIMEOUT_STEP_SECONDS: Final = 0.1
"""The `grpc-timeout` header is rounded up to a multiple of this. Nodes cache header blocks, so identical headers are
cheaper.
"""

NO_ANSWER: Final = "no answer in time"
STILL_ARRIVING: Final = "no answer in time, while responses were still arriving"

_ANY_BYTES: Final = (1 << 32) - 1
"""The largest message size that the length prefix can encode."""

_LONG_BYTES: Final = 64 << 10
"""Message size in bytes from which the prefix is sent separately, to avoid copying the message."""

_USER_AGENT: Final = f"meteora/{__version__} python/{sys.version_info.major}.{sys.version_info.minor}".encode()

_CODES: Final = {b"%d" % code: code for code in StatusCode}

_OF_HTTP: Final = {
    b"400": StatusCode.INTERNAL,
    b"401": StatusCode.UNAUTHENTICATED,
    b"403": StatusCode.PERMISSION_DENIED,
    b"404": StatusCode.UNIMPLEMENTED,
    b"429": StatusCode.UNAVAILABLE,
    b"502": StatusCode.UNAVAILABLE,
    b"503": StatusCode.UNAVAILABLE,
    b"504": StatusCode.UNAVAILABLE,
}
"""gRPC codes by HTTP status, for responses without a gRPC status. The default is UNKNOWN."""

_STATUS_BY_RESET_CODE: Final[dict[int, StatusCode]] = {
    ErrorCode.REFUSED_STREAM: StatusCode.UNAVAILABLE,
    ErrorCode.CANCEL: StatusCode.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: StatusCode.PERMISSION_DENIED,
}
"""gRPC codes by RST_STREAM error code. Other error codes map to INTERNAL."""


class ClientCall:
    """A unary or streaming call whose messages are bytes.

    The caller either awaits `read`, or registers a callback with `set_listener` and polls `take` or `gather`. To
    abandon a call, the caller must call `cancel` or close the connection.
    """

    __slots__ = ("_reader", "_rejection", "connection", "stream")

    def __init__(
        self,
        connection: ClientConnection,
        headers: bytes,
        message: bytes | None,
        *,
        has_more: bool = False,
        max_message_bytes: int = _ANY_BYTES,
    ) -> None:
        """Send encoded `headers` and the first message, if any. Raise `StreamEnded` if no stream can be opened.

        `has_more` means that more messages will be passed to `send`. A response message larger than `max_message_bytes`
        fails the call.
        """
        self.connection = connection
        self.stream = connection.request_encoded(headers)
        self._reader = MessageReader(self.stream.read, b"identity", max_message_bytes)
        self._rejection: CallFailed | None = None
        """The error with which the client rejected a response, if any."""
        if message is not None:
            self.send(message, has_more=has_more)

    def send(self, message: bytes, *, has_more: bool) -> None:
        """Send a message, or queue it until flow control allows. Do nothing if the stream is closed."""
        if len(message) < _LONG_BYTES:
            self.stream.send(frame(message), is_end=not has_more)
        else:
            self.stream.send(PREFIX.pack(0, len(message)))
            self.stream.send(message, is_end=not has_more)

    def set_listener(self, on_progress: Callable[[], object]) -> None:
        """Register `on_progress` to be called when data arrives and when the stream ends."""
        self.stream.on_received = self.stream.on_ended = on_progress

    @property
    def is_over(self) -> bool:
        """Whether the response has ended or been rejected."""
        return self.stream.is_remote_done or self.stream.ending is not None or self._rejection is not None

    @property
    def is_sent(self) -> bool:
        """Whether the server may have received all request data sent so far."""
        stream = self.stream
        is_seen = stream.id <= self.connection.last_seen_id
        is_refused = stream.ending is not None and stream.ending.code == ErrorCode.REFUSED_STREAM
        return is_seen and not is_refused and not stream.queue

    @property
    def announced_bytes(self) -> int:
        """The declared size of the next buffered message, or 0 if unknown."""
        return self._reader.announced_bytes

    @property
    def received_bytes(self) -> int:
        """Approximate response body bytes received, including a partial frame. Used to detect progress."""
        return self.stream.body_bytes + self.connection.partial_frame.bytes_of(self.stream.id)

    def gather(self) -> bool:
        """Consume all received data. Return whether the call has finished."""
        while self.stream.has_received:
            self._reader.feed(self.stream.take())
        return self.is_over

    def take(self) -> bytes | None:
        """Return the next complete message, or None. Consume only the chunks needed for it."""
        if self._rejection is not None:
            return None
        try:
            while (message := self._reader.next_whole()) is None and self.stream.has_received:
                self._reader.feed(self.stream.take())
            if message is None and self.stream.is_remote_done:
                self._reader.ensure_whole()
        except CallFailed as rejection:
            self._rejection = rejection
            return None
        return message

    async def read(self) -> bytes | None:
        """Return the next message, waiting if needed, or None at the end. `failure` then has the call's status."""
        while (message := self.take()) is None and not self.is_over:
            with suppress(StreamEnded):
                self._reader.feed(await self.stream.read() or b"")
        return message

    def result(self) -> bytes | CallFailed:
        """Return the response message of a finished unary call, or its failure."""
        message = self.take()
        failure = self.failure()
        if failure is not None:
            return failure
        return CallFailed(StatusCode.INTERNAL, "the response contains no message") if message is None else message

    def failure(self) -> CallFailed | None:
        """Return the failure of a finished call; None if its status is OK and the client rejected no message."""
        headers = self.stream.trailers or self.stream.headers or []
        fields = dict(headers)
        status = fields.get(b"grpc-status")
        if status is None:
            if self._rejection and fields.get(b":status", b"200") != b"200":  # The body is a proxy's error page.
                return CallFailed(self._rejection.code, self._failure_without_status().details)
            return self._rejection or self._failure_without_status()
        code = _CODES.get(status, StatusCode.UNKNOWN)
        if code is StatusCode.OK:
            return self._rejection
        details = unquote_to_bytes(fields.get(b"grpc-message", b"")).decode(errors="replace")
        return CallFailed(code, details[:MAX_DETAILS_CHARACTERS], _metadata_in(headers))

    def _failure_without_status(self) -> CallFailed:
        ending = self.stream.ending
        http_status = dict(self.stream.headers or ()).get(b":status", b"200")
        if ending is not None and http_status == b"200":
            is_reset = isinstance(ending, StreamReset)
            code = _STATUS_BY_RESET_CODE.get(ending.code, StatusCode.INTERNAL) if is_reset else StatusCode.UNAVAILABLE
            details = str(ending)[:MAX_DETAILS_CHARACTERS]
        else:
            code = _OF_HTTP.get(http_status, StatusCode.UNKNOWN)
            details = f"no gRPC status was sent (HTTP status {http_status.decode('latin-1')})"
        return CallFailed(code, details, is_sent=ending is None or self.is_sent, is_cut=ending is not None)

    def give_up(self, reason: str = NO_ANSWER) -> CallFailed:
        """Cancel a call that has timed out, and return its failure."""
        # Read `is_sent` first, because cancelling discards the unsent part of the request.
        failure = CallFailed(StatusCode.DEADLINE_EXCEEDED, reason, is_sent=self.is_sent)
        self.cancel()
        return failure

    def cancel(self) -> None:
        """Cancel the call, unless both sides have already finished."""
        self.stream.on_received = self.stream.on_ended = None
        self.stream.reset(ErrorCode.CANCEL, "cancelled by the client")


def _metadata_in(headers: Headers) -> tuple[Metadatum, ...]:
    """Extract the metadata from the headers. Return an empty tuple if it is malformed."""
    try:
        return decode_metadata(each for each in headers if each[0] not in (b":status", b"grpc-status", b"grpc-message"))
    except (CallFailed, UnicodeDecodeError):
        return ()


def request_headers(
    scheme: bytes,
    authority: str,
    path: str,
    timeout_seconds: float | None = None,
    token: str = "",
    *,
    cluster_id: int = 0,
) -> bytes:
    """Return a call's encoded headers. More encoded headers can be appended."""
    steps = None if timeout_seconds is None else ceil(timeout_seconds / TIMEOUT_STEP_SECONDS)
    headers = _headers_without_token(scheme, authority, path, steps, cluster_id)
    return headers + encode_headers([(b"authorization", f"Bearer {token}".encode())]) if token else headers


@lru_cache(maxsize=256)
def _headers_without_token(scheme: bytes, authority: str, path: str, steps: int | None, cluster_id: int) -> bytes:
    headers = [
        (b":method", b"POST"),
        (b":scheme", scheme),
        (b":path", path.encode()),
        (b":authority", authority.encode()),
        (b"te", b"trailers"),
        (b"content-type", b"application/grpc"),
        (b"user-agent", _USER_AGENT),
    ]
    if cluster_id:
        headers.append((b"meteora-cluster", b"%016x" % cluster_id))
    if steps is not None:
        headers.append((b"grpc-timeout", format_timeout(steps * TIMEOUT_STEP_SECONDS)))
    return encode_headers(headers)
