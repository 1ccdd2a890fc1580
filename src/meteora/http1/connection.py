"""HTTP/1.1 server connections and the gateway that tracks them.

A connection reads a complete request, handles it in a separate task, and only then reads the next request. Pipelined
requests are buffered up to a limit.
"""

import asyncio
from http import HTTPStatus
from typing import Final

import h11

from meteora.tls import PeerCertificate
from meteora.web import Request, Response, WebApplication, text_response
from meteora.web.application import body_budget_exceeded
from meteora.web.messages import BODY_SECONDS, BODY_STEP_BYTES, WRITE_SECONDS, split_target

MAX_CONNECTIONS: Final = 1024
"""Maximum connections that a gateway serves. At the limit, a new connection evicts the connection that has waited
longest for request data. If none is waiting, the new connection is rejected with status 503.
"""

MAX_HEAD_BYTES: Final = 32 * 1024
"""Maximum size of the request line and headers, in bytes."""

MAX_PIPELINED_BYTES: Final = 256 * 1024
"""Limit on pipelined bytes, checked when data arrives while a request is being handled. Above it, the node closes the
connection after the current response.
"""

MAX_SMALL_CHUNKS: Final = 1024
SMALL_CHUNK_BYTES: Final = 256
"""A body may have `MAX_SMALL_CHUNKS` chunks, plus one for every `SMALL_CHUNK_BYTES` received. Each chunk costs about 10
us however small it is, so a client could otherwise tie up the event loop with one-byte chunks.
"""

HEAD_SECONDS: Final = 10.0
"""Timeout for receiving the request line and headers."""

IDLE_SECONDS: Final = 75.0
"""Idle timeout between requests. A proxy with a shorter timeout closes first, and so loses no request."""

LINGER_SECONDS: Final = 2.0
"""Grace period in seconds after a rejection, so that a client that is still sending can read the response."""


_STATUSES: Final = frozenset(HTTPStatus)


class _Unread(Exception):
    """The client is reading its response too slowly, or not at all."""


class Http1Gateway:
    """A gateway that passes HTTP/1.1 requests to a web application."""

    def __init__(self, application: WebApplication) -> None:
        self.application = application
        self.connections: set[Http1Connection] = set()

    def open(
        self, transport: asyncio.Transport, peer: tuple[str, int] | None, certificate: PeerCertificate | None
    ) -> "Http1Connection":
        """Create a connection for a client that did not send the HTTP/2 preface."""
        connection = Http1Connection(self, transport, peer, certificate)
        if len(self.connections) >= MAX_CONNECTIONS and not self._drop_longest_waiting():
            connection.refuse(503, f"more than {MAX_CONNECTIONS} connections: try again later")
        else:
            self.connections.add(connection)
        return connection

    def _drop_longest_waiting(self) -> bool:
        """Close the connection that has waited longest for request data. Return False if none is waiting."""
        longest = min(filter(Http1Connection.waits, self.connections), key=Http1Connection.waits_since, default=None)
        if longest is not None:
            longest.give_up()
        return longest is not None


