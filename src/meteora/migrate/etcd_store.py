"""Client access to a store with etcd's API, either etcd or Meteora, for copying and archiving."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import closing
from typing import Final

from meteora.client.aio.calls import AsyncCalls
from meteora.client.aio.streams import open_stream
from meteora.client.core.etcd_methods import ETCD_AUTHENTICATE, RANGE, AnswerT
from meteora.client.core.login import Login
from meteora.client.core.methods import Method, ReplyT, RequestT
from meteora.client.core.outcome import Failure
from meteora.client.core.routing import Routes
from meteora.client.net.bidi_stream import BidiStream
from meteora.client.tls import Target
from meteora.config import MAX_KEY_BYTES
from meteora.durations import transfer_seconds
from meteora.errors import ChangeRefused, InvalidRequest, RequestError
from meteora.pb.etcd import kv_pb2, rpc_pb2

ATTEMPT_SECONDS: Final = 10.0
"""Seconds without data after which a page request or a lagging watch is retried."""
REQUEST_TIMEOUT_SECONDS: Final = 60.0
"""Base request timeout in seconds. It is generous because a failed copy must start over."""
SILENCE_SECONDS: Final = 3.0
"""Seconds without a response, beyond the estimated upload time, before `EtcdStore.ask` warns."""

PAGE_BYTES: Final = 1 << 20
MAX_PAGE_BYTES: Final = 16 << 20
"""Target page size, and the size above which a page is retried with two keys. etcd limits pages only by key count."""
FIRST_PAGE_KEYS: Final = 16
MAX_PAGE_KEYS: Final = 1_000
"""Initial and maximum keys per page. etcd loads all values of a page at once, regardless of their size."""
PAGES_AHEAD: Final = 8
POSITION_BYTES: Final = 256
"""Leading bytes of a key that are used to estimate the distance between keys."""

NAMED_BYTES: Final = 200
"""Maximum bytes of a key shown in a message."""

ALL: Final = b"\x00"
"""The lowest key. As a range end, it means no upper bound."""

Warn = Callable[[str], object]
"""A callback that shows a warning to the user."""


def named(key: bytes) -> str:
    """Format a key for a message."""
    return f"key {repr(key[:NAMED_BYTES])[1:]}{'...' if len(key) > NAMED_BYTES else ''}"


def _position(key: bytes) -> int:
    return int.from_bytes(key[:POSITION_BYTES].ljust(POSITION_BYTES, b"\x00"))


def _ahead(key: bytes, distance: int) -> bytes:
    """Return the range end at `distance` after `key`, or `ALL` if the distance is 0 or overflows."""
    end = _position(key) + distance
    return end.to_bytes(POSITION_BYTES) if distance and end.bit_length() <= 8 * POSITION_BYTES else ALL


class EtcdStore:
    """A client for one store. Use it from a single event loop."""

    def __init__(self, target: Target, login: Login, warn: Warn = lambda _: None, routes: Routes | None = None) -> None:
        """Create a client. `login` may be anonymous. `warn` is called when the store stops or resumes responding."""
        self.calls = AsyncCalls(target, login, REQUEST_TIMEOUT_SECONDS, routes)
        self.name = ",".join(target.endpoints)
        self._warn = warn
        self._is_silent = False
        self.cluster_id = 0
        """The cluster id from the first response to `revision`."""

    async def close(self) -> None:
        """Close all connections."""
        await self.calls.pool.close()

    async def ask(self, method: Method[RequestT, AnswerT], request: RequestT, parallel: int = 1) -> AnswerT:
        """Send a request. The timeout allows for `parallel` such uploads sharing the link. Raises `RequestError`."""
        upload_seconds = int(transfer_seconds(parallel * request.ByteSize()))
        warning = asyncio.get_running_loop().call_later(
            SILENCE_SECONDS + upload_seconds, self._note_silence, method.name
        )
        try:
            send = self.calls.write if method.is_write else self.calls.ask
            response = await send(method, request, self.calls.timeout_seconds + upload_seconds)
        except RequestError as error:
            raise type(error)(f"{self.name}: {error}") from None
        finally:
            warning.cancel()
        if self._is_silent:
            self._is_silent = False
            self._warn(f"{self.name} is responding again")
        return response

    def _note_silence(self, name: str) -> None:
        if not self._is_silent:
            self._is_silent = True
            self._warn(f"no answer to the {name} from {self.name}: trying for {REQUEST_TIMEOUT_SECONDS:g} s")

    async def revision(self) -> int:
        """Return the latest revision. Raise `RequestError` on failure, or if the cluster id has changed."""
        header = (await self.ask(RANGE, rpc_pb2.RangeRequest(key=ALL, count_only=True))).header
        self.cluster_id = self.cluster_id or header.cluster_id
        if header.cluster_id != self.cluster_id:
            raise RequestError(f"{self.name} belongs to cluster {header.cluster_id:x}, not {self.cluster_id:x}")
        return header.revision

    async def has_auth(self) -> bool:
        """Return whether authentication is enabled. Raises `RequestError`."""
        await self.revision()
        if self.calls.login.has_token:
            return True
        # A client certificate may identify the user. etcd 3.4 has no AuthStatus, so check why an empty login fails.
        try:
            await self.ask(ETCD_AUTHENTICATE, rpc_pb2.AuthenticateRequest())
        except (ChangeRefused, InvalidRequest) as error:
            return isinstance(error, InvalidRequest)
        return True

    async def pages(
        self, revision: int, key: bytes = ALL, end: bytes = ALL
    ) -> AsyncGenerator[Sequence[kv_pb2.KeyValue], None]:
        """Yield pages of all keys, or of a range, at `revision` in key order. Raises `RequestError`.

        etcd counts all keys in the range for every page, so unbounded ranges would take quadratic time. Where possible,
        a request therefore ends a few pages ahead, as estimated from the last full page.
        """
        request = rpc_pb2.RangeRequest(key=key, limit=FIRST_PAGE_KEYS, revision=revision)
        last, width, pages_ahead = b"", 0, PAGES_AHEAD
        while True:
            ends = (_ahead(request.key, width * pages_ahead), end)
            request.range_end = min((each for each in ends if each != ALL), default=ALL)
            page = await self._page(request)
            yield [each for each in page.kvs if each.key > last]
            if not page.more:
                if request.range_end == end:
                    return
                request.key, pages_ahead = request.range_end, pages_ahead**2
                continue
            last = page.kvs[-1].key
            width, pages_ahead = _position(last) - _position(page.kvs[0].key), PAGES_AHEAD
            # A zero byte after a maximum-length key would give a range start that Meteora rejects. The next page then
            # repeats that key, so the limit is at least 2.
            request.key = last if len(last) == MAX_KEY_BYTES else last + b"\x00"
            request.limit = min(len(page.kvs) * PAGE_BYTES // page.ByteSize() + 2, 2 * request.limit, MAX_PAGE_KEYS)

    async def _page(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        """Read a page. Lower the limit of `request` after a failure, because the page's size may be the cause."""
        call = await self.open(RANGE, request)
        if not isinstance(call, Failure):
            with closing(call):
                page, received_bytes = None, -1
                while page is None and call.received_bytes != received_bytes:
                    received_bytes = call.received_bytes
                    page = await call.next(ATTEMPT_SECONDS, MAX_PAGE_BYTES)
            if isinstance(page, rpc_pb2.RangeResponse):
                return page
        request.limit = 2
        return await self.ask(RANGE, request)

    async def open(
        self, method: Method[RequestT, ReplyT], request: RequestT, *, has_more: bool = False
    ) -> BidiStream[RequestT, ReplyT] | Failure:
        """Make one attempt to open a call to the client's preferred member."""
        endpoint = self.calls.routes.order(self.calls.clock(), is_read=True)[0]
        return await open_stream(self.calls, endpoint, method, request, has_more=has_more)
