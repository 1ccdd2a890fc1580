"""The asyncio client's connection pool. `blocking_pool` is the equivalent for threads.

Each event loop has its own connections, so a client works across successive `asyncio.run` calls. Connections close when
`asyncio.run` shuts down their loop, even if the application does not close the client.
"""

import asyncio
import socket
import ssl
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping, Sequence
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Final, TypeVar, cast
from weakref import WeakValueDictionary

from google.protobuf.message import Message

from meteora.addresses import parse_address
from meteora.client.aio.sender import AsyncSender
from meteora.client.core.etcd import METEORA
from meteora.client.core.hosts import refuse_eventlet
from meteora.client.core.login import Login
from meteora.client.core.messages import reply_of
from meteora.client.core.methods import Method, ReplyT, RequestT
from meteora.client.core.outcome import (
    CLIENT_CLOSED,
    CLIENT_CLOSING,
    UNVERIFIED,
    Failure,
    call_not_started,
    not_connected,
)
from meteora.client.core.processes import PerProcess, finalize_socket
from meteora.client.net.bidi_stream import BidiStream
from meteora.client.net.connection import KEEPALIVE_SECONDS, NodeConnection
from meteora.client.net.dialling import DIAL_SECONDS, connected_socket, in_thread, pauses_for_threads
from meteora.client.tls import Target
from meteora.clocks import monotonic
from meteora.http2 import Header, StreamEnded
from meteora.http2.dialling import connect_protocol
from meteora.http2.headers import encode_headers
from meteora.rpc.client.call import ClientCall
from meteora.rpc.wire.status import CallFailed

MAX_SILENCE_SECONDS: Final = 4 * KEEPALIVE_SECONDS
"""Seconds without data after which a connection is presumed lost. Keepalive pings prevent such a gap unless the event
loop was not running.
"""

CHECK_SECONDS: Final = 0.5
"""Seconds between an interrupted request and the background search for a working node. The delay lets a burst of
cancellations share one search.
"""

_Part = TypeVar("_Part")
_Result = TypeVar("_Result")

_Tasks = dict[asyncio.Task[Any], None]
"""Tasks in start order, so that simulations cancel them deterministically."""

Dial = asyncio.Task[NodeConnection | Exception]
"""A connection attempt. It returns connection errors instead of raising them, because there may be no caller left."""


class _Links:
    """The connections of one event loop."""

    def __init__(self) -> None:
        self.open: dict[str, list[NodeConnection]] = {}
        self._dials: dict[str, tuple[Dial, float]] = {}
        """The latest connection attempt for each endpoint, with its start time."""
        self.owned: _Tasks = {}
        """Background tasks from `AsyncPool.start`, which `close` cancels."""
        self.dialling: _Tasks = {}
        """All connection attempts in progress."""
        self.finishing: _Tasks = {}
        """Cleanup tasks, such as lease revocations, that the pool's `close` waits for."""
        self.check: asyncio.TimerHandle | asyncio.Task[None] | None = None
        """The timer or task from `check_soon`, if any. It starts as a timer, because a closing loop must not get new
        tasks.
        """
        self.turns: WeakValueDictionary[bytes | str, asyncio.Lock] = WeakValueDictionary()
        """The locks with which `AsyncPool.turn` serializes tasks, by key."""
        self.parts: dict[type, Any] = {}
        self.queues: dict[object, Any] = {}
        self._until_loop_ends: AsyncGenerator[None, None] | None = None

    def usable(self, endpoint: str) -> NodeConnection | None:
        """Return an open connection that can accept a call, or None."""
        for connection in self.open.get(endpoint, ()):
            if connection.has_stream_capacity and monotonic() - connection.last_received_seconds < MAX_SILENCE_SECONDS:
                return connection
        return None

    def dial(self, endpoint: str, begin: Callable[[], Coroutine[Any, Any, NodeConnection | Exception]]) -> Dial:
        """Return the pending connection attempt. Start a new one if there is none or it has timed out."""
        dial, begun_seconds = self._dials.get(endpoint, (None, 0.0))
        if dial is None or dial.done() or monotonic() - begun_seconds > DIAL_SECONDS:
            dial = _start_in(self.dialling, begin())
            self._dials[endpoint] = dial, monotonic()
        return dial

    async def add(self, endpoint: str, connection: NodeConnection) -> None:
        """Add a connection, and ensure that it closes when the loop shuts down."""
        self.open.setdefault(endpoint, []).append(connection)
        if self._until_loop_ends is None:
            self._until_loop_ends = self._end_with_loop()
            await anext(self._until_loop_ends)

    async def _end_with_loop(self) -> AsyncGenerator[None, None]:
        """Close the connections at loop shutdown, when `asyncio.run` closes all asynchronous generators."""
        try:
            yield
        finally:
            self.abort()
            await self._end_tasks()

    async def _end_tasks(self) -> None:
        await _cancel(self.owned)
        if (check := self.check) is not None:
            check.cancel()
            if isinstance(check, asyncio.Task):
                await asyncio.wait([check])

    def abort(self) -> None:
        """Abort the connections in `open`."""
        connections = [connection for each in self.open.values() for connection in each]
        self.open.clear()
        for connection in connections:
            connection.abort()

    async def close(self) -> None:
        """Cancel the tasks, except cleanup tasks, and close the connections."""
        await self._end_tasks()
        await _cancel(self.dialling)
        connections = [connection for each in self.open.values() for connection in each]
        self.abort()
        for connection in connections:
            await connection.closed
        if self._until_loop_ends is not None:
            await self._until_loop_ends.aclose()