class Http1Connection:
    """One connection; implements `OtherConnection` of `meteora.http2`."""

    def __init__(
        self,
        gateway: Http1Gateway,
        transport: asyncio.Transport,
        peer: tuple[str, int] | None,
        certificate: PeerCertificate | None,
    ) -> None:
        self._gateway = gateway
        self._application = gateway.application
        self._transport = transport
        self._peer = peer
        self._certificate = certificate
        self._loop = asyncio.get_running_loop()
        self._h11 = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
        self._head: h11.Request | None = None
        """Head of the request whose body is still arriving."""
        self._body = bytearray()
        self._chunks = 0
        """Number of body chunks received so far."""
        self._max_body_bytes = 0
        self._task: asyncio.Task[None] | None = None
        """The task that is handling the current request."""
        self._ahead = bytearray()
        """Pipelined data received while a request was being handled."""
        self._unread_bytes = 0
        """Pipelined bytes that are already in h11's buffer."""
        self._give_up_at: float | None = None
        """Loop time after which `sweep` times out the connection, or None while a request is being handled."""
        self._waits_since = 0.0
        self._is_idle = False
        """Whether no byte of the next request has arrived."""
        self._swept_since: float | None = None
        """Start of the idle period seen by the last sweep, or None if the connection was not idle."""
        self._is_closing = self._is_leaving = self._is_pipeline_full = False
        self._is_stream = False
        """Whether the response streams until the client disconnects."""
        self._writable: asyncio.Future[None] | None = None
        """Future that resolves when writing resumes, or None if writing is not paused."""
        self._wait(HEAD_SECONDS)

    # Transport callbacks

    def data_received(self, data: bytes) -> None:
        """Process data from the client, like `asyncio.Protocol.data_received`."""
        if self._is_closing:
            return
        if self._task is not None:
            self._keep(data)
            return
        if self._is_idle:
            self._is_idle = False
            self._wait(HEAD_SECONDS)
        self._h11.receive_data(data)
        self._advance()

    def _keep(self, data: bytes) -> None:
        if self._unread_bytes + len(self._ahead) + len(data) > MAX_PIPELINED_BYTES:
            self._is_pipeline_full = True
            self._ahead.clear()
        if not self._is_pipeline_full:
            self._ahead += data

    def eof_received(self) -> bool | None:
        """Keep the connection open for a pending response, unless the response is an endless stream."""
        if self._task is None or self._is_stream:
            return None
        self._is_leaving = True
        return True

    def connection_lost(self) -> None:
        """Cancel the request in progress and free its body."""
        self._is_closing = True
        self._gateway.connections.discard(self)
        self._drop_body()
        if self._task is not None:
            self._task.cancel()
        self.resume_writing()

    def pause_writing(self) -> None:
        """Pause the response, like `asyncio.Protocol.pause_writing`."""
        if self._writable is None:
            self._writable = self._loop.create_future()

    def resume_writing(self) -> None:
        """Resume the response, like `asyncio.Protocol.resume_writing`."""
        room, self._writable = self._writable, None
        if room is not None and not room.done():
            room.set_result(None)

    def sweep(self, now: float) -> None:
        """Close the connection if the client has timed out at loop time `now`."""
        if self._give_up_at is None or now < self._give_up_at:
            return
        if self._is_closing:
            self._transport.abort()
        else:
            self.give_up()

    def waits(self) -> bool:
        """Return whether the node is waiting for request data from the client."""
        return self._give_up_at is not None and not self._is_closing

    def waits_since(self) -> float:
        """Return the loop time at which the node started waiting for the client."""
        return self._waits_since

    def is_idle_again(self) -> bool:
        """Return whether the connection has been idle since the last call of this method."""
        before, self._swept_since = self._swept_since, self._waits_since if self._is_idle else None
        return before is not None and before == self._swept_since

    def give_up(self) -> None:
        """Close an idle connection, or reject an incomplete request with status 408."""
        if self._is_idle:
            self._close()
        else:
            self.refuse(408, "timed out waiting for the request")

    def _wait(self, seconds: float) -> None:
        self._waits_since = self._loop.time()
        self._give_up_at = self._waits_since + seconds

    def drain(self) -> None:
        """Close the connection after the current response, or after the next one if there is none."""
        self._is_leaving = True

    def leave(self) -> None:
        """Stop accepting requests. Close the connection now, or after the response in progress."""
        self._is_leaving = True
        if self._task is None and not self._is_closing:
            self._close()

    # Requests

    def _advance(self) -> None:
        try:
            while self._task is None and not self._is_closing:
                event = self._h11.next_event()
                if event is h11.NEED_DATA:
                    self._send_continue()
                    return
                self._take(event)
        except h11.RemoteProtocolError as error:
            self.refuse(error.error_status_hint, str(error))

    def _take(self, event: object) -> None:
        match event:
            case h11.Request():
                self._begin(event)
            case h11.Data():
                self._chunks += event.chunk_start
                self._add(event.data)
            case h11.EndOfMessage():
                self._serve()
            case h11.ConnectionClosed():
                self._close()

    def _begin(self, head: h11.Request) -> None:
        self._head = head
        self._chunks = 0
        self._max_body_bytes = self._application.body_bytes(*_method_and_target(head))
        self._wait(BODY_SECONDS)
        fields = dict(head.headers)
        is_chunked = b"transfer-encoding" in fields
        if is_chunked and (b"content-length" in fields or head.http_version == b"1.0"):
            # RFC 9112, section 6.1: a proxy in front of this node may disagree on where the request ends.
            self._is_leaving = True
        stated = b"0" if is_chunked else fields.get(b"content-length", b"0")
        if head.http_version not in {b"1.0", b"1.1"}:
            self.refuse(505, "unsupported HTTP version: use HTTP/1.1, or start HTTP/2 with its connection preface")
        elif _size_of(head) > MAX_HEAD_BYTES:
            # h11 enforces the size limit only on heads that arrive in several reads.
            self.refuse(431, f"the request line and headers exceed {MAX_HEAD_BYTES} bytes")
        elif int(stated) > self._max_body_bytes:
            self._refuse_body()

    def _send_continue(self) -> None:
        if self._head is not None and self._h11.they_are_waiting_for_100_continue:
            self._write(h11.InformationalResponse(status_code=100, headers=[]))

    def _add(self, data: bytes) -> None:
        if len(self._body) + len(data) > self._max_body_bytes:
            self._refuse_body()
        elif self._chunks > MAX_SMALL_CHUNKS + len(self._body) // SMALL_CHUNK_BYTES:
            self.refuse(400, f"more than {MAX_SMALL_CHUNKS} chunks of less than {SMALL_CHUNK_BYTES} bytes in a body")
        elif self._application.reserve_body(len(data)):
            self._body += data
            if len(self._body) % BODY_STEP_BYTES < len(data):
                self._wait(BODY_SECONDS)
        else:
            self._refuse(body_budget_exceeded())

    def _refuse_body(self) -> None:
        assert self._head is not None
        self._refuse(self._application.too_long(*_method_and_target(self._head)))

    def _drop_body(self) -> bytes:
        body = bytes(self._body)
        self._application.release_body(len(body))
        self._body.clear()
        self._head = None
        return body

    def _serve(self) -> None:
        head = self._head
        assert head is not None
        method, target = _method_and_target(head)
        host, target = split_target(target)
        headers = list(head.headers)
        if host is not None:
            # RFC 9112, section 3.2.2: the host in the target overrides the header.
            headers = [*(each for each in headers if each[0] != b"host"), (b"host", host.encode("latin-1"))]
        request = Request(
            method=method,
            target=target,
            headers=headers,
            body=self._drop_body(),
            peer=self._peer,
            certificate=self._certificate,
        )
        self._give_up_at = None
        self._is_stream = self._application.is_stream(target)
        self._unread_bytes = len(self._h11.trailing_data[0])
        self._task = self._application.run(self._answer(request))
        self._task.add_done_callback(self._answered)

    # Responses

    async def _answer(self, request: Request) -> None:
        response = await self._application.respond(request)
        try:
            if not self._is_closing:
                await self._send(response, is_head=request.method == "HEAD")
        except _Unread:
            self._abort()
        finally:
            await response.close()

    async def _send(self, response: Response, *, is_head: bool) -> None:
        self._write_head(response)
        if response.body and not is_head:
            self._write(h11.Data(data=response.body))
        if response.stream is not None and not is_head:
            await self._drained()
            async for piece in response.stream:
                self._write(h11.Data(data=piece))
                del piece  # Free the chunk while the stream is idle.
                await self._drained()
        self._write(h11.EndOfMessage())
        await self._drained()

    def _write_head(self, response: Response) -> None:
        headers = response.head()
        if self._is_leaving or self._is_pipeline_full:
            headers.append((b"connection", b"close"))
        self._write(h11.Response(status_code=response.status, reason=_reason(response.status), headers=headers))

    def _write(self, event: h11.Event) -> None:
        data = self._h11.send(event)
        if data and not self._transport.is_closing():
            self._transport.write(data)

    async def _drained(self) -> None:
        """Wait until the client has read enough. Raise `_Unread` if it reads too slowly."""
        while (room := self._writable) is not None:
            unsent_bytes = self._transport.get_write_buffer_size()
            await asyncio.wait([room], timeout=WRITE_SECONDS)
            if not room.done() and self._transport.get_write_buffer_size() > unsent_bytes - BODY_STEP_BYTES:
                raise _Unread

    def _answered(self, task: "asyncio.Task[None]") -> None:
        self._task = None
        if self._is_closing:
            return
        if task.cancelled() or task.exception() is not None:
            # The response is incomplete, and can't be continued.
            self._abort()
        elif self._is_leaving or self._is_pipeline_full or self._h11.our_state is not h11.DONE:
            self._close()
        else:
            self._next()

    def _next(self) -> None:
        self._h11.start_next_cycle()
        self._is_idle = not self._ahead and not self._unread_bytes
        self._wait(IDLE_SECONDS if self._is_idle else HEAD_SECONDS)
        ahead = bytes(self._ahead)
        self._ahead.clear()
        if ahead:
            self._h11.receive_data(ahead)
        self._advance()

    # Closing

    def refuse(self, status: int, reason: str) -> None:
        """Send an error response if no response has started, and begin closing the connection."""
        self._refuse(text_response(status, reason))

    def _refuse(self, response: Response) -> None:
        is_head = self._head is not None and self._head.method == b"HEAD"
        self._drop_body()
        if self._h11.our_state in {h11.IDLE, h11.SEND_RESPONSE}:
            self._is_leaving = True
            self._write_head(response)
            if not is_head:
                self._write(h11.Data(data=response.body))
            self._write(h11.EndOfMessage())
        self._is_closing = True
        self._give_up_at = self._loop.time() + LINGER_SECONDS
        if self._transport.can_write_eof():
            self._transport.write_eof()

    def _abort(self) -> None:
        self._is_closing = True
        self._transport.abort()

    def _close(self) -> None:
        self._is_closing = True
        self._give_up_at = self._loop.time() + WRITE_SECONDS
        self._transport.close()


def _method_and_target(head: h11.Request) -> tuple[str, str]:
    """Return the method and the target."""
    return head.method.decode("latin-1"), head.target.decode("latin-1")


def _size_of(head: h11.Request) -> int:
    """Return the size in bytes of the request line and headers in canonical form."""
    fields = sum(len(name) + len(value) + len(b": \r\n") for name, value in head.headers)
    return len(head.method) + len(head.target) + len(b"  HTTP/1.1\r\n\r\n") + fields


def _reason(status: int) -> bytes:
    """Return the reason phrase for a status, or empty bytes for a nonstandard status such as 499."""
    return HTTPStatus(status).phrase.encode("ascii") if status in _STATUSES else b""
