import pytest

from meteora.client.core.outcome import (
    AttemptOutcome,
    Failure,
    failure_of,
    failure_of_result,
    failure_of_state,
    failure_of_status,
)
from meteora.client.errors import HistoryGone, LeaseLost
from meteora.errors import (
    NO_ROOM,
    ChangeRefused,
    InvalidRequest,
    NoRoom,
    PermissionDenied,
    RequestError,
    Unauthenticated,
)
from meteora.pb import common_pb2, kv_pb2
from meteora.rpc.wire.status import CallFailed, StatusCode


@pytest.mark.parametrize(
    ("code", "outcome", "expected"),
    [
        (StatusCode.UNAVAILABLE, "not-applied", AttemptOutcome.NOT_APPLIED),
        (StatusCode.UNAVAILABLE, "unknown", AttemptOutcome.UNKNOWN),
        (StatusCode.UNAVAILABLE, None, AttemptOutcome.UNKNOWN),
        (StatusCode.UNAVAILABLE, "something new", AttemptOutcome.UNKNOWN),
        (StatusCode.DEADLINE_EXCEEDED, "not-applied", AttemptOutcome.NOT_APPLIED),
        (StatusCode.DEADLINE_EXCEEDED, "unknown", AttemptOutcome.UNKNOWN),
        (StatusCode.DEADLINE_EXCEEDED, None, AttemptOutcome.UNKNOWN),
        (StatusCode.CANCELLED, None, AttemptOutcome.UNKNOWN),
        (StatusCode.UNKNOWN, None, AttemptOutcome.UNKNOWN),
        (StatusCode.INTERNAL, None, AttemptOutcome.UNKNOWN),
        (StatusCode.ABORTED, None, AttemptOutcome.UNKNOWN),
        (StatusCode.DATA_LOSS, None, AttemptOutcome.UNKNOWN),
        (StatusCode.RESOURCE_EXHAUSTED, "not-applied", AttemptOutcome.OVERLOADED),
        (StatusCode.RESOURCE_EXHAUSTED, None, AttemptOutcome.UNKNOWN),
        (StatusCode.RESOURCE_EXHAUSTED, "unknown", AttemptOutcome.UNKNOWN),
        (StatusCode.UNIMPLEMENTED, None, AttemptOutcome.UNSERVED),
        (StatusCode.UNAUTHENTICATED, None, AttemptOutcome.UNSERVED),
        (StatusCode.PERMISSION_DENIED, None, AttemptOutcome.UNSERVED),
        (StatusCode.INVALID_ARGUMENT, "not-applied", AttemptOutcome.REFUSED),
        (StatusCode.INVALID_ARGUMENT, None, AttemptOutcome.REFUSED),
        (StatusCode.FAILED_PRECONDITION, None, AttemptOutcome.REFUSED),
    ],
)
def test_only_what_is_certain_counts_as_not_applied(
    code: StatusCode, outcome: str | None, expected: AttemptOutcome
) -> None:
    assert failure_of_status(code, "", outcome).outcome is expected


@pytest.mark.parametrize(
    ("code", "error"), [(StatusCode.INVALID_ARGUMENT, InvalidRequest), (StatusCode.FAILED_PRECONDITION, ChangeRefused)]
)
def test_a_refusal_names_its_error(code: StatusCode, error: type[RequestError]) -> None:
    assert failure_of_status(code, "", None).error is error


@pytest.mark.parametrize(
    ("code", "text", "error"),
    [
        (StatusCode.INVALID_ARGUMENT, "user name is empty", Unauthenticated),
        (StatusCode.UNAUTHENTICATED, "invalid auth token", Unauthenticated),
        (StatusCode.PERMISSION_DENIED, "permission denied", PermissionDenied),
        (StatusCode.NOT_FOUND, "requested lease not found", LeaseLost),
        (StatusCode.OUT_OF_RANGE, "mvcc: required revision is a future revision", InvalidRequest),
        (StatusCode.RESOURCE_EXHAUSTED, "mvcc: database space exceeded", NoRoom),
    ],
)
def test_refusal_by_etcds_api_names_its_error(code: StatusCode, text: str, error: type[RequestError]) -> None:
    assert failure_of_status(code, f"etcdserver: {text}", "not-applied") == Failure(AttemptOutcome.REFUSED, text, error)


