"""Request batching for the asyncio client's concurrent plain gets, puts and deletes.

The batcher makes single attempts; `meteora.client.core.retry` handles retries. While the leader is responsive, a first
attempt normally uses the fast path, which allocates no retry state. There is no timer: an idle queue sends new requests
after the current event loop iteration. Rules:

- A batched request has the same result as an unbatched one. A single request is sent with its own RPC method.
- While a batch is in flight, new requests queue behind it (see `MAX_IN_PROGRESS`), so batches grow with the load.
- Only requests with the same endpoint and request type, and a similar timeout, share a queue. Reads don't wait for
  writes, serializable reads don't wait for a quorum, and no request waits for one with a much later deadline.
- A queued attempt's timeout restarts when the node serves an earlier batch, up to the request's overall deadline.
- Cancelling a request does not affect the rest of its batch. Cancelling all of them cancels the RPC.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from operator import itemgetter
from typing import Any, Final, NamedTuple, cast

from google.protobuf.message import Message

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.methods import (
    BATCH,
    DELETE,
    GET,
    MAX_BATCH_BYTES,
    PUT,
    SERIALIZABLE_GET,
    Method,
    ReplyT,
    RequestT,
)
from meteora.client.core.outcome import AttemptOutcome, Failure, failure_of, failure_of_result
from meteora.client.core.request_ids import RequestIdHandle
from meteora.client.core.retry import Attempt, FirstAttempt, first_attempt, is_too_late, kv_addresses
from meteora.client.reading import SerializableRead, serializable_read
from meteora.http2 import Header
from meteora.pb import common_pb2, kv_pb2
from meteora.rpc.wire.status import CallFailed, StatusCode

MAX_OPERATIONS: Final = 1024
"""Maximum number of operations that a node accepts in one batch."""

MAX_WRITES: Final = 250
"""Maximum writes per batch. `MAX_IN_PROGRESS` such batches fit within the cluster's per-client limit on results kept
for retries.
"""

OVERHEAD_BYTES: Final = 64
"""Upper bound on the bytes per request in addition to its key and value: tags, lengths and the request id."""

MAX_DEADLINE_SPREAD_SECONDS: Final = 0.1
"""Maximum seconds by which a deadline in a batch may exceed that of the first queued request. It is less than the
margin by which a node normally responds before the deadline, so that callers get the node's error instead of a local
timeout.
"""

MAX_IN_PROGRESS: Final = 2
"""Maximum batches in flight per queue. The second is sent only when enough requests are queued to fill it: a Raft round
costs about the same for a half-full batch as for a full one, so two alternating batches are slower than one.
"""

MAX_IDLE_QUEUES: Final = 32
"""Queue count at which creating a queue evicts all idle queues. Queues accumulate because retry timeouts vary."""

BATCHING_DISABLED_SECONDS: Final = 60.0
"""Seconds for which a queue stops batching if its node does not support batches. The node may be upgraded later."""

TOO_LATE: Final = Failure(AttemptOutcome.UNSERVED, "no answer in time to earlier requests")
"""The failure of a queued attempt that was not sent because too little of its timeout remained."""

Request = tuple[bytes, bytes | None, kv_pb2.RequestId | None, "asyncio.Future[Any]", float, int]
"""Key, value (puts only), request id (writes only, unless the batch assigns it), future, deadline, size in bytes."""

Reply = kv_pb2.BatchReply | kv_pb2.GetReply | kv_pb2.PutReply | kv_pb2.DeleteReply

_ANSWER: Final = 3
_deadline_of: Final = itemgetter(4)
_SERVED: Final = frozenset({common_pb2.OK, common_pb2.NOT_FOUND})
_METHODS: Final[dict[str, Method[Any, Any]]] = {method.operation: method for method in (GET, PUT, DELETE)}


class Unserved(NamedTuple):
    """The outcome of a batched request that was not served."""

    failure: Failure | None
    """The failure; None if the request had no effect and the caller must send it again."""
    name: RequestIdHandle | None = None
    """The request id that the batch assigned to a write. It remains outstanding."""


class Batch:
    """The requests in one message."""

    def __init__(self, calls: AsyncCalls, method: Method[Any, Any], requests: list[Request]) -> None:
        """Create a batch. `method` determines the request type: write, read or serializable read."""
        self.requests = requests
        self.cancel: Callable[[], None] | None = None
        """A function that cancels the RPC; None if the batch is not in flight."""
        self._method = method
        self._request_ids = calls.request_ids
        self._series = calls.request_ids.current() if method.is_write else None
        self._sequences: dict[int, int] = {}
        """The sequence numbers that this batch allocated, by request index."""
        if self._series is not None:
            places = [place for place, request in enumerate(requests) if request[2] is None]
            self._sequences = dict(zip(places, self._series.begin_all(len(places)), strict=True))

    def message(self) -> tuple[Method[Any, Any], Message]:
        """Return the RPC method and the message to send."""
        batch = kv_pb2.BatchReq()
        add = batch.operations.add
        if self._method.is_write:
            self._add_writes(add)
        elif self._method.needs_quorum:
            for request in self.requests:
                add().get.key = request[0]
        else:
            for request in self.requests:
                get = add().get
                get.key, get.serializable = request[0], True
        if len(self.requests) > 1:
            return BATCH, batch
        name = batch.operations[0].WhichOneof("operation")
        assert name is not None
        return _METHODS[name], getattr(batch.operations[0], name)

    def _add_writes(self, add: Callable[[], kv_pb2.Operation]) -> None:
        series, sequences = self._series, self._sequences
        assert series is not None
        client_id, first = series.client_id, series.first_outstanding if sequences else 0
        for place, (key, value, given_id, _, _, _) in enumerate(self.requests):
            # Setting fields in place costs a fifth as much as building and copying messages.
            write: kv_pb2.PutReq | kv_pb2.DeleteReq
            if value is None:
                write = add().delete
            else:
                write = put = add().put
                put.value = value
            write.key = key
            write.tell_revision = True
            sent_id = write.request_id
            if given_id is None:
                sent_id.client_id, sent_id.sequence, sent_id.first_outstanding = client_id, sequences[place], first
            else:
                sent_id.CopyFrom(given_id)

    def settle(self, results: Sequence[Any]) -> None:
        """Resolve each request's future with its result."""
        if len(results) != len(self.requests):
            self.fail(
                Failure(AttemptOutcome.UNKNOWN, f"returned {len(results)} results for {len(self.requests)} operations")
            )
            return
        for place, (request, result) in enumerate(zip(self.requests, results, strict=True)):
            answer = request[_ANSWER]
            if answer.done():
                continue
            answer.set_result(result if result.state in _SERVED else self._unserved(place, failure_of_result(result)))
        self._finish()

    def fail(self, failure: Failure | None) -> None:
        """Fail all pending requests. If `failure` is None, their callers send them again."""
        for place, request in enumerate(self.requests):
            if not request[_ANSWER].done():
                request[_ANSWER].set_result(self._unserved(place, failure))
        self._finish()

    def abort(self, error: Exception) -> None:
        """Raise an unexpected error in each waiting caller."""
        for request in self.requests:
            if not request[_ANSWER].done():
                request[_ANSWER].set_exception(error)
        self._finish()

    def _unserved(self, place: int, failure: Failure | None) -> Unserved:
        """Return the outcome of an unserved request, and transfer ownership of its request id to the caller."""
        sequence = self._sequences.pop(place, None)
        return Unserved(
            failure, None if sequence is None else RequestIdHandle(self._request_ids, self._series, sequence)
        )

    def _finish(self) -> None:
        if self._series is not None:
            self._series.finish(*self._sequences.values())

    @property
    def is_abandoned(self) -> bool:
        """Whether no caller is still waiting for a result."""
        return all(request[_ANSWER].done() for request in self.requests)


