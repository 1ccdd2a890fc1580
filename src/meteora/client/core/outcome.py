"""The outcome of a request after a failed attempt.

Rule: a request that was sent counts as not applied only if a node says so. In all other cases, its outcome is unknown.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final

from meteora.client.errors import HistoryGone, LeaseLost
from meteora.client.net.reasons import TOO_LONG, is_tls_mistake, why_not_connected
from meteora.errors import (
    HISTORY_ADVICE,
    NO_ROOM,
    ChangeRefused,
    InvalidRequest,
    NoRoom,
    NotApplied,
    PermissionDenied,
    RequestError,
    Unauthenticated,
)
from meteora.http2 import StreamEnded
from meteora.pb import common_pb2, kv_pb2, raft_pb2
from meteora.rpc.client.call import NO_ANSWER, STILL_ARRIVING
from meteora.rpc.wire.status import CallFailed, StatusCode, status_code

OUTCOME_METADATA_KEY: Final = "meteora-outcome"
"""Trailing metadata in which a node reports the outcome of a request that it could not finish in time."""

OUTCOME_NOT_APPLIED: Final = "not-applied"
OUTCOME_UNKNOWN: Final = "unknown"
OUTCOME_OTHER_CLUSTER: Final = "other-cluster"


class AttemptOutcome(Enum):
    """The possible outcomes of a failed attempt."""

    UNSERVED = "unserved"
    """No node got the request: no connection, or not a Meteora node. Nothing was done."""
    NOT_APPLIED = "not applied"
    """A node got the request, and says that nothing was done."""
    OVERLOADED = "overloaded"
    """A queue is full. Nothing was done, and an immediate retry would make it worse."""
    UNKNOWN = "unknown"
    """The request was sent. It may have been applied, or may still be."""
    REFUSED = "refused"
    """Nothing was done, and another attempt would fail, too."""


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed attempt: the reason, for users, and its outcome."""

    outcome: AttemptOutcome
    reason: str
    error: type[RequestError] = NotApplied
    """The error for a REFUSED request; other outcomes don't use it."""
    is_lasting: bool = False
    """Whether another attempt at the same endpoint would fail, too, because of its certificates or the use of TLS."""
    is_foreign: bool = False
    """Whether the node belongs to another cluster than the client's."""
    is_unimplemented: bool = False
    """Whether the server lacks the method. It may be an etcd."""

    @property
    def is_timeout(self) -> bool:
        """Whether the attempt ran out of time."""
        return "no answer" in self.reason

    @property
    def is_silence(self) -> bool:
        """Whether the node might have answered, given more time."""
        return self.outcome is AttemptOutcome.UNKNOWN or self.is_timeout


CLIENT_CLOSED: Final = Failure(AttemptOutcome.REFUSED, "this client is closed")
CLIENT_CLOSING: Final = Failure(AttemptOutcome.UNKNOWN, "this client was closed before the response arrived")
UNVERIFIED: Final = Failure(AttemptOutcome.UNSERVED, "the server on a new connection has not been verified")
"""The failure of a request that needs a status request on its connection first."""

_REFUSALS: Final[Mapping[StatusCode, type[RequestError]]] = {
    StatusCode.INVALID_ARGUMENT: InvalidRequest,
    StatusCode.FAILED_PRECONDITION: ChangeRefused,
}

_DENIALS: Final[Mapping[StatusCode, type[RequestError]]] = {
    StatusCode.UNAUTHENTICATED: Unauthenticated,
    StatusCode.PERMISSION_DENIED: PermissionDenied,
}
"""Errors about the user. Without an outcome, they may come from a proxy in between."""

_ETCD: Final = "etcdserver: "
"""The beginning of each error of etcd's API."""

_COMPACTED: Final = f"{_ETCD}mvcc: required revision has been compacted"

AT_LEARNER: Final = "rpc not supported for learner"
"""The reason of a failure at an etcd that does not vote. It does not last: the learner may be promoted."""

_OF_ETCD: Final[Mapping[str, type[RequestError]]] = {
    f"{_ETCD}user name is empty": Unauthenticated,
    f"{_ETCD}invalid auth token": Unauthenticated,
    f"{_ETCD}revision of auth store is old": Unauthenticated,
    "auth: revision in header is old": Unauthenticated,
    f"{_ETCD}permission denied": PermissionDenied,
    f"{_ETCD}requested lease not found": LeaseLost,
    _COMPACTED: HistoryGone,
    f"{_ETCD}mvcc: required revision is a future revision": InvalidRequest,
    f"{_ETCD}mvcc: database space exceeded": NoRoom,
    f"{_ETCD}too large lease TTL": InvalidRequest,
}
"""Errors of etcd's API that mean more than their status code."""

_UNPROPOSED: Final[Mapping[str, AttemptOutcome]] = {
    f"{_ETCD}no leader": AttemptOutcome.NOT_APPLIED,
    f"{_ETCD}not leader": AttemptOutcome.NOT_APPLIED,
    f"{_ETCD}not capable": AttemptOutcome.NOT_APPLIED,
    "raft proposal dropped": AttemptOutcome.NOT_APPLIED,
    f"{_ETCD}too many requests": AttemptOutcome.OVERLOADED,
    f"{_ETCD}{AT_LEARNER}": AttemptOutcome.UNSERVED,
}
"""An etcd reports no outcome. It returns these errors only for a request that is in no log."""

_TOO_LONG: Final = "message larger than max"
"""Part of the messages of both RPC servers for a request that exceeds gRPC's limit."""

