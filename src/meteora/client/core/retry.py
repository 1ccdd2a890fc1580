"""The retry policy: whether, where and when to retry a request, and which error to raise in the end.

Time and randomness are passed in; this module does no I/O. Rules for unary requests:

- All attempts share one deadline. The remaining time is normally split equally among the endpoints not yet tried in
  this round, so a hung node leaves time to try another.
- A slow transfer extends its attempt up to that deadline, because another node would have to restart the transfer.
  Lease renewals are not extended.
- After a load balancer has failed, attempts at unresponsive members reserve time for the next round, because a firewall
  may block all members.
- An attempt at a previously failed endpoint reserves time for the nodes that responded: they may soon elect a leader.
- Each endpoint is normally tried once per round. Between rounds, and after an overload error, the client backs off
  exponentially, with jitter so that clients that failed together don't retry together.
- A write goes only to an endpoint that has responded before; the client first probes any other endpoint with a status
  request. So a node that was never reached can't cause an unknown outcome, and the first write can go to the leader.
- Requests that require revisions also probe first, because the status shows whether the cluster supports them.
- Other reads that carry the cluster id probe until a cluster is selected, and at a previously failed endpoint, to
  verify the cluster id.
- The first time a node of another cluster rejects a request, the client probes that node immediately. It may belong to
  the restored cluster, and the other endpoints could use up the timeout.
- Once a write's outcome is unknown, it stays unknown until an attempt succeeds.
- A write that may have been applied is retried only if all its attempts go to Meteora, which deduplicates by request
  id, or if it is idempotent. If the conditions of a transaction without an id then fail, its first attempt may be the
  cause.
- A certificate mismatch is a permanent failure. If all endpoints fail permanently, the request fails immediately.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple, cast

from meteora.client.core.cluster_choice import STATUS_SECONDS
from meteora.client.core.etcd import METEORA, etcd_id_of, needs_meteora
from meteora.client.core.etcd_methods import LEASE_KEEP_ALIVE, Answer, AnswerT, EtcdResponse, PlainReply
from meteora.client.core.login import NO_LOGIN
from meteora.client.core.methods import MemberReply, Method, RequestT
from meteora.client.core.outcome import (
    AT_LEARNER,
    UNVERIFIED,
    AttemptOutcome,
    Failure,
    failure_of_node,
    failure_of_state,
    other_cluster_failure,
)
from meteora.client.core.request_ids import RequestIdHandle
from meteora.client.core.routing import Routes
from meteora.client.errors import NoRoomInWrite, NotSupported, TooSlow
from meteora.errors import NoRoom, NotApplied, OutcomeUnknown, Overloaded, RequestError
from meteora.features import LEVEL_OF_REVISIONS, since
from meteora.pb import kv_pb2, raft_pb2
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.client.call import STILL_ARRIVING

MIN_ATTEMPT_SECONDS: Final = 0.1
"""Minimum timeout in seconds for a planned attempt, unless the request has less time left. A retry also requires this
much remaining time. A busy node needs a chance to respond, because a write that times out has an unknown outcome.
"""

FIRST_PAUSE_SECONDS: Final = 0.05
MAX_PAUSE_SECONDS: Final = 0.5
"""Maximum backoff in seconds: half the default election timeout, so that clients find a new leader quickly."""

TRANSIENT: Final = (NotApplied, Overloaded, OutcomeUnknown)
"""Final errors after which a new request may succeed."""

RETRY_SECONDS: Final = 0.1
"""Seconds to wait after a `TRANSIENT` error, for work that retries throughout an outage."""

TURN_SECONDS: Final = 2.0
"""Maximum seconds to wait for the same client's concurrent key update, shared lease grant or semaphore acquisition. The
limit lets callers fail together in an outage, instead of one after another.
"""

MAJORITY_RUNS: Final = "a majority of the nodes runs"
"""The phrase that an error tells the user to check when nodes respond but can't serve the request."""


class Attempt(NamedTuple):
    """A planned attempt: back off, then send to the endpoint and wait for the response."""

    endpoint: str
    pause_seconds: float
    timeout_seconds: float
    is_probe: bool
    """Whether to send a status request instead of the actual request."""
    is_retry: bool
    """Whether an earlier attempt of this write may have been applied. Sent as `retry` in the request id."""
    etcd_id: int = METEORA
    """The expected server: `METEORA`, `ANY_ETCD`, or an etcd cluster id."""
    spare_seconds: float = 0.0
    """Seconds by which a slow transfer may extend the timeout."""

    def after_extension(self, used_seconds: float) -> "Attempt":
        """Return a copy with a new timeout, taken from `spare_seconds` after subtracting `used_seconds`."""
        left_seconds = max(self.spare_seconds - used_seconds, MIN_ATTEMPT_SECONDS)
        timeout_seconds = min(self.timeout_seconds, left_seconds)
        return self._replace(timeout_seconds=timeout_seconds, spare_seconds=left_seconds - timeout_seconds)


