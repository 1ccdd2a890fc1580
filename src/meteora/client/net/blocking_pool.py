"""The blocking client's thread-safe connection pool. `async_pool` is the equivalent for asyncio."""

import ssl
import threading
import time
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from functools import partial
from weakref import WeakValueDictionary

from meteora.addresses import parse_address
from meteora.client._generated.sender import Sender
from meteora.client.core.login import Login
from meteora.client.core.messages import reply_of
from meteora.client.core.methods import Method, ReplyT, RequestT
from meteora.client.core.outcome import (
    CLIENT_CLOSED,
    Failure,
    call_not_started,
    failure_of,
    not_connected,
)
from meteora.client.core.processes import PerProcess
from meteora.client.core.threads import Flag
from meteora.client.net.async_pool import CHECK_SECONDS
from meteora.client.net.blocking_connection import BlockingConnection
from meteora.client.net.dialling import DIAL_SECONDS, connected_socket, in_thread, pauses_for_threads, with_tls
from meteora.client.tls import Target
from meteora.clocks import monotonic
from meteora.http2 import StreamEnded
from meteora.http2.dialling import ATTEMPT_DELAY_SECONDS
from meteora.rpc.wire.status import CallFailed


class _Dial:
    """A connection attempt, started with `in_thread`."""

    def __init__(self, connect: Callable[[], BlockingConnection], owner: object) -> None:
        self.begun_seconds = monotonic()
        self.done = Flag()
        self.result: BlockingConnection | Failure = not_connected("no answer")
        in_thread(partial(self._run, connect), lambda _: None, owner)

    def _run(self, connect: Callable[[], BlockingConnection]) -> None:
        try:
            self.result = connect()
        except Exception as error:  # noqa: BLE001  reported in the request's error
            self.result = not_connected(error)
        self.done.set()


class _Links:
    """The connections of one process."""

    def __init__(self) -> None:
        # Reentrant, because signal handlers may use the client, too.
        self.dialling = threading.RLock()
        self.checking = threading.Lock()
        """A lock that is held while work from `check_soon` is scheduled or running."""
        self.closed = Flag()
        self.open: dict[str, list[BlockingConnection]] = {}
        self.dials: dict[str, _Dial] = {}
        self.turns: WeakValueDictionary[bytes | str, threading.RLock] = WeakValueDictionary()
        """The locks with which `BlockingPool.turn` serializes threads, by key."""


