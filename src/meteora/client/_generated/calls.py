# Generated from aio/calls.py by `make fix`: never edit it.
"""Request execution and retries for one client.

This file contains mainly code that waits for I/O.

The retry policy and other shared logic are in `meteora.client.core`.
"""

import random
from collections.abc import Callable, Generator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Final, cast

from meteora.client.core.cluster_choice import (
    STATUS_SECONDS,
    Survey,
    choose_cluster,
    endpoints_to_compare,
)
from meteora.client.core.etcd import ANY_ETCD, TRANSLATIONS, etcd_metadata, etcd_status
from meteora.client.core.etcd_methods import (
    ETCD_AUTHENTICATE,
    ETCD_PROBE,
    READ_TRANSACTION,
    AnswerT,
)
from meteora.client.core.expiry import SharedLeases
from meteora.client.core.login import NO_LOGIN, Login
from meteora.client.core.methods import (
    AUTHENTICATE,
    DELETE,
    GET,
    LARGE_PUT,
    MAX_BATCH_BYTES,
    NODE_STATUS,
    PROBE,
    PUT,
    SERIALIZABLE_GET,
    Method,
    ReplyT,
    RequestT,
)
from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.client.core.request_ids import RequestIds, request_id_header
from meteora.client.core.reserve import reserve_metadata
from meteora.client.core.retry import (
    MIN_ATTEMPT_SECONDS,
    Attempt,
    Attempts,
    FirstAttempt,
    StreamAttempts,
    is_too_late,
    kv_addresses,
)
from meteora.client.core.routing import Routes
from meteora.client.net.blocking_pool import BlockingPool
from meteora.client.reading import SerializableRead, serializable_read, value_of
from meteora.client.tls import Target
from meteora.clocks import boottime_seconds, monotonic
from meteora.errors import RequestError
from meteora.http2 import Header
from meteora.pb import common_pb2, kv_pb2, raft_pb2
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.client.call import NO_ANSWER