class FirstAttempt(NamedTuple):
    """A first attempt that the fast path in `batching` did not complete."""

    began_at: float
    endpoint: str = ""
    failure: Failure | None = None
    """The failure; None if the attempt had no effect and does not count as failed."""
    name: RequestIdHandle | None = None
    """The write's request id, if the attempt allocated one."""


def first_attempt(
    routes: Routes, is_read: bool, timeout_seconds: float, now_seconds: float
) -> tuple[str | None, float]:
    """Return the endpoint and timeout for a fast-path attempt.

    The endpoint is None for etcd, or if the leader or preferred endpoint is not known to be responsive.
    """
    if routes.etcd_id:
        return None, timeout_seconds
    endpoint = routes.answering_reader(now_seconds) if is_read and routes.preferred else routes.answering_leader
    return endpoint, _share_seconds(timeout_seconds, len(routes.endpoints))


def _share_seconds(left_seconds: float, endpoints: int) -> float:
    share_seconds = left_seconds / endpoints
    return share_seconds if share_seconds >= MIN_ATTEMPT_SECONDS else min(MIN_ATTEMPT_SECONDS, left_seconds)


def is_too_late(left_seconds: float, timeout_seconds: float) -> bool:
    """Return whether too little of an attempt's timeout remains to be worth sending it."""
    return left_seconds < min(MIN_ATTEMPT_SECONDS, timeout_seconds / 2)


def pause_seconds(earlier_pauses: int, chance: float) -> float:
    """Return the next backoff in seconds. `chance`, from 0 to 1, scales it to between 50 and 100 % as jitter."""
    longest_seconds = min(MAX_PAUSE_SECONDS, FIRST_PAUSE_SECONDS * 2.0 ** min(earlier_pauses, 10))
    return longest_seconds * (0.5 + 0.5 * chance)


