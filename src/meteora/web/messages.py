"""Request and response types, independent of the HTTP version."""

import re
from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from email.utils import formatdate
from typing import Final
from urllib.parse import parse_qs

from meteora.tls import PeerCertificate

Headers = list[tuple[bytes, bytes]]
"""(name, value) pairs with lowercase names."""

BODY_SECONDS: Final = 30.0
BODY_STEP_BYTES: Final = 256 << 10
"""Bytes of a request body that must arrive every `BODY_SECONDS`, so that a slow client can't tie up a connection."""

WRITE_SECONDS: Final = 30.0
"""Seconds for a client to read each `BODY_STEP_BYTES` of a response."""

MAX_QUERY_FIELDS: Final = 64
"""Maximum fields in a query string, far more than any endpoint needs."""

PLAIN: Final = b"text/plain; charset=utf-8"

_WITHOUT_CONTENT: Final = frozenset([204, 304])
"""Status codes whose responses never have a body (RFC 9110, sections 15.3.5 and 15.4.5)."""

_ABSOLUTE: Final = re.compile("https?://([^/?#]*)(.*)", re.IGNORECASE | re.DOTALL)


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """One complete request."""

    method: str
    target: str
    """The request target as the client sent it, such as a path and query, or an absolute URL."""
    headers: Headers
    body: bytes = b""
    peer: tuple[str, int] | None = None
    """Host and port of the client."""
    certificate: PeerCertificate | None = None
    """The verified client certificate, or None if the client presented none or TLS is off."""

    @property
    def path(self) -> str:
        """The target's path, without the query string and without percent-decoding."""
        return path_of(self.target)

    @property
    def query(self) -> dict[str, list[str]]:
        """The query parameters by name. Empty if the query string can't be parsed or has too many fields."""
        try:
            query = split_target(self.target)[1].partition("?")[2]
            return parse_qs(query, keep_blank_values=True, max_num_fields=MAX_QUERY_FIELDS)
        except ValueError:
            return {}

    def header(self, name: bytes) -> bytes | None:
        """Return the last value of a header; None if there is none."""
        return dict(self.headers).get(name)


@dataclass(slots=True)
class Response:
    """One response."""

    status: int
    headers: Headers = field(default_factory=list)
    body: bytes = b""
    stream: AsyncGenerator[bytes, None] | None = None
    """The rest of the body as chunks, each sent as soon as it is ready. The total length is not known in advance."""

    async def close(self) -> None:
        """Close the body stream, whether or not the client has received all of it."""
        if self.stream is not None:
            await self.stream.aclose()

    def head(self) -> Headers:
        """Return all response headers except the connection-specific ones."""
        # Without this header, a browser may interpret a response as HTML or as a script.
        safe = (b"x-content-type-options", b"nosniff")
        headers = [(b"date", formatdate(usegmt=True).encode()), safe, *self.headers]
        if self.status not in _WITHOUT_CONTENT and self.stream is None:
            headers.append((b"content-length", b"%d" % len(self.body)))
        return headers


def text_response(status: int, text: str, *headers: tuple[bytes, bytes]) -> Response:
    """Return a plain-text response with a human-readable message."""
    return Response(status, [(b"content-type", PLAIN), (b"cache-control", b"no-store"), *headers], f"{text}\n".encode())


def path_of(target: str) -> str:
    """Return the path of a request target, without percent-decoding."""
    return split_target(target)[1].partition("?")[0]


def split_target(target: str) -> tuple[str | None, str]:
    """Split a request target into its host (None if absent) and its path with the query string.

    Only the absolute form, such as `http://host/path`, has a host. `//host/path` is treated as a path, as proxies do,
    so that it can't bypass a proxy that protects `/path`.
    """
    absolute = _ABSOLUTE.fullmatch(target)
    if absolute is None:
        return None, target
    host, rest = absolute.groups()
    return host, rest if rest.startswith("/") else f"/{rest}"