class AsyncPool(AsyncSender[NodeConnection]):
    """A pool that opens connections on demand, per endpoint and event loop. Calls share a connection."""

    interruption = asyncio.CancelledError
    """The exception that an application timeout raises in a call."""

    def __init__(
        self, target: Target, login: Login, on_lost: Callable[[], object], cluster_id: Callable[[], int] = lambda: 0
    ) -> None:
        super().__init__(target, login, on_lost, cluster_id)
        self._links_by_loop: PerProcess[dict[asyncio.AbstractEventLoop, _Links]] = PerProcess(dict)

    def _links(self) -> _Links:
        links_by_loop, loop = self._links_by_loop.get(), asyncio.get_running_loop()
        links = links_by_loop.get(loop)
        if links is None:
            for ended in [each for each in links_by_loop if each.is_closed()]:
                del links_by_loop[ended]
            links = links_by_loop[loop] = _Links()
        return links

    async def pause(self, seconds: float) -> None:
        """Sleep for `seconds`, if positive."""
        if seconds > 0:
            await asyncio.sleep(seconds)

    @asynccontextmanager
    async def turn(self, key: bytes | str, wait_seconds: float) -> AsyncGenerator[None, None]:
        """Serialize tasks that use the same `key`. After `wait_seconds`, proceed without the lock."""
        lock = self._links().turns.setdefault(key, asyncio.Lock())
        has_turn = False
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_seconds):
                has_turn = await lock.acquire()
        try:
            yield
        finally:
            if has_turn:
                lock.release()

    @property
    def queues(self) -> dict[object, Any]:
        """The batcher's queues on this event loop."""
        return self._links().queues

    def loop_singleton(self, kind: type[_Part], *arguments: object) -> _Part:
        """Return the client's instance of `kind` for this event loop. Create it from `arguments` on first use."""
        parts = self._links().parts
        if kind not in parts:
            parts[kind] = kind(*arguments)
        return cast("_Part", parts[kind])

    def start(self, work: Coroutine[Any, Any, _Result]) -> asyncio.Task[_Result]:
        """Start a task that `close` cancels and waits for."""
        return _start_in(self._links().owned, work)

    @property
    def tasks(self) -> set[asyncio.Task[Any]]:
        """The cleanup tasks that `close` waits for, and the connection attempts that it cancels."""
        links = self._links()
        return {*links.finishing, *links.dialling}

    def finish(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run cleanup in a task that survives the caller's cancellation. `close` waits for it."""
        return _start_in(self._links().finishing, work)

    def check_soon(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `work` in a task after `CHECK_SECONDS`, unless earlier work is pending or the pool is closed."""
        links = self._links()

        def begin() -> None:
            links.check = asyncio.create_task(work())
            links.check.add_done_callback(end)

        def end(_: object) -> None:
            links.check = None

        if links.check is None and not self._is_closed:
            links.check = asyncio.get_running_loop().call_later(CHECK_SECONDS, begin)

    def begin(  # noqa: PLR0917  all parts of an attempt
        self,
        endpoint: str,
        method: Method[Any, ReplyT],
        request: Message,
        timeout_seconds: float,
        on_result: Callable[[ReplyT | CallFailed | Failure], object],
        spare_seconds: float = 0.0,
    ) -> Callable[[], None] | None:
        """Start an attempt on an open connection, without a task. `on_result` gets its result.

        Return a function that cancels the attempt without a result; None if there is no such connection.
        """
        connection = self._links().usable(endpoint)
        if connection is None or self._is_closed:
            return None

        def end(answer: bytes | CallFailed) -> None:
            if isinstance(answer, bytes):
                on_result(reply_of(method, answer))
            else:
                on_result(CLIENT_CLOSING if self._is_closed else answer)

        message = request.SerializeToString()
        try:
            headers = self._headers(endpoint, method, timeout_seconds)
            return _begin_call(
                connection, headers, message, end, timeout_seconds=timeout_seconds, spare_seconds=spare_seconds
            )
        except StreamEnded:
            return None

    async def stream(
        self, endpoint: str, method: Method[RequestT, ReplyT], request: RequestT
    ) -> AsyncGenerator[ReplyT | Failure, None]:
        """Yield the replies to one attempt as they arrive. The last one is the failure, if there is one."""
        stream = await self.open_stream(endpoint, method, request)
        if isinstance(stream, Failure):
            yield stream
            return
        try:
            while (reply := await stream.next()) is not None:
                yield reply
                if isinstance(reply, Failure):
                    return
        finally:
            stream.close()

    async def open_stream(
        self,
        endpoint: str,
        method: Method[RequestT, ReplyT],
        request: RequestT,
        metadata: Sequence[Header] = (),
        *,
        has_more: bool = False,
        etcd_id: int = METEORA,
    ) -> BidiStream[RequestT, ReplyT] | Failure:
        """Open a streaming call, or return the failure.

        Set `has_more` to keep the request side open for further messages.
        """
        connection = await self._connection(endpoint, monotonic() + 2 * DIAL_SECONDS)
        if isinstance(connection, Failure):
            return connection
        if not connection.may_carry(method, etcd_id):
            return UNVERIFIED
        headers = self._headers(endpoint, method, None, etcd_id) + encode_headers(metadata)
        try:
            call = ClientCall(connection, headers, request.SerializeToString(), has_more=has_more)
        except StreamEnded as ended:
            return call_not_started(ended)
        return BidiStream(connection, call, method, self._has_closed)

    async def send_each(
        self,
        endpoints: Mapping[int, str],
        method: Method[RequestT, ReplyT],
        request: RequestT,
        timeout_seconds: float,
    ) -> dict[int, ReplyT | Failure]:
        """Make one attempt at each endpoint concurrently. Return the results with the same keys as `endpoints`."""
        attempts = (self.send(endpoint, method, lambda: request, timeout_seconds) for endpoint in endpoints.values())
        return dict(zip(endpoints, await asyncio.gather(*attempts), strict=True))

    async def close(self) -> None:
        """Wait for cleanup tasks, cancel other tasks, close connections, and wait briefly for threads. Idempotent."""
        links = self._links()
        if links.finishing:
            await asyncio.wait(links.finishing)
        self._is_closed = True
        await links.close()
        if links.finishing:  # Cleanup started by the cancelled tasks; it fails immediately.
            await asyncio.wait(links.finishing)
        for seconds in pauses_for_threads(links):
            await self.pause(seconds)

    async def _exchange(
        self, connection: NodeConnection, headers: bytes, message: bytes, timeout_seconds: float, spare_seconds: float
    ) -> bytes | CallFailed:
        reply: asyncio.Future[bytes | CallFailed] = asyncio.get_running_loop().create_future()

        def settle(answer: bytes | CallFailed) -> None:
            if not reply.done():
                reply.set_result(answer)

        give_up = _begin_call(
            connection, headers, message, settle, timeout_seconds=timeout_seconds, spare_seconds=spare_seconds
        )
        try:
            return await reply
        except asyncio.CancelledError:
            give_up()
            raise

    async def _connection(self, endpoint: str, end_seconds: float) -> NodeConnection | Failure:
        links = self._links()
        if self._has_closed():
            return CLIENT_CLOSED
        usable = links.usable(endpoint)
        if usable is not None:
            return usable
        self._forget_lost(links, endpoint)
        dial = links.dial(endpoint, partial(self._dial, links, endpoint))
        done, _ = await asyncio.wait([dial], timeout=max(end_seconds - monotonic(), 0.0))
        if self._has_closed() or dial.cancelled():
            return CLIENT_CLOSED
        opened = dial.result() if done else TimeoutError("no answer")
        return not_connected(opened) if isinstance(opened, Exception) else opened

    def _forget_lost(self, links: _Links, endpoint: str) -> None:
        connections = links.open.get(endpoint, [])
        for connection in list(connections):
            is_silent = monotonic() - connection.last_received_seconds >= MAX_SILENCE_SECONDS
            if not connection.is_open or is_silent:
                connections.remove(connection)
                connection.retire()
                self._on_lost()

    async def _dial(self, links: _Links, endpoint: str) -> NodeConnection | Exception:
        try:
            connection = await self._open(endpoint)
        except (OSError, ValueError) as error:
            return error
        await links.add(endpoint, connection)
        return connection

    async def _open(self, endpoint: str) -> NodeConnection:
        refuse_eventlet(needs_thread=False)
        tls = self._target.tls
        if tls is None:
            return await self._connect(endpoint, None)
        context = tls.context
        try:
            return await self._connect(endpoint, context)
        except ssl.SSLError:
            await _on_loop(in_thread(tls.renew, lambda _: None, self._links()))
            if tls.context is context:
                raise
        return await self._connect(endpoint, tls.context)

    async def _connect(self, endpoint: str, context: ssl.SSLContext | None) -> NodeConnection:
        address, target = parse_address(endpoint), self._target
        dialling = in_thread(
            partial(connected_socket, address.host, address.port, self._has_closed), socket.socket.close, self._links()
        )
        try:
            sock = await _on_loop(dialling)
        except asyncio.CancelledError:
            # The thread closes its socket only if the cancellation comes first.
            if not dialling.cancel() and dialling.exception() is None:
                dialling.result().close()
            raise
        connection = NodeConnection(target.scheme)
        # A compiled connection does not support weak references. Its future has the same lifetime.
        finalize_socket(connection.ready, sock)
        try:
            async with asyncio.timeout(DIAL_SECONDS):
                await _perform_handshake(connection, sock, context, target.server_name or address.host)
        except TimeoutError:
            raise TimeoutError("no answer") from None
        connection.ping_after(KEEPALIVE_SECONDS)
        return connection


def _start_in(tasks: _Tasks, work: Coroutine[Any, Any, _Result]) -> asyncio.Task[_Result]:
    """Start a task, and keep it in `tasks` until it finishes."""
    task = asyncio.create_task(work)
    tasks[task] = None
    task.add_done_callback(tasks.pop)
    return task


async def _cancel(tasks: _Tasks) -> None:
    for task in tasks:
        task.cancel()
    if tasks:
        await asyncio.wait(tasks)


def _on_loop(dialling: Future[_Result]) -> asyncio.Future[_Result]:
    """Wrap a thread's future, and wake the loop when it completes.

    Under gevent, the thread is a greenlet on the loop's own thread, and Python 3.14 does not wake the loop in that
    case.
    """
    wrapped = asyncio.wrap_future(dialling)

    def wake(_: object) -> None:
        with suppress(RuntimeError):  # The loop is closed.
            wrapped.get_loop().call_soon_threadsafe(lambda: None)

    dialling.add_done_callback(wake)
    return wrapped


async def _perform_handshake(
    connection: NodeConnection, sock: socket.socket, context: ssl.SSLContext | None, server_name: str
) -> None:
    """Complete the TLS (if any) and HTTP/2 handshakes, or raise `OSError`. Close the socket on any failure."""
    try:
        await connect_protocol(connection, sock, ssl=context, server_hostname=server_name if context else None)
        await connection.ready
    except BaseException:
        # After a TLS handshake, asyncio would wait for the node before it closes the socket.
        with suppress(AttributeError):  # There is no transport yet, and asyncio closes the socket at once.
            connection.abort()
        raise
    if connection.is_closing:
        raise connection.ending_error()


def _begin_call(
    connection: NodeConnection,
    headers: bytes,
    message: bytes,
    on_result: Callable[[bytes | CallFailed], object],
    *,
    timeout_seconds: float,
    spare_seconds: float,
) -> Callable[[], None]:
    """Start a unary call that passes its result to `on_result`. Return a function that cancels the call.

    Raise `StreamEnded` if the connection accepts no more calls.
    """
    call, end_seconds = connection.begin_call(headers, message, spare_seconds), monotonic() + timeout_seconds
    timer: asyncio.TimerHandle

    def end() -> None:
        timer.cancel()
        connection.end_call(call)
        connection.end_if_retired()

    def progress() -> None:
        if call.gather():
            end()
            on_result(call.result())

    def time_out() -> None:
        nonlocal timer
        extension = connection.extension(call, end_seconds, spare_seconds)
        if isinstance(extension, CallFailed):
            end()
            on_result(extension)
        else:
            timer = connection.loop.call_later(extension, time_out)

    call.set_listener(progress)
    timer = connection.loop.call_later(timeout_seconds, time_out)
    return end