class Attempts:
    """The retry state of one request."""

    def __init__(
        self,
        method: Method[RequestT, AnswerT],
        routes: Routes,
        timeout_seconds: float,
        now_seconds: float,
        chance: Callable[[], float],
        *,
        request: Callable[[bool], RequestT] | None = None,
    ) -> None:
        """Start a request. `request` builds the message, as in `Calls.call`; without it, no write is idempotent."""
        self._method: Method[Any, Any] = method
        self._request = request
        self._is_guarded = method.is_write or method.needs_revisions
        """Whether to send the request only to an endpoint that has responded before."""
        self._needs_quorum = method.needs_quorum
        self._routes = routes
        self._timeout_seconds = timeout_seconds
        self._deadline_seconds = now_seconds + timeout_seconds
        self._chance = chance
        self._tried_this_round: set[str] = set()
        self._next_endpoint = ""
        """The endpoint for the next attempt, if the previous attempt determined it."""
        self._has_met_other_cluster = False
        self._is_begun = False
        self._pauses = 0
        self._must_pause = False
        self._must_probe = False
        self._is_outcome_unknown = False
        self._lacks_id = False
        """Whether a write with an unknown outcome involves etcd, which ignores request ids."""
        self._is_overloaded = False
        self._is_reached = False
        """Whether a probe succeeded, or an attempt failed with an outcome other than `UNSERVED`."""
        self._reasons: dict[str, str] = {}
        self._causes: dict[str, str] = {}
        """Each endpoint's last failure reason since its last successful probe, excluding timeouts and `UNVERIFIED`."""
        self._unusable: set[str] = set()
        """Endpoints whose last failure was permanent."""
        self._unable: set[str] = set()
        """Endpoints at which an attempt failed with `NOT_APPLIED`."""

    def _has_balancer_failed(self) -> bool:
        """Return whether this round has tried all configured endpoints, and one of them is not a member's address."""
        seeds, members = self._routes.seeds, self._routes.members.values()
        return self._tried_this_round.issuperset(seeds) and any(each not in members for each in seeds)

    def proceed(self, first: FirstAttempt, now_seconds: float) -> None:
        """Record a fast-path attempt. Raise the final error if a retry can't succeed."""
        if first.failure is not None:
            self._is_begun = True
            self._tried_this_round.add(first.endpoint)
            self.failed(Attempt(first.endpoint, 0.0, 0.0, False, False), first.failure, now_seconds)

    def next_attempt(self, now_seconds: float) -> Attempt:
        """Return the next attempt. Raise the final `RequestError` if time has run out or no retry is possible."""
        if self._unusable and self._unusable.issuperset(self._routes.order(now_seconds)):
            raise self._final_error("by any endpoint")
        candidates = self._candidates(now_seconds)
        pause = self._next_pause_seconds() if self._must_pause else 0.0
        left_seconds = self._deadline_seconds - now_seconds - pause
        if left_seconds < MIN_ATTEMPT_SECONDS and self._is_begun:
            raise self._final_error(f"within {self._timeout_seconds:g} s")
        self._is_begun = True
        endpoint, self._next_endpoint = self._next_endpoint or candidates[0], ""
        shares = len(candidates)
        if not self._routes.is_answering(endpoint) and self._has_balancer_failed():
            shares += len(self._routes.endpoints)
        elif self._is_reached and self._tried_this_round and self._routes.needs_probe(endpoint):
            shares = max(shares, 2)
        timeout_seconds = _share_seconds(left_seconds, shares)
        is_guarded = self._is_guarded or (self._method.sends_cluster_id and self._routes.needs_probe(endpoint))
        is_probe = is_guarded and not self._routes.is_answering(endpoint)
        if self._method.needs_revisions and self._routes.level < LEVEL_OF_REVISIONS:
            is_probe = True
        etcd_id = self._routes.etcd_id
        # Verify that the server is still etcd before raising `NotSupported`.
        if is_probe or self._must_probe or (etcd_id and needs_meteora(self._method)):
            self._must_probe = False
            return Attempt(endpoint, pause, timeout_seconds, True, self._is_outcome_unknown)
        self._tried_this_round.add(endpoint)
        if etcd_id and self._method.is_write:
            if self._is_outcome_unknown:
                self._continue_without_id()
            elif not self._is_idempotent():
                timeout_seconds = left_seconds  # This write can't be retried after a timeout.
        spare_seconds = 0.0 if self._method is LEASE_KEEP_ALIVE else left_seconds - timeout_seconds
        return Attempt(endpoint, pause, timeout_seconds, False, self._is_outcome_unknown, etcd_id, spare_seconds)

    def _is_idempotent(self) -> bool:
        is_idempotent = self._method.is_idempotent
        return is_idempotent is not None and self._request is not None and is_idempotent(self._request(True))

    def _continue_without_id(self) -> None:
        """Raise `OutcomeUnknown` unless the write can be sent again without a request id."""
        self._lacks_id = True
        if not self._is_idempotent():
            raise self._final_error("that etcd could apply twice if it were retried")

    def _candidates(self, now_seconds: float) -> list[str]:
        order = self._routes.order(now_seconds, is_read=self._method.is_read)
        if not self._tried_this_round:
            return order
        candidates = [endpoint for endpoint in order if endpoint not in self._tried_this_round]
        if candidates:
            return candidates
        self._tried_this_round.clear()
        self._must_pause = True
        return order

    def _next_pause_seconds(self) -> float:
        self._must_pause = False
        self._pauses += 1
        return pause_seconds(self._pauses - 1, self._chance())

    def survey_seconds(self, attempt_end_seconds: float, now_seconds: float) -> float:
        """Return the timeout for probing other endpoints: `STATUS_SECONDS`, or possibly less near the deadline."""
        if self._deadline_seconds - now_seconds >= STATUS_SECONDS + 2 * MIN_ATTEMPT_SECONDS:
            return STATUS_SECONDS
        return min(max(attempt_end_seconds - now_seconds, MIN_ATTEMPT_SECONDS), STATUS_SECONDS)

    def probed(self, attempt: Attempt, result: raft_pb2.NodeStatusReply | Failure, now_seconds: float) -> None:
        """Process the result of a status request. Raise the final `RequestError` if a retry can't succeed."""
        if not isinstance(result, Failure) and result.cluster_id != self._routes.cluster_id:
            result = other_cluster_failure(result.cluster_id)
        if not isinstance(result, Failure):
            result = failure_of_node(result) or result
        if not isinstance(result, Failure):
            self._is_reached = True
            self._causes.pop(attempt.endpoint, None)
            self._routes.learn(attempt.endpoint, kv_addresses(result), result.leader_id)
            # Keep a plain read on this node: the user may have chosen it deliberately.
            self._next_endpoint = "" if self._is_guarded else attempt.endpoint
            self._routes.note_server(etcd_id_of(result), result.level)
            self._routes.min_lease_seconds = result.min_lease_seconds
            if self._routes.etcd_id and needs_meteora(self._method):
                reason = f"it needs Meteora, and {attempt.endpoint} is an etcd server"
                raise self._refused(Failure(AttemptOutcome.REFUSED, reason, NotSupported))
            if self._method.needs_revisions and result.level < LEVEL_OF_REVISIONS:
                self._note_missing_revisions(attempt, result, now_seconds)
            return
        self._tried_this_round.add(attempt.endpoint)
        # Only the probe was sent, so it can't make the request's outcome unknown.
        outcome = AttemptOutcome.UNSERVED if result.outcome is AttemptOutcome.UNKNOWN else result.outcome
        self.failed(attempt, replace(result, outcome=outcome), now_seconds)

    def _note_missing_revisions(self, attempt: Attempt, status: raft_pb2.NodeStatusReply, now_seconds: float) -> None:
        """Raise `NotSupported` if the node's release lacks revisions. Otherwise record a retryable failure."""
        if status.supported_level < LEVEL_OF_REVISIONS:
            raise NotSupported(
                f"the {self._method.name} needs revisions, which this cluster does not have: all members must run"
                f" {since(LEVEL_OF_REVISIONS)} ({attempt.endpoint} runs an older one)"
            )
        self._tried_this_round.add(attempt.endpoint)
        reason = f"the cluster does not support revisions yet: {status.older_members or 'they are about to be enabled'}"
        self.failed(attempt, Failure(AttemptOutcome.NOT_APPLIED, reason), now_seconds)

    def is_answered(self, attempt: Attempt, reply: Answer | kv_pb2.Result, now_seconds: float) -> bool:
        """Update the routes from a reply. Return False if the reply reports a failure, such as WRONG_LEADER."""
        if isinstance(reply, kv_pb2.Result):
            return True  # The batcher has already updated the routes, and returns only successful results.
        if self._lacks_id and isinstance(reply, rpc_pb2.TxnResponse) and not reply.succeeded:
            raise self._final_error("before its conditions failed")
        if (attempt.etcd_id or self._method.needs_revisions) and not self._routes.needs_probe(attempt.endpoint):
            # This reply does not identify the leader, so a partitioned member would stay first and delay every request.
            for endpoint in self._unable - {attempt.endpoint}:
                self._routes.distrust(endpoint, now_seconds)
        if attempt.etcd_id or isinstance(reply, PlainReply):
            return True
        if self._method.needs_revisions:
            self._routes.note_term(cast("EtcdResponse", reply).header.raft_term)
            return True
        reply = cast("MemberReply", reply)
        if self._method.sends_cluster_id:
            self._routes.learn(attempt.endpoint, kv_addresses(reply), reply.leader_id)
        failure = (
            failure_of_node(reply) if isinstance(reply, raft_pb2.NodeStatusReply) else failure_of_state(reply.state)
        )
        if failure is not None:
            self.failed(attempt, failure, now_seconds)
        return failure is None

    def failed(self, attempt: Attempt, failure: Failure, now_seconds: float) -> None:
        """Process a failed attempt. Raise the final `RequestError` if a retry can't succeed."""
        self._note_reason(attempt.endpoint, failure)
        if failure is UNVERIFIED:
            self._probe_next(attempt.endpoint)
            return
        self._needs_quorum |= failure.reason.startswith(NO_LOGIN)
        (self._unusable.add if failure.is_permanent else self._unusable.discard)(attempt.endpoint)
        if failure.outcome is AttemptOutcome.NOT_APPLIED:
            self._unable.add(attempt.endpoint)
        # A replica that is partitioned from the leader still responds, and would delay every read.
        is_cut_off = failure.outcome is AttemptOutcome.NOT_APPLIED and attempt.endpoint in self._routes.preferred
        if is_cut_off or failure.outcome in {AttemptOutcome.UNSERVED, AttemptOutcome.UNKNOWN}:
            self._routes.distrust(attempt.endpoint, now_seconds)
        if (failure.is_foreign or failure.is_unimplemented) and not (attempt.is_probe or self._has_met_other_cluster):
            # Probe only once, because a load balancer may alternate between two clusters.
            self._has_met_other_cluster = True
            self._probe_next(attempt.endpoint)
        if failure.outcome is not AttemptOutcome.UNSERVED:
            self._is_reached = True
            self._is_overloaded = self._must_pause = failure.outcome is AttemptOutcome.OVERLOADED
        if self._method.is_write and failure.outcome is AttemptOutcome.UNKNOWN:
            self._is_outcome_unknown = True
            if attempt.etcd_id:
                self._continue_without_id()
        if self._method.is_write and attempt.etcd_id and failure.error is NoRoom:
            raise NoRoomInWrite(f"the {self._method.name} may have been applied, and etcd is full: {failure.reason}")
        if failure.outcome is AttemptOutcome.REFUSED:
            raise self._refused(failure)

    def _note_reason(self, endpoint: str, failure: Failure) -> None:
        """Record a failure reason. A timeout keeps the earlier reason too: the attempt may have been too short."""
        cause = self._causes.get(endpoint) if failure.is_timeout else None
        self._reasons[endpoint] = f"{cause}, then {failure.reason}" if cause else failure.reason
        if not failure.is_timeout and failure is not UNVERIFIED:
            self._causes[endpoint] = failure.reason

    def _probe_next(self, endpoint: str) -> None:
        self._must_probe, self._next_endpoint = True, endpoint
        self._tried_this_round.discard(endpoint)

    def _refused(self, failure: Failure) -> RequestError:
        if self._is_outcome_unknown:
            return self._final_error("before it was rejected")
        return failure.error(f"the {self._method.name} was rejected: {failure.reason}")

    def _final_error(self, when: str) -> RequestError:
        asked = "; ".join(f"{endpoint}: {reason}" for endpoint, reason in self._reasons.items()) or "no answer"
        if self._is_outcome_unknown:
            return OutcomeUnknown(
                f"no answer to the {self._method.name} {when}: it may have been applied, may still be, or may fail"
                f" ({asked}). Read the data before trying again"
            )
        if self._is_overloaded:
            return Overloaded(
                f"the {self._method.name} was not accepted {when}: the cluster is overloaded ({asked})."
                f" {self._advice('try again later')}"
            )
        if self._unusable and self._unusable.issuperset(self._reasons):
            return NotApplied(
                f"no node can serve the {self._method.name} ({asked}). {self._advice('correct that first')}"
            )
        if any(STILL_ARRIVING in each for each in self._reasons.values()):
            return TooSlow(
                f"the {self._method.name} did not finish {when} ({asked}). {self._advice('raise the timeout')}"
            )
        needed = MAJORITY_RUNS if self._needs_quorum and self._is_reached else "a node is running there"
        step = f"check that {needed} and can be reached, then try again"
        if {self._causes.get(endpoint) for endpoint in self._reasons} == {AT_LEARNER}:
            step = "use the address of a voter"
        return NotApplied(f"no node served the {self._method.name} {when} ({asked}). {self._advice(step)}")

    def _advice(self, step: str) -> str:
        """Format advice for the user. For a write, first state that it had no effect."""
        return f"Nothing was done; {step}" if self._method.is_write else step.capitalize()


