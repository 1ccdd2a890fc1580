"""The meaning of a request's headers, by two caches.

A connection recognises a repeated block by its bytes, and does not decode it. Other blocks differ in a timeout, a
request id or a trace. Those headers don't select the route, so the endpoint finds the route in its own cache.
"""

from collections.abc import Callable
from typing import Final

from meteora.http2.frames import ErrorCode, StreamFault
from meteora.http2.header_decoder import HeaderDecoder
from meteora.http2.headers import Field, Headers, check_request, content_length_of, encode_headers
from meteora.http2.server_stream import Known, Route, inviting

MAX_BLOCK_BYTES: Final = 1024
"""Length of a cached block, and of the headers of a cached route."""

MAX_BLOCKS: Final = 64
"""Blocks that one connection caches."""

MAX_KNOWN: Final = 16_384
"""Blocks that all connections of an endpoint cache, of some 3 KiB each at most. Others are decoded each time."""

MAX_ROUTES: Final = 1024
"""Routes that an endpoint caches."""

_NOT_IMPLEMENTED: Final = encode_headers([(b":status", b"501")])
_NO_TUNNEL: Final = Route(lambda stream: stream.send_headers(_NOT_IMPLEMENTED, is_end=True))
"""The route for CONNECT: a node is not a proxy."""


class KnownRoutes:
    """The routes of one endpoint, by the headers that select them."""

    def __init__(self, route: Callable[[Headers], Route]) -> None:
        self._route = route
        self._routes: dict[tuple[bytes, ...], Known] = {}
        self.blocks = 0
        """Blocks that all connections of the endpoint have cached."""

    def meaning(self, fields: list[Field]) -> Known:
        """Return what headers mean for a request. Raise `StreamFault` if they are malformed."""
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


class KnownHeaders:
    """The known blocks of headers of one connection, with their meanings.

    Invariant: no block is kept across a change of the decoder's table, after which its bytes may have another meaning.
    """

    __slots__ = ("_decoder", "_is_lasting", "_routes", "blocks")

    def __init__(self, routes: KnownRoutes, decoder: HeaderDecoder) -> None:
        self._routes = routes
        self._decoder = decoder
        self.blocks: dict[bytes, Known] = {}
        self._is_lasting = False
        """Whether the block that was decoded last would mean the same again."""

    def decode(self, block: bytes) -> list[Field]:
        """Return the headers in a block that is not known."""
        generation = self._decoder.generation
        headers = self._decoder.fields(block)
        self._is_lasting = self._decoder.generation == generation
        if self.blocks and not self._is_lasting:
            self.forget()
        return headers

    def learn(self, block: bytes, headers: list[Field]) -> Known:
        """Return what the block that was decoded last means for a request, and cache it. Raises `StreamFault`."""
        known = self._routes.meaning(headers)
        if self._is_lasting and len(block) <= MAX_BLOCK_BYTES:
            if len(self.blocks) >= MAX_BLOCKS:
                self.forget()
            if self._routes.blocks < MAX_KNOWN:
                self._routes.blocks += 1
                self.blocks[block] = known
        return known

    def forget(self) -> None:
        """Forget all blocks."""
        self._routes.blocks -= len(self.blocks)
        self.blocks.clear()
