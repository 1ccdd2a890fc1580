"""The answers of etcd's API to clients must be those of the plain model at the revisions that they name.

Revisions are the order of all writes. So a history is linearizable if three things hold, and each takes one look:

- An answer is what the model says at its revision.
- Its revision is no older than what was done before the request.
- No two writes have made the same revision.

A write without an answer shows by its values, which no other write has: they appear once, or never.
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
    """All that the clients of a run were answered."""

    def __init__(self, replay: Replay, first_revision: int = 0) -> None:
        self._replay = replay
        self._first_revision = first_revision
        """Earlier revisions are those of other clients, before a restore or a recovery."""
        self._writers: dict[int, Request] = {}
        """Which acknowledged write made a revision."""
        self._sent: set[bytes] = set()
        """The values of all writes."""
        self._not_done: set[bytes] = set()
        """Those of writes that were certainly not done."""

    def sent(self, request: Request) -> None:
        """A client has sent a request."""
        self._sent.update(_values(request))

    def was_refused(self, request: Request, reason: str) -> None:
        """A client was told why its request did nothing."""
        self._not_done.update(_values(request))
        if isinstance(request, rpc_pb2.RangeRequest) and "required revision" in reason:
            model = self._replay.model
            is_gone = model is not None and request.revision < model.compacted
            # A client asks for revisions that there are, but an old state may lack them.
            if not (is_gone if "compacted" in reason else request.serializable):
                self._fail(f"{request} was refused: {reason}")

    def check(self, request: Request, response: Response, known_revision: int) -> None:
        """Check an answer. It has to know `known_revision`, which was there before the request."""
        revision, is_write = response.header.revision, _has_changed(response)
        if may_be_old(request):
            known_revision = 0
        if not known_revision + is_write <= revision <= self._replay.revision:
            self._fail(
                f"revision {known_revision} existed before {request}, but the response is at revision {revision}"
            )
        if is_write and self._writers.setdefault(revision, request) is not request:
            self._fail(f"revision {revision} was made by {self._writers[revision]} and by {request}")
        expected = self._expected(request, revision, is_write=is_write)
        response.ClearField("header")
        if response != expected:
            self._fail(f"{request} returned {response} at revision {revision}, but the model returns {expected}")

    def _fail(self, what: str) -> NoReturn:
        self._replay.fail("answers are those of one keyspace", what)

    def _expected(self, request: Request, revision: int, *, is_write: bool) -> Response:
        model = self._replay.model
        assert model is not None
        whole = request
        if not isinstance(whole, rpc_pb2.TxnRequest):
            whole = rpc_pb2.TxnRequest(success=[_operation(request)])
        before = revision - is_write
        done = attempt(transaction_of(whole.SerializeToString()), model.history[before], before)
        if done.states[-1] != model.history[revision]:
            self._fail(f"{request} does not lead from revision {before} to {revision}")
        response = _Answer(model, done).response(whole)
        return response if whole is request else _answer_in(response.responses[0])

    def check_values(self) -> None:
        """Check the writes without an answer, once all is over."""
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
    """Goes through a request and what it came to, side by side."""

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
    """Return a key as etcd has it."""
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
    """Return the answer to an operation, without its header."""
    answer: Response = getattr(operation, operation.WhichOneof("response") or "")
    answer.ClearField("header")
    return answer


def may_be_old(request: Request) -> bool:
    """Return whether any node may answer by itself: the request has serializable ranges, and no other operation."""
    return {isinstance(each, rpc_pb2.RangeRequest) and each.serializable for each in _flattened(request)} == {True}


def _flattened(request: Request) -> list[Request]:
    """Return the ranges, puts and deletes of all branches."""
    if not isinstance(request, rpc_pb2.TxnRequest):
        return [request]
    operations = [getattr(each, each.WhichOneof("request") or "") for each in (*request.success, *request.failure)]
    return [each for operation in operations for each in _flattened(operation)]


def _has_changed(response: Response) -> bool:
    """Return whether an answer tells of a change."""
    match response:
        case rpc_pb2.PutResponse():
            return True
        case rpc_pb2.DeleteRangeResponse():
            return response.deleted > 0
        case rpc_pb2.TxnResponse():
            return any(_has_changed(getattr(each, each.WhichOneof("response") or "")) for each in response.responses)
    return False


def _values(request: Request) -> Iterator[bytes]:
    """Return the values that a request may give to keys."""
    match request:
        case rpc_pb2.PutRequest() if not request.ignore_value:
            yield request.value
        case rpc_pb2.TxnRequest():
            for operation in (*request.success, *request.failure):
                yield from _values(getattr(operation, operation.WhichOneof("request") or ""))
