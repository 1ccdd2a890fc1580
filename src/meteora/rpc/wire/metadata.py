"""Conversion of metadata to HTTP headers and back.

Rules of the protocol: keys are lower-case. Values are printable ASCII; under keys that end in `-bin`, they are bytes in
base64. The headers of HTTP/2 and gRPC themselves are not metadata.
"""

import base64
import binascii
import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from meteora.http2 import Header
from meteora.rpc.wire.status import CallFailed, StatusCode

MetadataValue = str | bytes

_KEY: Final = re.compile(r"[0-9a-z_.-]+")
_VALUE: Final = re.compile(rb"[\x20-\x7e]*")
_BINARY_SUFFIX: Final = "-bin"

AUTHORITY: Final = b":authority"
"""The pseudo-header with the requested host. It is not metadata."""

_HTTP_HEADERS: Final = {b"connection", b"content-length", b"content-type", b"host", b"te", b"transfer-encoding"}
_REQUEST_HEADERS: Final = {b"grpc-accept-encoding", b"grpc-encoding", b"grpc-message-type", b"grpc-timeout"}
_STATUS_HEADERS: Final = {b"grpc-status", b"grpc-message"}
_PSEUDO_HEADERS: Final = {AUTHORITY, b":method", b":path", b":scheme"}
_NOT_RECEIVED: Final = _PSEUDO_HEADERS | _HTTP_HEADERS | _REQUEST_HEADERS
_NOT_SENT: Final = _NOT_RECEIVED | _STATUS_HEADERS


class Metadatum(NamedTuple):
    """A metadata entry. Like grpcio's, it unpacks into key and value."""

    key: str
    value: MetadataValue


def decode_metadata(headers: Iterable[Header]) -> tuple[Metadatum, ...]:
    """Extract the metadata from headers. Raise `CallFailed` for malformed base64."""
    return tuple(metadatum for header in headers if header[0] not in _NOT_RECEIVED for metadatum in _decode(*header))


def encode_metadata(metadata: Iterable[tuple[str, MetadataValue]]) -> list[Header]:
    """Convert metadata to headers. Raise `ValueError` for keys or values that can't be sent."""
    return [_encode(key, value) for key, value in metadata]


def response_headers(metadata: Iterable[tuple[str, MetadataValue]]) -> list[Header]:
    """Encode metadata and strip spaces around values, as RFC 9113, section 8.2.1, requires."""
    return [(name, value.strip(b" ")) for name, value in encode_metadata(metadata)]


def _decode(name: bytes, value: bytes) -> Iterator[Metadatum]:
    key = name.decode("ascii")
    if not key.endswith(_BINARY_SUFFIX):
        yield Metadatum(key, value.decode("latin-1"))
        return
    # Senders may join a key's values with commas, which base64 doesn't contain.
    for part in value.split(b","):
        yield Metadatum(key, _decode_base64(key, part.strip()))


def _decode_base64(key: str, value: bytes) -> bytes:
    try:
        # The padding is optional.
        return base64.b64decode(value.rstrip(b"=") + b"=" * (-len(value.rstrip(b"=")) % 4), validate=True)
    except binascii.Error:
        detail = f"Error parsing '{key}' metadata: illegal base64 encoding"
        raise CallFailed(StatusCode.INTERNAL, detail) from None


def _encode(key: str, value: MetadataValue) -> Header:
    name = key.encode("ascii", "replace")
    if not _KEY.fullmatch(key) or name in _NOT_SENT:
        raise ValueError(f"{key!r} is not a valid metadata key")
    encoded = value.encode() if isinstance(value, str) else value
    if key.endswith(_BINARY_SUFFIX):
        return name, base64.b64encode(encoded).rstrip(b"=")
    if not _VALUE.fullmatch(encoded):
        raise ValueError(f"the value of metadata {key!r} is not printable ASCII; other bytes need a key ending in -bin")
    return name, encoded