class Calls:
    """The request executor of one client."""

    clock = staticmethod(monotonic)
    """A monotonic clock, in seconds."""
    lease_clock = staticmethod(boottime_seconds)
    """A clock, in seconds, that keeps running while this machine is suspended, as a lease's TTL does."""
    chance = staticmethod(random.random)
    """A source of random numbers from 0 to 1, for backoff jitter."""

    def __init__(self, target: Target, login: Login, timeout_seconds: float, routes: Routes | None = None) -> None:
        """Create an executor. `timeout_seconds` covers all attempts of a request. `routes` may be shared."""
        self.target = target
        self.login = login
        routes = routes or Routes(target.endpoints)
        self.routes: Final = routes
        self.timeout_seconds = timeout_seconds
        self.request_ids = RequestIds()
        self.shared_leases = SharedLeases()
        self.pool = BlockingPool(target, login, self.request_ids.renew, lambda: routes.cluster_id)

    def get(self, key: bytes, first: FirstAttempt | None = None) -> bytes | None:
        """Return the value of a key; None if there is no such key."""
        request = kv_pb2.GetReq(key=key)
        return value_of(self.call(GET, lambda _: request, first=first))

    def get_serializable(self, key: bytes, first: FirstAttempt | None = None) -> SerializableRead:
        """Return the value of a key from the first node that responds."""
        request = kv_pb2.GetReq(key=key, serializable=True)
        return serializable_read(self.call(SERIALIZABLE_GET, lambda _: request, first=first))

    def put(self, key: bytes, value: bytes, first: FirstAttempt | None = None) -> int:
        """Set a key. Return the revision, or 0 if the cluster reports none."""
        with self.request_ids.issue(first.name if first else None) as name:
            reply = self.call(
                PUT if len(value) <= MAX_BATCH_BYTES else LARGE_PUT,
                lambda retry: kv_pb2.PutReq(key=key, value=value, request_id=name(retry), tell_revision=True),
                first=first,
            )
        return reply.revision

    def delete(self, key: bytes, first: FirstAttempt | None = None) -> int:
        """Delete a key. Return the revision, or 0 if the cluster reports none."""
        with self.request_ids.issue(first.name if first else None) as name:
            reply = self.call(
                DELETE, lambda retry: kv_pb2.DeleteReq(key=key, request_id=name(retry), tell_revision=True), first=first
            )
        return reply.revision

    def ask(
        self, method: Method[RequestT, AnswerT], request: RequestT, timeout_seconds: float | None = None
    ) -> AnswerT:
        """Send a request that can be retried unchanged, and return the reply."""
        return self.call(method, lambda _: request, timeout_seconds)

    def write(
        self,
        method: Method[RequestT, AnswerT],
        request: RequestT | Callable[[], RequestT],
        timeout_seconds: float | None = None,
        metadata: Sequence[Header] = (),
    ) -> AnswerT:
        """Send a write with a request id, by which Meteora deduplicates retries. Return the reply.

        If `request` is a function, each attempt calls it to build the message.
        """
        make = request if callable(request) else lambda: request
        metadata = (*metadata, *reserve_metadata.get())
        with self.request_ids.issue() as name:
            return self.call(
                method, lambda _: make(), timeout_seconds, lambda retry: (request_id_header(name(retry)), *metadata)
            )

    def call(
        self,
        method: Method[RequestT, AnswerT],
        request: Callable[[bool], RequestT],
        timeout_seconds: float | None = None,
        metadata: Callable[[bool], Sequence[Header]] | None = None,
        first: FirstAttempt | None = None,
    ) -> AnswerT:
        """Send a request with retries, and return the reply.

        `request` and `metadata` build the message. Their argument is True if an earlier attempt may have been applied.
        """
        timeout_seconds = self.timeout_seconds if timeout_seconds is None else timeout_seconds
        began_at = self.clock() if first is None else first.began_at
        attempts = Attempts(method, self.routes, timeout_seconds, began_at, self.chance, request=request)
        if first is not None:
            attempts.proceed(first, self.clock())
        try:
            while True:
                attempt = attempts.next_attempt(self.clock())
                if attempt.pause_seconds:
                    self.pool.pause(attempt.pause_seconds)
                if attempt.is_probe:
                    attempts.probed(attempt, self._probe(attempts, attempt), self.clock())
                    continue
                sent = None if metadata is None else partial(metadata, attempt.is_retry)
                result = self._send(attempt, method, partial(request, attempt.is_retry), sent)
                if isinstance(result, Failure):
                    attempts.failed(attempt, result, self.clock())
                elif attempts.is_answered(attempt, result, self.clock()):
                    if method.needs_revisions and self.routes.is_stale(self.clock()):
                        left_seconds = began_at + timeout_seconds - self.clock()
                        self.refresh_members(attempt.endpoint, min(left_seconds / 2, STATUS_SECONDS))
                    return result
        except (RequestError, KeyboardInterrupt, SystemExit):
            raise
        except self.pool.interruption:
            self.pool.check_soon(self.find_serving_node)
            raise

    def refresh_members(self, endpoint: str, seconds: float) -> bool:
        """Refresh the member list from a node that has a leader. Return whether it succeeded; always False for etcd.

        A failure does not count against the node, because the request may only have been queued behind a slow transfer.
        """
        routes = self.routes
        if routes.etcd_id or seconds <= 0:
            return False
        routes.refreshed_at = self.clock()
        status = self._send(Attempt(endpoint, 0.0, seconds, True, False), NODE_STATUS, common_pb2.Null)
        if (
            isinstance(status, Failure)
            or status.cluster_id != routes.cluster_id
            or status.is_closed
            or not status.leader_id
        ):
            return False
        routes.learn(endpoint, kv_addresses(status), status.leader_id)
        return True

    def find_serving_node(self) -> None:
        """Find a working node by sending an empty transaction, which needs a leader and a login but no permission.

        An interrupted request neither fails over from an unresponsive node nor completes its login, and an application
        timeout may interrupt every request. This background request runs with the full timeout.
        """
        routes = self.routes
        for endpoint in filter(routes.is_answering, routes.order(self.clock())[1:]):
            routes.doubt(endpoint)  # A status reply identifies the leader; a transaction response does not.
        for is_read in (True, False) if routes.preferred else (False,):
            with suppress(RequestError):
                self.call(replace(READ_TRANSACTION, is_read=is_read), lambda _: rpc_pb2.TxnRequest())

    def _probe(self, attempts: Attempts, attempt: Attempt) -> raft_pb2.NodeStatusReply | Failure:
        """Return a node's status. If the node is not in the client's cluster, run cluster selection."""
        routes, deadline_seconds = self.routes, self.clock() + attempt.timeout_seconds
        status = self._send(attempt, NODE_STATUS, common_pb2.Null)
        if not isinstance(status, Failure):
            routes.refreshed_at = self.clock()
        if isinstance(status, Failure) and status.is_foreign:
            # Another cluster may reject the login, which must not fail the request.
            found = self._send(attempt, PROBE, common_pb2.Null)
            status = status if isinstance(found, Failure) else found
        elif isinstance(status, Failure) and status.is_unimplemented:
            status = self._probe_etcd(attempt.endpoint, attempt.timeout_seconds)
        if not isinstance(status, Failure) and status.cluster_id != routes.cluster_id:
            seconds = attempts.survey_seconds(deadline_seconds, self.clock())
            others = self.survey(PROBE, endpoints_to_compare(routes, attempt.endpoint, status), seconds)
            routes.use(choose_cluster(routes, {attempt.endpoint: status, **others}, seconds))
        return status

    def _probe_etcd(self, endpoint: str, seconds: float) -> raft_pb2.NodeStatusReply | Failure:
        """Return the status of a server that is not Meteora."""
        attempt, routes = Attempt(endpoint, 0.0, seconds, True, False, ANY_ETCD), self.routes
        result, has_leader = self._send(attempt, ETCD_PROBE, rpc_pb2.MemberListRequest), True
        if isinstance(result, Failure) and result.outcome is AttemptOutcome.NOT_APPLIED:
            alone = replace(ETCD_PROBE, needs_quorum=False)
            result, has_leader = self._send(attempt, alone, rpc_pb2.MemberListRequest), False
        if not isinstance(result, Failure):
            return etcd_status(result, endpoint, routes.endpoints, has_leader=has_leader)
        # An etcd server among a Meteora cluster's endpoints may reject the login, which must not fail the request.
        return Failure(AttemptOutcome.UNSERVED, result.reason) if routes.cluster_id != routes.etcd_id else result

    def survey(
        self, method: Method[common_pb2.Null, raft_pb2.NodeStatusReply], endpoints: Sequence[str], seconds: float
    ) -> Survey:
        """Request the status of all `endpoints` concurrently, then probe any etcd servers one at a time."""
        survey = self._send_each(endpoints, method, common_pb2.Null(), seconds)
        for endpoint, result in survey.items():
            if isinstance(result, Failure) and result.is_unimplemented:
                survey[endpoint] = self._probe_etcd(endpoint, seconds)
        return survey

    def ask_all(
        self, method: Method[RequestT, ReplyT], request: RequestT, seconds: float
    ) -> dict[str, ReplyT | Failure]:
        """Send a request to all configured endpoints and members concurrently. Raise the first error if all fail."""
        # Discover the members first.
        self.ask(replace(NODE_STATUS, name=method.name), common_pb2.Null())
        answers = self._send_each(self.routes.endpoints, method, request, seconds)
        failures = [each for each in answers.values() if isinstance(each, Failure)]
        if len(failures) == len(answers):
            raise failures[0].error(f"{method.name} failed: {failures[0].reason}")
        return answers

    def _send_each(
        self, endpoints: Sequence[str], method: Method[RequestT, ReplyT], request: RequestT, seconds: float
    ) -> dict[str, ReplyT | Failure]:
        """Send a request to all `endpoints` concurrently.

        If the method sends a cluster id and the client has credentials, log in and retry the endpoints that reject the
        token.
        """
        token = self.login.token
        results = self.pool.send_each(dict(enumerate(endpoints)), method, request, seconds)
        rejected = {index: endpoints[index] for index, result in results.items() if self.login.is_needed(result)}
        # A request without a cluster id may have reached another cluster.
        if rejected and method.sends_cluster_id:
            attempt = Attempt(rejected[min(rejected)], 0.0, seconds, True, False)
            if failure := self._log_in(attempt, token):
                results |= dict.fromkeys(rejected, failure)
            else:
                results |= self.pool.send_each(rejected, method, request, seconds)
        return {endpoints[index]: result for index, result in results.items()}

    def _send(
        self,
        attempt: Attempt,
        method: Method[RequestT, ReplyT],
        request: Callable[[], RequestT],
        metadata: Callable[[], Sequence[Header]] | None = None,
    ) -> ReplyT | Failure:
        token, deadline_seconds = self.login.token, self.clock() + attempt.timeout_seconds
        if attempt.etcd_id:
            result = self._transmit_to_etcd(attempt, method, request, attempt.timeout_seconds)
        else:
            result = self._transmit(attempt, method, request, attempt.timeout_seconds, metadata)
        if not self.login.is_needed(result):
            return result
        if (late_seconds := self.clock() - deadline_seconds) > 0:
            attempt = attempt.after_extension(late_seconds)
            deadline_seconds = self.clock() + attempt.timeout_seconds
        failure = self._log_in(attempt, token)
        if failure is not None:
            return failure
        left_seconds = max(deadline_seconds - self.clock(), MIN_ATTEMPT_SECONDS)
        late_seconds = max(self.clock() + left_seconds - deadline_seconds, 0.0)
        attempt = attempt._replace(spare_seconds=max(attempt.spare_seconds - late_seconds, 0.0))
        if attempt.etcd_id:
            result = self._transmit_to_etcd(attempt, method, request, left_seconds)
        else:
            result = self._transmit(attempt, method, request, left_seconds, metadata)
        if isinstance(result, Failure) and self.login.is_needed(result):
            # Another request's login failed, or the token expired in flight. Both are worth a retry.
            return Failure(AttemptOutcome.NOT_APPLIED, result.reason)
        return result

    def _transmit(
        self,
        attempt: Attempt,
        method: Method[RequestT, ReplyT],
        request: Callable[[], RequestT],
        timeout_seconds: float,
        metadata: Callable[[], Sequence[Header]] | None,
    ) -> ReplyT | Failure:
        """Send a request once. A subclass may put it into a batch."""
        return self.pool.send(attempt.endpoint, method, request, timeout_seconds, metadata, attempt.spare_seconds)

    def _transmit_to_etcd(
        self,
        attempt: Attempt,
        method: Method[RequestT, ReplyT],
        request: Callable[[], RequestT],
        timeout_seconds: float,
    ) -> ReplyT | Failure:
        """Send a request once to an etcd server, translating it to etcd's API if necessary."""
        token, translation = self.login.etcd_token(self.clock()), TRANSLATIONS.get(method.path)
        result = self.pool.send(
            attempt.endpoint,
            translation.method if translation else method,
            (lambda: translation.request(request())) if translation else request,
            timeout_seconds,
            lambda: etcd_metadata(token, needs_leader=method.needs_quorum),
            attempt.spare_seconds,
            etcd_id=attempt.etcd_id,
        )
        if not isinstance(result, Failure):
            return cast("ReplyT", translation.reply(result) if translation else result)
        if result.reason == NO_ANSWER:
            # A token contains a log index that etcd waits for. After a restore, etcd may never reach that index.
            self.login.forget(token)
        return result

    def _log_in(self, attempt: Attempt, token: str) -> Failure | None:
        """Log in to replace a rejected token. Return the failure, or None if the request can be retried."""
        login, endpoint, deadline_seconds = self.login, attempt.endpoint, self.clock() + attempt.timeout_seconds
        # A login at an unreachable node must not block requests to other nodes, or requests with shorter timeouts.
        with self.pool.turn(endpoint, attempt.timeout_seconds):
            if login.token != token:
                return None
            seconds = deadline_seconds - self.clock()
            if is_too_late(seconds, attempt.timeout_seconds):
                return Failure(AttemptOutcome.NOT_APPLIED, NO_LOGIN + NO_ANSWER)
            if attempt.etcd_id:
                response = self.pool.send(
                    endpoint, ETCD_AUTHENTICATE, lambda: login.etcd_request, seconds, etcd_id=attempt.etcd_id
                )
                return login.handle_etcd_result(response, token, self.clock())
            return login.handle_result(self.pool.send(endpoint, AUTHENTICATE, lambda: login.request, seconds), token)

    def stream(self, method: Method[RequestT, ReplyT], request: RequestT) -> Generator[ReplyT, None, None]:
        """Yield the streamed replies from the first node that starts responding."""
        before = self.routes.order(self.clock(), is_read=method.is_read)
        # A stream is never retried once it has started, so verify the cluster first.
        self.ask(replace(NODE_STATUS, name=method.name, is_read=method.is_read), common_pb2.Null())
        # Keep the configured endpoint ahead of a leader that it has just reported.
        endpoints = dict.fromkeys((*filter(self.routes.is_answering, before), *self.routes.order(self.clock())))
        attempts = StreamAttempts(method.name, list(endpoints))
        for endpoint in attempts:
            token = self.login.token
            with closing(self.pool.stream(endpoint, method, request)) as replies:
                for reply in replies:
                    if isinstance(reply, Failure):
                        failure = reply
                        break
                    attempts.has_begun = True
                    yield reply
                else:
                    return
            if self.login.is_needed(failure):
                login_failure = self._log_in(Attempt(endpoint, 0.0, self.timeout_seconds, True, False), token)
                attempts.has_new_token = login_failure is None
                failure = login_failure or Failure(AttemptOutcome.NOT_APPLIED, failure.reason)
            attempts.failed(endpoint, failure)
