"""Cross-origin requests: CORS for the origins that `--cors` allows, and a check for other origins.

A browser lets a page read a cross-origin response only if the response allows the page's origin. Before some
cross-origin requests, it sends an OPTIONS preflight request (the CORS protocol, fetch.spec.whatwg.org).

Browsers send an `Origin` header with a POST, while other clients normally don't. In a request from another site,
`Origin` normally differs from `Host`. With DNS rebinding, however, a site can point its own name at this node, and the
two then match. Unless `--cors` allows an `Origin`, `is_forbidden_origin` therefore also requires its host to be an IP
address or a localhost name, which no site can rebind.
"""

from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from meteora.web.messages import Headers, Request, Response

ANY: Final = b"*"

_SECONDS: Final = b"600"
"""Seconds for which a browser may cache a preflight response."""


class Origins:
    """The allowed CORS origins."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        """Allow the origins in `names`, such as `https://example.org:8443`, or `*` for any origin."""
        self._names = frozenset(name.lower().encode() for name in names)

    def allow(self, request: Request) -> bool:
        """Return whether the request comes from a page with an allowed origin."""
        origin = request.header(b"origin")
        return origin is not None and (ANY in self._names or origin.lower() in self._names)

    def headers(self, request: Request) -> Headers:
        """Return the headers that let the page read the response."""
        origin = request.header(b"origin")
        return [(b"access-control-allow-origin", origin), (b"vary", b"origin")] if origin is not None else []

    def preflight(self, request: Request) -> Response:
        """Return a preflight response that allows GET, HEAD, POST and the requested headers."""
        asked = request.header(b"access-control-request-headers") or b"authorization, content-type"
        allowed = [
            (b"access-control-allow-methods", b"GET, HEAD, POST"),
            (b"access-control-allow-headers", asked),
            (b"access-control-max-age", _SECONDS),
        ]
        return Response(200, allowed)


_NO_ORIGINS: Final = Origins()


def is_forbidden_origin(request: Request, allowed: Origins = _NO_ORIGINS) -> bool:
    """Return whether the request's headers suggest that it comes from another origin that is not allowed."""
    if allowed.allow(request):
        return False
    origin = request.header(b"origin")
    if origin is None:
        return request.header(b"sec-fetch-site") not in {None, b"same-origin", b"none"}
    host = (request.header(b"host") or b"").decode("latin-1").lower()
    try:
        named = urlsplit(origin.decode("latin-1").lower())
        return named.netloc != host or not _is_address(named.hostname or "")
    except ValueError:
        return True


def _is_address(host: str) -> bool:
    if host == "localhost" or host.endswith(".localhost"):
        return True
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
