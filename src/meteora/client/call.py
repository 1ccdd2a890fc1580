"""One gRPC call on an HTTP/2 connection, for both clients. This module never waits.

Rule: a call ends with the status that the node sent. Without one, it ends with the reason, and with whether the node
can have seen the request.
"""

import struct
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from math import ceil
from typing import Final
from urllib.parse import unquote

from meteora import __version__
from meteora.client.connection import NodeConnection
from meteora.client.status import StatusCode, status_code
from meteora.http2.frames import ErrorCode
from meteora.http2.headers import encode_headers

TIMEOUT_STEP_SECONDS: Final = 0.1
"""Time-outs are rounded up to a multiple of this. Nodes cache headers by their bytes, so equal headers are cheaper."""

_PREFIX: Final = struct.Struct(">BI")
"""Header of each message: whether it is compressed, and its length."""

_LONG_BYTES: Final = 64 << 10
"""Length from which a message is sent without a copy behind its prefix."""

_USER_AGENT: Final = f"meteora/{__version__} python/{sys.version_info.major}.{sys.version_info.minor}".encode()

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


NO_ANSWER: Final = "no answer in time"


@dataclass(frozen=True, slots=True)
class CallFailed:
    """The failure of a call."""

    code: StatusCode
    details: str
    outcome: str | None = None
    """The `meteora-outcome` of the node, if it sent one."""
    is_sent: bool = True
    """Whether the node can have seen the request."""


class Call:
    """One call: a message out, or several, and messages back.

    Raises `StreamEnded` if the connection takes no more calls.
    """

    __slots__ = ("_body", "_connection", "_stream")

    def __init__(self, connection: NodeConnection, headers: bytes, message: bytes, *, has_more: bool = False) -> None:
        """`headers` are encoded. `has_more`: other messages may follow, by `send`."""
        self._connection = connection
        self._body = bytearray()
        self._stream = connection.request_encoded(headers)
        self.send(message, has_more=has_more)

    def send(self, message: bytes, *, has_more: bool) -> None:
        """Send a message. Do nothing if the call is over."""
        prefix = _PREFIX.pack(0, len(message))
        if len(message) < _LONG_BYTES:
            self._stream.send(prefix + message, is_end=not has_more)
        else:
            self._stream.send(prefix)
            self._stream.send(message, is_end=not has_more)

    def tell(self, on_progress: Callable[[], object]) -> None:
        """Call `on_progress` whenever data has arrived, and when no more will."""
        self._stream.on_received = self._stream.on_ended = on_progress

    @property
    def is_over(self) -> bool:
        """Return whether no more data will arrive."""
        return self._stream.is_remote_done or self._stream.ending is not None

    @property
    def is_sent(self) -> bool:
        """Return whether the node can have seen the whole request."""
        stream = self._stream
        is_seen = stream.id <= self._connection.last_seen_id
        is_refused = stream.ending is not None and stream.ending.code == ErrorCode.REFUSED_STREAM
        return is_seen and not is_refused and not stream.queue

    def gather(self) -> bool:
        """Read all data that has arrived. Return whether the call is over."""
        while self._stream.has_received:
            self._body += self._stream.take()
        return self.is_over

    def take(self) -> bytes | None:
        """Return the next message if it is complete, and read no more data than that."""
        body = self._body
        while self._missing_bytes() > 0 and self._stream.has_received:
            body += self._stream.take()
        if self._missing_bytes() > 0:
            return None
        end = _PREFIX.size + _PREFIX.unpack_from(body)[1]
        # Through a view, because a slice of a bytearray would be a second copy.
        with memoryview(body) as view, view[_PREFIX.size : end] as part:
            message = bytes(part)
        del body[:end]
        return message

    def result(self) -> bytes | CallFailed:
        """Return the only message of a finished call, or its failure."""
        failure = self.failure()
        if failure is not None:
            return failure
        message = self.take()
        return CallFailed(StatusCode.INTERNAL, "an answer without a message") if message is None else message

    @property
    def announced_bytes(self) -> int:
        """Return the length of the message that `take` has found incomplete; 0 if it is unknown."""
        return len(self._body) + self._missing_bytes() - _PREFIX.size

    def _missing_bytes(self) -> int:
        """Return the number of bytes that the next message still lacks, at least."""
        here = len(self._body) - _PREFIX.size
        return -here if here < 0 else int(_PREFIX.unpack_from(self._body)[1]) - here

    def failure(self) -> CallFailed | None:
        """Return the failure of a finished call; None if its status is OK."""
        stream = self._stream
        headers = dict(stream.trailers or stream.headers or ())
        status = headers.get(b"grpc-status")
        if status is not None:
            code = status_code(int(status)) if status.isdigit() else StatusCode.UNKNOWN
            if code is StatusCode.OK:
                return None
            outcome = headers.get(b"meteora-outcome")
            return CallFailed(
                code,
                unquote(headers.get(b"grpc-message", b"").decode("latin-1"), errors="replace"),
                None if outcome is None else outcome.decode("latin-1"),
            )
        if stream.ending is not None:
            return CallFailed(StatusCode.UNAVAILABLE, str(stream.ending), is_sent=self.is_sent)
        http_status = headers.get(b":status", b"none")
        return CallFailed(
            _OF_HTTP.get(http_status, StatusCode.UNKNOWN),
            f"no gRPC status was sent (HTTP status {http_status.decode('latin-1')})",
        )

    def give_up(self) -> CallFailed:
        """Cancel a call without an answer in time, and return its failure."""
        # Computed before the cancellation, after which the node gets no more of the request.
        failure = CallFailed(StatusCode.DEADLINE_EXCEEDED, NO_ANSWER, is_sent=self.is_sent)
        self.cancel()
        return failure

    def cancel(self) -> None:
        """Cancel the call unless it is over at both ends."""
        self._stream.on_received = self._stream.on_ended = None
        self._stream.reset(ErrorCode.CANCEL, "cancelled by this end")


def request_headers(
    scheme: bytes, authority: str, path: str, timeout_seconds: float | None, token: str, *, cluster_id: int = 0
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
        # The header has room for eight digits.
        milliseconds = round(steps * TIMEOUT_STEP_SECONDS * 1000)
        timeout = b"%dm" % milliseconds if milliseconds < 10**8 else b"%dS" % min(milliseconds // 1000, 10**8 - 1)
        headers.append((b"grpc-timeout", timeout))
    return encode_headers(headers)
