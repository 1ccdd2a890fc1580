"""Errors of the etcd API. Clients compare whole messages, so those that etcd defines are copied verbatim."""

from collections.abc import Mapping
from enum import Enum
from typing import Final

import grpc

from meteora.errors import (
    InvalidRequest,
    NoRoom,
    NotApplied,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    RequestError,
    TooCostly,
    Unauthenticated,
)
from meteora.rpc.host import aborted
from meteora.server.requests import errors
from meteora.server.requests.gate import AUTHORIZATION_KEY, TOKEN_KEY
from meteora.server.requests.request_ids import REQUEST_ID_KEY
from meteora.state.keyspace.compares import MAX_KEYS, MAX_VALUES_BYTES
from meteora.state.keyspace.effects import Refusal

BEGINNING: Final = "etcdserver: "

_GO_CLIENT_KEY: Final = b"client-api-version"
"""Metadata that etcd's Go client sends with every call."""

WATCH_RESUME_METHODS: Final = {"/etcdserverpb.Auth/Authenticate": "log in", "/etcdserverpb.Watch/Watch": "watch"}
"""The methods that etcd's Go client calls to resume its watches, each with its verb for error messages."""

_Code = grpc.StatusCode


class Reason(Enum):
    """The status code and message of an error in the etcd API. A few are specific to Meteora."""

    KEY_NOT_PROVIDED = (_Code.INVALID_ARGUMENT, "key is not provided")
    KEY_NOT_FOUND = (_Code.INVALID_ARGUMENT, "key not found")
    VALUE_PROVIDED = (_Code.INVALID_ARGUMENT, "value is provided")
    LEASE_PROVIDED = (_Code.INVALID_ARGUMENT, "lease is provided")
    TOO_MANY_OPERATIONS = (_Code.INVALID_ARGUMENT, "too many operations in txn request")
    DUPLICATE_KEY = (_Code.INVALID_ARGUMENT, "duplicate key given in txn request")
    INVALID_SORT_OPTION = (_Code.INVALID_ARGUMENT, "invalid sort option")
    REQUEST_TOO_LARGE = (_Code.INVALID_ARGUMENT, "request is too large")
    COMPACTED = (_Code.OUT_OF_RANGE, "mvcc: required revision has been compacted")
    FUTURE_REVISION = (_Code.OUT_OF_RANGE, "mvcc: required revision is a future revision")
    LEASE_NOT_FOUND = (_Code.NOT_FOUND, "requested lease not found")
    LEASE_EXISTS = (_Code.FAILED_PRECONDITION, "lease already exists")
    TTL_TOO_LARGE = (_Code.OUT_OF_RANGE, "too large lease TTL")
    NOT_CAPABLE = (_Code.FAILED_PRECONDITION, "not capable")
    STREAM_OPTIONS = (_Code.UNIMPLEMENTED, "range stream supports only ascending key order and no filters")
    INVALID_MEMBER_URLS = (_Code.INVALID_ARGUMENT, "given member URLs are invalid")
    MEMBER_URLS_EXIST = (_Code.FAILED_PRECONDITION, "Peer URLs already exists")
    MEMBER_RUNS = (
        _Code.FAILED_PRECONDITION,
        "a running member records its own address: restart it with the new --advertise-address or --raft-port",
    )
    NO_MEMBER = (_Code.NOT_FOUND, "member not found")
    NO_LEARNER = (_Code.FAILED_PRECONDITION, "can only promote a learner member")
    LEARNER_NOT_READY = (_Code.FAILED_PRECONDITION, "can only promote a learner member which is in sync with leader")
    TOO_FEW_STARTED = (_Code.FAILED_PRECONDITION, "re-configuration failed due to not enough started members")
    UNHEALTHY = (_Code.UNAVAILABLE, "unhealthy cluster")
    NOT_LEADER = (_Code.FAILED_PRECONDITION, "not leader")
    BAD_TRANSFEREE = (_Code.FAILED_PRECONDITION, "bad leader transferee")
    INVALID_VERSION_FORMAT = (_Code.INVALID_ARGUMENT, "wrong downgrade target version format")
    INVALID_VERSION = (_Code.INVALID_ARGUMENT, "invalid downgrade target version")
    NO_DOWNGRADE = (_Code.FAILED_PRECONDITION, "no inflight downgrade job")
    USER_NAME_EMPTY = (_Code.INVALID_ARGUMENT, "user name is empty")
    LOGIN_FAILED = (_Code.INVALID_ARGUMENT, "authentication failed, invalid user ID or password")
    ROLE_NAME_EMPTY = (_Code.INVALID_ARGUMENT, "role name is empty")
    NO_PERMISSION_GIVEN = (_Code.INVALID_ARGUMENT, "permission not given")
    INVALID_AUTH_CHANGE = (_Code.INVALID_ARGUMENT, "invalid auth management")
    NO_ROOT_USER = (_Code.FAILED_PRECONDITION, "root user does not exist")
    ROOT_LACKS_ROLE = (_Code.FAILED_PRECONDITION, "root user does not have root role")
    AUTH_DISABLED = (_Code.FAILED_PRECONDITION, "authentication is not enabled")
    USER_EXISTS = (_Code.FAILED_PRECONDITION, "user name already exists")
    NO_USER = (_Code.FAILED_PRECONDITION, "user name not found")
    ROLE_EXISTS = (_Code.FAILED_PRECONDITION, "role name already exists")
    NO_ROLE = (_Code.FAILED_PRECONDITION, "role name not found")
    ROLE_NOT_GRANTED = (_Code.FAILED_PRECONDITION, "role is not granted to the user")
    PERMISSION_NOT_GRANTED = (_Code.FAILED_PRECONDITION, "permission is not granted to the role")
    NO_LEADER = (_Code.UNAVAILABLE, "no leader")
    STOPPED = (_Code.UNAVAILABLE, "server stopped")

    # etcd has no such limits.
    TOO_COSTLY = (
        _Code.INVALID_ARGUMENT,
        f"a transaction may not start another range compare after {MAX_KEYS} keys, or compare or keep more than "
        f"{MAX_VALUES_BYTES} bytes of values: split it",
    )

    # Errors of the Lock and Election services have no code in etcd.
    LEASE_NOT_FOUND_BY_CLAIM = (_Code.UNKNOWN, "requested lease not found")
    SESSION_EXPIRED = (_Code.UNKNOWN, "mutex: session is expired", "")
    NOT_ELECTED = (_Code.UNKNOWN, "election: not leader", "")
    NOBODY_ELECTED = (_Code.UNKNOWN, "election: no leader", "")
    LEADER_MISSING = (_Code.UNKNOWN, '"leader" field must be provided', "")

    def __init__(self, code: grpc.StatusCode, text: str, beginning: str = BEGINNING) -> None:
        self.code = code
        self.text = beginning + text


