"""Requests that tasks make to one node in the same iteration of the event loop, as one message.

There is no timer: a batch leaves at the end of the iteration. Rules:

- A request that is alone at the end of its iteration is sent by its own method.
- While a batch is in progress, new requests wait behind it, so load makes batches longer. A second batch leaves earlier
  only if it is full, and no more than `MAX_IN_PROGRESS` are in progress.
- Only requests with the same requirements share a batch or a queue. Reads don't wait for writes, serializable reads
  don't wait for a majority, and requests with time left don't wait for those without. All time-outs in a batch are
  equal to a tenth of a second, so no request waits for one that ends later by more than that.
- A cancelled request leaves the others alone; the last one cancels the call.
- If a call fails, each request in it gets the failure that it would have had alone.
"""

import asyncio
from collections import deque
from collections.abc import Iterable, Sequence
from functools import partial
from time import monotonic
from typing import Any, Final, NamedTuple, Protocol

from google.protobuf.message import Message

from meteora.client.batch import MAX_BYTES, MAX_OPERATIONS, OPERATION_OVERHEAD_BYTES, Answer, answers_of, batch_of
from meteora.client.call import CallFailed
from meteora.client.fate import CLIENT_CLOSED, CLIENT_CLOSING, AttemptOutcome, Failure, failure_of
from meteora.client.methods import BATCH, Method, ReplyT
from meteora.client.status import StatusCode
from meteora.pb import kv_pb2

LIKE_TIMEOUTS_SECONDS: Final = 0.1
"""Longest difference in seconds between the time-outs in one batch. A node answers earlier than that before the
deadline, so all callers get its reason and not their own time-out."""

MAX_IN_PROGRESS: Final = 2
"""Batches of one kind to one node at a time. A round costs the nodes the same for a full batch as for half of one, so
two that alternate are slower than one."""

WITHOUT_BATCHES_SECONDS: Final = 60.0
"""Seconds without batches to a node that does not support them. After that, it may run a later release."""


TOO_LATE: Final = Failure(AttemptOutcome.UNSERVED, "no answer in time to what was sent before")
"""The failure of a request that was never sent, because its time was over when its turn came."""


class _Kind(NamedTuple):
    """The requirements that requests in one batch share."""

    is_write: bool
    needs_majority: bool
    tenths_of_time: int


class _Waiting:
    """A request without an answer."""

    __slots__ = ("answer", "batch", "deadline_seconds", "last_start_seconds", "method", "request", "size_bytes")

    def __init__(
        self, method: Method[Any, Any], request: Message, timeout_seconds: float, answer: asyncio.Future[Answer]
    ) -> None:
        now_seconds = monotonic()
        self.method = method
        self.request = request
        self.size_bytes = request.ByteSize() + OPERATION_OVERHEAD_BYTES
        self.deadline_seconds = now_seconds + timeout_seconds
        self.last_start_seconds = self.deadline_seconds - min(LIKE_TIMEOUTS_SECONDS, timeout_seconds / 2)
        """Time after which sending the request is useless."""
        self.answer = answer
        self.batch: _Batch | None = None
        """The batch that contains the request; None before it is sent."""


class _Batch:
    """The requests in one message."""

    def __init__(self, requests: Sequence[_Waiting]) -> None:
        self.requests = requests
        self._listeners = len(requests)
        self.carrier: asyncio.Task[None] | None = None
        """The task that waits for the reply."""

    def leave(self) -> None:
        """Note that one caller has stopped waiting. The last one cancels the call."""
        self._listeners -= 1
        if self._listeners == 0 and self.carrier is not None:
            self.carrier.cancel()

    def settle(self, answers: Iterable[Answer]) -> None:
        """Give each waiting caller its answer."""
        for waiting, answer in zip(self.requests, answers, strict=True):
            if not waiting.answer.done():
                waiting.answer.set_result(answer)

    def fail(self, error: BaseException) -> None:
        """Raise an unexpected error in each waiting caller."""
        for waiting in self.requests:
            if not waiting.answer.done():
                waiting.answer.set_exception(error)

    def settle_all(self, answer: Answer) -> None:
        """Give all waiting callers the same answer."""
        self.settle([answer] * len(self.requests))


class _Lane:
    """Requests of one kind that wait to be sent, and the number of their batches in progress."""

    def __init__(self) -> None:
        self.waiting: deque[_Waiting] = deque()
        self.in_progress = 0
        self._waiting_bytes = 0

    def add(self, waiting: _Waiting) -> None:
        """Add a request behind all others."""
        self.waiting.append(waiting)
        self._waiting_bytes += waiting.size_bytes

    @property
    def may_send(self) -> bool:
        """Return whether another batch may leave now."""
        if not self.in_progress:
            return True
        is_full = self._waiting_bytes >= MAX_BYTES or len(self.waiting) >= MAX_OPERATIONS
        return is_full and self.in_progress < MAX_IN_PROGRESS

    def _pop(self) -> _Waiting:
        waiting = self.waiting.popleft()
        self._waiting_bytes -= waiting.size_bytes
        return waiting

    def take(self, now_seconds: float) -> list[_Waiting]:
        """Remove and return the requests at the front that fit into one message; none if no caller waits."""
        part: list[_Waiting] = []
        size_bytes = 0
        while self.waiting and len(part) < MAX_OPERATIONS:
            waiting = self.waiting[0]
            if waiting.answer.done():
                self._pop()
                continue
            if now_seconds > waiting.last_start_seconds:
                self._pop().answer.set_result(TOO_LATE)
                continue
            size_bytes += waiting.size_bytes
            if part and (size_bytes > MAX_BYTES or not _end_alike(part[0], waiting)):
                break
            part.append(self._pop())
        return part


