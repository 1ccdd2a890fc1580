"""The policy of retries, on a clock and with chances that the tests set."""

from collections.abc import Callable

import pytest

from meteora.client.core.etcd_methods import RANGE
from meteora.client.core.login import NO_LOGIN
from meteora.client.core.methods import GET, NODE_STATUS, PUT, SERIALIZABLE_GET
from meteora.client.core.outcome import AttemptOutcome, Failure, not_connected, other_cluster_failure
from meteora.client.core.retry import (
    MAX_PAUSE_SECONDS,
    MIN_ATTEMPT_SECONDS,
    Attempt,
    Attempts,
    StreamAttempts,
    pause_seconds,
)
from meteora.client.core.routing import Routes
from meteora.client.errors import NotSupported
from meteora.errors import ChangeRefused, InvalidRequest, NotApplied, OutcomeUnknown, Overloaded, RequestError
from meteora.features import LEVEL_OF_REVISIONS
from meteora.pb import common_pb2, kv_pb2
from meteora.pb.etcd import rpc_pb2
from tests.unit.client.remote import node_status

SEEDS = ("a:1", "b:1", "c:1")
MEMBERS = {1: "a:1", 2: "b:1", 3: "c:1"}

UNSERVED = Failure(AttemptOutcome.UNSERVED, "refused")
NOT_APPLIED = Failure(AttemptOutcome.NOT_APPLIED, "no leader")
OVERLOADED = Failure(AttemptOutcome.OVERLOADED, "full")
UNTRUSTED = Failure(AttemptOutcome.UNKNOWN, "its certificate has expired", is_permanent=True)
UNKNOWN = Failure(AttemptOutcome.UNKNOWN, "lost")
SILENT = Failure(AttemptOutcome.UNKNOWN, "no answer in time")
INVALID = Failure(AttemptOutcome.REFUSED, "too long", InvalidRequest)


def routes(*seeds: str, answering: bool = True) -> Routes:
    made = Routes(seeds or SEEDS)
    made.use(node_status(1, 1, {}).cluster_id)
    if answering:
        for seed in reversed(seeds or SEEDS):
            made.learn(seed, {}, 0)
    return made


def put(known: Routes, timeout_seconds: float = 5.0) -> Attempts:
    return Attempts(PUT, known, timeout_seconds, 0.0, lambda: 1.0)


def get(known: Routes, timeout_seconds: float = 5.0) -> Attempts:
    return Attempts(GET, known, timeout_seconds, 0.0, lambda: 1.0)


def serializable_get(known: Routes) -> Attempts:
    return Attempts(SERIALIZABLE_GET, known, 5.0, 0.0, lambda: 1.0)


def status(known: Routes) -> Attempts:
    return Attempts(NODE_STATUS, known, 5.0, 0.0, lambda: 1.0)


def fail(operation: Attempts, failure: Failure, now_seconds: float = 0.0) -> Attempt:
    """Makes the next attempt fail."""
    attempt = operation.next_attempt(now_seconds)
    (operation.probed if attempt.is_probe else operation.failed)(attempt, failure, now_seconds)
    return attempt


def final_error(operation: Attempts) -> RequestError:
    with pytest.raises(RequestError) as caught:
        operation.next_attempt(1_000.0)
    return caught.value


# Whom to ask, and when.


def test_node_of_another_cluster_is_probed_at_once() -> None:
    operation = put(routes())
    fail(operation, other_cluster_failure(8))
    probe = fail(operation, other_cluster_failure(8))
    assert (probe.endpoint, probe.is_probe, operation.next_attempt(0.0).endpoint) == ("a:1", True, "b:1")


def test_balancer_over_two_clusters_causes_no_spinning() -> None:
    operation, pauses = put(routes("a:1")), 0.0
    for _ in range(2):
        fail(operation, other_cluster_failure(8))
        probe = operation.next_attempt(0.0)
        operation.probed(probe, node_status(1, 1, {1: "a:1"}), 0.0)
        pauses += probe.pause_seconds
    assert pauses > 0


