"""The retry policy: whether, where and when a request gets another attempt, and its final error.

Time and chance are arguments; this module does no I/O. Rules:

- All attempts share one deadline. Each gets an equal share of the remaining time among the endpoints not asked in this
  round. So after a node that hangs, there is time to ask another.
- A slow transfer extends its attempt, up to that deadline: another node would have to start it again. A lease renewal
  does not wait behind transfers.
- Once a balancer has failed, members that don't answer leave shares for the next round: a firewall may hide them all.
- An endpoint that has failed before leaves a share for those that have answered: they may be about to elect a leader.
- Each endpoint is asked once per round. Between rounds, and after an overloaded node, there is a pause that doubles,
  with jitter, so that clients that failed together don't return together.
- A write goes only to an endpoint that has answered before; the client first asks others for their status. So an
  unreachable node never causes an unknown outcome, and the first write already goes to the leader.
- The same holds for requests that need revisions: the status says whether the cluster has them.
- Reads ask for the status before the first request, and at an endpoint that has failed: it names the cluster.
- If a node of another cluster rejects a request, the client asks it for its status at once: it may be the restored one,
  and the other endpoints may use up the time.
- If the outcome of a write is unknown after one attempt, it stays unknown until an attempt gets an answer.
- A write that may have been applied is sent again only if all its attempts go to Meteora, which knows its request id,
  or if a repetition is harmless. If a transaction without an id then fails, its first attempt may be the cause.
- Certificates that don't fit are a lasting failure. If every endpoint has one, the request ends at once.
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
    of_other_cluster,
)
from meteora.client.core.request_ids import RequestName
from meteora.client.core.routing import Routes
from meteora.client.errors import NoRoomInWrite, NotSupported, TooSlow
from meteora.errors import NoRoom, NotApplied, OutcomeUnknown, Overloaded, RequestError
from meteora.features import LEVEL_OF_REVISIONS, since
from meteora.pb import kv_pb2, raft_pb2
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.client.call import STILL_ARRIVING

MIN_ATTEMPT_SECONDS: Final = 0.1
"""Seconds that each attempt gets at least, and that must be left for another one. A busy node must have a chance to
answer, because the outcome of an unanswered write is unknown."""

FIRST_PAUSE_SECONDS: Final = 0.05
MAX_PAUSE_SECONDS: Final = 0.5
"""Half of the shortest election, so that clients find a new leader soon."""

TRANSIENT: Final = (NotApplied, Overloaded, OutcomeUnknown)
"""Final errors after which a new request may succeed."""

RETRY_SECONDS: Final = 0.1
"""Seconds before such a new request, for work that outlasts an outage."""

TURN_SECONDS: Final = 2.0
"""Seconds that an update of a key waits for others by the same client. If no node answers, all learn it together."""

MAJORITY_RUNS: Final = "a majority of the nodes runs"
"""The error asks the user to check this if nodes answer, but serve nothing."""


class Attempt(NamedTuple):
    """The next step: pause, then send to the endpoint and wait for the answer."""

    endpoint: str
    pause_seconds: float
    timeout_seconds: float
    is_probe: bool
    """Whether to ask the node for its status instead of sending the request."""
    is_retry: bool
    """Whether an earlier attempt may have been applied, or may still be: `retry` in the request id of a write."""
    etcd_id: int = METEORA
    """The server that the request is for."""
    spare_seconds: float = 0.0
    """Seconds by which a slow transfer may extend the timeout."""

    def after_extension(self, used_seconds: float) -> "Attempt":
        """Return the attempt with a new timeout, out of the spare time that an extension has left."""
        left_seconds = max(self.spare_seconds - used_seconds, MIN_ATTEMPT_SECONDS)
        timeout_seconds = min(self.timeout_seconds, left_seconds)
        return self._replace(timeout_seconds=timeout_seconds, spare_seconds=left_seconds - timeout_seconds)


class FirstAttempt(NamedTuple):
    """An attempt that was made before by the fast path (`batching`)."""

    began_at: float
    endpoint: str = ""
    failure: Failure | None = None
    """None: the request was not sent."""
    name: RequestName | None = None
    """The id of a write."""


def first_attempt(
    routes: Routes, is_read: bool, timeout_seconds: float, now_seconds: float
) -> tuple[str | None, float]:
    """Return the endpoint and the timeout that `Attempts` would begin with; no endpoint unless that one answers."""
    if routes.etcd_id:
        return None, timeout_seconds
    endpoint = routes.answering_reader(now_seconds) if is_read and routes.preferred else routes.answering_leader
    return endpoint, _share_seconds(timeout_seconds, len(routes.endpoints))


def _share_seconds(left_seconds: float, endpoints: int) -> float:
    share_seconds = left_seconds / endpoints
    return share_seconds if share_seconds >= MIN_ATTEMPT_SECONDS else min(MIN_ATTEMPT_SECONDS, left_seconds)


def is_too_late(left_seconds: float, timeout_seconds: float) -> bool:
    """Return whether an attempt has waited so much of its timeout that sending it is useless."""
    return left_seconds < min(MIN_ATTEMPT_SECONDS, timeout_seconds / 2)


def pause_seconds(earlier_pauses: int, chance: float) -> float:
    """Return the next pause after `earlier_pauses`. `chance`, from 0 to 1, spreads it over the upper half."""
    longest_seconds = min(MAX_PAUSE_SECONDS, FIRST_PAUSE_SECONDS * 2.0 ** min(earlier_pauses, 10))
    return longest_seconds * (0.5 + 0.5 * chance)


class Attempts:
    """The attempts of one request, until it is answered or fails."""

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
        """`request` makes the message, as for `Calls.call`. Without it, no repetition of a write is harmless."""
        self._method: Method[Any, Any] = method
        self._request = request
        self._is_guarded = method.is_write or method.needs_revisions
        """Whether to send the request only to an endpoint that has answered before."""
        self._needs_majority = method.needs_majority
        self._routes = routes
        self._timeout_seconds = timeout_seconds
        self._deadline_seconds = now_seconds + timeout_seconds
        self._chance = chance
        self._asked_this_round: set[str] = set()
        self._next_endpoint = ""
        """The endpoint of the next attempt, if the last attempt has decided it."""
        self._has_met_other_cluster = False
        self._is_begun = False
        self._pauses = 0
        self._must_pause = False
        self._must_probe = False
        self._is_in_doubt = False
        self._lacks_id = False
        """Whether an etcd has got a repeated write, or an attempt without an answer."""
        self._is_overloaded = False
        self._is_reached = False
        """Whether a node has got the request, or answered for its status."""
        self._reasons: dict[str, str] = {}
        self._causes: dict[str, str] = {}
        """The last reason of each endpoint that was not a timeout."""
        self._unusable: set[str] = set()
        """Endpoints whose last failure was a lasting one."""
        self._unable: set[str] = set()
        """Endpoints that have answered that they can't serve the request now."""

    def _has_balancer_failed(self) -> bool:
        """Return whether this round has asked all of the user's endpoints, and one of them is no member's address."""
        seeds, members = self._routes.seeds, self._routes.members.values()
        return self._asked_this_round.issuperset(seeds) and any(each not in members for each in seeds)

    def go_on(self, first: FirstAttempt, now_seconds: float) -> None:
        """Count an attempt that was made before. Raise the final error if another attempt is useless."""
        if first.failure is not None:
            self._is_begun = True
            self._asked_this_round.add(first.endpoint)
            self.failed(Attempt(first.endpoint, 0.0, 0.0, False, False), first.failure, now_seconds)

    def next_attempt(self, now_seconds: float) -> Attempt:
        """Return the next attempt. Raise the final error, a `RequestError`, if there is no time left."""
        if self._unusable and self._unusable.issuperset(self._routes.order(now_seconds)):
            raise self._given_up("by any endpoint")
        candidates = self._candidates(now_seconds)
        pause = self._next_pause_seconds() if self._must_pause else 0.0
        left_seconds = self._deadline_seconds - now_seconds - pause
        if left_seconds < MIN_ATTEMPT_SECONDS and self._is_begun:
            raise self._given_up(f"within {self._timeout_seconds:g} s")
        self._is_begun = True
        endpoint, self._next_endpoint = self._next_endpoint or candidates[0], ""
        shares = len(candidates)
        if not self._routes.is_answering(endpoint) and self._has_balancer_failed():
            shares += len(self._routes.endpoints)
        elif self._is_reached and self._asked_this_round and self._routes.is_doubtful(endpoint):
            shares = max(shares, 2)
        timeout_seconds = _share_seconds(left_seconds, shares)
        is_guarded = self._is_guarded or (self._method.names_cluster and self._routes.is_doubtful(endpoint))
        is_probe = is_guarded and not self._routes.is_answering(endpoint)
        if self._method.needs_revisions and self._routes.level < LEVEL_OF_REVISIONS:
            is_probe = True
        etcd_id = self._routes.etcd_id
        # Before it raises `NotSupported`, the client makes sure that the etcd is still there.
        if is_probe or self._must_probe or (etcd_id and needs_meteora(self._method)):
            self._must_probe = False
            return Attempt(endpoint, pause, timeout_seconds, True, self._is_in_doubt)
        self._asked_this_round.add(endpoint)
        if etcd_id and self._method.is_write:
            if self._is_in_doubt:
                self._go_on_without_id()
            elif not self._is_harmless():
                timeout_seconds = left_seconds  # No attempt can follow one without an answer.
        spare_seconds = 0.0 if self._method is LEASE_KEEP_ALIVE else left_seconds - timeout_seconds
        return Attempt(endpoint, pause, timeout_seconds, False, self._is_in_doubt, etcd_id, spare_seconds)

    def _is_harmless(self) -> bool:
        is_harmless = self._method.is_harmless
        return is_harmless is not None and self._request is not None and is_harmless(self._request(True))

    def _go_on_without_id(self) -> None:
        """Raise `OutcomeUnknown` unless the write can be sent again without a request id."""
        self._lacks_id = True
        if not self._is_harmless():
            raise self._given_up("that etcd could apply twice if it were retried")

    def _candidates(self, now_seconds: float) -> list[str]:
        order = self._routes.order(now_seconds, is_read=self._method.is_read)
        if not self._asked_this_round:
            return order
        candidates = [endpoint for endpoint in order if endpoint not in self._asked_this_round]
        if candidates:
            return candidates
        self._asked_this_round.clear()
        self._must_pause = True
        return order

    def _next_pause_seconds(self) -> float:
        self._must_pause = False
        self._pauses += 1
        return pause_seconds(self._pauses - 1, self._chance())

    def survey_seconds(self, attempt_end_seconds: float, now_seconds: float) -> float:
        """Return the timeout of a survey: the full one if an attempt can follow it, else the rest of this attempt."""
        if self._deadline_seconds - now_seconds >= STATUS_SECONDS + 2 * MIN_ATTEMPT_SECONDS:
            return STATUS_SECONDS
        return min(max(attempt_end_seconds - now_seconds, MIN_ATTEMPT_SECONDS), STATUS_SECONDS)

    def probed(self, attempt: Attempt, result: raft_pb2.NodeStatusReply | Failure, now_seconds: float) -> None:
        """Process the result of a status request. Raise the final `RequestError` if another attempt is useless."""
        if not isinstance(result, Failure) and result.cluster_id != self._routes.cluster_id:
            result = of_other_cluster(result.cluster_id)
        if not isinstance(result, Failure):
            result = failure_of_node(result) or result
        if not isinstance(result, Failure):
            self._is_reached = True
            self._causes.pop(attempt.endpoint, None)
            self._routes.learn(attempt.endpoint, kv_addresses(result), result.leader_id)
            # A read may be meant for this node.
            self._next_endpoint = "" if self._is_guarded else attempt.endpoint
            self._routes.note_server(etcd_id_of(result), result.level)
            self._routes.min_lease_seconds = result.min_lease_seconds
            if self._routes.etcd_id and needs_meteora(self._method):
                reason = f"it needs Meteora, and {attempt.endpoint} is an etcd server"
                raise self._refused(Failure(AttemptOutcome.REFUSED, reason, NotSupported))
            if self._method.needs_revisions and result.level < LEVEL_OF_REVISIONS:
                self._note_missing_revisions(attempt, result, now_seconds)
            return
        self._asked_this_round.add(attempt.endpoint)
        # The write itself was not sent.
        outcome = AttemptOutcome.UNSERVED if result.outcome is AttemptOutcome.UNKNOWN else result.outcome
        self.failed(attempt, replace(result, outcome=outcome), now_seconds)

    def _note_missing_revisions(self, attempt: Attempt, status: raft_pb2.NodeStatusReply, now_seconds: float) -> None:
        """Raise `NotSupported` unless the cluster is about to have revisions."""
        if status.supported_level < LEVEL_OF_REVISIONS:
            raise NotSupported(
                f"the {self._method.name} needs revisions, which this cluster does not have: all members must run"
                f" {since(LEVEL_OF_REVISIONS)} ({attempt.endpoint} runs an older one)"
            )
        self._asked_this_round.add(attempt.endpoint)
        reason = f"the cluster has no revisions yet: {status.older_members or 'they are about to be enabled'}"
        self.failed(attempt, Failure(AttemptOutcome.NOT_APPLIED, reason), now_seconds)

    def is_answered(self, attempt: Attempt, reply: Answer | kv_pb2.Result, now_seconds: float) -> bool:
        """Learn from a reply. Return False if it refers the client elsewhere, as WRONG_LEADER does."""
        if isinstance(reply, kv_pb2.Result):
            return True  # The batcher has learned from the reply, and returns only results that were served.
        if self._lacks_id and isinstance(reply, rpc_pb2.TxnResponse) and not reply.succeeded:
            raise self._given_up("before its conditions failed")
        if (attempt.etcd_id or self._method.needs_revisions) and not self._routes.is_doubtful(attempt.endpoint):
            # This reply names no leader. So a member that is cut off would stay first, and delay every request.
            for endpoint in self._unable - {attempt.endpoint}:
                self._routes.distrust(endpoint, now_seconds)
        if attempt.etcd_id or isinstance(reply, PlainReply):
            return True
        if self._method.needs_revisions:
            self._routes.note_term(cast("EtcdResponse", reply).header.raft_term)
            return True
        reply = cast("MemberReply", reply)
        if self._method.names_cluster:
            self._routes.learn(attempt.endpoint, kv_addresses(reply), reply.leader_id)
        failure = (
            failure_of_node(reply) if isinstance(reply, raft_pb2.NodeStatusReply) else failure_of_state(reply.state)
        )
        if failure is not None:
            self.failed(attempt, failure, now_seconds)
        return failure is None

    def failed(self, attempt: Attempt, failure: Failure, now_seconds: float) -> None:
        """Process a failed attempt. Raise the final `RequestError` if another attempt is useless."""
        self._note_reason(attempt.endpoint, failure)
        if failure is UNVERIFIED:
            self._probe_next(attempt.endpoint)
            return
        self._needs_majority |= failure.reason.startswith(NO_LOGIN)
        (self._unusable.add if failure.is_lasting else self._unusable.discard)(attempt.endpoint)
        if failure.outcome is AttemptOutcome.NOT_APPLIED:
            self._unable.add(attempt.endpoint)
        # A replica without contact to the leader still answers, and would delay every read.
        is_cut_off = failure.outcome is AttemptOutcome.NOT_APPLIED and attempt.endpoint in self._routes.preferred
        if is_cut_off or failure.outcome in {AttemptOutcome.UNSERVED, AttemptOutcome.UNKNOWN}:
            self._routes.distrust(attempt.endpoint, now_seconds)
        if (failure.is_foreign or failure.is_unimplemented) and not (attempt.is_probe or self._has_met_other_cluster):
            # Only once: a balancer may lead to two clusters in turn.
            self._has_met_other_cluster = True
            self._probe_next(attempt.endpoint)
        if failure.outcome is not AttemptOutcome.UNSERVED:
            self._is_reached = True
            self._is_overloaded = self._must_pause = failure.outcome is AttemptOutcome.OVERLOADED
        if self._method.is_write and failure.outcome is AttemptOutcome.UNKNOWN:
            self._is_in_doubt = True
            if attempt.etcd_id:
                self._go_on_without_id()
        if self._method.is_write and attempt.etcd_id and failure.error is NoRoom:
            raise NoRoomInWrite(f"the {self._method.name} may have been applied, and etcd is full: {failure.reason}")
        if failure.outcome is AttemptOutcome.REFUSED:
            raise self._refused(failure)

    def _note_reason(self, endpoint: str, failure: Failure) -> None:
        """A timeout keeps the earlier reason, because the last attempt may be too short for an answer."""
        cause = self._causes.get(endpoint) if failure.is_timeout else None
        self._reasons[endpoint] = f"{cause}, then {failure.reason}" if cause else failure.reason
        if not failure.is_timeout and failure is not UNVERIFIED:
            self._causes[endpoint] = failure.reason

    def _probe_next(self, endpoint: str) -> None:
        self._must_probe, self._next_endpoint = True, endpoint
        self._asked_this_round.discard(endpoint)

    def _refused(self, failure: Failure) -> RequestError:
        if self._is_in_doubt:
            return self._given_up("before it was rejected")
        return failure.error(f"the {self._method.name} was rejected: {failure.reason}")

    def _given_up(self, when: str) -> RequestError:
        asked = "; ".join(f"{endpoint}: {reason}" for endpoint, reason in self._reasons.items()) or "no answer"
        if self._is_in_doubt:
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
        needed = MAJORITY_RUNS if self._needs_majority and self._is_reached else "a node is running there"
        step = f"check that {needed} and can be reached, then try again"
        if {self._causes.get(endpoint) for endpoint in self._reasons} == {AT_LEARNER}:
            step = "use the address of a voter"
        return NotApplied(f"no node served the {self._method.name} {when} ({asked}). {self._advice(step)}")

    def _advice(self, step: str) -> str:
        """Return the next step for the user. A write's advice begins with the fact that nothing was done."""
        return f"Nothing was done; {step}" if self._method.is_write else step.capitalize()