_UNSERVED: Final = frozenset({StatusCode.UNIMPLEMENTED, StatusCode.PERMISSION_DENIED, StatusCode.UNAUTHENTICATED})
"""Codes that reject the connection's user or service: another address may serve the request."""


def not_connected(error: BaseException | str) -> Failure:
    """Return the failure of an attempt for which there was no connection."""
    return Failure(AttemptOutcome.UNSERVED, why_not_connected(error), is_lasting=is_tls_mistake(error))


def of_other_cluster(cluster_id: int) -> Failure:
    """Return the failure of an attempt at a node whose status names another cluster."""
    return Failure(AttemptOutcome.UNSERVED, f"belongs to another cluster, {cluster_id:016x}", is_foreign=True)


def not_taken(ended: StreamEnded) -> Failure:
    """Return the failure of an attempt whose connection took no call, because it had just ended or was full."""
    return Failure(AttemptOutcome.NOT_APPLIED, str(ended))


def failure_of(call: CallFailed) -> Failure:
    """Return the failure that a call ended with."""
    code = StatusCode.UNAVAILABLE if call.is_cut else call.code
    if not call.is_sent:
        return Failure(AttemptOutcome.NOT_APPLIED, f"{_reason(code, call.details)} before the request was fully sent")
    outcome = dict(call.metadata).get(OUTCOME_METADATA_KEY)
    return failure_of_status(code, call.details, None if outcome is None else str(outcome))


def failure_of_status(code: StatusCode, details: str, outcome: str | None) -> Failure:
    """Return the failure for a status other than OK. `outcome` is from the trailing metadata, if any."""
    reason = _reason(code, details)
    if outcome == OUTCOME_OTHER_CLUSTER:
        return Failure(AttemptOutcome.UNSERVED, details, is_foreign=True)
    if outcome == OUTCOME_UNKNOWN:
        return Failure(AttemptOutcome.UNKNOWN, details or reason)
    if outcome is None and details in _UNPROPOSED:
        return Failure(_UNPROPOSED[details], details.removeprefix(_ETCD))
    refusal = _refusal(code, details, outcome)
    if refusal is not None:
        # An etcd reports no outcome, and has no such option.
        advice = f". {HISTORY_ADVICE}" if details == _COMPACTED and outcome else ""
        return Failure(AttemptOutcome.REFUSED, (details.removeprefix(_ETCD) or reason) + advice, refusal)
    if code is StatusCode.RESOURCE_EXHAUSTED and _TOO_LONG in details:
        return Failure(AttemptOutcome.REFUSED, reason, InvalidRequest)
    if outcome == OUTCOME_NOT_APPLIED:
        kind = AttemptOutcome.OVERLOADED if code is StatusCode.RESOURCE_EXHAUSTED else AttemptOutcome.NOT_APPLIED
        return Failure(kind, details or reason)
    kind = AttemptOutcome.UNSERVED if code in _UNSERVED else AttemptOutcome.UNKNOWN
    return Failure(kind, reason, is_unimplemented=code is StatusCode.UNIMPLEMENTED)


def _refusal(code: StatusCode, details: str, outcome: str | None) -> type[RequestError] | None:
    """Return the error of a request that would always fail; None if another attempt may succeed."""
    if details in _OF_ETCD:
        return _OF_ETCD[details]
    if code in _REFUSALS:
        return _REFUSALS[code]
    if outcome != OUTCOME_NOT_APPLIED:
        return None
    if code is StatusCode.OUT_OF_RANGE and not details.startswith(_ETCD):
        return HistoryGone
    return NoRoom if details.startswith(NO_ROOM) else _DENIALS.get(code)


def _reason(code: StatusCode, details: str) -> str:
    """Return the reason, for users."""
    if code is StatusCode.DEADLINE_EXCEEDED and ("Deadline Exceeded" in details or details == NO_ANSWER):
        return NO_ANSWER
    if details == STILL_ARRIVING:
        return details
    if code is StatusCode.UNIMPLEMENTED:
        return "does not serve this method: expected the KV address of a node"
    if _TOO_LONG in details:
        return f"{TOO_LONG}: {details}"
    words = code.name.lower().replace("_", " ")
    return f"{words}: {details}" if details and details.lower() != words else words


def failure_of_result(result: kv_pb2.Result | kv_pb2.GetReply | kv_pb2.PutReply | kv_pb2.DeleteReply) -> Failure | None:
    """Return why a request of a batch was not served; None if the client must send it alone."""
    if isinstance(result, kv_pb2.Result) and not result.state:
        if result.ask_alone:
            return None
        if result.HasField("failure"):
            failure = result.failure
            return failure_of_status(status_code(failure.code), failure.message, failure.outcome or None)
    return failure_of_state(result.state)


def failure_of_node(status: raft_pb2.NodeStatusReply) -> Failure | None:
    """Return why a node with this status serves no request; None if it may."""
    if not status.is_closed:
        return None
    reason = f"is a new member, and has not caught up: it has applied {status.applied_index} entries"
    return Failure(AttemptOutcome.NOT_APPLIED, reason)


def failure_of_state(state: common_pb2.State) -> Failure | None:
    """Return the failure for the state inside a reply; None if the request was served."""
    if state in {common_pb2.OK, common_pb2.NOT_FOUND}:
        return None
    if state == common_pb2.WRONG_LEADER:
        return Failure(AttemptOutcome.NOT_APPLIED, "is not the leader, and does not forward requests")
    if state == common_pb2.IO_ERROR:
        return Failure(AttemptOutcome.UNKNOWN, "its disk failed")
    return Failure(AttemptOutcome.UNKNOWN, f"answered with state {state}, which this client does not know")