@pytest.mark.parametrize("count", [1, 3, 5])
def test_members_behind_a_firewall_leave_time_for_the_balancer(count: int) -> None:
    known = routes("balancer:1")
    known.learn("balancer:1", {number: f"member{number}:1" for number in range(1, count + 1)}, 0)
    operation, now_seconds = put(known), 0.0
    assert fail(operation, UNKNOWN).endpoint == "balancer:1"
    for _ in range(count):
        now_seconds += fail(operation, UNSERVED, now_seconds).timeout_seconds
    assert operation.next_attempt(now_seconds).endpoint == "balancer:1"


def test_a_named_member_beside_the_balancer_takes_none_of_that_time() -> None:
    known = routes("balancer:1", "member1:1")
    known.learn("balancer:1", {number: f"member{number}:1" for number in (1, 2, 3)}, 0)
    operation, now_seconds = put(known), 0.0
    assert {fail(operation, UNSERVED).endpoint for _ in range(2)} == set(known.seeds)
    for _ in range(2):
        now_seconds += fail(operation, UNSERVED, now_seconds).timeout_seconds
    assert operation.next_attempt(now_seconds).endpoint in known.seeds


def test_certificates_that_fit_nowhere_end_an_operation_at_once() -> None:
    operation = get(routes())
    for _ in SEEDS:
        fail(operation, UNTRUSTED)
    with pytest.raises(NotApplied, match=r"no node can serve the get .*its certificate has expired") as caught:
        operation.next_attempt(0.0)
    assert "majority" not in str(caught.value)


def test_operation_without_any_answer_speaks_of_no_mistake() -> None:
    operation = get(routes())
    operation.next_attempt(0.0)
    assert "no node served the get" in str(final_error(operation))


def test_one_endpoint_without_such_a_certificate_is_asked_again() -> None:
    operation = get(routes())
    for failure in (UNTRUSTED, UNSERVED, UNTRUSTED):
        fail(operation, failure)
    assert [fail(operation, UNTRUSTED).endpoint for _ in range(2)] == ["a:1", "b:1"]


def test_each_endpoint_is_asked_once_a_round() -> None:
    operation = get(routes())
    assert [fail(operation, UNSERVED).endpoint for _ in range(6)] == ["a:1", "b:1", "c:1"] * 2


def test_there_is_a_pause_between_rounds_and_none_within() -> None:
    operation = get(routes())
    pauses = [fail(operation, UNSERVED).pause_seconds for _ in range(6)]
    assert [pause > 0 for pause in pauses] == [False, False, False, True, False, False]


def test_there_is_a_pause_after_an_overloaded_node() -> None:
    operation = put(routes())
    fail(operation, OVERLOADED)
    assert operation.next_attempt(0.0).pause_seconds > 0


@pytest.mark.parametrize("chance", [0.0, 0.5, 1.0])
def test_pauses_double_up_to_a_limit_and_spread_over_their_upper_half(chance: float) -> None:
    pauses = [pause_seconds(earlier, chance) for earlier in range(100)]
    assert pauses == sorted(pauses)
    assert pauses[1] == 2 * pauses[0]
    assert pauses[-1] == MAX_PAUSE_SECONDS * (0.5 + chance / 2)


def test_an_attempt_gets_an_equal_share_of_what_is_left() -> None:
    operation = get(routes(), timeout_seconds=6.0)
    shares = [fail(operation, UNKNOWN, now_seconds).timeout_seconds for now_seconds in (0.0, 2.0, 4.0)]
    assert shares == [2.0, 2.0, 2.0]


def test_what_a_fast_failure_leaves_goes_to_the_others() -> None:
    operation = get(routes(), timeout_seconds=6.0)
    fail(operation, UNSERVED)
    assert operation.next_attempt(0.0).timeout_seconds == 3.0


def test_a_lone_endpoint_gets_all_the_time() -> None:
    assert get(routes("a:1")).next_attempt(0.0).timeout_seconds == 5.0


def test_no_share_is_too_short_to_be_answered_in() -> None:
    assert get(routes(), timeout_seconds=0.15).next_attempt(0.0).timeout_seconds == MIN_ATTEMPT_SECONDS


