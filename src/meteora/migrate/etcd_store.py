"""A store with etcd's API, an etcd or a Meteora cluster, as a copy from one to the other uses it by the client."""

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
"""Seconds without a byte of a page or an event, before the copier asks for it in another way."""
REQUEST_TIMEOUT_SECONDS: Final = 60.0
"""Seconds for a store to answer. A copy that fails must start from the beginning."""
SILENCE_SECONDS: Final = 3.0
"""Seconds without an answer after which the user gets a warning."""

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

    def __init__(self, target: Target, login: Login, warn: Warn = lambda _: None, routes: Routes | None = None) -> None:
        """`login` has a name and a password, or neither. `warn` reports when the store stops answering."""
        self.calls = AsyncCalls(target, login, REQUEST_TIMEOUT_SECONDS, routes)
        self.name = ",".join(target.endpoints)
        self._warn = warn
        self._is_silent = False
        self.cluster_id = 0
        """The cluster that has answered `revision` first."""

    async def close(self) -> None:
        """End all connections."""
        await self.calls.pool.close()

    async def ask(self, method: Method[RequestT, AnswerT], request: RequestT, parallel: int = 1) -> AnswerT:
        """Return the response to a request. `parallel` such requests share the link. Raises a `RequestError`."""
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
        """Return the latest revision. Raise a `RequestError`, also if another cluster answers than before."""
        header = (await self.ask(RANGE, rpc_pb2.RangeRequest(key=ALL, count_only=True))).header
        self.cluster_id = self.cluster_id or header.cluster_id
        if header.cluster_id != self.cluster_id:
            raise RequestError(f"{self.name} belongs to cluster {header.cluster_id:x}, not {self.cluster_id:x}")
        return header.revision

    async def has_auth(self) -> bool:
        """Return whether auth is enabled. Raise a `RequestError`."""
        await self.revision()
        if self.calls.login.has_token:
            return True
        # A certificate may name the user. etcd 3.4 has no AuthStatus, but says why it rejects a login.
        try:
            await self.ask(ETCD_AUTHENTICATE, rpc_pb2.AuthenticateRequest())
        except (ChangeRefused, InvalidRequest) as error:
            return isinstance(error, InvalidRequest)
        return True

    async def pages(
        self, revision: int, key: bytes = ALL, end: bytes = ALL
    ) -> AsyncGenerator[Sequence[kv_pb2.KeyValue], None]:
        """Yield all keys, or a range, as they are at a revision, in their order. Raise a `RequestError`.

        An etcd counts all keys of a range for each page. So a range ends some pages ahead, as the last page suggests:
        without an end, the time would grow with the square of the keys.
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
            # Meteora rejects a start beyond the length of a key. The page then repeats one key, so it needs two.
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
        """Make one attempt to begin a call, at the member that the client asks first."""
        endpoint = self.calls.routes.order(self.calls.clock(), is_read=True)[0]
        return await open_stream(self.calls, endpoint, method, request, has_more=has_more)
