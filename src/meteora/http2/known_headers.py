"""Two caches that speed up the parsing and routing of request headers.

Each server connection caches header blocks by their bytes, and skips decoding on a hit. Other blocks typically differ
only in a timeout, request id or trace context. Those headers don't affect routing, so such blocks can still hit the
route cache.
"""

from collections.abc import Callable
from typing import Final

from meteora.http2.frames import ErrorCode, StreamFault
from meteora.http2.header_decoder import HeaderDecoder
from meteora.http2.headers import Field, Headers, check_request, content_length_of, encode_headers
from meteora.http2.server_stream import Known, Route, inviting

MAX_BLOCK_BYTES: Final = 1024
"""Maximum bytes of a cached header block, and of a cached route's headers."""

MAX_BLOCKS: Final = 64
"""Maximum cached header blocks per connection."""

MAX_KNOWN: Final = 16_384
"""Maximum cached header blocks across the connections that share a `RouteCache`."""

MAX_ROUTES: Final = 1024
"""Maximum routes in a `RouteCache`. A full cache is cleared."""

_NOT_IMPLEMENTED: Final = encode_headers([(b":status", b"501")])
_NO_TUNNEL: Final = Route(lambda stream: stream.send_headers(_NOT_IMPLEMENTED, is_end=True))
"""The route for CONNECT: a node is not a proxy."""


class RouteCache:
    """The route cache of a group of listeners, keyed by the routing headers."""

    def __init__(self, route: Callable[[Headers], Route]) -> None:
        self._route = route
        self._routes: dict[tuple[bytes, ...], Known] = {}
        self.blocks = 0
        """Number of header blocks cached by the connections that share this route cache."""

    def meaning(self, fields: list[Field]) -> Known:
        """Validate request headers and resolve their route. Raise `StreamFault` if they are malformed."""
        keys: list[bytes] = []
        others: dict[bytes, bytes] = {}
        for field in fields:
            if not field.is_checked:
                field.check()
            if not field.is_routing:
                others[field.name] = field.value
            elif field.is_pseudo and others:
                raise StreamFault(ErrorCode.PROTOCOL_ERROR, f"malformed headers: {field.name!r}")
            else:
                keys.append(field.route_key)
        key = tuple(keys)
        routed = self._routes.get(key) or self._find(key, fields)
        return Known(routed.route, routed.content_length, fields, others)

    def _find(self, key: tuple[bytes, ...], fields: list[Field]) -> Known:
        routing = [(field.name, field.value) for field in fields if field.is_routing]
        check_request(routing)
        content_length = content_length_of(routing)
        route = _NO_TUNNEL if (b":method", b"CONNECT") in routing else self._route(routing)
        if any(name == b"expect" and value.lower() == b"100-continue" for name, value in routing):
            route = inviting(route)
        routed = Known(route, content_length, [], {})
        if sum(field.size_bytes for field in fields if field.is_routing) <= MAX_BLOCK_BYTES:
            if len(self._routes) >= MAX_ROUTES:
                self._routes.clear()
            self._routes[key] = routed
        return routed


class HeaderCache:
    """A connection's cache of parsed header blocks.

    Invariant: the cache is cleared whenever the dynamic table changes, because the same bytes may then decode
    differently.
    """

    __slots__ = ("_decoder", "_is_cacheable", "_routes", "blocks")

    def __init__(self, routes: RouteCache, decoder: HeaderDecoder) -> None:
        self._routes = routes
        self._decoder = decoder
        self.blocks: dict[bytes, Known] = {}
        self._is_cacheable = False
        """Whether the last decoded block left the dynamic table unchanged, which caching requires."""

    def decode(self, block: bytes) -> list[Field]:
        """Decode a header block that is not in the cache."""
        generation = self._decoder.generation
        headers = self._decoder.fields(block)
        self._is_cacheable = self._decoder.generation == generation
        if self.blocks and not self._is_cacheable:
            self.forget()
        return headers

    def learn(self, block: bytes, headers: list[Field]) -> Known:
        """Resolve the route of the last decoded block, and cache it if possible. May raise `StreamFault`."""
        known = self._routes.meaning(headers)
        if self._is_cacheable and len(block) <= MAX_BLOCK_BYTES:
            if len(self.blocks) >= MAX_BLOCKS:
                self.forget()
            if self._routes.blocks < MAX_KNOWN:
                self._routes.blocks += 1
                self.blocks[block] = known
        return known

    def forget(self) -> None:
        """Clear the cache."""
        self._routes.blocks -= len(self.blocks)
        self.blocks.clear()