def kv_addresses(reply: MemberReply | kv_pb2.BatchReply) -> dict[int, str]:
    """Return the KV address of each member that a reply names, by its node id."""
    if isinstance(reply, raft_pb2.NodeStatusReply):
        return {member.id: member.address.kv_address for member in reply.members}
    return {node_id: address.kv_address for node_id, address in reply.address_map.items()}


class StreamAttempts:
    """The attempts of one request. Iterate over it for the endpoints to ask, until one begins to answer."""

    def __init__(self, method_name: str, endpoints: Sequence[str]) -> None:
        self._method_name = method_name
        self._endpoints = endpoints
        self._reasons: dict[str, str] = {}
        self._is_overloaded = False
        self.has_begun = False
        """Whether a reply has arrived."""
        self.has_new_token = False
        """Whether a login has replaced a token that the current endpoint rejected. It is then asked once more."""

    def __iter__(self) -> Iterator[str]:
        """Yield the endpoints in order. Raise the final error after the last one."""
        for endpoint in self._endpoints:
            self.has_new_token = False
            yield endpoint
            if self.has_new_token:
                yield endpoint
        raise self._given_up()

    def failed(self, endpoint: str, failure: Failure) -> None:
        """Process a failed attempt. Raise a `RequestError` if another one is useless."""
        if failure.outcome is AttemptOutcome.REFUSED:
            raise failure.error(f"the {self._method_name} was rejected: {failure.reason}")
        if self.has_begun:
            raise NotApplied(f"the {self._method_name} ended before it was complete ({endpoint}: {failure.reason})")
        self._is_overloaded = failure.outcome is AttemptOutcome.OVERLOADED
        self._reasons[endpoint] = failure.reason

    def _given_up(self) -> RequestError:
        asked = "; ".join(f"{endpoint}: {reason}" for endpoint, reason in self._reasons.items())
        kind = Overloaded if self._is_overloaded else NotApplied
        return kind(f"no node served the {self._method_name} ({asked})")