class _Queue:
    """The requests of one event loop that may share a batch."""

    def __init__(
        self,
        calls: AsyncCalls,
        endpoint: str,
        method: Method[Any, Any],
        timeout_seconds: float,
        spare_seconds: float,
        *,
        is_fast: bool,
    ) -> None:
        """Create a queue. Unless `is_fast`, a single request is sent unbatched, so that nothing queues behind it."""
        self._min_requests = 1 if is_fast else 2
        self._max_requests = MAX_WRITES if method.is_write else MAX_OPERATIONS
        self._calls = calls
        self._endpoint = endpoint
        self._method = method
        self._timeout_seconds = timeout_seconds
        self._spare_seconds = spare_seconds
        self._served_at = float("-inf")
        """Time at which the node last served a batch while other requests were queued."""
        self._loop = asyncio.get_running_loop()
        self._waiting: list[Request] = []
        self._waiting_bytes = 0
        self._in_progress: list[Batch] = []
        self._is_flush_scheduled = False
        self._unbatched_until = float("-inf")

    @property
    def is_idle(self) -> bool:
        """Whether the queue has no waiting or in-flight requests."""
        return not (self._waiting or self._in_progress)

    def add(
        self, key: bytes, value: bytes | None, request_id: kv_pb2.RequestId | None, deadline: float
    ) -> "asyncio.Future[Any]":
        """Add a request. Return a future that resolves to its result or to `Unserved`."""
        answer = self._loop.create_future()
        size_bytes = len(key) + OVERHEAD_BYTES + (0 if value is None else len(value))
        self._waiting.append((key, value, request_id, answer, deadline, size_bytes))
        self._waiting_bytes += size_bytes
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._end_tick)
        return answer

    def note_cancelled(self, answer: "asyncio.Future[Any]") -> None:
        """Release any request id in a cancelled request's result, and cancel the calls that no caller waits for."""
        if not answer.cancelled() and answer.exception() is None:
            # The result arrived in the same loop iteration in which the task was cancelled.
            result = answer.result()
            if isinstance(result, Unserved) and result.name is not None:
                result.name.finish()
        for batch in self._in_progress:
            if batch.cancel is not None and batch.is_abandoned:
                batch.cancel()
                batch.fail(None)
                self._end(batch)

    def _end_tick(self) -> None:
        self._is_flush_scheduled = False
        self._send_waiting()

    @property
    def _may_send(self) -> bool:
        """Whether another batch can be sent now."""
        if not self._in_progress:
            return bool(self._waiting)
        is_full = self._waiting_bytes >= MAX_BATCH_BYTES or len(self._waiting) >= self._max_requests
        return is_full and len(self._in_progress) < MAX_IN_PROGRESS

    def _send_waiting(self) -> None:
        while self._may_send:
            requests = self._take()
            if requests:
                self._send(Batch(self._calls, self._method, requests))

    def _take(self) -> list[Request]:
        """Dequeue the next message's requests, limited by size and deadline, and drop the cancelled ones."""
        taken_bytes = count = 0
        last_deadline = _deadline_of(self._waiting[0]) + MAX_DEADLINE_SPREAD_SECONDS
        for _, _, _, _, deadline, size_bytes in self._waiting:
            is_full = taken_bytes + size_bytes > MAX_BATCH_BYTES or count == self._max_requests
            if count and (is_full or deadline > last_deadline):
                break
            taken_bytes += size_bytes
            count += 1
        self._waiting_bytes -= taken_bytes
        taken, self._waiting = self._waiting[:count], self._waiting[count:]
        return [request for request in taken if not request[_ANSWER].done()]

    def _send(self, batch: Batch) -> None:
        calls, now = self._calls, self._calls.clock()
        deadline = min(map(_deadline_of, batch.requests))
        waited_seconds = min(max(self._served_at + self._timeout_seconds - deadline, 0.0), self._spare_seconds)
        left_seconds, spare_seconds = deadline + waited_seconds - now, self._spare_seconds - waited_seconds
        if is_too_late(left_seconds, self._timeout_seconds):
            batch.fail(TOO_LATE)
            return
        is_batched = len(batch.requests) >= self._min_requests and now >= self._unbatched_until
        if is_batched and calls.routes.is_answering(self._endpoint):
            on_result = partial(self._handle_result, batch)
            try:
                batch.cancel = calls.pool.begin(
                    self._endpoint, *batch.message(), left_seconds, on_result, spare_seconds
                )
            except Exception as error:  # noqa: BLE001  re-raised in the waiting callers
                batch.abort(error)
                return
        if batch.cancel is None:
            batch.fail(None)
        else:
            self._in_progress.append(batch)

    def _handle_result(self, batch: Batch, result: Reply | CallFailed | Failure) -> None:
        try:
            self._settle(batch, result)
        except Exception as error:  # noqa: BLE001  re-raised in the waiting callers
            batch.abort(error)
        self._end(batch)

    def _settle(self, batch: Batch, result: Reply | CallFailed | Failure) -> None:
        if isinstance(result, CallFailed) and result.code is StatusCode.UNIMPLEMENTED:
            # The node does not support batches, and has done nothing.
            self._unbatched_until = self._calls.clock() + BATCHING_DISABLED_SECONDS
            batch.fail(None)
        elif isinstance(result, CallFailed | Failure):
            batch.fail(failure_of(result) if isinstance(result, CallFailed) else result)
        else:
            self._calls.routes.learn(self._endpoint, kv_addresses(result), result.leader_id)
            results: Sequence[Any] = result.results if isinstance(result, kv_pb2.BatchReply) else [result]
            if self._waiting and results and results[0].state in _SERVED:
                self._served_at = self._calls.clock()
            batch.settle(results)

    def _end(self, batch: Batch) -> None:
        batch.cancel = None
        # Run after the tasks that just got their results, so that their next requests join the next batch.
        self._loop.call_soon(self._release_batch, batch)

    def _release_batch(self, batch: Batch) -> None:
        self._in_progress.remove(batch)
        self._send_waiting()


