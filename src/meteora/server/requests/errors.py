"""Conversion between request errors and gRPC statuses.

To retry safely, a client must know whether a write may have been applied. So for a `RequestError`, the trailing
metadata `meteora-outcome` is `not-applied` or `unknown`. An operation in a batch reports the same in its `Failure`.
"""

from collections.abc import Mapping

import grpc
from google.protobuf.message import DecodeError

from meteora.errors import (
    NO_ROOM,
    ChangeRefused,
    HistoryGone,
    InvalidRequest,
    NoRoom,
    NotApplied,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    RequestError,
    StorageError,
    Unauthenticated,
)
from meteora.observability.logs import get_logger
from meteora.pb import kv_pb2
from meteora.rpc.host import aborted

OUTCOME_KEY = "meteora-outcome"

_NOT_APPLIED = "not-applied"
_UNKNOWN = "unknown"

NOT_APPLIED_METADATA = ((OUTCOME_KEY, _NOT_APPLIED),)
"""Trailing metadata for a call that had no effect."""

OTHER_CLUSTER_METADATA = ((OUTCOME_KEY, "other-cluster"),)
"""Trailing metadata for a call that was rejected because it names a different cluster."""

_STATUSES: dict[type[RequestError], tuple[grpc.StatusCode, str]] = {
    InvalidRequest: (grpc.StatusCode.INVALID_ARGUMENT, _NOT_APPLIED),
    HistoryGone: (grpc.StatusCode.OUT_OF_RANGE, _NOT_APPLIED),
    Overloaded: (grpc.StatusCode.RESOURCE_EXHAUSTED, _NOT_APPLIED),
    NoRoom: (grpc.StatusCode.RESOURCE_EXHAUSTED, _NOT_APPLIED),
    NotApplied: (grpc.StatusCode.UNAVAILABLE, _NOT_APPLIED),
    OutcomeUnknown: (grpc.StatusCode.DEADLINE_EXCEEDED, _UNKNOWN),
    Unauthenticated: (grpc.StatusCode.UNAUTHENTICATED, _NOT_APPLIED),
    PermissionDenied: (grpc.StatusCode.PERMISSION_DENIED, _NOT_APPLIED),
    ChangeRefused: (grpc.StatusCode.FAILED_PRECONDITION, _NOT_APPLIED),
}

_log = get_logger("server")


def outcome_of(error: RequestError) -> str:
    """Return the `meteora-outcome` value for a write that failed with `error`."""
    return _UNKNOWN if isinstance(error, OutcomeUnknown) else _NOT_APPLIED


def raise_status(error: BaseException, _metadata: Mapping[bytes, bytes]) -> None:
    """Raise `CallFailed` for a `RequestError`, `DecodeError` or `StorageError`. Return for any other error."""
    if isinstance(error, RequestError):
        code, outcome = _status_of(error)
        raise aborted(code, str(error), ((OUTCOME_KEY, outcome),))
    if isinstance(error, DecodeError):
        raise aborted(grpc.StatusCode.INTERNAL, f"Exception deserializing request! {error}")
    if isinstance(error, StorageError):
        _log.error("the state could not be read for a request", cause=str(error))
        raise aborted(grpc.StatusCode.DATA_LOSS, str(error))


def _status_of(error: RequestError) -> tuple[grpc.StatusCode, str]:
    return next(_STATUSES[kind] for kind in type(error).__mro__ if kind in _STATUSES)


def failure_of(error: RequestError) -> kv_pb2.Failure:
    """Return the `Failure` for a batch operation, with the status that `raise_status` would use."""
    code, outcome = _status_of(error)
    number: int = code.value[0]
    return kv_pb2.Failure(code=number, message=str(error), outcome=outcome)


def error_of(failure: grpc.aio.AioRpcError, what: str) -> RequestError:
    """Convert a failed call to another node into a `RequestError`. `what` prefixes the message."""
    outcome = next((value for key, value in failure.trailing_metadata() or () if key == OUTCOME_KEY), None)
    detail = f"{what}: {failure.details() or failure.code().name}"
    if outcome is not None and (failure.details() or "").startswith(NO_ROOM):
        return NoRoom(detail)
    for error, (code, _) in _STATUSES.items():
        if code is failure.code() and outcome is not None:
            return error(detail)
    if failure.code() is grpc.StatusCode.UNIMPLEMENTED:
        return ChangeRefused(f"{detail} (it runs another release)")
    return OutcomeUnknown(detail)
