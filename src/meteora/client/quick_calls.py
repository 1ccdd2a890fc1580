"""The short path of plain requests on asyncio, for the usual case: the leader is known, and answers.

Requests that tasks make in the same iteration of the event loop share a message, without objects for their attempts.
Rules:

- While one message is in progress, new requests wait behind it, so load makes messages longer. A single request is sent
  by its own method.
- If a request fails, the long path (`async_calls`) continues it, and counts this as the first attempt: with the same
  deadline, request id and outcome so far.
- The long path also takes a request that has waited until no time is left for a first attempt. All requests in one
  message have about the same time left.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from meteora.client.async_batches import LIKE_TIMEOUTS_SECONDS, MAX_IN_PROGRESS, TOO_LATE, WITHOUT_BATCHES_SECONDS
from meteora.client.async_calls import AsyncCalls
from meteora.client.attempts import MIN_ATTEMPT_SECONDS, FirstAttempt, kv_addresses
from meteora.client.batch import MAX_BYTES, MAX_OPERATIONS, failure_of_result, miscounted
from meteora.client.fate import Failure, failure_of
from meteora.client.methods import BATCH, DELETE, GET, PUT, Method
from meteora.client.request_ids import RequestName
from meteora.pb import common_pb2, kv_pb2
from meteora.rpc.wire.status import CallFailed, StatusCode

OVERHEAD_BYTES: Final = 64
"""Bytes of a message per request, beside its key and value: at most its tags, lengths and request id."""

Asked = tuple[bytes, bytes | None, "asyncio.Future[Any]", float]
"""A request: its key, its value (None if it is not a put), its answer, and its start."""

Reply = kv_pb2.BatchReply | kv_pb2.GetReply | kv_pb2.PutReply | kv_pb2.DeleteReply

_SERVED: Final = frozenset({common_pb2.OK, common_pb2.NOT_FOUND})

_METHODS: Final[dict[str, Method[Any, Any]]] = {method.operation: method for method in (GET, PUT, DELETE)}


def _size_bytes(key: bytes, value: bytes | None) -> int:
    return len(key) + OVERHEAD_BYTES + (0 if value is None else len(value))


class _Shipment:
    """The requests in one message."""

    def __init__(self, calls: AsyncCalls, endpoint: str, part: list[Asked], *, is_write: bool) -> None:
        self.endpoint = endpoint
        self.part = part
        self.give_up: Callable[[], None] | None = None
        """Cancels the message; None unless an answer may come."""
        self._calls = calls
        self._series = calls.request_ids.current() if is_write else None
        self._sequences = self._series.begin_all(len(part)) if self._series else []

    def request(self) -> tuple[Method[Any, Any], Message]:
        """Return the message, and the method that takes it."""
        batch = kv_pb2.BatchReq()
        add = batch.operations.add
        if self._series is None:
            for key, _, _, _ in self.part:
                add().get.key = key
        else:
            client_id, first = self._series.client_id, self._series.first_outstanding
            for (key, value, _, _), sequence in zip(self.part, self._sequences, strict=True):
                # Fields that are set in place cost a fifth of messages that are made and copied.
                write: kv_pb2.PutReq | kv_pb2.DeleteReq
                if value is None:
                    write = add().delete
                else:
                    write = put = add().put
                    put.value = value
                write.key = key
                write.tell_revision = True
                request_id = write.request_id
                request_id.client_id, request_id.sequence, request_id.first_outstanding = client_id, sequence, first
        if len(self.part) > 1:
            return BATCH, batch
        name = batch.operations[0].WhichOneof("operation")
        assert name is not None
        return _METHODS[name], getattr(batch.operations[0], name)

    def settle(self, reply: Reply) -> None:
        """Give each request its answer."""
        results: Sequence[Any] = reply.results if isinstance(reply, kv_pb2.BatchReply) else [reply]
        if len(results) != len(self.part):
            self.fail(miscounted(len(results), len(self.part)))
            return
        is_write, ended = self._series is not None, []
        for place, (asked, result) in enumerate(zip(self.part, results, strict=True)):
            answer, state = asked[2], result.state
            if state not in _SERVED:
                self._hand_over(place, failure_of_result(result))
                continue
            ended.append(place)
            if answer.done():
                continue
            if is_write:
                answer.set_result(result.revision)
            else:
                answer.set_result(result.value if state == common_pb2.OK else None)
        self._finish(ended)

    def fail(self, failure: Failure | None) -> None:
        """Pass all requests to the long path. Without a `failure`, none was sent."""
        for place in range(len(self.part)):
            self._hand_over(place, failure)

    def end(self, error: Exception) -> None:
        """Raise an unexpected error in each waiting caller."""
        for _, _, answer, _ in self.part:
            if not answer.done():
                answer.set_exception(error)
        self._finish(list(range(len(self.part))))

    def _hand_over(self, place: int, failure: Failure | None) -> None:
        _, _, answer, began_at = self.part[place]
        if answer.done():
            self._finish([place])
            return
        if self._calls.login.is_needed(failure):
            failure = None  # The long path logs in.
        name = RequestName(self._calls.request_ids, self._series, self._sequences[place]) if self._series else None
        answer.set_result(FirstAttempt(began_at, self.endpoint, failure, name))

    def _finish(self, places: list[int]) -> None:
        if self._series is not None:
            self._series.finish(*(self._sequences[place] for place in places))

    @property
    def is_abandoned(self) -> bool:
        """Return whether no caller waits for an answer."""
        return all(asked[2].done() for asked in self.part)


class _Lane:
    """The reads, or the writes, of one event loop."""

    def __init__(self, calls: AsyncCalls, *, is_write: bool) -> None:
        self._calls = calls
        self._is_write = is_write
        self._loop = asyncio.get_running_loop()
        self._waiting: list[Asked] = []
        self._waiting_bytes = 0
        self._in_progress: list[_Shipment] = []
        self._is_tick_awaited = False
        self._closed_until = float("-inf")

    async def ask(self, key: bytes, value: bytes | None = None) -> Any:
        """Return the value or the revision for a request, or the `FirstAttempt` for the long path."""
        now = self._calls.clock()
        if now < self._closed_until:
            return FirstAttempt(now)
        answer = self._loop.create_future()
        self._waiting.append((key, value, answer, now))
        self._waiting_bytes += _size_bytes(key, value)
        if not self._is_tick_awaited:
            self._is_tick_awaited = True
            self._loop.call_soon(self._end_tick)
        try:
            return await answer
        except asyncio.CancelledError:
            self._note_cancelled(answer)
            raise

    def _note_cancelled(self, answer: "asyncio.Future[Any]") -> None:
        if not answer.cancelled() and answer.exception() is None:
            # The answer came in the same iteration in which the task was cancelled.
            first = answer.result()
            if isinstance(first, FirstAttempt) and first.name is not None:
                first.name.finish()
        for shipment in self._in_progress:
            if shipment.give_up is None or not shipment.is_abandoned:
                continue
            shipment.give_up()
            shipment.fail(None)
            self._end(shipment)

    def _end_tick(self) -> None:
        self._is_tick_awaited = False
        self._send_waiting()

    @property
    def _may_send(self) -> bool:
        """Return whether another message may leave now."""
        if not self._in_progress:
            return bool(self._waiting)
        is_full = self._waiting_bytes >= MAX_BYTES or len(self._waiting) >= MAX_OPERATIONS
        return is_full and len(self._in_progress) < MAX_IN_PROGRESS

    def _send_waiting(self) -> None:
        while self._may_send:
            part = self._take()
            if part:
                self._send(part)

    def _take(self) -> list[Asked]:
        """Remove and return the requests that fit into the next message, and have about the same deadline."""
        part_bytes = count = 0
        last_began_at = self._waiting[0][3] + LIKE_TIMEOUTS_SECONDS
        for key, value, _, began_at in self._waiting:
            size_bytes = _size_bytes(key, value)
            is_full = part_bytes + size_bytes > MAX_BYTES or count == MAX_OPERATIONS
            if count and (is_full or began_at > last_began_at):
                break
            part_bytes += size_bytes
            count += 1
        self._waiting_bytes -= part_bytes
        part, self._waiting = self._waiting[:count], self._waiting[count:]
        return [asked for asked in part if not asked[2].done()]

    def _send(self, part: list[Asked]) -> None:
        calls, now = self._calls, self._calls.clock()
        endpoint = calls.routes.answering_leader or ""
        shipment = _Shipment(calls, endpoint, part, is_write=self._is_write)
        left_seconds = part[0][3] + calls.timeout_seconds / len(calls.routes.order(now)) - now
        if left_seconds < MIN_ATTEMPT_SECONDS:
            shipment.fail(TOO_LATE)
            return
        if endpoint:
            take = partial(self._take_result, shipment)
            try:
                shipment.give_up = calls.wire.begin(endpoint, *shipment.request(), left_seconds, take)
            except Exception as error:  # noqa: BLE001  the waiting callers get it
                shipment.end(error)
                return
        if shipment.give_up is None:
            shipment.fail(None)
        else:
            self._in_progress.append(shipment)

    def _take_result(self, shipment: _Shipment, result: Reply | CallFailed | Failure) -> None:
        try:
            self._settle(shipment, result)
        except Exception as error:  # noqa: BLE001  as above
            shipment.end(error)
        self._end(shipment)

    def _settle(self, shipment: _Shipment, result: Reply | CallFailed | Failure) -> None:
        if isinstance(result, CallFailed) and result.code is StatusCode.UNIMPLEMENTED:
            # The node does not support batches, and has done nothing.
            self._closed_until = self._calls.clock() + WITHOUT_BATCHES_SECONDS
            shipment.fail(None)
        elif isinstance(result, CallFailed | Failure):
            shipment.fail(failure_of(result) if isinstance(result, CallFailed) else result)
        else:
            self._calls.routes.learn(shipment.endpoint, kv_addresses(result), result.leader_id, result)
            shipment.settle(result)

    def _end(self, shipment: _Shipment) -> None:
        shipment.give_up = None
        # Runs after the tasks that have got their answers, so that their next requests join those that wait.
        self._loop.call_soon(self._make_way, shipment)

    def _make_way(self, shipment: _Shipment) -> None:
        self._in_progress.remove(shipment)
        self._send_waiting()


class AsyncQuickCalls(AsyncCalls):
    """Makes the requests of one client, plain ones by the short path."""

    async def get(self, key: bytes, first: FirstAttempt | None = None) -> bytes | None:
        """Return the value of a key; None if there is no such key."""
        if first is None and self.routes.answering_leader is not None:
            answer: bytes | FirstAttempt | None = await self._lane(is_write=False).ask(key)
            if not isinstance(answer, FirstAttempt):
                return answer
            first = answer
        return await super().get(key, first)

    async def put(self, key: bytes, value: bytes, first: FirstAttempt | None = None) -> int:
        """Set a key. Return the revision, or 0 if the cluster has none."""
        if first is None and self.routes.answering_leader is not None and len(value) <= MAX_BYTES:
            answer: int | FirstAttempt = await self._lane(is_write=True).ask(key, value)
            if not isinstance(answer, FirstAttempt):
                return answer
            first = answer
        return await super().put(key, value, first)

    async def delete(self, key: bytes, first: FirstAttempt | None = None) -> int:
        """Remove a key. Return the revision, or 0 if the cluster has none."""
        if first is None and self.routes.answering_leader is not None:
            answer: int | FirstAttempt = await self._lane(is_write=True).ask(key)
            if not isinstance(answer, FirstAttempt):
                return answer
            first = answer
        return await super().delete(key, first)

    def _lane(self, *, is_write: bool) -> _Lane:
        lanes = self.wire.lanes
        lane = lanes.get(is_write)
        if lane is None:
            lane = lanes[is_write] = _Lane(self, is_write=is_write)
        return lane
