"""Classification of failed attempts by outcome.

Rule: a request that was sent counts as not applied only if the response confirms it. Otherwise its outcome is unknown.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final

from meteora.client.errors import HistoryGone, LeaseLost
from meteora.client.net.reasons import TOO_LONG, is_tls_misconfiguration, why_not_connected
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
"""The trailing metadata key in which a node reports the outcome of a failed request."""

OUTCOME_NOT_APPLIED: Final = "not-applied"
OUTCOME_UNKNOWN: Final = "unknown"
OUTCOME_OTHER_CLUSTER: Final = "other-cluster"


class AttemptOutcome(Enum):
    """The possible outcomes of a failed attempt."""

    UNSERVED = "unserved"
    """The endpoint is unreachable, unverified, or unable to serve this kind of request. The request had no effect."""
    NOT_APPLIED = "not applied"
    """A node was reached, but the request is known to have had no effect."""
    OVERLOADED = "overloaded"
    """The node is overloaded. The request had no effect, and an immediate retry would worsen the overload."""
    UNKNOWN = "unknown"
    """The request was sent. It may have been applied, or may be applied later."""
    REFUSED = "refused"
    """The request was rejected, and is not retried at another node."""


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed attempt, with its outcome and a human-readable reason."""

    outcome: AttemptOutcome
    reason: str
    error: type[RequestError] = NotApplied
    """The exception type to raise for a `REFUSED` request, or if `ask_all` fails at every endpoint."""
    is_permanent: bool = False
    """Whether a retry at the same endpoint would also fail, because of a certificate or TLS mismatch."""
    is_foreign: bool = False
    """Whether the node is outside the client's cluster."""
    is_unimplemented: bool = False
    """Whether the server does not implement the method. The server may be etcd."""

    @property
    def is_timeout(self) -> bool:
        """Whether the reason text reports a timeout without a response."""
        return "no answer" in self.reason

    @property
    def is_unresponsive(self) -> bool:
        """Whether the attempt timed out or has an unknown outcome."""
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
"""Authentication and permission errors. Without outcome metadata, they may come from a proxy."""

_ETCD: Final = "etcdserver: "
"""The prefix of most etcd error messages."""

_COMPACTED: Final = f"{_ETCD}mvcc: required revision has been compacted"

AT_LEARNER: Final = "rpc not supported for learner"
"""The failure reason from an etcd learner. The failure is temporary, because the learner may be promoted."""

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
"""Exception types for etcd error messages that are more specific than their status codes."""

_UNPROPOSED: Final[Mapping[str, AttemptOutcome]] = {
    f"{_ETCD}no leader": AttemptOutcome.NOT_APPLIED,
    f"{_ETCD}not leader": AttemptOutcome.NOT_APPLIED,
    f"{_ETCD}not capable": AttemptOutcome.NOT_APPLIED,
    "raft proposal dropped": AttemptOutcome.NOT_APPLIED,
    f"{_ETCD}too many requests": AttemptOutcome.OVERLOADED,
    f"{_ETCD}{AT_LEARNER}": AttemptOutcome.UNSERVED,
}
"""Outcomes of the errors that etcd returns only before a request enters the log. etcd sends no outcome metadata."""

_TOO_LONG: Final = "message larger than max"
"""A substring of the error that both RPC servers return when a request exceeds the gRPC message size limit."""

_UNSERVED: Final = frozenset({StatusCode.UNIMPLEMENTED, StatusCode.PERMISSION_DENIED, StatusCode.UNAUTHENTICATED})
"""Status codes that mean that this endpoint does not serve the request, although another one may."""


def not_connected(error: BaseException | str) -> Failure:
    """Return the failure for an attempt that could not connect."""
    return Failure(AttemptOutcome.UNSERVED, why_not_connected(error), is_permanent=is_tls_misconfiguration(error))


def other_cluster_failure(cluster_id: int) -> Failure:
    """Return the failure for a node that reports a different cluster id."""
    return Failure(AttemptOutcome.UNSERVED, f"belongs to another cluster, {cluster_id:016x}", is_foreign=True)


def call_not_started(ended: StreamEnded) -> Failure:
    """Return the failure for a call that could not start, because the connection was closed or at its stream limit."""
    return Failure(AttemptOutcome.NOT_APPLIED, str(ended))


def failure_of(call: CallFailed) -> Failure:
    """Convert a failed RPC to a `Failure`."""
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
        # Skip the advice for etcd, which sends no outcome and has no `--history` option.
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
    """Return the exception type for a recognized rejection, or None for any other status."""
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
    """Return a human-readable reason for a status."""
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
    """Return the failure of an unserved batch operation; None if the client must resend it unbatched."""
    if isinstance(result, kv_pb2.Result) and not result.state:
        if result.ask_alone:
            return None
        if result.HasField("failure"):
            failure = result.failure
            return failure_of_status(status_code(failure.code), failure.message, failure.outcome or None)
    return failure_of_state(result.state)


def failure_of_node(status: raft_pb2.NodeStatusReply) -> Failure | None:
    """Return a failure if the node is a new member that does not serve clients yet, and None otherwise."""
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
    return Failure(AttemptOutcome.UNKNOWN, f"responded with unknown state {state}")
