"""etcd's responses, from one view of the state.

Blocks; for the reading thread. A transaction was applied before its answer is made. So its reads take the keys as its
revision left them, but those that it changed later as they were before: a key changes at most once in a revision.

The history may have been compacted since. An answer that needs it raises `OutcomeUnknown` then.
"""

from bisect import bisect_right
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from functools import cached_property
from time import thread_time
from typing import Any, Final, Generic, NamedTuple, TypeVar

from meteora.errors import OutcomeUnknown, TooCostly
from meteora.pb.etcd import kv_pb2, rpc_pb2
from meteora.server.services.etcd.budget import Budget
from meteora.server.services.etcd.errors import REASONS, EtcdError, Reason
from meteora.server.services.etcd.requests import query_of, transaction_of
from meteora.state.keyspace.covered import Covered
from meteora.state.keyspace.dry_run import would_do
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.reads import KeyValue, Query, Reading, View, read_replaced
from meteora.state.keyspace.records import latest_key
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import Delete, Read, Transaction, taken

PART_PAIRS: Final = 1_000
"""Pairs that are encoded at once: some 0.3 ms in which no other thread runs."""

PART_BYTES: Final = 1 << 20
"""Bytes of their keys and values, and the pair that exceeds them."""

MAX_READ_SECONDS: Final = 3.0
"""CPU time after which a transaction begins no further range. A count of keys would miss the deleted ones."""

_Changed = tuple[bytes, bytes, int]
"""Lower and upper bound of some keys, and the place of the first operation that can change them."""

_Response = TypeVar("_Response", rpc_pb2.RangeResponse, rpc_pb2.DeleteRangeResponse)


class Answer(NamedTuple, Generic[_Response]):
    """A response without a header, which may be long. All of it together is one message in protobuf's encoding."""

    parts: list[bytes]
    rest: _Response


def _in_parts(new: Callable[[], _Response], field: str, pairs: Iterable[KeyValue], budget: Budget) -> Answer[_Response]:
    """Make responses of some pairs each, and encode all but the last: a long one would hold up all threads."""
    parts: list[bytes] = []
    remaining = iter(pairs)
    while True:
        response = new()
        if not _is_filled(getattr(response, field), remaining):
            return Answer(parts, response)
        parts.append(response.SerializeToString())
        budget.spend(len(parts[-1]))


def _is_filled(field: Any, pairs: Iterator[KeyValue]) -> bool:
    """Add pairs to a repeated field, and return whether there are as many as a part may have."""
    add, size_bytes = field.add, 0
    for count, pair in enumerate(pairs, start=1):
        fill(add(), pair)
        size_bytes += len(pair.key) + len(pair.value)
        if count == PART_PAIRS or size_bytes >= PART_BYTES:
            return True
    return False


def ensure_kept(revision: int, revisions: Revisions) -> None:
    """Raise `EtcdError` unless the keys can be read at a revision; 0: the latest."""
    if revision > revisions.latest:
        raise EtcdError(Reason.FUTURE_REVISION)
    if 0 < revision < revisions.compacted:
        raise EtcdError(Reason.COMPACTED)


def fill_range(response: rpc_pb2.RangeResponse, reading: Reading, budget: Budget) -> None:
    """Give a response the keys of a range."""
    for pair in budget.counted(reading):
        fill(response.kvs.add(), pair)
    response.more, response.count = reading.has_more, reading.count


def _ensure_history(revisions: Revisions, revision: int) -> None:
    if revision < revisions.compacted:
        raise OutcomeUnknown("the write was applied, and the history that its response needs is gone: read the keys")


def _replaced(view: View, revisions: Revisions, revision: int, changes: range) -> Iterator[KeyValue]:
    """The keys that some changes of a revision replaced or deleted, as they were before."""
    _ensure_history(revisions, revision - 1)
    return read_replaced(view, revision, changes)


def put_response(view: View, revisions: Revisions, revision: int) -> rpc_pb2.PutResponse:
    """Return the response to the put that made a revision, with the previous version and without a header."""
    response = rpc_pb2.PutResponse()
    for previous in _replaced(view, revisions, revision, range(1)):
        fill(response.prev_kv, previous)
    return response


def delete_answer(
    view: View, revisions: Revisions, effect: Effect, buffered_bytes: int
) -> Answer[rpc_pb2.DeleteRangeResponse]:
    """Return the answer to a delete, with the previous versions."""
    previous = _replaced(view, revisions, effect.revision, range(effect.changes)) if effect.changes else ()
    answer = _in_parts(rpc_pb2.DeleteRangeResponse, "prev_kvs", previous, Budget(buffered_bytes))
    answer.rest.deleted = effect.changes
    return answer


def transaction_response(
    view: View, revisions: Revisions, request: rpc_pb2.TxnRequest, effect: Effect, buffered_bytes: int
) -> rpc_pb2.TxnResponse:
    """The response to a transaction, without a header."""
    response = rpc_pb2.TxnResponse()
    _Transaction(view, revisions, request, effect, Budget(buffered_bytes, is_whole=True)).fill(response, request)
    return response


def read_transaction(
    request: rpc_pb2.TxnRequest, transaction: Transaction, buffered_bytes: int, view: View, revisions: Revisions
) -> rpc_pb2.TxnResponse:
    """The response to a transaction that only reads, without a header. Raises `EtcdError`."""
    effect = would_do(transaction, view, *revisions, _ReadTime().begin_range)
    if isinstance(effect, Refusal):
        raise EtcdError(REASONS[effect])
    return transaction_response(view, revisions, request, effect, buffered_bytes)


