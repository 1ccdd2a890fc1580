"""Several requests as one message, and the answer to each of them from its reply.

Rule: a request in a batch gets the answer that its own method would have brought: a reply, or a failure with the same
outcome.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from google.protobuf.message import Message

from meteora.client.fate import AttemptOutcome, Failure, failure_of_state, failure_of_status
from meteora.client.methods import MemberReply, Method
from meteora.client.status import status_code
from meteora.pb import kv_pb2

MAX_OPERATIONS: Final = 1024
"""Operations that a node accepts in one batch."""

MAX_BYTES: Final = 64 * 1024
"""Bytes of the operations in one batch. Every node accepts a message of this length, whatever its --max-request-bytes.
With such a message, the cost of the call itself is small."""

OPERATION_OVERHEAD_BYTES: Final = 16
"""Bytes of a batch per request, beside the request itself: at most two tags and two lengths."""

Request = tuple[Method[Any, Any], Message]


class Written(NamedTuple):
    """The reply to a write that made a revision. All writes of a batch share the other fields."""

    shared: kv_pb2.PutReply | kv_pb2.DeleteReply
    revision: int


Answer = MemberReply | Written | Failure | None
"""None: the client must send the request alone. Nothing was done."""


def batch_of(requests: Iterable[Request]) -> kv_pb2.BatchReq:
    """Return the message for these requests, each of which has a `Method.operation`."""
    batch = kv_pb2.BatchReq()
    add = batch.operations.add
    for method, request in requests:
        getattr(add(), method.operation).CopyFrom(request)
    return batch


def answers_of(requests: Sequence[Request], reply: kv_pb2.BatchReply) -> list[Answer]:
    """Return the answer to each request of a batch."""
    if len(reply.results) != len(requests):
        return [miscounted(len(reply.results), len(requests))] * len(requests)
    return list(_answers(requests, reply))


def miscounted(results: int, operations: int) -> Failure:
    """Return the failure of a batch whose reply has another number of results."""
    return Failure(AttemptOutcome.UNKNOWN, f"answered {results} of {operations} operations")


def failure_of_result(result: kv_pb2.Result | kv_pb2.GetReply | kv_pb2.PutReply | kv_pb2.DeleteReply) -> Failure | None:
    """Return why a request was not served; None if the client must send it alone."""
    if isinstance(result, kv_pb2.Result) and not result.state:
        if result.ask_alone:
            return None
        if result.HasField("failure"):
            return _failure_of(result.failure)
    return failure_of_state(result.state)


def _answers(requests: Iterable[Request], reply: kv_pb2.BatchReply) -> Iterator[Answer]:
    # Equal replies are one shared object, which no caller changes.
    shared: dict[tuple[type[Message], int], Any] = {}
    for (method, _), result in zip(requests, reply.results, strict=True):
        state, reply_type = result.state, method.reply_type
        if not state and result.ask_alone:
            yield None
        elif not state and result.HasField("failure"):
            yield _failure_of(result.failure)
        else:
            alike = shared.get((reply_type, state))
            if alike is None:
                alike = shared[reply_type, state] = reply_type(
                    state=state, address_map=reply.address_map, leader_id=reply.leader_id
                )
            if reply_type is kv_pb2.GetReply:
                yield _with_value(alike, result)
            else:
                yield Written(alike, result.revision) if result.revision else alike


def _with_value(alike: kv_pb2.GetReply, result: kv_pb2.Result) -> kv_pb2.GetReply:
    reply = kv_pb2.GetReply()
    reply.CopyFrom(alike)
    reply.value = result.value
    if result.applied_index:
        reply.applied_index = result.applied_index
    if result.HasField("staleness_milliseconds"):
        reply.staleness_milliseconds = result.staleness_milliseconds
    return reply


def _failure_of(failure: kv_pb2.Failure) -> Failure:
    return failure_of_status(status_code(failure.code), failure.message, failure.outcome or None)
