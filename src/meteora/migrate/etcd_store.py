"""Requests to any store with etcd's API, an etcd or a Meteora cluster, for copies from one to the other.

A store is asked at one endpoint after another until one answers. A Meteora cluster applies a write once, however often
it is sent; to an etcd, only writes may be sent that can be repeated.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from time import monotonic
from typing import Final, TypeVar

from meteora.client.core.etcd_methods import ETCD_AUTHENTICATE, RANGE, WATCH
from meteora.client.core.login import Login
from meteora.client.core.methods import Method, ReplyT, RequestT
from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.client.core.request_ids import RequestIds, request_id_header
from meteora.client.net.async_pool import AsyncPool
from meteora.client.net.bidi_stream import BidiStream
from meteora.client.tls import Target
from meteora.config import MAX_KEY_BYTES
from meteora.errors import ChangeRefused, InvalidRequest, NotApplied, OutcomeUnknown, RequestError, Unauthenticated
from meteora.http2 import Header
from meteora.pb.etcd import kv_pb2, rpc_pb2
from meteora.rpc.client.call import NO_ANSWER

T = TypeVar("T")

ATTEMPT_SECONDS: Final = 10.0
REQUEST_TIMEOUT_SECONDS: Final = 60.0
"""Seconds for a store to answer. A copy that fails must start from the beginning."""
PAUSE_SECONDS: Final = 0.2
"""Between two rounds of all endpoints."""

PAGE_BYTES: Final = 1 << 20
MAX_PAGE_BYTES: Final = 16 << 20
"""Intended and greatest size of a page. An etcd limits pages by keys, so a longer one is dropped for a shorter one."""
FIRST_PAGE_KEYS: Final = 16
MAX_PAGE_KEYS: Final = 1_000
"""Keys in a page. An etcd loads all their values at once, however long these are."""
PAGES_AHEAD: Final = 8
POSITION_BYTES: Final = 256
"""Bytes at the beginning of a key that count for the distance between keys."""

NAMED_BYTES: Final = 200
"""Bytes of a key in a message."""

ALL: Final = b"\x00"
"""The lowest key. As the end of a range, all keys from its start on."""

Watch = BidiStream[rpc_pb2.WatchRequest, rpc_pb2.WatchResponse]

Warn = Callable[[str], object]
"""Shows a warning to the user."""


def named(key: bytes) -> str:
    """Return a key as a message names it."""
    return f"key {repr(key[:NAMED_BYTES])[1:]}{'...' if len(key) > NAMED_BYTES else ''}"


def _position(key: bytes) -> int:
    return int.from_bytes(key[:POSITION_BYTES].ljust(POSITION_BYTES, b"\x00"))


def _ahead(key: bytes, distance: int) -> bytes:
    """Return the end of a range at a distance from `key`; `ALL` if there is no such key."""
    end = _position(key) + distance
    return end.to_bytes(POSITION_BYTES) if distance and end.bit_length() <= 8 * POSITION_BYTES else ALL


class EtcdStore:
    """One store. To be used on one event loop."""

    def __init__(self, target: Target, login: Login, warn: Warn = lambda _: None) -> None:
        """`login` has a name and a password, or neither. `warn` reports when the store stops answering."""
        self._endpoints = list(target.endpoints)
        self._login = login
        self._warn = warn
        self._is_silent = False
        self._cluster_id = 0
        self._token = ""
        self._logging_in = asyncio.Lock()
        self._request_ids = RequestIds()
        self._pool = AsyncPool(target, Login(None, None), self._request_ids.renew)

    async def close(self) -> None:
        """End all connections."""
        await self._pool.close()

    async def ask(self, method: Method[RequestT, ReplyT], request: RequestT) -> ReplyT:
        """Return the response to a request. Raises a `RequestError`."""
        with self._request_ids.issue() as name:

            async def attempt(endpoint: str, is_retry: bool) -> ReplyT | Failure:
                ids = [request_id_header(name(is_retry))] if method.is_write else []
                return await self._pool.send(
                    endpoint, method, lambda: request, ATTEMPT_SECONDS, lambda: [*ids, *self._credentials]
                )

            return await self._answered(method.name, attempt, is_write=method.is_write)

    async def revision(self) -> int:
        """Return the latest revision. Raise a `RequestError`, also if another cluster answers than before."""
        header = (await self.ask(RANGE, rpc_pb2.RangeRequest(key=ALL, count_only=True))).header
        self._cluster_id = self._cluster_id or header.cluster_id
        if header.cluster_id != self._cluster_id:
            raise RequestError(f"{self._endpoints[0]} is of cluster {header.cluster_id:x}, not {self._cluster_id:x}")
        return header.revision

    async def has_auth(self) -> bool:
        """Return whether auth is enabled. Raise a `RequestError`."""
        await self.revision()
        if self._token:
            return True
        # A certificate may name the user. etcd 3.4 has no AuthStatus, but says why it rejects a login.
        try:
            await self.ask(ETCD_AUTHENTICATE, rpc_pb2.AuthenticateRequest())
        except (ChangeRefused, InvalidRequest) as error:
            return isinstance(error, InvalidRequest)
        return True

    async def pages(self, revision: int) -> AsyncGenerator[Sequence[kv_pb2.KeyValue], None]:
        """Yield all keys as they are at a revision, in their order. Raise a `RequestError`.

        An etcd counts all keys of a range for each page. So a range ends some pages ahead, as the last page suggests:
        without an end, the time would grow with the square of the keys.
        """
        request = rpc_pb2.RangeRequest(key=ALL, range_end=ALL, limit=FIRST_PAGE_KEYS, revision=revision)
        last, width, pages_ahead = b"", 0, PAGES_AHEAD
        while True:
            request.range_end = _ahead(request.key, width * pages_ahead)
            page = await self._answered(RANGE.name, lambda endpoint, _: self._page(endpoint, request))
            yield [each for each in page.kvs if each.key > last]
            if not page.more:
                if request.range_end == ALL:
                    return
                request.key, pages_ahead = request.range_end, pages_ahead**2
                continue
            last = page.kvs[-1].key
            width, pages_ahead = _position(last) - _position(page.kvs[0].key), PAGES_AHEAD
            # Meteora rejects a start beyond the length of a key. The page then repeats one key, so it needs two.
            request.key = last if len(last) == MAX_KEY_BYTES else last + b"\x00"
            request.limit = min(len(page.kvs) * PAGE_BYTES // page.ByteSize() + 2, 2 * request.limit, MAX_PAGE_KEYS)

    async def _page(self, endpoint: str, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse | Failure:
        """Read a page. Lower the limit of `request` after each failure, because the page's size may be the cause."""
        while True:
            call = await self._pool.open_stream(endpoint, RANGE, request, self._credentials)
            if isinstance(call, Failure):
                return call
            shorter = max(request.limit // 32, 2)
            is_shortest = shorter == request.limit
            try:
                page = await call.next(ATTEMPT_SECONDS, inf if is_shortest else MAX_PAGE_BYTES)
            finally:
                call.close()
            if is_shortest or isinstance(page, rpc_pb2.RangeResponse):
                return page or Failure(AttemptOutcome.UNKNOWN, NO_ANSWER)
            request.limit = shorter

    async def watch(self, request: rpc_pb2.WatchRequest) -> Watch:
        """Begin a stream of watches by its first request. Raises a `RequestError`."""

        async def attempt(endpoint: str, _: bool) -> Watch | Failure:
            return await self._pool.open_stream(endpoint, WATCH, request, self._credentials, has_more=True)

        return await self._answered(WATCH.name, attempt)

    @property
    def _credentials(self) -> Sequence[Header]:
        """The token as etcd's services take it, and as Meteora's own do."""
        token = self._token.encode()
        return [(b"token", token), (b"authorization", b"Bearer " + token)] if token else []

    async def _answered(
        self, name: str, attempt: Callable[[str, bool], Awaitable[T | Failure]], *, is_write: bool = False
    ) -> T:
        end_seconds, is_retry = monotonic() + REQUEST_TIMEOUT_SECONDS, False
        while True:
            failures: dict[str, Failure] = {}
            for endpoint in list(self._endpoints):
                result = await self._logged_in(endpoint, partial(attempt, endpoint, is_retry))
                if not isinstance(result, Failure):
                    if self._is_silent:
                        self._warn(f"{endpoint} answers again")
                    self._is_silent = False
                    return result
                if result.outcome is AttemptOutcome.REFUSED:
                    raise result.error(f"{endpoint} rejected the {name}: {result.reason}")
                is_retry |= is_write and result.outcome is AttemptOutcome.UNKNOWN
                failures[endpoint] = result
                # Ask the others first from here on.
                self._endpoints.remove(endpoint)
                self._endpoints.append(endpoint)
            reasons = "; ".join(f"{endpoint}: {each.reason}" for endpoint, each in failures.items())
            if monotonic() > end_seconds:
                raise (OutcomeUnknown if is_retry else NotApplied)(f"no answer to the {name} ({reasons})")
            if not self._is_silent:
                self._warn(f"no answer to the {name} ({reasons}): trying again for {REQUEST_TIMEOUT_SECONDS:g} s")
            self._is_silent = True
            await asyncio.sleep(PAUSE_SECONDS)

    async def _logged_in(self, endpoint: str, attempt: Callable[[], Awaitable[T | Failure]]) -> T | Failure:
        """Make an attempt, and another one after a login if the store asks for that."""
        token = self._token
        result = await attempt()
        if not self._login.is_needed(result):
            return result
        async with self._logging_in:
            if self._token == token and (failure := await self._log_in(endpoint)):
                return failure
        result = await attempt()
        if isinstance(result, Failure) and result.error is Unauthenticated:
            # The password is right, so the new token has ended already.
            return replace(result, outcome=AttemptOutcome.NOT_APPLIED)
        return result

    async def _log_in(self, endpoint: str) -> Failure | None:
        given = self._login.request
        request = rpc_pb2.AuthenticateRequest(name=given.name, password=given.password)
        reply = await self._pool.send(endpoint, ETCD_AUTHENTICATE, lambda: request, ATTEMPT_SECONDS)
        if not isinstance(reply, Failure):
            self._token = reply.token
        elif reply.outcome is not AttemptOutcome.REFUSED:
            return replace(reply, outcome=AttemptOutcome.NOT_APPLIED)
        elif reply.error is ChangeRefused:
            self._token = ""  # Auth was disabled.
        else:
            raise Unauthenticated(f"{endpoint} rejected the login: {reply.reason}")
        return None
