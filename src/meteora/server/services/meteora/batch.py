"""`KvService.Batch`: many independent operations in one message.

Rules:

- Once the batch is admitted, each operation succeeds or fails separately.
- All operations are queued before any is awaited, and none needs a task. This makes a batch cheap.
- Cancelling the call cancels the futures of its operations. A write may still be applied, for example if it is already
  proposed or its retry is also waiting for it.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from meteora.errors import InvalidRequest, NotApplied, Overloaded, RequestError
from meteora.node.node import Node
from meteora.node.requests.keyspace_changes import Written
from meteora.pb import common_pb2, kv_pb2
from meteora.server.activity.record import LARGE_DELETE_KEYS, Record, log_batch_of_deletes
from meteora.server.requests.errors import failure_of
from meteora.server.requests.request import Need, Request
from meteora.server.services.meteora.operations import (
    Write,
    ensure_may_read,
    kept_revisions,
    may_get,
    may_write,
    note_write,
    queue_get,
    queue_write,
    write_of,
)
from meteora.state.keyspace.transaction import Delete, Put, Transaction
from meteora.state.result import WriteResult
from meteora.state.users import Access

MAX_REPLY_VALUE_BYTES: Final = 3 << 20
"""Maximum bytes of values in one reply. gRPC clients accept 4 MiB by default, and the other fields need space too."""

_DONE: Final = kv_pb2.Result(state=common_pb2.OK)
_ABSENT: Final = kv_pb2.Result(state=common_pb2.NOT_FOUND)
_WRONG_LEADER: Final = kv_pb2.Result(state=common_pb2.WRONG_LEADER)
_ASK_ALONE: Final = kv_pb2.Result(ask_alone=True)


async def serve_operations(node: Node, operations: Sequence[kv_pb2.Operation], request: Request) -> list[kv_pb2.Result]:
    """Run all operations and return their results.

    Errors of `Request.identify` fail the whole batch, because no operation can be authorized without the caller.
    """
    try:
        await _admit(node, operations, request)
    except BaseException:
        writes = tuple(_write_in(each) for each in operations if each.HasField("put") or each.HasField("delete"))
        request.subject, request.is_audited = Transaction((), writes, ()), bool(writes)
        raise
    batch = _Batch(node, request)
    try:
        for operation in operations:
            batch.begin(operation)
        return await batch.results()
    finally:
        batch.abandon()
        batch.log_deletes()


async def _admit(node: Node, operations: Sequence[kv_pb2.Operation], request: Request) -> None:
    try:
        await request.identify()
    except (NotApplied, Overloaded) as cause:
        is_retry = any(_is_retry(each) for each in operations)
        raise request.unserved(cause, may_be_applied=is_retry) from None
    await request.wait(not all(operation.get.serializable for operation in operations))
    if not all(operation.HasField("get") for operation in operations):
        await request.admit_writes(map(_need_of, operations))
    elif node.users.is_enabled:
        await request.admit_reads([(each.get.key, b"") for each in operations if not each.get.serializable])


def _need_of(operation: kv_pb2.Operation) -> Need:
    if operation.HasField("get"):
        return Access.READ, operation.get.key, b""
    return Access.WRITE, operation.put.key or operation.delete.key, b""


def _write_in(operation: kv_pb2.Operation) -> Put | Delete:
    return Put(operation.put.key) if operation.HasField("put") else Delete(operation.delete.key)


def _is_retry(operation: kv_pb2.Operation) -> bool:
    return operation.put.request_id.retry or operation.delete.request_id.retry


class _Queued(NamedTuple):
    """An operation that is queued on the node."""

    future: asyncio.Future[Any]
    result: Callable[[Any], kv_pb2.Result]
    """Converts the future's value to a `Result`."""
    write: Write | None = None
    """The write, if the client requested its revision."""


