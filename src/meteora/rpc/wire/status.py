"""The status of a call: a code, a message for people, and their form in HTTP trailers.

Rule: the trailer with the message is always printable ASCII without white space around it, and the trailers stay
shorter than clients' limits. A client that rejects the trailers never sees the status.
"""

from collections.abc import Iterable
from enum import Enum, IntEnum
from typing import Final
from urllib.parse import quote

from meteora.http2 import Header

MAX_DETAILS_CHARACTERS: Final = 1_024
"""Longer messages are cut."""

MAX_TRAILERS_BYTES: Final = 8 << 10
"""Limit of the trailers that gRPC recommends to clients. A message that would exceed it is cut; a character has up to
twelve bytes when encoded."""

_FIELD_BYTES: Final = 32
"""Bytes that count for each header beside its name and value (RFC 9113, section 6.5.2)."""

_OTHERS_BYTES: Final = 256
"""Bytes for the headers that gRPC itself adds."""

OK: Final = 0

_LITERAL: Final = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")


class StatusCode(IntEnum):
    """The result of a call."""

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
    """A status other than OK. The host raises it where a call can't continue; the caller returns it as a result."""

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
        """Whether the server can have seen the whole request."""
        self.is_cut = is_cut
        """Whether the stream ended early without a status. The code then says nothing about the request's effect."""


def status_code(number: int) -> StatusCode:
    """Return the code with this number; UNKNOWN for a number that no code has."""
    try:
        return StatusCode(number)
    except ValueError:
        return StatusCode.UNKNOWN


def number_of(code: Enum | int) -> int:
    """Return the number of a code: ours, grpcio's, or a number. Raise `ValueError` if there is no such code."""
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
    """Return a message as clients get it."""
    return details[:MAX_DETAILS_CHARACTERS].strip(" ")


def _encoded(details: str, max_bytes: int) -> bytes:
    """Return percent-encoded UTF-8: all but printable ASCII is encoded, and the percent sign itself."""
    details = shortened(details)
    while len(encoded := quote(details, safe=_LITERAL, errors="replace")) > max(max_bytes, 0):
        # The excess bytes are at least a twelfth as many characters.
        details = details[: (max_bytes - len(encoded)) // 12].rstrip(" ")
    return encoded.encode("ascii")