class BlockingPool(Sender[BlockingConnection]):
    """A pool of lazily opened connections. It opens another to an endpoint if none there can accept a call."""

    interruption = BaseException
    """The base class of exceptions that a signal handler or a gevent timeout can raise in a call."""

    def __init__(
        self, target: Target, login: Login, on_lost: Callable[[], object], cluster_id: Callable[[], int] = lambda: 0
    ) -> None:
        super().__init__(target, login, on_lost, cluster_id)
        self._links = PerProcess(_Links)

    def pause(self, seconds: float) -> None:
        """Sleep for `seconds`, if positive."""
        if seconds > 0:
            time.sleep(seconds)

    @contextmanager
    def turn(self, key: bytes | str, wait_seconds: float) -> Generator[None, None, None]:
        """Serialize threads that use the same `key`. After `wait_seconds`, proceed without the lock."""
        lock = self._links.get().turns.setdefault(key, threading.RLock())
        has_turn = lock.acquire(timeout=wait_seconds)
        try:
            yield
        finally:
            if has_turn:
                lock.release()

    def check_soon(self, work: Callable[[], None]) -> None:
        """Run `work` in a thread after `CHECK_SECONDS`, unless earlier work is pending or the pool is closed."""
        links = self._links.get()
        checking = links.checking

        def check() -> None:
            # The thread takes the lock itself, because a signal handler may raise in the caller.
            if checking.acquire(blocking=False):
                try:
                    if not links.closed.wait(CHECK_SECONDS):
                        work()
                finally:
                    checking.release()

        if not checking.locked() and not self._is_closed:
            in_thread(check, lambda _: None, links)

    def stream(
        self, endpoint: str, method: Method[RequestT, ReplyT], request: RequestT
    ) -> Generator[ReplyT | Failure, None, None]:
        """Yield the replies to one attempt as they arrive. Yield a `Failure` if the attempt fails."""
        connection = self._connection(endpoint, monotonic() + 2 * DIAL_SECONDS)
        if isinstance(connection, Failure):
            yield connection
            return
        try:
            for answer in connection.stream(self._headers(endpoint, method, None), request.SerializeToString()):
                reply = answer if isinstance(answer, CallFailed) else reply_of(method, answer)
                yield failure_of(reply) if isinstance(reply, CallFailed) else reply
        except StreamEnded as ended:
            yield call_not_started(ended)

    def send_each(
        self,
        endpoints: Mapping[int, str],
        method: Method[RequestT, ReplyT],
        request: RequestT,
        timeout_seconds: float,
    ) -> dict[int, ReplyT | Failure]:
        """Make one attempt at each endpoint concurrently. Return the results with the same keys as `endpoints`."""
        links = self._links.get()
        attempts = {
            key: in_thread(
                partial(self.send, endpoint, method, lambda: request, timeout_seconds), lambda _: None, links
            )
            for key, endpoint in endpoints.items()
        }
        return {key: attempt.result() for key, attempt in attempts.items()}

    def close(self) -> None:
        """Close the pooled connections, and wait briefly for the pool's threads. Idempotent."""
        self._is_closed = True
        links = self._links.get()
        links.closed.set()
        while links.open:
            _, connections = links.open.popitem()
            for connection in connections:
                connection.close()
        for seconds in pauses_for_threads(links):
            self.pause(seconds)

    def _exchange(
        self,
        connection: BlockingConnection,
        headers: bytes,
        message: bytes,
        timeout_seconds: float,
        spare_seconds: float,
    ) -> bytes | CallFailed:
        return connection.call(headers, message, timeout_seconds, spare_seconds)

    def _connection(self, endpoint: str, end_seconds: float) -> BlockingConnection | Failure:
        links = self._links.get()
        for connection in list(links.open.get(endpoint, ())):
            if connection.is_interrupted:
                continue
            if not connection.is_alive((end_seconds - monotonic()) / 2):
                self._forget(links, endpoint, connection)
            elif connection.has_stream_capacity:
                return connection
        if self._has_closed():
            return CLIENT_CLOSED
        dial = self._dial(links, endpoint)
        dial.done.wait(end_seconds - monotonic())
        return CLIENT_CLOSED if self._has_closed() else dial.result

    def _forget(self, links: _Links, endpoint: str, connection: BlockingConnection) -> None:
        try:
            links.open[endpoint].remove(connection)
        except (KeyError, ValueError):
            return  # Another thread has already removed it.
        connection.retire()
        self._on_lost()

    def _dial(self, links: _Links, endpoint: str) -> _Dial:
        """Return the pending connection attempt. Start a new one if there is none or it has timed out."""
        with links.dialling:
            dial = links.dials.get(endpoint)
            if dial is None or dial.done.is_set() or monotonic() - dial.begun_seconds > DIAL_SECONDS:
                dial = links.dials[endpoint] = _Dial(partial(self._open, links, endpoint), links)
            return dial

    def _open(self, links: _Links, endpoint: str) -> BlockingConnection:
        """Connect, or raise `OSError`. Retry once after a TLS error if the TLS files changed."""
        tls = self._target.tls
        if tls is None:
            return self._connect(links, endpoint, None)
        context = tls.context
        try:
            return self._connect(links, endpoint, context)
        except ssl.SSLError:
            tls.renew()
            if tls.context is context:
                raise
        return self._connect(links, endpoint, tls.context)

    def _connect(self, links: _Links, endpoint: str, context: ssl.SSLContext | None) -> BlockingConnection:
        address = parse_address(endpoint)
        sock = connected_socket(address.host, address.port, self._has_closed)
        connection = None
        try:
            if context is not None:
                name = self._target.server_name or address.host
                sock = with_tls(context, sock, name, self._has_closed)
            connection = BlockingConnection(sock, self._target.scheme)
            self._ensure_ready(connection)
        except BaseException:
            sock.close() if connection is None else connection.close()
            raise
        links.open.setdefault(endpoint, []).append(connection)
        if self._has_closed():
            connection.close()
        return connection

    def _ensure_ready(self, connection: BlockingConnection) -> None:
        end_seconds = monotonic() + DIAL_SECONDS
        while not connection.is_ready_within(ATTEMPT_DELAY_SECONDS):
            if self._has_closed() or monotonic() > end_seconds:
                raise ConnectionError("no answer")