def test_no_attempt_goes_beyond_the_deadline() -> None:
    operation = get(routes(), timeout_seconds=1.0)
    fail(operation, UNKNOWN)
    attempt = operation.next_attempt(0.8)
    assert attempt.pause_seconds + attempt.timeout_seconds < 0.2 + 1e-9


def test_a_pause_counts_against_the_deadline() -> None:
    operation = get(routes("a:1"), timeout_seconds=1.0)
    fail(operation, UNSERVED)
    attempt = operation.next_attempt(0.5)
    assert attempt.pause_seconds + attempt.timeout_seconds == pytest.approx(0.5)


def test_no_attempt_begins_that_could_not_be_answered_in_time() -> None:
    operation = get(routes(), timeout_seconds=1.0)
    fail(operation, UNSERVED)
    with pytest.raises(NotApplied):
        operation.next_attempt(1.0 - MIN_ATTEMPT_SECONDS / 2)


def test_the_first_attempt_is_made_however_short_the_time() -> None:
    assert get(routes(), timeout_seconds=0.001).next_attempt(0.0).timeout_seconds == 0.001


# Learning from replies


def test_a_node_that_does_not_lead_sends_to_the_leader_at_once() -> None:
    operation = get(routes())
    attempt = operation.next_attempt(0.0)
    reply = kv_pb2.GetReply(state=common_pb2.WRONG_LEADER, leader_id=3)
    for node_id, kv_address in MEMBERS.items():
        reply.address_map[node_id].kv_address = kv_address
    assert not operation.is_answered(attempt, reply, 0.0)
    assert operation.next_attempt(0.0)[:2] == ("c:1", 0.0)


def test_nodes_that_send_to_one_another_end_in_a_pause() -> None:
    operation = get(routes("a:1", "b:1"))
    for leader_id in (2, 1):
        reply = kv_pb2.GetReply(state=common_pb2.WRONG_LEADER, leader_id=leader_id)
        reply.address_map[1].kv_address = "a:1"
        reply.address_map[2].kv_address = "b:1"
        assert not operation.is_answered(operation.next_attempt(0.0), reply, 0.0)
    assert operation.next_attempt(0.0).pause_seconds > 0


@pytest.mark.parametrize("state", [common_pb2.OK, common_pb2.NOT_FOUND])
def test_a_served_request_is_answered(state: common_pb2.State) -> None:
    operation = get(routes())
    assert operation.is_answered(operation.next_attempt(0.0), kv_pb2.GetReply(state=state), 0.0)


@pytest.mark.parametrize("failure", [UNSERVED, UNKNOWN])
def test_an_endpoint_that_did_not_answer_is_asked_last_by_later_requests(failure: Failure) -> None:
    known = routes()
    fail(get(known), failure)
    assert known.order(0.0) == ["b:1", "c:1", "a:1"]


@pytest.mark.parametrize("failure", [NOT_APPLIED, OVERLOADED])
def test_an_endpoint_that_answered_with_an_error_keeps_its_place(failure: Failure) -> None:
    known = routes()
    fail(get(known), failure)
    assert known.order(0.0) == ["a:1", "b:1", "c:1"]


# Probes.


def test_a_write_is_not_sent_to_an_endpoint_that_is_not_known_to_answer() -> None:
    assert put(routes(answering=False)).next_attempt(0.0).is_probe


def test_a_read_is_sent_without_a_probe() -> None:
    assert not get(routes(answering=False)).next_attempt(0.0).is_probe


def test_a_write_follows_a_probe_that_was_answered() -> None:
    operation = put(routes(answering=False))
    operation.probed(operation.next_attempt(0.0), node_status(1, 0, MEMBERS), 0.0)
    attempt = operation.next_attempt(0.0)
    assert (attempt.endpoint, attempt.is_probe, attempt.is_retry) == ("a:1", False, False)