@pytest.mark.parametrize("who", ["", "SERVER: "])
def test_a_message_that_is_too_long_was_certainly_not_applied(who: str) -> None:
    failure = failure_of_status(
        StatusCode.RESOURCE_EXHAUSTED, f"{who}Received message larger than max (20 vs. 10)", None
    )
    assert (failure.outcome, failure.error) == (AttemptOutcome.REFUSED, InvalidRequest)


@pytest.mark.parametrize(
    ("code", "details", "outcome", "reason"),
    [
        (StatusCode.UNAVAILABLE, "no leader", "not-applied", "no leader"),
        (StatusCode.UNAVAILABLE, "Socket closed", None, "unavailable: Socket closed"),
        (StatusCode.INTERNAL, "", None, "internal"),
        (
            StatusCode.UNIMPLEMENTED,
            "Method not found!",
            None,
            "does not serve this method: expected the KV address of a node",
        ),
        (
            StatusCode.RESOURCE_EXHAUSTED,
            "Received message larger than max (20 vs. 10)",
            None,
            "it is larger than the node's limit: Received message larger than max (20 vs. 10)",
        ),
        (StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded", None, "no answer in time"),
        (StatusCode.DEADLINE_EXCEEDED, "Stream removed (Deadline Exceeded)", None, "no answer in time"),
    ],
)
def test_the_reason_is_what_the_node_said_or_plain_words(
    code: StatusCode, details: str, outcome: str | None, reason: str
) -> None:
    assert failure_of_status(code, details, outcome).reason == reason


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        (common_pb2.OK, None),
        (common_pb2.NOT_FOUND, None),
        (common_pb2.WRONG_LEADER, AttemptOutcome.NOT_APPLIED),
        (common_pb2.IO_ERROR, AttemptOutcome.UNKNOWN),
        (common_pb2.UNKNOWN, AttemptOutcome.UNKNOWN),
        (99, AttemptOutcome.UNKNOWN),
    ],
)
def test_the_state_of_a_reply_says_whether_it_was_served(
    state: common_pb2.State, expected: AttemptOutcome | None
) -> None:
    failure = failure_of_state(state)
    assert (failure and failure.outcome) == expected


def test_the_outcome_is_what_the_node_said() -> None:
    assert (
        failure_of(CallFailed(StatusCode.UNAVAILABLE, "no leader", [("meteora-outcome", "not-applied")])).outcome
        is AttemptOutcome.NOT_APPLIED
    )


def test_a_request_that_the_node_can_not_have_seen_was_not_applied() -> None:
    assert failure_of(CallFailed(StatusCode.UNAVAILABLE, "gone", is_sent=False)).outcome is AttemptOutcome.NOT_APPLIED


def test_a_put_for_which_there_is_no_room_is_refused_and_not_tried_again() -> None:
    failure = failure_of_status(StatusCode.RESOURCE_EXHAUSTED, f"{NO_ROOM}: node 1 is full", "not-applied")
    assert failure == Failure(AttemptOutcome.REFUSED, f"{NO_ROOM}: node 1 is full", NoRoom)


def test_code_of_a_cut_stream_leaves_the_outcome_unknown() -> None:
    assert failure_of(CallFailed(StatusCode.PERMISSION_DENIED, "reset", is_cut=True)).outcome is AttemptOutcome.UNKNOWN


@pytest.mark.parametrize(
    ("failure", "outcome"),
    [
        (kv_pb2.Failure(code=8, outcome="not-applied"), AttemptOutcome.OVERLOADED),
        (kv_pb2.Failure(code=14, outcome="not-applied"), AttemptOutcome.NOT_APPLIED),
        (kv_pb2.Failure(code=4, outcome="unknown"), AttemptOutcome.UNKNOWN),
        (kv_pb2.Failure(code=99), AttemptOutcome.UNKNOWN),
        (None, AttemptOutcome.UNKNOWN),
    ],
)
def test_failure_in_a_batch_means_what_a_status_would(failure: kv_pb2.Failure | None, outcome: AttemptOutcome) -> None:
    assert failure_of_result(kv_pb2.Result(failure=failure)).outcome is outcome


@pytest.mark.parametrize(("outcome", "has_advice"), [("not-applied", True), (None, False)])
def test_compacted_revision_has_advice_only_from_meteora(outcome: str | None, has_advice: bool) -> None:
    failure = failure_of_status(
        StatusCode.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted", outcome
    )
    assert (failure.error, "--history" in failure.reason) == (HistoryGone, has_advice)
