"""The context of a handler, and the iterator of its requests.

Rule: handlers can use it as grpcio's own. It does what `grpc.aio.ServicerContext` documents, except that responses are
never compressed.
"""

import asyncio
import functools
import re
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import Any, Final, NoReturn
from urllib.parse import quote

import grpc

from meteora.rpc.host.call import Call
from meteora.rpc.wire.metadata import AUTHORITY, MetadataValue, Metadatum, decode_metadata, response_headers
from meteora.rpc.wire.status import OK, CallFailed, StatusCode, number_of

_COMMON_NAME: Final = "x509_common_name"
_ALTERNATIVE_NAMES: Final = "x509_subject_alternative_name"

Metadata = Iterable[tuple[str, MetadataValue]]

REQUESTS_IN_TURN: Final = 64
"""Requests of a stream after which other calls get a turn: its window holds hundreds of thousands."""


class CallContext(Call):
    """A call, as its handler sees it."""

    __slots__ = ("_code", "_trailing_metadata")

    # The request

    async def read(self) -> Any:
        """Return the next request; `grpc.aio.EOF` after the last. Raise `CancelledError` after a disconnect."""
        self._check_running()
        message = await self.reader.read()
        return grpc.aio.EOF if message is None else self.method.parse(message)

    def invocation_metadata(self) -> tuple[Metadatum, ...]:
        """Return the client's metadata."""
        return decode_metadata(self._headers)

    def peer(self) -> str:
        """Return the client's address as `ipv4:host:port` or `ipv6:%5Bhost%5D:port`."""
        client = self.stream.peer
        if client is None:
            return "unknown:"
        host, port = client
        return f"ipv6:{quote(f'[{host}]', safe=':')}:{port}" if ":" in host else f"ipv4:{host}:{port}"

    @property
    def authority(self) -> str:
        """Return the host that the client has called, with the port if it has named one; empty without either."""
        return (self._header(AUTHORITY) or self._header(b"host") or b"").decode("latin-1")

    def peer_identities(self) -> Iterable[bytes] | None:
        """Return the names in the client's verified certificate; None without a certificate."""
        key = self.peer_identity_key()
        return None if key is None else self.auth_context()[key]

    def peer_identity_key(self) -> str | None:
        """Return the key of these names in `auth_context`; None without a certificate."""
        certificate = self.stream.certificate
        if certificate is None:
            return None
        return _ALTERNATIVE_NAMES if certificate.alternative_names else _COMMON_NAME

    def auth_context(self) -> Mapping[str, Iterable[bytes]]:
        """Return the names in the client's certificate by grpcio's keys; empty without a certificate."""
        certificate = self.stream.certificate
        if certificate is None:
            return {}
        common_names = [certificate.common_name] if certificate.common_name is not None else []
        names = {_COMMON_NAME: common_names, _ALTERNATIVE_NAMES: certificate.alternative_names}
        return {key: [name.encode() for name in values] for key, values in names.items() if values}

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline, 0 after it; None without a deadline."""
        if self._deadline is None:
            return None
        return max(self._deadline - self._loop.time(), 0.0)

    # The response

    async def send_initial_metadata(self, initial_metadata: Metadata) -> None:
        """Send metadata, before the first response. Raise `grpc.aio.UsageError` after it."""
        self._check_running()
        if self._has_started:
            raise grpc.aio.UsageError("Send initial metadata failed: already sent")
        self.start(response_headers(initial_metadata))

    async def write(self, message: Any) -> None:
        """Send a response; wait while the client has too many to read."""
        self._check_running()
        await self.respond(message)

    def set_compression(self, compression: grpc.Compression) -> None:
        """Do nothing: responses are small, or compressed already."""

    def disable_next_message_compression(self) -> None:
        """Do nothing: responses are never compressed."""

    # The status

    def set_code(self, code: grpc.StatusCode | int) -> None:
        """Set the code of the status."""
        self._is_plain = False
        self._status = number_of(code)
        self._code = code

    def code(self) -> grpc.StatusCode | int | None:
        """Return the code that the handler has set; None if it has not."""
        return getattr(self, "_code", None)

    def set_details(self, details: str) -> None:
        """Set the message of the status, for people."""
        self._is_plain = False
        self._status_details = details

    def details(self) -> str:
        """Return the message that the handler has set; empty if it has not."""
        return self._status_details

    def set_trailing_metadata(self, trailing_metadata: Metadata) -> None:
        """Set the metadata at the end of the call. Raise `ValueError` for metadata that can't be sent."""
        self._is_plain = False
        kept = tuple(trailing_metadata)
        self._trailers = response_headers(kept)
        self._trailing_metadata = kept

    def trailing_metadata(self) -> tuple[tuple[str, MetadataValue], ...]:
        """Return the metadata that the handler has set; empty if it has not."""
        return getattr(self, "_trailing_metadata", ())

    async def abort(self, code: grpc.StatusCode | int, details: str = "", trailing_metadata: Metadata = ()) -> NoReturn:
        """End the call with an error by raising `grpc.aio.AbortError`. Keep details and metadata set before."""
        if self._is_aborted:
            raise grpc.aio.UsageError("Abort already called!")
        if number_of(code) == OK:
            raise ValueError("a call can't be aborted with OK")
        if trailing_metadata:
            self.set_trailing_metadata(trailing_metadata)
        self.set_code(code)
        self.set_details(details or self._status_details)
        self._is_aborted = True
        raise grpc.aio.AbortError("Locally aborted.")

    async def abort_with_status(self, status: grpc.Status) -> NoReturn:
        """End the call with an error, as `abort`."""
        await self.abort(status.code, status.details, status.trailing_metadata)

    # The end

    def add_done_callback(self, callback: Callable[["CallContext"], None]) -> None:
        """Call `callback` with this context when the call has ended."""
        if self._done_callbacks is None:
            self._done_callbacks = []
        self._done_callbacks.append(functools.partial(callback, self))

    def done(self) -> bool:
        """Return whether the call has ended."""
        return self._has_ended

    def cancelled(self) -> bool:
        """Return whether the client has cancelled the call, or disconnected."""
        return self._status == number_of(grpc.StatusCode.CANCELLED)

    def _check_running(self) -> None:
        if self._is_aborted or self._has_ended:
            raise grpc.aio.UsageError("RPC already finished.")


