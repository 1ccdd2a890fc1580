"""Header field validation (RFC 9113, sections 8.2 and 8.3) and encoding (RFC 7541).

Outgoing header blocks never use the dynamic table, so a block can be encoded once and reused on any connection.
"""

import re
from collections.abc import Iterable
from typing import Final

from meteora.http2.frames import ErrorCode, StreamFault

Header = tuple[bytes, bytes]
"""Name and value."""

Headers = list[Header]

MAX_HEADERS_BYTES: Final = 64 * 1024
"""Maximum uncompressed size of a received header list in bytes, including 32 bytes per field."""

_OVERHEAD_BYTES: Final = 32
"""Bytes of overhead per field, in addition to its name and value (RFC 7541, section 4.1)."""

TABLE_EMPTIED: Final = b"\x20"
"""Header block prefix that sets the dynamic table size to 0 (RFC 7541, section 6.3)."""

_SHORT: Final = 127
"""Lengths below this fit into one byte (RFC 7541, section 5.1)."""

_IS_IN_NAME: Final = bytes(bool(re.fullmatch(rb"[!-9;-@\[-~]", bytes([byte]))) for byte in range(256))
"""Lookup table of the bytes allowed in field names: visible ASCII except uppercase and colon (section 8.2.1)."""

_METHOD: Final = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_SCHEME: Final = re.compile(rb"[A-Za-z][A-Za-z0-9+.-]*")
_PATH: Final = re.compile(rb"/[^\0- \x7f]*")

_PSEUDO: Final = frozenset([b":method", b":scheme", b":path", b":authority"])
_REQUIRED: Final = frozenset([b":method", b":scheme", b":path"])
_STATUS: Final = frozenset([b":status"])
_STATUS_VALUE: Final = re.compile(rb"[1-9][0-9]{2}")
_CONNECT: Final = frozenset([b":method", b":authority"])
_NONE: Final[frozenset[bytes]] = frozenset()
_HTTP1_ONLY_HEADERS: Final = frozenset(
    [b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"]
)

_ROUTING: Final = _PSEUDO | frozenset([b"content-length", b"content-type", b"expect", b"host", b"te"])
"""Names of the headers that select the route of a request."""


def encode_headers(headers: Iterable[Header]) -> bytes:
    """Encode headers as literal fields without indexing (RFC 7541, section 6.2.2)."""
    return b"".join([b"\x00" + _string(name) + _string(value) for name, value in headers])


def _string(text: bytes) -> bytes:
    length = len(text)
    if length < _SHORT:
        return bytes((length,)) + text
    rest, encoded = length - _SHORT, bytearray((_SHORT,))
    while rest >= 0x80:
        encoded.append(rest & 0x7F | 0x80)
        rest >>= 7
    encoded.append(rest)
    return bytes(encoded) + text


class Field:
    """A decoded header field. Blocks share the object of an indexed field, which saves repeated checks."""

    __slots__ = ("is_checked", "is_pseudo", "is_routing", "name", "route_key", "size_bytes", "value")

    def __init__(self, name: bytes, value: bytes) -> None:
        self.name = name
        self.value = value
        self.size_bytes = len(name) + len(value) + _OVERHEAD_BYTES
        self.is_checked = self.is_pseudo = self.is_routing = False
        self.route_key = b""
        """Unambiguous route cache key. `check` sets it for routing headers."""

    def check(self) -> None:
        """Classify a request header. Raise `StreamFault` if a non-routing header is malformed.

        `check_request` validates the routing headers.
        """
        if self.name in _ROUTING:
            self.route_key = b"%b %d %b" % (self.name, len(self.value), self.value)
            self.is_routing, self.is_pseudo = True, self.name in _PSEUDO
        else:
            _check_regular(self.name, self.value)
        self.is_checked = True


def check_request(headers: Headers) -> None:
    """Raise `StreamFault` unless these are valid request headers (section 8.3.1)."""
    pseudo, fields = _check_fields(headers, _PSEUDO), dict(headers)
    method, authority = fields.get(b":method", b""), fields.get(b":authority")
    if not _METHOD.fullmatch(method):
        raise _malformed(b":method")
    if method == b"CONNECT":
        # Section 8.5: CONNECT has an authority, but no scheme or path.
        if pseudo != _CONNECT:
            raise _malformed(b":method")
        return
    if not pseudo >= _REQUIRED or not _SCHEME.fullmatch(fields[b":scheme"]):
        raise _malformed(b":scheme")
    path = fields[b":path"]
    if not _PATH.fullmatch(path) and (method, path) != (b"OPTIONS", b"*"):
        raise _malformed(b":path")
    if authority is not None and (b"@" in authority or fields.get(b"host", authority).lower() != authority.lower()):
        raise _malformed(b":authority")


def check_response(headers: Headers) -> None:
    """Raise `StreamFault` unless these are valid response headers (section 8.3.2)."""
    if not _check_fields(headers, _STATUS) or not _STATUS_VALUE.fullmatch(dict(headers)[b":status"]):
        raise _malformed(b":status")


def check_trailers(headers: Headers) -> None:
    """Raise `StreamFault` unless these are valid trailers (section 8.1)."""
    _check_fields(headers, _NONE)


def _check_fields(headers: Headers, allowed: frozenset[bytes]) -> set[bytes]:
    """Return the pseudo-header names. Raise `StreamFault` if a field is invalid."""
    pseudo: set[bytes] = set()
    has_regular = False
    for name, value in headers:
        if not name.startswith(b":"):
            _check_regular(name, value)
            has_regular = True
        elif has_regular or name in pseudo or name not in allowed or not _is_value(value):
            raise _malformed(name)
        else:
            pseudo.add(name)
    return pseudo


def _check_regular(name: bytes, value: bytes) -> None:
    if not name or name in _HTTP1_ONLY_HEADERS or (name == b"te" and value != b"trailers") or not _is_value(value):
        raise _malformed(name)
    for at in range(len(name)):
        if not _IS_IN_NAME[name[at]]:
            raise _malformed(name)


def _is_value(text: bytes) -> bool:
    """Return whether a value is free of NUL, CR, LF and surrounding spaces or tabs (section 8.2.1)."""
    if not text:
        return True
    return not (text[0] in (9, 32) or text[-1] in (9, 32) or 0 in text or 10 in text or 13 in text)


def content_length_of(headers: Headers) -> int | None:
    """Return the content-length, or None if it is absent. Raise `StreamFault` if it is malformed."""
    stated = {value for name, value in headers if name == b"content-length"}
    if not stated:
        return None
    length = stated.pop()
    if stated or not length.isdigit() or not length.isascii() or len(length) > len(str(2**63)):
        raise _malformed(b"content-length")
    return int(length)


def _malformed(name: bytes) -> StreamFault:
    return StreamFault(ErrorCode.PROTOCOL_ERROR, f"malformed headers: {name!r}")