class SendAlone(Protocol):
    """Makes one call."""

    async def __call__(
        self, method: Method[Any, ReplyT], request: Message, timeout_seconds: float
    ) -> ReplyT | CallFailed | Failure:
        """Return the reply, or why there is none."""


class Batches:
    """The batches to one node."""

    def __init__(self, call: SendAlone) -> None:
        self._call = call
        self._lanes: dict[_Kind, _Lane] = {}
        self._is_tick_awaited = False
        self._carriers: set[asyncio.Task[None]] = set()
        self._lone_until_seconds = float("-inf")
        self._is_closed = False

    async def send(self, method: Method[Any, Any], request: Message, timeout_seconds: float) -> Answer:
        """Return the reply to a request, or its failure; None if the caller must send it by its own method."""
        if not method.operation or monotonic() < self._lone_until_seconds:
            return None
        waiting = _Waiting(method, request, timeout_seconds, asyncio.get_running_loop().create_future())
        kind = _Kind(method.is_write, method.needs_majority, round(timeout_seconds / LIKE_TIMEOUTS_SECONDS))
        self._gather(kind, waiting)
        try:
            return await waiting.answer
        except asyncio.CancelledError:
            if waiting.batch is not None:
                waiting.batch.leave()
            raise

    def _gather(self, kind: _Kind, waiting: _Waiting) -> None:
        lane = self._lanes.get(kind)
        if lane is None:
            lane = self._lanes[kind] = _Lane()
        lane.add(waiting)
        if not self._is_tick_awaited:
            self._is_tick_awaited = True
            asyncio.get_running_loop().call_soon(self._end_tick)

    def _end_tick(self) -> None:
        self._is_tick_awaited = False
        for kind in tuple(self._lanes):
            self._send_waiting(kind)

    def _send_waiting(self, kind: _Kind) -> None:
        lane = self._lanes[kind]
        now_seconds = monotonic()
        while lane.may_send and (part := lane.take(now_seconds)):
            batch = _Batch(part)
            if self._is_closed:
                batch.settle_all(CLIENT_CLOSED)
            elif len(part) == 1 or now_seconds < self._lone_until_seconds:
                batch.settle_all(None)
            else:
                self._begin(kind, batch, min(waiting.deadline_seconds for waiting in part) - now_seconds)
        if not lane.in_progress:
            del self._lanes[kind]

    def _begin(self, kind: _Kind, batch: _Batch, timeout_seconds: float) -> None:
        for waiting in batch.requests:
            waiting.batch = batch
        self._lanes[kind].in_progress += 1
        batch.carrier = asyncio.create_task(self._carry(batch, timeout_seconds))
        self._carriers.add(batch.carrier)
        batch.carrier.add_done_callback(partial(self._carried, kind, batch))

    async def _carry(self, batch: _Batch, timeout_seconds: float) -> None:
        requests = [(waiting.method, waiting.request) for waiting in batch.requests]
        reply = await self._call(BATCH, batch_of(requests), timeout_seconds)
        if isinstance(reply, kv_pb2.BatchReply):
            batch.settle(answers_of(requests, reply))
        elif isinstance(reply, Failure):
            batch.settle_all(reply)
        elif reply.code is StatusCode.UNIMPLEMENTED:
            self._lone_until_seconds = monotonic() + WITHOUT_BATCHES_SECONDS
            batch.settle_all(None)
        else:
            batch.settle_all(failure_of(reply))

    def _carried(self, kind: _Kind, batch: _Batch, carrier: asyncio.Task[None]) -> None:
        self._carriers.discard(carrier)
        if carrier.cancelled():
            batch.settle_all(CLIENT_CLOSING)
        elif (error := carrier.exception()) is not None:
            batch.fail(error)
        self._lanes[kind].in_progress -= 1
        self._send_waiting(kind)

    async def close(self) -> None:
        """Cancel the calls in progress, and take no more."""
        self._is_closed = True
        for carrier in self._carriers:
            carrier.cancel()
        if self._carriers:
            await asyncio.wait(self._carriers)


def _end_alike(first: _Waiting, other: _Waiting) -> bool:
    return abs(other.deadline_seconds - first.deadline_seconds) <= LIKE_TIMEOUTS_SECONDS