class Requests:
    """The requests of a stream, for `async for`."""

    __slots__ = ("_context", "_count")

    def __init__(self, context: CallContext) -> None:
        self._context = context
        self._count = 0

    def __aiter__(self) -> "Requests":
        return self

    async def __anext__(self) -> Any:
        self._count += 1
        if not self._count % REQUESTS_IN_TURN:
            await asyncio.sleep(0)
        request = await self._context.read()
        if request is grpc.aio.EOF:
            raise StopAsyncIteration
        return request

    async def hand_each(self, take: Callable[[Any], object]) -> None:
        """Call `take` with each request; see `each_request`."""
        stream, reader = self._context.stream, self._context.reader
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        errors: list[Exception] = []

        def received() -> None:
            if ended.done():
                return
            try:
                self._hand_all(take)
                if not stream.is_remote_done:
                    return
                reader.ensure_whole()
            except Exception as error:  # noqa: BLE001  raised below
                errors.append(error)
            ended.set_result(None)

        stream.on_received = received
        received()
        try:
            await ended
        finally:
            stream.on_received = None
        if errors:
            # Removed from the list, because the traceback refers to this frame, and a cycle would keep both in memory.
            raise errors.pop()

    def _hand_all(self, take: Callable[[Any], object]) -> None:
        """Call `take` with all requests that have arrived."""
        context = self._context
        stream, reader, parse = context.stream, context.reader, context.method.parse
        while True:
            # Some may have arrived together with the last one.
            while (message := reader.next_whole()) is not None:
                take(parse(message))
            if not stream.has_received:
                return
            reader.feed(stream.take())


async def each_request(requests: AsyncIterator[Any], take: Callable[[Any], object]) -> None:
    """Call `take` with each request of a stream, until the end of the stream or an error of `take`, which this raises.

    On Meteora's own host, `take` runs within the callback that reads the request from the socket: no task is woken.
    """
    if isinstance(requests, Requests):
        await requests.hand_each(take)
    else:
        async for request in requests:
            take(request)


def called_host(context: object) -> str:
    """Return the host that a client has called, without port and brackets; empty if it is unknown.

    On grpcio's host, it is always unknown.
    """
    authority = context.authority if isinstance(context, CallContext) else ""
    host = authority.rpartition(":")[0] if re.search(r":\d*$", authority) else authority
    return host.strip("[]")


def interrupt(context: object, reason: str) -> None:
    """End a call with `UNAVAILABLE`, even while it waits for its client. grpcio's host has no way to do so."""
    if isinstance(context, CallContext):
        context.interrupt(CallFailed(StatusCode.UNAVAILABLE, reason))


# For handlers that check the type of their context.
grpc.aio.ServicerContext.register(CallContext)