class BatchingCalls(AsyncCalls):
    """A request executor that batches plain gets, puts and deletes."""

    async def get(self, key: bytes, first: FirstAttempt | None = None) -> bytes | None:
        """Return the value of a key; None if there is no such key."""
        answer = first or await self._attempt(GET, key)
        if isinstance(answer, FirstAttempt):
            return await super().get(key, answer)
        return answer.value if answer.state == common_pb2.OK else None

    async def get_serializable(self, key: bytes, first: FirstAttempt | None = None) -> SerializableRead:
        """Return the value of a key from the first node that responds."""
        answer = first or await self._attempt(SERIALIZABLE_GET, key)
        if isinstance(answer, FirstAttempt):
            return await super().get_serializable(key, answer)
        return serializable_read(answer)

    async def put(self, key: bytes, value: bytes, first: FirstAttempt | None = None) -> int:
        """Set a key. Return the revision, or 0 if the cluster reports none."""
        if len(value) > MAX_BATCH_BYTES:
            return await super().put(key, value, first)
        answer = first or await self._attempt(PUT, key, value)
        return await super().put(key, value, answer) if isinstance(answer, FirstAttempt) else answer.revision

    async def delete(self, key: bytes, first: FirstAttempt | None = None) -> int:
        """Delete a key. Return the revision, or 0 if the cluster reports none."""
        answer = first or await self._attempt(DELETE, key)
        return await super().delete(key, answer) if isinstance(answer, FirstAttempt) else answer.revision

    async def _attempt(
        self, method: Method[Any, Any], key: bytes, value: bytes | None = None
    ) -> kv_pb2.Result | FirstAttempt:
        """Make the first attempt on the fast path. Return its result, or the state from which `call` continues."""
        now = self.clock()
        endpoint, timeout_seconds = first_attempt(self.routes, method.is_read, self.timeout_seconds, now)
        if endpoint is None:
            return FirstAttempt(now)
        queue = self._queue(endpoint, method, timeout_seconds, self.timeout_seconds - timeout_seconds, is_fast=True)
        answer = queue.add(key, value, None, now + timeout_seconds)
        try:
            result: kv_pb2.Result | Unserved = await answer
        except asyncio.CancelledError:
            queue.note_cancelled(answer)
            self.pool.check_soon(self.find_serving_node)
            raise
        if not isinstance(result, Unserved):
            return result
        # Omit an auth failure, so that `call` resends the request and then logs in.
        return FirstAttempt(
            now, endpoint, None if self.login.is_needed(result.failure) else result.failure, result.name
        )

    async def _transmit(
        self,
        attempt: Attempt,
        method: Method[RequestT, ReplyT],
        request: Callable[[], RequestT],
        timeout_seconds: float,
        metadata: Callable[[], Sequence[Header]] | None,
    ) -> ReplyT | Failure:
        endpoint, deadline = attempt.endpoint, self.clock() + timeout_seconds
        if method.operation and self.routes.is_answering(endpoint):
            message: Any = request()
            value = message.value if method is PUT else None
            queue = self._queue(endpoint, method, timeout_seconds, attempt.spare_seconds, is_fast=False)
            answer = queue.add(message.key, value, message.request_id if method.is_write else None, deadline)
            try:
                result = await answer
            except asyncio.CancelledError:
                queue.note_cancelled(answer)
                raise
            if not isinstance(result, Unserved):
                return cast("ReplyT", result)  # A `Result` has all reply fields that callers read.
            if result.failure is not None:
                return result.failure
        if (left_seconds := deadline - self.clock()) < 0:
            attempt = attempt.after_extension(-left_seconds)
            left_seconds = attempt.timeout_seconds
        return await super()._transmit(attempt, method, request, left_seconds, metadata)

    def _queue(
        self, endpoint: str, method: Method[Any, Any], timeout_seconds: float, spare_seconds: float, *, is_fast: bool
    ) -> _Queue:
        queues: dict[object, _Queue] = self.pool.queues
        steps, spare_steps = (
            timeout_seconds // MAX_DEADLINE_SPREAD_SECONDS,
            spare_seconds // MAX_DEADLINE_SPREAD_SECONDS,
        )
        kind = (endpoint, method.is_write, method.needs_quorum, is_fast, steps, spare_steps)
        queue = queues.get(kind)
        if queue is None:
            if len(queues) >= MAX_IDLE_QUEUES:
                for idle in [each for each in queues if queues[each].is_idle]:
                    del queues[idle]
            queue = queues[kind] = _Queue(self, endpoint, method, timeout_seconds, spare_seconds, is_fast=is_fast)
        return queue