def test_a_probe_already_finds_the_leader() -> None:
    operation = put(routes(answering=False))
    operation.probed(operation.next_attempt(0.0), node_status(1, 3, MEMBERS), 0.0)
    attempt = operation.next_attempt(0.0)
    assert (attempt.endpoint, attempt.is_probe) == ("c:1", True)


def test_a_probe_that_fails_leaves_nothing_in_doubt() -> None:
    operation = put(routes("a:1", answering=False))
    operation.probed(operation.next_attempt(0.0), UNKNOWN, 0.0)
    assert not operation.next_attempt(0.0).is_retry
    assert isinstance(final_error(operation), NotApplied)


def test_a_probe_that_fails_sends_the_write_elsewhere() -> None:
    operation = put(routes(answering=False))
    operation.probed(operation.next_attempt(0.0), UNKNOWN, 0.0)
    assert operation.next_attempt(0.0).endpoint == "b:1"


def test_slow_probes_end_at_the_deadline() -> None:
    operation = put(routes(answering=False), timeout_seconds=1.0)
    operation.probed(operation.next_attempt(0.0), node_status(1, 0, MEMBERS), 0.99)
    with pytest.raises(NotApplied):
        operation.next_attempt(0.99)


# Final outcomes


@pytest.mark.parametrize(
    ("failures", "error"),
    [
        ([UNSERVED], NotApplied),
        ([NOT_APPLIED], NotApplied),
        ([OVERLOADED], Overloaded),
        ([NOT_APPLIED, OVERLOADED], Overloaded),
        ([OVERLOADED, NOT_APPLIED], NotApplied),
        ([OVERLOADED, UNSERVED], Overloaded),
        ([UNKNOWN], OutcomeUnknown),
        ([UNKNOWN, NOT_APPLIED], OutcomeUnknown),
        ([UNKNOWN, OVERLOADED], OutcomeUnknown),
        ([UNKNOWN, UNSERVED, NOT_APPLIED], OutcomeUnknown),
        ([NOT_APPLIED, UNKNOWN], OutcomeUnknown),
    ],
)
def test_a_write_that_was_once_in_doubt_stays_in_doubt(failures: list[Failure], error: type[RequestError]) -> None:
    operation = put(routes())
    for failure in failures:
        fail(operation, failure)
    assert type(final_error(operation)) is error


@pytest.mark.parametrize("failure", [UNSERVED, NOT_APPLIED, UNKNOWN])
def test_a_read_is_never_in_doubt(failure: Failure) -> None:
    operation = get(routes())
    fail(operation, failure)
    assert type(final_error(operation)) is NotApplied


@pytest.mark.parametrize(
    ("failure", "is_retry"), [(UNSERVED, False), (NOT_APPLIED, False), (OVERLOADED, False), (UNKNOWN, True)]
)
def test_a_write_says_that_it_is_a_retry_if_it_may_have_been_applied(failure: Failure, is_retry: bool) -> None:
    operation = put(routes())
    fail(operation, failure)
    assert operation.next_attempt(0.0).is_retry is is_retry


@pytest.mark.parametrize(
    "refusal",
    [INVALID, Failure(AttemptOutcome.REFUSED, "no", ChangeRefused)],
    ids=lambda refusal: refusal.error.__name__,
)
def test_a_refusal_is_final(refusal: Failure) -> None:
    operation = put(routes())
    with pytest.raises(refusal.error, match=refusal.reason):
        operation.failed(operation.next_attempt(0.0), refusal, 0.0)


def test_a_refusal_does_not_end_the_doubt_that_an_earlier_attempt_left() -> None:
    operation = put(routes())
    fail(operation, UNKNOWN)
    with pytest.raises(OutcomeUnknown, match="too long"):
        operation.failed(operation.next_attempt(0.0), INVALID, 0.0)


MAJORITY = "check that a majority of the nodes runs and can be reached, then try again"


