"""The real asyncio client, running in a simulated process on the simulated network.

Streams behave like TCP: an open connection neither loses nor reorders messages, and it closes after a keepalive
timeout.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import aclosing
from typing import Any, Final, TypeVar, cast

from meteora.client import AsyncClient
from meteora.client.aio.batching import BatchingCalls
from meteora.client.core.login import Login
from meteora.client.core.messages import reply_of, try_encode
from meteora.client.core.methods import Method, ReplyT, RequestT
from meteora.client.core.outcome import AttemptOutcome, Failure, failure_of
from meteora.client.core.request_ids import RequestIds
from meteora.client.net.async_pool import AsyncPool
from meteora.client.net.bidi_stream import BidiStream
from meteora.client.net.connection import KEEPALIVE_SECONDS
from meteora.client.tls import Target
from meteora.errors import NotApplied
from meteora.http2 import Header
from meteora.rpc.client.call import NO_ANSWER
from meteora.rpc.wire.status import CallFailed, StatusCode
from meteora.testing.api import Apis, Context, Metadata
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.loop import Process
from meteora.testing.network import ConnectionRefused

T = TypeVar("T")

RESEND_SECONDS: Final = 0.2
"""Seconds between TCP retransmissions during a partition."""

UNREAD_MESSAGES: Final = 3
"""Flow control window of a stream, in messages. The node waits while this many are unread."""

SILENCE_SECONDS: Final = 3 * KEEPALIVE_SECONDS
"""Seconds without a response after which a client closes the connection."""


class SimulatedClient(AsyncClient):
    """A client that belongs to a simulated process. Call its methods only in that process."""

    def __init__(
        self,
        apis: Apis,
        process: Process,
        timeout_seconds: float = 5.0,
        *,
        username: str | None = None,
        password: str | None = None,
    ) -> None:
        super().__init__(timeout_seconds=timeout_seconds, username=username, password=password)
        self._calls = _Calls(apis, process, self._login, timeout_seconds)


async def run_client(
    apis: Apis, process: Process, use: Callable[[SimulatedClient], Awaitable[T]], timeout_seconds: float = 5.0
) -> T:
    """Run `use` with a new client in a simulated process, and return its result."""

    async def work() -> T:
        async with SimulatedClient(apis, process, timeout_seconds) as client:
            return await use(client)

    return await asyncio.shield(run_in(process, work()))


def run_in(process: Process, work: Coroutine[Any, Any, T]) -> "asyncio.Task[T]":
    """Run a coroutine as a task of a simulated process."""
    return asyncio.create_task(work, context=process.context.copy())


class _Calls(BatchingCalls):
    def __init__(self, apis: Apis, process: Process, login: Login, timeout_seconds: float) -> None:
        cluster = apis.cluster
        endpoints = tuple(machine.kv_address for machine in cluster.machines.values())
        super().__init__(Target(endpoints, None, None), login, timeout_seconds)
        self.pool = SimulatedPool(apis, process, login, lambda: self.routes.cluster_id)
        self.request_ids = RequestIds(lambda: cluster.random.getrandbits(63) + 1)
        self.chance = cluster.random.random
        self.clock = process.local_time
        self.lease_clock = lambda: process.local_time() + process.suspended_seconds


class SimulatedPool(AsyncPool):
    """A connection pool that carries unary calls and streams from a simulated process to the machines."""

    def __init__(
        self, apis: Apis, process: Process, login: Login | None = None, cluster_id: Callable[[], int] = lambda: 0
    ) -> None:
        super().__init__(Target((), None, None), login or Login(None, None), lambda: None, cluster_id)
        self._apis = apis
        self._process = process

    def _metadata(self, method: Method[Any, Any], headers: Sequence[Header]) -> Metadata:
        if method.sends_cluster_id and self._cluster_id():
            headers = (*headers, (b"meteora-cluster", b"%016x" % self._cluster_id()))
        return [*((key.decode(), value.decode()) for key, value in headers), *(self._login.metadata or ())]

    async def send(  # noqa: PLR0917  overrides the real pool
        self,
        endpoint: str,
        method: Method[RequestT, ReplyT],
        request: Callable[[], RequestT],
        timeout_seconds: float,
        metadata: Callable[[], Sequence[Header]] | None = None,
        spare_seconds: float = 0.0,  # noqa: ARG002  messages arrive whole
        *,
        etcd_id: int = 0,  # noqa: ARG002  no machine runs etcd
    ) -> ReplyT | Failure:
        """Send a unary request like the real pool, but without retransmitting lost packets."""
        message = try_encode(lambda: request().SerializeToString())
        if isinstance(message, Failure):
            return message
        result = await self._call(
            endpoint, method, message, self._metadata(method, metadata() if metadata else ()), timeout_seconds
        )
        return failure_of(result) if isinstance(result, CallFailed) else result

    def begin(  # noqa: PLR0917  overrides the real pool
        self,
        endpoint: str,
        method: Method[RequestT, ReplyT],
        request: RequestT,
        timeout_seconds: float,
        on_result: Callable[[ReplyT | CallFailed | Failure], object],
        spare_seconds: float = 0.0,  # noqa: ARG002  messages arrive whole
    ) -> Callable[[], None] | None:
        """Start a unary call, and return a function that cancels it. An unexpected error fails the run."""
        message, sent = request.SerializeToString(), self._metadata(method, ())
        call = asyncio.ensure_future(self._call(endpoint, method, message, sent, timeout_seconds))
        is_cancelled = False

        def cancel() -> None:
            nonlocal is_cancelled
            is_cancelled = True
            call.cancel()

        call.add_done_callback(lambda _: is_cancelled or on_result(call.result()))
        return cancel

    async def _call(
        self, endpoint: str, method: Method[Any, ReplyT], message: bytes, sent: Metadata, timeout_seconds: float
    ) -> ReplyT | CallFailed | Failure:
        self._apis.requests += 1

        async def answer(machine: Machine) -> bytes | CallFailed:
            deadline = asyncio.get_running_loop().time() + timeout_seconds
            try:
                return await self._apis.of(machine).call(method.path, message, Context(sent, deadline))
            except CallFailed as failure:
                return failure

        machine = self._machine_at(endpoint)
        try:
            reply = await machine.cluster.call(
                self._process, self._process.name, machine.raft_address, answer, timeout_seconds
            )
        except ConnectionRefused:
            return Failure(AttemptOutcome.UNSERVED, "connection refused")
        except NotApplied as error:
            return Failure(AttemptOutcome.NOT_APPLIED, str(error))
        except TimeoutError:
            reply = CallFailed(StatusCode.DEADLINE_EXCEEDED, NO_ANSWER)
        return reply if isinstance(reply, CallFailed) else reply_of(method, reply)

    async def open_stream(
        self,
        endpoint: str,
        method: Method[RequestT, ReplyT],
        request: RequestT,
        metadata: Sequence[Header] = (),
        *,
        has_more: bool = False,  # noqa: ARG002  the stream stays open, which gRPC allows
        etcd_id: int = 0,  # noqa: ARG002  no machine runs etcd
    ) -> BidiStream[RequestT, ReplyT] | Failure:
        """Open a stream and send its first request."""
        machine = self._machine_at(endpoint)
        if machine.process is None or machine.node is None:
            return Failure(AttemptOutcome.UNSERVED, "connection refused")
        call = _Stream(self._apis, self._process, machine, method.path, Context(self._metadata(method, metadata), None))
        call.send(request.SerializeToString(), has_more=True)
        return BidiStream(cast(Any, call), cast(Any, call), method, lambda: self.is_closed)

    def _machine_at(self, endpoint: str) -> Machine:
        cluster = self._apis.cluster
        # Only clients that know their cluster id can detect a second cluster, so only they are routed to one.
        rivals = cluster.rival.running() if cluster.rival is not None and self._cluster_id() else []
        return next(each for each in (*rivals, *cluster.machines.values()) if each.kv_address == endpoint)


class _Direction:
    """One direction of a connection."""

    def __init__(self, cluster: Cluster, sender: str, receiver: str, process: Process) -> None:
        self._network = cluster.network
        self._ends = (sender, receiver)
        self._process = process
        self._waiting: deque[tuple[Callable[..., object], Any]] = deque()
        self._last_arrival = 0.0

    def send(self, take: Callable[..., object], *arguments: object) -> None:
        """Call `take` in the receiver's process once the link is up, after all earlier messages."""
        self._waiting.append((take, arguments))
        if len(self._waiting) == 1:
            self._transmit()

    def _transmit(self) -> None:
        loop = self._network.loop
        if self._ends in self._network.cut:
            loop.call_in(loop.outside, RESEND_SECONDS, self._transmit)
            return
        while self._waiting:
            take, arguments = self._waiting.popleft()
            self._last_arrival = max(self._last_arrival, loop.now + self._network.delay_seconds())
            loop.call_in(self._process, self._last_arrival - loop.now, take, *arguments)


