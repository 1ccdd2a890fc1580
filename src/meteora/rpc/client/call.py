"""One gRPC call on an HTTP/2 connection, for both Python clients and for nodes. Only `ClientCall.read` waits.

Rule: a call ends with the status that the server sent. Without one, it ends with gRPC's code for the HTTP status or the
reset, or as UNAVAILABLE if the connection failed. The failure says whether the server can have seen the request.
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
"""Time-outs are rounded up to a multiple of this. Nodes cache headers by their bytes, so equal headers are cheaper."""

NO_ANSWER: Final = "no answer in time"
STILL_ARRIVING: Final = "no answer in time, while responses were still arriving"

_ANY_BYTES: Final = (1 << 32) - 1
"""The longest message that a prefix can announce."""

_LONG_BYTES: Final = 64 << 10
"""Length from which a message is sent without a copy behind its prefix."""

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
"""The meaning of HTTP's own codes where no gRPC server has answered; any other one is UNKNOWN."""

_OF_RESET: Final[dict[int, StatusCode]] = {
    ErrorCode.REFUSED_STREAM: StatusCode.UNAVAILABLE,
    ErrorCode.CANCEL: StatusCode.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: StatusCode.PERMISSION_DENIED,
}
"""gRPC's codes for a reset stream; all others mean INTERNAL."""


class ClientCall:
    """One call of any kind of method. Messages are bytes.

    The owner awaits `read`, or polls `take` when `tell` reports progress. It ends each call with `cancel`.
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
        """Send encoded `headers` and the first message, if any. Raise `StreamEnded` if the connection takes no call.

        `has_more`: other messages may follow, by `send`. A response above `max_message_bytes` fails the call.
        """
        self.connection = connection
        self.stream = connection.request_encoded(headers)
        self._reader = MessageReader(self.stream.read, b"identity", max_message_bytes)
        self._rejection: CallFailed | None = None
        """The reason why this end rejected a response."""
        if message is not None:
            self.send(message, has_more=has_more)

    def send(self, message: bytes, *, has_more: bool) -> None:
        """Send a message, or queue it in `stream` until the server takes it. Do nothing if the call is over."""
        if len(message) < _LONG_BYTES:
            self.stream.send(frame(message), is_end=not has_more)
        else:
            self.stream.send(PREFIX.pack(0, len(message)))
            self.stream.send(message, is_end=not has_more)

    def tell(self, on_progress: Callable[[], object]) -> None:
        """Call `on_progress` whenever data has arrived, and when no more will."""
        self.stream.on_received = self.stream.on_ended = on_progress

    @property
    def is_over(self) -> bool:
        """Return whether no more data will arrive, or be accepted."""
        return self.stream.is_remote_done or self.stream.ending is not None or self._rejection is not None

    @property
    def is_sent(self) -> bool:
        """Return whether the server can have seen the whole request."""
        stream = self.stream
        is_seen = stream.id <= self.connection.last_seen_id
        is_refused = stream.ending is not None and stream.ending.code == ErrorCode.REFUSED_STREAM
        return is_seen and not is_refused and not stream.queue

    @property
    def announced_bytes(self) -> int:
        """Return the length of the message that `take` has found incomplete; 0 if it is unknown."""
        return self._reader.announced_bytes

    @property
    def received_bytes(self) -> int:
        """Return a count that changes whenever bytes of a response arrive."""
        return self.stream.body_bytes + self.connection.partial_frame.bytes_of(self.stream.id)

    def gather(self) -> bool:
        """Read all data that has arrived. Return whether the call is over."""
        while self.stream.has_received:
            self._reader.feed(self.stream.take())
        return self.is_over

    def take(self) -> bytes | None:
        """Return the next message if it is complete, and read no more data than that."""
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
        """Wait for the next message. Return None when the call is over: `failure` then says how it ended."""
        while (message := self.take()) is None and not self.is_over:
            with suppress(StreamEnded):
                self._reader.feed(await self.stream.read() or b"")
        return message

    def result(self) -> bytes | CallFailed:
        """Return the only message of a finished call, or its failure."""
        message = self.take()
        failure = self.failure()
        if failure is not None:
            return failure
        return CallFailed(StatusCode.INTERNAL, "the response contains no message") if message is None else message

    def failure(self) -> CallFailed | None:
        """Return the failure of a finished call; None if its status is OK."""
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
            code = _OF_RESET.get(ending.code, StatusCode.INTERNAL) if is_reset else StatusCode.UNAVAILABLE
            details = str(ending)[:MAX_DETAILS_CHARACTERS]
        else:
            code = _OF_HTTP.get(http_status, StatusCode.UNKNOWN)
            details = f"no gRPC status was sent (HTTP status {http_status.decode('latin-1')})"
        return CallFailed(code, details, is_sent=ending is None or self.is_sent, is_cut=ending is not None)

    def give_up(self, reason: str = NO_ANSWER) -> CallFailed:
        """Cancel a call without an answer in time, and return its failure."""
        # Computed before the cancellation, after which the server gets no more of the request.
        failure = CallFailed(StatusCode.DEADLINE_EXCEEDED, reason, is_sent=self.is_sent)
        self.cancel()
        return failure

    def cancel(self) -> None:
        """Cancel the call unless it is over at both ends."""
        self.stream.on_received = self.stream.on_ended = None
        self.stream.reset(ErrorCode.CANCEL, "cancelled by the client")


def _metadata_in(headers: Headers) -> tuple[Metadatum, ...]:
    """Return the metadata among the headers; none if the server sent malformed ones."""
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
    """Return the encoded headers of a call. Others can follow them."""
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
