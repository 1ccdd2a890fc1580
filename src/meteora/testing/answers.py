"""Checks of etcd API responses against the reference model at the revision in their header.

Revisions order all writes, so no search is needed. A history is linearizable if three conditions hold:

- Each response matches the model at its revision.
- That revision is at least the latest revision at the time of the request. (The checker exempts serializable reads.)
- No two writes created the same revision.

Written values are unique, so a write without a response is checked by its values: each may appear at most once.
"""

from collections import Counter
from collections.abc import Iterator
from typing import NoReturn

from meteora.pb.etcd import kv_pb2, rpc_pb2
from meteora.server.services.etcd.requests import query_of, transaction_of
from meteora.testing.keyspace import Done, Model, Pair, attempt, find
from meteora.testing.replay import Replay

Request = rpc_pb2.RangeRequest | rpc_pb2.PutRequest | rpc_pb2.DeleteRangeRequest | rpc_pb2.TxnRequest
Response = rpc_pb2.RangeResponse | rpc_pb2.PutResponse | rpc_pb2.DeleteRangeResponse | rpc_pb2.TxnResponse


class Answers:
    """A checker for the responses to etcd range, put, delete and transaction requests in one cluster."""

    def __init__(self, replay: Replay, first_revision: int = 0) -> None:
        self._replay = replay
        self._first_revision = first_revision
        """The revision at the start. Revisions up to it come from other clients, as after a restore or recovery."""
        self._writers: dict[int, Request] = {}
        """The acknowledged write that created each revision."""
        self._sent: set[bytes] = set()
        """The values of all writes passed to `sent`."""
        self._not_done: set[bytes] = set()
        """The values of writes that were definitely not applied."""

    def sent(self, request: Request) -> None:
        """Record the values of a request that a client sends."""
        self._sent.update(_values(request))

    def was_refused(self, request: Request, reason: str) -> None:
        """Record that a request had no effect. For a range request, check that a revision error was justified."""
        self._not_done.update(_values(request))
        if isinstance(request, rpc_pb2.RangeRequest) and "required revision" in reason:
            model = self._replay.model
            is_gone = model is not None and request.revision < model.compacted
            # Clients request only existing revisions, but a serializable read may reach a node that lags behind.
            if not (is_gone if "compacted" in reason else request.serializable):
                self._fail(f"{request} was refused: {reason}")

    def check(self, request: Request, response: Response, known_revision: int) -> None:
        """Check a response and clear its header. `known_revision` is the latest revision at request time."""
        revision, is_write = response.header.revision, _has_changed(response)
        if may_be_stale(request):
            known_revision = 0
        if not known_revision + is_write <= revision <= self._replay.revision:
            self._fail(
                f"revision {known_revision} existed before {request}, but the response is at revision {revision}"
            )
        if is_write and self._writers.setdefault(revision, request) is not request:
            self._fail(f"revision {revision} was created by both {self._writers[revision]} and {request}")
        expected = self._expected(request, revision, is_write=is_write)
        response.ClearField("header")
        if response != expected:
            self._fail(f"{request} returned {response} at revision {revision}, but the model returns {expected}")

    def _fail(self, what: str) -> NoReturn:
        self._replay.fail("responses match the model", what)

    def _expected(self, request: Request, revision: int, *, is_write: bool) -> Response:
        model = self._replay.model
        assert model is not None
        whole = request
        if not isinstance(whole, rpc_pb2.TxnRequest):
            whole = rpc_pb2.TxnRequest(success=[_operation(request)])
        before = revision - is_write
        done = attempt(transaction_of(whole.SerializeToString()), model.history[before], before)
        if done.states[-1] != model.history[revision]:
            self._fail(f"applying {request} at revision {before} does not produce revision {revision}")
        response = _Answer(model, done).response(whole)
        return response if whole is request else _answer_in(response.responses[0])

    def check_values(self) -> None:
        """Check at the end of a run that no recorded put was applied twice, and no rejected put was applied."""
        model = self._replay.model
        if model is None:
            return
        appeared = Counter(
            new.value
            for revision in model.changed_keys
            if revision > self._first_revision
            for _, new, old in model.changes(revision)
            if new is not None and (old is None or new.value != old.value)
        )
        for value in self._sent:
            if appeared[value] > (value not in self._not_done):
                self._fail(f"{value!r} was written {appeared[value]} times")