@pytest.mark.parametrize(
    ("start", "failure", "advice"),
    [
        (put, NOT_APPLIED, f"Nothing was done; {MAJORITY}"),
        (put, OVERLOADED, "Nothing was done; try again later"),
        (get, NOT_APPLIED, MAJORITY.capitalize()),
        (status, Failure(AttemptOutcome.NOT_APPLIED, f"{NO_LOGIN}no leader"), MAJORITY.capitalize()),
        (get, OVERLOADED, "Try again later"),
        (get, UNSERVED, "Check that a node is running there and can be reached, then try again"),
        (serializable_get, UNSERVED, "Check that a node is running there and can be reached, then try again"),
        (status, UNSERVED, "Check that a node is running there and can be reached, then try again"),
    ],
)
def test_the_final_error_ends_with_what_to_do(
    start: Callable[[Routes], Attempts], failure: Failure, advice: str
) -> None:
    operation = start(routes())
    fail(operation, failure)
    assert str(final_error(operation)).endswith(f"). {advice}")


@pytest.mark.parametrize("answering", [True, False], ids=["request", "probe"])
@pytest.mark.parametrize(
    ("failures", "reason"),
    [
        ([NOT_APPLIED, SILENT], "no leader, then no answer in time"),
        ([NOT_APPLIED, SILENT, SILENT], "no leader, then no answer in time"),
        ([NOT_APPLIED, not_connected("no answer")], "no leader, then can't connect: no answer"),
        ([NOT_APPLIED, SILENT, UNSERVED], "refused"),
        ([SILENT, SILENT], "no answer in time"),
    ],
)
def test_silence_does_not_hide_an_earlier_reason(failures: list[Failure], reason: str, answering: bool) -> None:
    operation = put(routes("a:1", answering=answering))
    for failure in failures:
        fail(operation, failure)
    assert f"(a:1: {reason})" in str(final_error(operation))


def test_a_good_status_ends_an_earlier_reason() -> None:
    operation = put(routes("a:1"))
    fail(operation, UNSERVED)
    operation.probed(operation.next_attempt(0.0), node_status(1, 1, {1: "a:1"}), 0.0)
    fail(operation, SILENT)
    assert "(a:1: no answer in time)" in str(final_error(operation))


def test_the_final_error_names_every_endpoint_with_its_last_reason() -> None:
    operation = get(routes("a:1", "b:1"))
    for failure in (UNSERVED, UNSERVED, NOT_APPLIED):
        fail(operation, failure)
    message = str(final_error(operation))
    assert "within 5 s (a:1: no leader; b:1: refused)" in message


# Requests that need revisions.


def read_entry(known: Routes) -> Attempts:
    return Attempts(RANGE, known, 5.0, 0.0, lambda: 1.0)


def probe(operation: Attempts, level: int, supported_level: int) -> None:
    """Have the next endpoint say which feature level the cluster has, and which the node supports."""
    status = node_status(1, 1, MEMBERS)
    status.level, status.supported_level = level, supported_level
    operation.probed(operation.next_attempt(0.0), status, 0.0)


def test_node_is_asked_once_whether_the_cluster_has_revisions() -> None:
    known = routes()
    operation = read_entry(known)
    probe(operation, 2, 2)
    assert [each.next_attempt(0.0).is_probe for each in (operation, read_entry(known))] == [False, False]


def test_node_without_revisions_ends_a_request_that_needs_them() -> None:
    with pytest.raises(NotSupported, match="the read needs revisions"):
        probe(read_entry(routes()), 1, 1)


def test_request_waits_for_revisions_that_are_about_to_begin() -> None:
    operation = read_entry(routes())
    probe(operation, 1, 2)
    assert operation.next_attempt(0.0).is_probe
    assert "the cluster does not support revisions yet" in str(final_error(operation))


def ask(attempts: StreamAttempts, failure: Failure, asked: list[str]) -> None:
    """Ask whom is to be asked, all of whom fail."""
    for endpoint in attempts:
        asked.append(endpoint)
        attempts.failed(endpoint, failure)


def test_one_after_the_other_is_asked_and_then_all_are_named() -> None:
    attempts = StreamAttempts("backup", ["a:1", "b:1"])
    asked: list[str] = []
    with pytest.raises(NotApplied, match=r"no node served the backup \(a:1: gone; b:1: gone\)"):
        ask(attempts, Failure(AttemptOutcome.UNSERVED, "gone"), asked)
    assert asked == ["a:1", "b:1"]