def kv_addresses(reply: MemberReply | kv_pb2.BatchReply) -> dict[int, str]:
    """Return the members' KV addresses from a reply, by node id."""
    if isinstance(reply, raft_pb2.NodeStatusReply):
        return {member.id: member.address.kv_address for member in reply.members}
    return {node_id: address.kv_address for node_id, address in reply.address_map.items()}


class StreamAttempts:
    """The retry state of a streaming request. Iterating yields the endpoints to try."""

    def __init__(self, method_name: str, endpoints: Sequence[str]) -> None:
        self._method_name = method_name
        self._endpoints = endpoints
        self._reasons: dict[str, str] = {}
        self._is_overloaded = False
        self.has_begun = False
        """Whether a reply has arrived."""
        self.has_new_token = False
        """Whether a login replaced a token that the current endpoint rejected. If so, the endpoint is retried once."""

    def __iter__(self) -> Iterator[str]:
        """Yield the endpoints in order. Raise the final error after the last one."""
        for endpoint in self._endpoints:
            self.has_new_token = False
            yield endpoint
            if self.has_new_token:
                yield endpoint
        raise self._final_error()

    def failed(self, endpoint: str, failure: Failure) -> None:
        """Process a failed attempt. Raise a `RequestError` if the request was rejected or the stream had started."""
        if failure.outcome is AttemptOutcome.REFUSED:
            raise failure.error(f"the {self._method_name} was rejected: {failure.reason}")
        if self.has_begun:
            raise NotApplied(f"the {self._method_name} ended before it was complete ({endpoint}: {failure.reason})")
        self._is_overloaded = failure.outcome is AttemptOutcome.OVERLOADED
        self._reasons[endpoint] = failure.reason

    def _final_error(self) -> RequestError:
        asked = "; ".join(f"{endpoint}: {reason}" for endpoint, reason in self._reasons.items())
        kind = Overloaded if self._is_overloaded else NotApplied
        return kind(f"no node served the {self._method_name} ({asked})")
