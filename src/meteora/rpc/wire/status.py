"""Call status: the code, the human-readable message, and their encoding in HTTP trailers.

Rule: an outgoing `grpc-message` is printable ASCII without surrounding whitespace, and is truncated to fit
`MAX_TRAILERS_BYTES`. A client that rejects the trailers never sees the status.
"""

from collections.abc import Iterable
from enum import Enum, IntEnum
from typing import Final
from urllib.parse import quote

from meteora.http2 import Header

MAX_DETAILS_CHARACTERS: Final = 1_024
"""Maximum characters in a status message. Longer messages are truncated."""

MAX_TRAILERS_BYTES: Final = 8 << 10
"""The trailer size limit that gRPC recommends for clients. The status message is truncated to fit. One character can
take up to twelve bytes when encoded.
"""

_FIELD_BYTES: Final = 32
"""Bytes of overhead per header, in addition to its name and value (RFC 9113, section 6.5.2)."""

_OTHERS_BYTES: Final = 256
"""Bytes for the headers that gRPC itself adds."""

OK: Final = 0

_LITERAL: Final = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")


class StatusCode(IntEnum):
    """A gRPC status code."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


_NUMBERS: Final = frozenset(StatusCode)


class CallFailed(Exception):
    """The status of a failed call. The server raises it, and `ClientCall.failure` returns it."""

    def __init__(
        self,
        code: StatusCode,
        details: str,
        metadata: Iterable[tuple[str, str | bytes]] = (),
        *,
        is_sent: bool = True,
        is_cut: bool = False,
    ) -> None:
        super().__init__(details)
        self.code = code
        self.details = details
        self.metadata = tuple(metadata)
        """The trailing metadata."""
        self.is_sent = is_sent
        """Whether the server may have received the whole request."""
        self.is_cut = is_cut
        """Whether the stream ended early without a status. If so, the code does not indicate the request's outcome."""


def status_code(number: int) -> StatusCode:
    """Return the status code for a number, or UNKNOWN if the number is not defined."""
    try:
        return StatusCode(number)
    except ValueError:
        return StatusCode.UNKNOWN


def number_of(code: Enum | int) -> int:
    """Return the number of a `StatusCode`, grpcio code or integer. Raise `ValueError` if it is undefined."""
    number = code.value[0] if isinstance(code, Enum) and not isinstance(code, int) else code
    if number not in _NUMBERS:
        raise ValueError(f"no gRPC status has the code {code!r}")
    return int(number)


def status_headers(code: int, details: str, metadata: Iterable[Header] = ()) -> list[Header]:
    """Return `grpc-status`, `grpc-message` if there is a message, and the metadata."""
    headers = [(b"grpc-status", b"%d" % code), *metadata]
    if details:
        taken = sum(len(name) + len(value) + _FIELD_BYTES for name, value in headers)
        message = _encoded(details, MAX_TRAILERS_BYTES - _OTHERS_BYTES - taken)
        if message:
            headers.insert(1, (b"grpc-message", message))
    return headers


def shortened(details: str) -> str:
    """Truncate a status message and strip surrounding spaces."""
    return details[:MAX_DETAILS_CHARACTERS].strip(" ")


def _encoded(details: str, max_bytes: int) -> bytes:
    """Shorten a status message and percent-encode it as UTF-8, truncated to `max_bytes`."""
    details = shortened(details)
    while len(encoded := quote(details, safe=_LITERAL, errors="replace")) > max(max_bytes, 0):
        # A character encodes to at most 12 bytes, so at least this many characters must be removed.
        details = details[: (max_bytes - len(encoded)) // 12].rstrip(" ")
    return encoded.encode("ascii")