class EtcdError(RequestError):
    """A request error with the status code and message of a `Reason`. It is reported as `not-applied`."""

    def __init__(self, reason: Reason) -> None:
        super().__init__(reason.text)
        self.reason = reason


REASONS: Final = {
    Refusal.NO_LEASE: Reason.LEASE_NOT_FOUND,
    Refusal.NO_KEY: Reason.KEY_NOT_FOUND,
    Refusal.NO_KEY_NOR_LEASE: Reason.KEY_NOT_FOUND,
    Refusal.COMPACTED: Reason.COMPACTED,
    Refusal.FUTURE: Reason.FUTURE_REVISION,
    Refusal.LEASE_EXISTS: Reason.LEASE_EXISTS,
    Refusal.TOO_COSTLY: Reason.TOO_COSTLY,
}
"""The `Reason` for the state machine's rejections of KV and lease requests."""

REASONS_OF_PUT: Final = {**REASONS, Refusal.NO_KEY_NOR_LEASE: Reason.LEASE_NOT_FOUND}
"""`REASONS` for a put outside a transaction, where etcd checks the lease first."""


_STATUSES: Final[Mapping[type[RequestError], tuple[grpc.StatusCode, str]]] = {
    InvalidRequest: (_Code.INVALID_ARGUMENT, "request is too large"),
    Overloaded: (_Code.RESOURCE_EXHAUSTED, "too many requests"),
    NoRoom: (_Code.RESOURCE_EXHAUSTED, "mvcc: database space exceeded"),
    OutcomeUnknown: (_Code.UNAVAILABLE, "request timed out"),
    Unauthenticated: (_Code.UNAUTHENTICATED, "invalid auth token"),
    PermissionDenied: (_Code.PERMISSION_DENIED, "permission denied"),
}