class _Stream:
    """A bidirectional streaming call and its dedicated connection, with the interface that `BidiStream` uses."""

    announced_bytes = received_bytes = 0
    """Progress counters of `ClientCall`. They stay 0, because simulated messages arrive whole."""

    def __init__(self, apis: Apis, process: Process, machine: Machine, path: str, context: Context) -> None:
        assert machine.process is not None
        self._apis = apis
        self._loop = apis.cluster.loop
        self._out = _Direction(apis.cluster, process.name, machine.raft_address, machine.process)
        self._back = _Direction(apis.cluster, machine.raft_address, process.name, process)
        self._requests: asyncio.Queue[bytes] = asyncio.Queue()
        self._window = asyncio.Semaphore(UNREAD_MESSAGES)
        self._received: deque[bytes] = deque()
        self._failure: CallFailed | None = None
        self._heard_at = self._loop.now
        self._on_progress: Callable[[], object] = lambda: None
        self._serving: asyncio.Task[None] | None = None
        self.is_over = False
        self._out.send(self._begin, apis, machine, path, context)
        self._check()

    # Server side

    def _begin(self, apis: Apis, machine: Machine, path: str, context: Context) -> None:
        self._serving = asyncio.ensure_future(self._serve(apis, machine, path, context))

    async def _serve(self, apis: Apis, machine: Machine, path: str, context: Context) -> None:
        try:
            async with aclosing(apis.of(machine).stream(path, self._all_requests(), context)) as responses:
                async for response in responses:
                    self._back.send(self._take, response)
                    await self._window.acquire()
            self._back.send(self._end, None)
        except NotApplied as error:
            self._back.send(self._end, CallFailed(StatusCode.UNAVAILABLE, str(error)))
        except CallFailed as failure:
            self._back.send(self._end, failure)

    async def _all_requests(self) -> AsyncIterator[bytes]:
        while True:
            yield await self._requests.get()

    def _cancel(self) -> None:
        if self._serving is not None:
            self._serving.cancel()

    # Client side

    def _check(self) -> None:
        """Ping the node, or close the connection after `SILENCE_SECONDS` without a response."""
        if self.is_over:
            return
        if self._loop.now - self._heard_at > SILENCE_SECONDS:
            self._end(CallFailed(StatusCode.UNAVAILABLE, "keepalive timed out"))
            self._out.send(self._cancel)
            return
        self._out.send(self._back.send, self._hear)
        self._loop.call_later(KEEPALIVE_SECONDS, self._check)

    def _hear(self) -> None:
        self._heard_at = self._loop.now

    def _take(self, response: bytes) -> None:
        self._hear()
        if not self.is_over:
            self._received.append(response)
            self._on_progress()

    def _end(self, failure: CallFailed | None) -> None:
        if not self.is_over:
            self.is_over, self._failure = True, failure
            self._on_progress()

    def set_listener(self, on_progress: Callable[[], object]) -> None:
        """Set the progress callback. This method and the next four implement `ClientCall`."""
        self._on_progress = on_progress

    def send(self, message: bytes, *, has_more: bool) -> None:  # noqa: ARG002  the stream stays open
        self._apis.requests += 1
        self._out.send(self._requests.put_nowait, message)

    def take(self) -> bytes | None:
        if not self._received:
            return None
        self._out.send(self._window.release)
        return self._received.popleft()

    def failure(self) -> CallFailed | None:
        return self._failure

    def cancel(self) -> None:
        self._on_progress = lambda: None
        if not self.is_over:
            self.is_over = True
            self._out.send(self._cancel)

    def end_if_retired(self) -> None:
        """Do nothing. This method and the following ones implement `NodeConnection`."""

    def send_on(self, _: object, message: bytes, *, has_more: bool) -> None:
        self.send(message, has_more=has_more)

    def note_reply(self, _: object) -> None:
        pass

    def is_arriving(self, _: object) -> bool:
        return False

    def end_call(self, _: object) -> None:
        self.cancel()