class _Answer:
    """A builder of the expected response, which walks a request and the model's result in step."""

    def __init__(self, model: Model, done: Done) -> None:
        self._model = model
        self._branches = iter(done.effect.branches)
        self._states = iter(done.states)
        self._first = self._before = next(self._states)
        self._first_revision = done.effect.revision - bool(done.changed_keys)

    def response(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        succeeded = next(self._branches)
        operations = request.success if succeeded else request.failure
        return rpc_pb2.TxnResponse(succeeded=succeeded, responses=map(self._done, operations))

    def _done(self, operation: rpc_pb2.RequestOp) -> rpc_pb2.ResponseOp:
        if operation.HasField("request_txn"):
            response = self.response(operation.request_txn)
            response.header.SetInParent()
            return rpc_pb2.ResponseOp(response_txn=response)
        before, after = self._before, next(self._states)
        self._before = after
        header = rpc_pb2.ResponseHeader(revision=self._first_revision + (after != self._first))
        if operation.HasField("request_put"):
            put = operation.request_put
            previous = [key_value(put.key, before[put.key])] if put.prev_kv and put.key in before else [None]
            return rpc_pb2.ResponseOp(response_put=rpc_pb2.PutResponse(header=header, prev_kv=previous[0]))
        if operation.HasField("request_delete_range"):
            gone = [key_value(key, before[key]) for key in sorted(before.keys() - after.keys())]
            previous = gone if operation.request_delete_range.prev_kv else []
            delete = rpc_pb2.DeleteRangeResponse(header=header, deleted=len(gone), prev_kvs=previous)
            return rpc_pb2.ResponseOp(response_delete_range=delete)
        query = query_of(operation.request_range.SerializeToString())
        found, count, has_more = find(self._model.history[query.revision] if query.revision else after, query)
        pairs = [key_value(key, pair._replace(value=b"") if query.keys_only else pair) for key, pair in found]
        read = rpc_pb2.RangeResponse(header=header, kvs=pairs, count=count, more=has_more)
        return rpc_pb2.ResponseOp(response_range=read)


def key_value(key: bytes, pair: Pair) -> kv_pb2.KeyValue:
    """Convert a key and its model `Pair` to etcd's `KeyValue`."""
    return kv_pb2.KeyValue(key=key, **pair._asdict())


def _operation(request: Request) -> rpc_pb2.RequestOp:
    match request:
        case rpc_pb2.RangeRequest():
            return rpc_pb2.RequestOp(request_range=request)
        case rpc_pb2.PutRequest():
            return rpc_pb2.RequestOp(request_put=request)
        case rpc_pb2.DeleteRangeRequest():
            return rpc_pb2.RequestOp(request_delete_range=request)
    return rpc_pb2.RequestOp(request_txn=request)


def _answer_in(operation: rpc_pb2.ResponseOp) -> Response:
    """Return the response inside a `ResponseOp`, without its header."""
    answer: Response = getattr(operation, operation.WhichOneof("response") or "")
    answer.ClearField("header")
    return answer


def may_be_stale(request: Request) -> bool:
    """Return whether the response may be stale, because the request consists only of serializable ranges."""
    return {isinstance(each, rpc_pb2.RangeRequest) and each.serializable for each in _flattened(request)} == {True}


def _flattened(request: Request) -> list[Request]:
    """Return the ranges, puts and deletes of all branches."""
    if not isinstance(request, rpc_pb2.TxnRequest):
        return [request]
    operations = [getattr(each, each.WhichOneof("request") or "") for each in (*request.success, *request.failure)]
    return [each for operation in operations for each in _flattened(operation)]


def _has_changed(response: Response) -> bool:
    """Return whether a response reports a change."""
    match response:
        case rpc_pb2.PutResponse():
            return True
        case rpc_pb2.DeleteRangeResponse():
            return response.deleted > 0
        case rpc_pb2.TxnResponse():
            return any(_has_changed(getattr(each, each.WhichOneof("response") or "")) for each in response.responses)
    return False


def _values(request: Request) -> Iterator[bytes]:
    """Yield the new values that a request may write."""
    match request:
        case rpc_pb2.PutRequest() if not request.ignore_value:
            yield request.value
        case rpc_pb2.TxnRequest():
            for operation in (*request.success, *request.failure):
                yield from _values(getattr(operation, operation.WhichOneof("request") or ""))