_NOT_APPLIED: Final = {
    # Kubernetes retries a write on "no leader". A stopping node reports that too, since another node may accept the
    # write.
    "no leader": "no leader",
    "the node is stopping": "no leader",
    "the node has failed": "no leader",
    "has not caught up": "no leader",
    "in time": "request timed out",
}
"""etcd's message for a `NotApplied`, keyed by a phrase in its text, which may come from another node.

An error without any of these phrases keeps its text.
"""


def raise_status(error: BaseException, metadata: Mapping[bytes, bytes]) -> None:
    """Raise `CallFailed` with etcd's status for a handler's error. Return if the error has no status.

    A call with a request id is assumed to come from Meteora's client. Except for an `EtcdError`, it gets the detailed
    messages of Meteora's API.
    """
    if isinstance(error, EtcdError) or (isinstance(error, RequestError) and REQUEST_ID_KEY.encode() not in metadata):
        raise aborted(*status_of(metadata, error), ((errors.OUTCOME_KEY, errors.outcome_of(error)),))
    errors.raise_status(error, metadata)


def refusal_code(path: str, metadata: Mapping[bytes, bytes]) -> grpc.StatusCode:
    """Return the status code for a call that is rejected under overload; see `raise_retryable_status`."""
    return (
        _Code.UNAVAILABLE if path in WATCH_RESUME_METHODS and _GO_CLIENT_KEY in metadata else _Code.RESOURCE_EXHAUSTED
    )


def raise_retryable_status(action: str, error: BaseException, metadata: Mapping[bytes, bytes]) -> None:
    """Raise the status for a `WATCH_RESUME_METHODS` call, so that etcd's Go client retries after a transient error.

    That client permanently closes its watches on etcd's own error messages, and on codes such as `RESOURCE_EXHAUSTED`.
    """
    if _GO_CLIENT_KEY in metadata and isinstance(error, NotApplied | OutcomeUnknown | Overloaded):
        is_asked_for = metadata.get(b"hasleader") == b"true" and status_of(metadata, error)[1] == Reason.NO_LEADER.text
        if not is_asked_for:
            outcome = (errors.OUTCOME_KEY, errors.outcome_of(error))
            raise aborted(_Code.UNAVAILABLE, f"can't {action} now: {error}", (outcome,))
    raise_status(error, metadata)


def status_of(metadata: Mapping[bytes, bytes], error: RequestError) -> tuple[grpc.StatusCode, str]:
    """Return etcd's status code and text for an error of a request."""
    if isinstance(error, EtcdError):
        return error.reason.code, error.reason.text
    if isinstance(error, Unauthenticated) and not metadata.keys() & {AUTHORIZATION_KEY.encode(), TOKEN_KEY.encode()}:
        return status_of(metadata, EtcdError(Reason.USER_NAME_EMPTY))
    if isinstance(error, TooCostly):
        return _Code.INVALID_ARGUMENT, BEGINNING + str(error)
    code, text = _STATUSES.get(type(error), (_Code.UNAVAILABLE, str(error)))
    if isinstance(error, NotApplied):
        text = next((of_etcd for phrase, of_etcd in _NOT_APPLIED.items() if phrase in text), text)
    return code, BEGINNING + text


def go_error_text(metadata: Mapping[bytes, bytes], error: RequestError) -> str:
    """Format etcd's status as a Go gRPC error string, for the `cancel_reason` of a watch."""
    code, text = status_of(metadata, error)
    return f"rpc error: code = {code.name.title().replace('_', '')} desc = {text}"