def test_what_has_begun_is_not_gone_on_with_elsewhere() -> None:
    attempts = StreamAttempts("backup", ["a:1", "b:1"])
    attempts.has_begun = True
    with pytest.raises(NotApplied, match=r"ended before it was complete \(a:1: gone\)"):
        attempts.failed("a:1", Failure(AttemptOutcome.UNKNOWN, "gone"))


def test_what_nobody_will_do_is_asked_of_nobody_else() -> None:
    with pytest.raises(InvalidRequest, match="the export was rejected: too long"):
        StreamAttempts("export", ["a:1"]).failed("a:1", Failure(AttemptOutcome.REFUSED, "too long", InvalidRequest))


def test_a_node_that_is_busy_is_called_that() -> None:
    attempts = StreamAttempts("backup", ["a:1"])
    with pytest.raises(Overloaded, match="another backup"):
        ask(attempts, Failure(AttemptOutcome.OVERLOADED, "another backup is under way"), [])


@pytest.mark.parametrize(("now_seconds", "seconds"), [(0.0, 1.0), (3.5, 1.0), (4.5, 0.25)])
def test_survey_is_shortened_only_by_the_deadline(now_seconds: float, seconds: float) -> None:
    attempts = Attempts(GET, Routes(SEEDS), 5.0, 0.0, lambda: 1.0)
    assert attempts.survey_seconds(now_seconds + 0.25, now_seconds) == seconds


def test_a_member_without_a_leader_delays_only_one_request() -> None:
    known = routes()
    known.level = LEVEL_OF_REVISIONS
    operation = Attempts(RANGE, known, 5.0, 0.0, lambda: 1.0)
    assert fail(operation, NOT_APPLIED).endpoint == SEEDS[0]
    assert operation.is_answered(operation.next_attempt(0.0), rpc_pb2.RangeResponse(), 0.0)
    assert put(known).next_attempt(0.0).endpoint == SEEDS[1]


def test_requests_in_an_election_do_not_put_the_lost_leader_first_again() -> None:
    known = routes()
    known.level = LEVEL_OF_REVISIONS
    lost = fail(get(known), SILENT).endpoint
    first, second = (Attempts(RANGE, known, 5.0, 0.0, lambda: 1.0) for _ in range(2))
    fail(first, NOT_APPLIED)
    for failure in (NOT_APPLIED, NOT_APPLIED, SILENT):
        fail(second, failure)
    for operation, attempt in [(each, each.next_attempt(0.0)) for each in (first, second)]:
        assert operation.is_answered(attempt, rpc_pb2.RangeResponse(), 0.0)
    assert known.order(0.0)[0] != lost


def test_members_share_all_the_time_when_the_only_named_one_is_lost() -> None:
    known = routes(SEEDS[0])
    known.learn(SEEDS[0], dict(enumerate(SEEDS, 1)), 1)
    operation = Attempts(GET, known, 5.0, 0.0, lambda: 1.0)
    fail(operation, UNSERVED)
    assert operation.next_attempt(0.0).timeout_seconds == 2.5


def test_a_silent_leader_leaves_time_for_the_members_that_elect_another() -> None:
    known = routes()
    silent = fail(get(known), SILENT).endpoint
    operation = get(known)
    for _ in SEEDS[1:]:
        fail(operation, NOT_APPLIED)
    attempt = operation.next_attempt(0.0)
    assert attempt.endpoint == silent
    operation.probed(attempt, SILENT, attempt.timeout_seconds)
    assert operation.next_attempt(attempt.timeout_seconds).endpoint != silent


def test_a_replica_without_a_leader_delays_only_one_read() -> None:
    known = Routes(SEEDS, ("replica:1",))
    known.use(node_status(1, 1, {}).cluster_id)
    assert fail(get(known), NOT_APPLIED).endpoint == "replica:1"
    assert get(known).next_attempt(0.0).endpoint == SEEDS[0]