class _Batch:
    """The operations of one call."""

    def __init__(self, node: Node, request: Request) -> None:
        self._node = node
        self._request = request
        self._state = node.stale_reads.state()
        self._begun: list[_Queued | kv_pb2.Result] = []
        self._value_bytes = 0
        self._deletes: list[tuple[bytes, Written]] = []
        self._parts = request.parts = [] if request.journal.auditor is not None or request.journal.samplers else None

    def begin(self, operation: kv_pb2.Operation) -> None:
        """Queue an operation, or record why it was rejected."""
        request = self._request
        try:
            self._begun.append(self._queue(operation))
        except RequestError as error:
            self._begun.append(_failed(error))
            request.error = error.with_traceback(None)
        if self._parts is not None:
            self._parts.append(request.split())
        request.error = None

    def _queue(self, operation: kv_pb2.Operation) -> _Queued | kv_pb2.Result:
        match operation.WhichOneof("operation"):
            case "put":
                return self._queue_write(write_of(operation.put, is_put=True))
            case "get":
                return self._queue_read(operation.get)
            case "delete":
                return self._queue_delete(write_of(operation.delete, is_put=False))
        self._request.verb, self._request.subject = "get", None
        raise InvalidRequest("an operation must be a get, a put or a delete; this one is empty or from a later release")

    def _queue_write(self, write: Write) -> _Queued | kv_pb2.Result:
        note_write(self._request, write)
        if not may_write(self._request, write):
            return _WRONG_LEADER
        written = queue_write(self._node, self._request, write)
        return _Queued(written, _written_at, write) if write.returns_revision else _Queued(written, _written)

    def _queue_delete(self, write: Write) -> _Queued | kv_pb2.Result:
        queued = self._queue_write(write)
        if isinstance(queued, _Queued):
            self._deletes.append((write.key, queued.future))
        return queued

    def _queue_read(self, get: kv_pb2.GetReq) -> _Queued | kv_pb2.Result:
        key, serializable = get.key, get.serializable
        self._request.verb, self._request.subject = "get", key
        if not may_get(self._request, key, serializable):
            return _WRONG_LEADER
        read = self._read_stale if serializable else self._read
        return _Queued(queue_get(self._node, self._request, key, serializable), partial(read, key))

    async def results(self) -> list[kv_pb2.Result]:
        """Wait for all operations and return their results in order."""
        # Most operations finish together, so usually only one wait is needed. `asyncio.wait` neither cancels them with
        # the call nor raises their errors. A value that does not fit in the reply is freed immediately, because the
        # total may be large.
        results: list[kv_pb2.Result] = []
        repeated: dict[int, Write] = {}
        for position, each in enumerate(self._begun):
            if isinstance(each, kv_pb2.Result):
                results.append(each)
                continue
            if not each.future.done():
                await asyncio.wait((each.future,))
            if each.write is not None and each.future.exception() is None and each.future.result() is None:
                repeated[position] = each.write
                results.append(_DONE)
            else:
                results.append(self._result(each))
            if self._parts is not None:
                _note(self._parts[position], each.future)
            self._begun[position] = results[-1]
        if repeated:
            for position, result in zip(repeated, await self._repeated([*repeated.values()]), strict=True):
                results[position] = result
        return results

    def _result(self, each: _Queued) -> kv_pb2.Result:
        try:
            error = each.future.exception()
            return each.result(each.future.result()) if error is None else _failed(error)
        except RequestError as error:
            return _failed(error)

    async def _repeated(self, writes: list[Write]) -> list[kv_pb2.Result]:
        try:
            revisions = await kept_revisions(self._node, self._request, writes)
        except RequestError as error:
            return [_failed(error)] * len(writes)
        return [kv_pb2.Result(state=common_pb2.OK, revision=each) for each in revisions]

    def abandon(self) -> None:
        """Cancel the operations that are still pending."""
        for position, each in enumerate(self._begun):
            if not isinstance(each, _Queued):
                continue
            if not each.future.cancel() and not each.future.cancelled():
                # Already done. Retrieve any exception so that asyncio does not log it.
                each.future.exception()
            if self._parts is not None:
                _note(self._parts[position], each.future)

    def log_deletes(self) -> None:
        """Log a warning if the batch has deleted many keys, or may have. `abandon` must have been called."""
        if len(self._deletes) < LARGE_DELETE_KEYS:
            return
        deleted: list[Record] = []
        unknown: list[Record] = []
        for key, future in self._deletes:
            part = self._request.split()
            part.verb, part.subject = "delete", key
            _note(part, future)
            if part.revision:
                deleted.append(part)
            elif part.outcome() == "unknown" or (part.error is None and _is_unseen(future.result())):
                unknown.append(part)
        log_batch_of_deletes(deleted, unknown)

    def _read(self, key: bytes, value: bytes | None) -> kv_pb2.Result:
        ensure_may_read(self._request, key)
        if value is None:
            return _ABSENT
        if self._value_bytes + len(value) > MAX_REPLY_VALUE_BYTES:
            return _ASK_ALONE
        self._value_bytes += len(value)
        return kv_pb2.Result(state=common_pb2.OK, value=value)

    def _read_stale(self, key: bytes, value: bytes | None) -> kv_pb2.Result:
        result = kv_pb2.Result()
        result.CopyFrom(self._read(key, value))
        result.applied_index = self._state.applied_index
        if (age := self._node.stale_reads.age_milliseconds(self._state)) is not None:
            result.staleness_milliseconds = age
        return result


def _note(part: Record, ended: asyncio.Future[Any]) -> None:
    """Note the outcome of an operation in its record."""
    part.error = asyncio.CancelledError() if ended.cancelled() else ended.exception()
    result = ended.result() if part.error is None else None
    if isinstance(result, bytes):
        part.size_bytes = len(result)
    else:
        part.note_result(result)


def _is_unseen(result: WriteResult | None) -> bool:
    """Return whether this node does not know if an applied delete removed a key."""
    return result is None or not result.revision


def _written(_: WriteResult | None) -> kv_pb2.Result:
    return _DONE


def _written_at(result: WriteResult) -> kv_pb2.Result:
    return kv_pb2.Result(state=common_pb2.OK, revision=result.revision)


def _failed(error: BaseException) -> kv_pb2.Result:
    if not isinstance(error, RequestError):
        raise error
    return kv_pb2.Result(failure=failure_of(error))