def response_without_keys(request: rpc_pb2.TxnRequest, effect: Effect) -> rpc_pb2.TxnResponse:
    """The same of a transaction that shows no keys, without the state."""
    nothing: Any = None
    return transaction_response(nothing, nothing, request, effect, 0)


def may_show_keys(request: rpc_pb2.TxnRequest) -> bool:
    """Whether the response to a transaction has keys, on any branch."""
    return any(map(_may_show_keys, request.success)) or any(map(_may_show_keys, request.failure))


def shows_keys(request: rpc_pb2.TxnRequest, effect: Effect) -> bool:
    """Whether the response to a transaction that came to `effect` may have keys."""
    return any(map(_may_show_keys, request.success if effect.branches[0] else request.failure))


def _may_show_keys(operation: rpc_pb2.RequestOp) -> bool:
    match operation.WhichOneof("request"):
        case "request_put":
            return operation.request_put.prev_kv
        case "request_delete_range":
            return operation.request_delete_range.prev_kv
        case "request_txn":
            return may_show_keys(operation.request_txn)
    return True


class _ReadTime:
    """The CPU time for the ranges of one transaction, from its first range on."""

    def __init__(self) -> None:
        self._until = 0.0

    def begin_range(self) -> None:
        """Raise `TooCostly` if the time is over."""
        now = thread_time()
        self._until = self._until or now + MAX_READ_SECONDS
        if now > self._until:
            raise TooCostly(f"a transaction reads no further range after {MAX_READ_SECONDS:g} s of work: split it")


class _ChangedLater(Container[bytes]):
    """The keys that a transaction has changed after one of its operations."""

    def __init__(self, changed: Sequence[_Changed], place: int) -> None:
        self._changed = changed
        self._place = place

    def __contains__(self, key: object) -> bool:
        assert isinstance(key, bytes)
        found = bisect_right(self._changed, latest_key(key), key=lambda each: each[0])
        if not found:
            return False
        _, upper, place = self._changed[found - 1]
        return latest_key(key) < upper and place > self._place


class _Transaction:
    """Goes through a request and what it came to, side by side."""

    def __init__(
        self, view: View, revisions: Revisions, request: rpc_pb2.TxnRequest, effect: Effect, budget: Budget
    ) -> None:
        self._view = view
        self._budget = budget
        self._time = _ReadTime()
        self._revisions = revisions
        self._effect = effect
        self._request = request
        self._branches: Iterator[bool] = iter(effect.branches)
        self._operation = 0
        """The next operation that took place."""

    @cached_property
    def _changed(self) -> list[_Changed]:
        """The keys that the operations may change, ascending. The first operation that can change a key does."""
        branches, covered = iter(self._effect.branches), Covered()
        return sorted(
            (lower, upper, place)
            for place, each in enumerate(taken(transaction_of(self._request), lambda _: next(branches)))
            if not isinstance(each, Read)
            for lower, upper in covered.add(each.key, each.end if isinstance(each, Delete) else b"")
        )

    def fill(self, response: rpc_pb2.TxnResponse, request: rpc_pb2.TxnRequest) -> None:
        response.succeeded = next(self._branches)
        for operation in request.success if response.succeeded else request.failure:
            self._answer(response.responses.add(), operation)

    def _answer(self, response: rpc_pb2.ResponseOp, request: rpc_pb2.RequestOp) -> None:
        kind = request.WhichOneof("request")
        if kind == "request_txn":
            response.response_txn.header.SetInParent()
            self.fill(response.response_txn, request.request_txn)
            return
        revision, _, changes, changes_before = self._effect
        place = self._operation
        self._operation += 1
        before = changes_before[place]
        after = changes_before[place + 1] if place + 1 < len(changes_before) else changes
        # The one that the store had once this operation was done.
        found_revision = revision if after or not changes else revision - 1
        if kind == "request_put":
            response.response_put.header.revision = found_revision
            if request.request_put.prev_kv:
                for previous in self._previous(before, after):
                    fill(response.response_put.prev_kv, previous)
        elif kind == "request_delete_range":
            delete = response.response_delete_range
            delete.header.revision, delete.deleted = found_revision, after - before
            if request.request_delete_range.prev_kv and after > before:
                for previous in self._previous(before, after):
                    fill(delete.prev_kvs.add(), previous)
        else:
            response.response_range.header.revision = found_revision
            query = query_of(request.request_range)
            is_changed = after < changes and not query.revision
            self._read(response.response_range, query, _ChangedLater(self._changed, place) if is_changed else ())

    def _previous(self, first: int, end: int) -> Iterator[KeyValue]:
        return self._budget.counted(_replaced(self._view, self._revisions, self._effect.revision, range(first, end)))

    def _read(self, response: rpc_pb2.RangeResponse, query: Query, changed_later: Container[bytes]) -> None:
        self._time.begin_range()
        query = query._replace(revision=query.revision or self._effect.revision)
        _ensure_history(self._revisions, query.revision - isinstance(changed_later, _ChangedLater))
        fill_range(response, Reading(self._view, query, changed_later), self._budget)


def fill(target: kv_pb2.KeyValue, pair: KeyValue) -> None:
    """Give an empty message of etcd's a key with its value. This takes half the time of making one from arguments."""
    target.key, (target.mod_revision, target.create_revision, target.version, _, lease, _), target.value = pair
    if lease:
        target.lease = lease
