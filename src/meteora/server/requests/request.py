"""One request on its way through the policy: its deadline, its caller's rights, and whether this node may serve it.

Rules:

- A right counts by the state that the request is served from. So a service asks again if `have_users_changed`.
- A new member judges no caller until it has caught up: its state may be from before auth was enabled.
- A write is not judged by a state that is known to be old: the node catches up first.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from meteora.errors import NotApplied, OutcomeUnknown, Overloaded, PermissionDenied, RequestError, Unauthenticated
from meteora.raft.errors import ensure
from meteora.rpc.host import Remote, Step, Wait
from meteora.rpc.host.fast_path import size_of
from meteora.server.activity.record import Record, Rpc
from meteora.server.requests.caller import NOBODY, Caller
from meteora.server.requests.gate import AUTHORIZATION_KEY, TOKEN_KEY, CertificateName, Credential
from meteora.server.requests.policy import Policy, deadline_after
from meteora.server.requests.request_ids import REQUEST_ID_KEY, parse_request_id
from meteora.state.command import RequestId
from meteora.state.users import Access

CLUSTER_KEY: Final = b"meteora-cluster"
"""Metadata with the id of the only cluster that may serve the request, in 16 hexadecimal digits."""

_AUTHORIZATION: Final = AUTHORIZATION_KEY.encode()
_TOKEN: Final = TOKEN_KEY.encode()
_REQUEST_ID: Final = REQUEST_ID_KEY.encode()


class OtherCluster(Exception):
    """The request names another cluster than this node's."""


class MustWait(Exception):
    """The node can't admit a request before `Request.wait`. The request has had no effect."""

    def __init__(self, needs_leader: bool) -> None:
        super().__init__()
        self.needs_leader = needs_leader


class Request(Record):
    """A request that a client or another node has sent."""

    def __init__(
        self, policy: Policy, rpc: Rpc, metadata: dict[bytes, bytes], timeout_seconds: float | None, remote: Remote
    ) -> None:
        """Raises `OtherCluster`."""
        Record.__init__(self, policy.journal, rpc, remote, policy.journal.now())
        is_of_etcd = rpc.is_of_etcd
        if CLUSTER_KEY in metadata and metadata[CLUSTER_KEY] != policy.cluster:
            raise OtherCluster(f"belongs to another cluster, {policy.cluster.decode()}")
        self.deadline = deadline_after(timeout_seconds, policy.timeout_seconds, self.began_at)
        """Time in the event loop's clock at which the node gives up."""
        self.is_identified = False
        """Whether the service has asked who calls."""
        self.wants_leader = is_of_etcd and b"hasleader" in metadata and metadata[b"hasleader"] == b"true"
        """Whether the caller wants no answer from a node that knows no leader."""
        name = _TOKEN if is_of_etcd and _TOKEN in metadata else _AUTHORIZATION
        self._credential: Credential = None
        if name in metadata:
            self._credential = metadata[name].decode("latin-1")
        elif policy.has_cert_users:
            self._credential = _certificate_name(remote, metadata)
        self._metadata = metadata
        self._policy = policy
        self._forwards = policy.forwards or is_of_etcd
        self._users_revision = policy.users.revision
        self._caller: Caller | None = None
        self._has_waited = False
        self._obstacle: NotApplied | Overloaded | None = None
        """The reason why `wait` found no leader, or could not catch up."""
        self._is_here = True

    def request_id(self) -> RequestId | None:
        """Return the id that the metadata gives a write; None if it gives none. Raises `InvalidRequest`."""
        return parse_request_id(self._metadata[_REQUEST_ID]) if _REQUEST_ID in self._metadata else None

    # Permissions

    @property
    def have_users_changed(self) -> bool:
        """Whether users, roles or the need to log in have changed since the request came."""
        return self._policy.users.revision != self._users_revision

    def caller(self) -> Caller:
        """Return the caller, by the users and roles of this moment."""
        if self._caller is None or self.have_users_changed:
            self._caller = self._policy.gate.identify(self._credential)
            self.user = self.user or self._caller.user
        return self._caller

    def identified_user(self) -> str:
        """Return the user by the users of this moment."""
        return self.caller().user if self._policy.users.is_enabled else ""

    def ensure_may(self, access: Access, key: bytes, range_end: bytes = b"") -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller has access to a key, or to all of a range.

        Raises `InvalidRequest` for a key that no request may name.
        """
        policy = self._policy
        if policy.users.is_enabled and not self.caller().may(access, key, range_end):
            policy.gate.check(self._credential, access, key, range_end)
        policy.limits.check_key(key)
        if range_end:
            policy.limits.check_key(range_end)

    def ensure_may_see_result(self, check: Callable[[], None]) -> None:
        """Repeat the check of an applied write, if users have changed. After a refusal, clients would apply it again.

        So this raises `OutcomeUnknown`.
        """
        if self.have_users_changed:
            try:
                check()
            except (Unauthenticated, PermissionDenied):
                lost = "the write may be applied, but its caller lost the right to the response while it waited"
                raise OutcomeUnknown(lost) from None

    def refusal(self, why: str) -> RequestError:
        """Return the error for a caller that lacks a right. `why` continues "user NAME"."""
        return self._policy.gate.refusal(self.caller(), self._credential, why)

    def ensure_fits(self, value: bytes) -> None:
        """Raise `InvalidRequest` for a value that is too long."""
        self._policy.limits.check_value(value)

    # Admission

    @property
    def is_at_leader(self) -> bool:
        """Whether this node believes that it leads."""
        return self._policy.node.leads

    def admit_read(self, serializable: bool) -> bool:
        """Return whether this node serves a read; False if the client has to ask the leader itself.

        Raises `MustWait`, or the `NotApplied` or `Overloaded` that `wait` came to.
        """
        self._ensure_ready(not serializable)
        if serializable:
            return True
        if self._obstacle is not None:
            raise type(self._obstacle)(str(self._obstacle))
        return self._is_here

    def admit_write(self, is_retry: bool) -> bool:
        """Do the same for a write. A retry may be applied whatever happens here, and so gets `OutcomeUnknown`."""
        self._ensure_ready(True)
        if self._obstacle is not None:
            raise self.unserved(self._obstacle, may_be_applied=is_retry)
        return self._is_here

    def _ensure_ready(self, needs_leader: bool) -> None:
        self.is_identified = True
        if self._has_waited:
            return
        policy = self._policy
        node = policy.node
        if (
            not node.opening.is_open
            or (needs_leader and (node.staleness.is_behind or not (self._forwards or node.leads)))
            or (self.wants_leader and not node.leader_id)
            or (policy.users.is_enabled and self.caller() is NOBODY)
        ):
            raise MustWait(needs_leader)

    async def wait(self, needs_leader: bool) -> None:
        """Wait until this node knows the caller and, with `needs_leader`, until its state is recent.

        Raises `Unauthenticated`. With `needs_leader`, `admit_read` and `admit_write` raise the other errors.
        """
        await self.wait_for_wanted_leader()
        self._has_waited, self._obstacle = True, None
        try:
            await self.identify()
            if needs_leader:
                self._is_here = await self._policy.is_served_here(self.deadline, forwards=self._forwards)
        except (NotApplied, Overloaded) as cause:
            if not needs_leader:
                raise
            self._obstacle = cause.with_traceback(None)

    async def wait_for_wanted_leader(self) -> None:
        """Outlast an election if the caller `wants_leader`: Kubernetes reopens all watches of a killed node at once."""
        node = self._policy.node
        if self.wants_leader and not node.leader_id:
            has_leader = await node.leadership.wait_for_leader(min(self.deadline, node.watches.leaderless_at))
            if not has_leader:
                raise NotApplied("no leader, and the caller asks for one: nothing was done")

    async def identify(self) -> None:
        """Wait until this node knows the caller, so that `ensure_may` judges it rightly.

        Raises `Unauthenticated`; `NotApplied` or `Overloaded` if this node has to catch up for it and can't.
        """
        self.is_identified = True
        await self._policy.node.opening.wait(self.deadline)
        if self._policy.users.is_enabled:
            self._caller = await self._policy.gate.admit(self._credential, self.deadline)
            self.user = self._caller.user

    def unserved(self, cause: NotApplied | Overloaded, *, may_be_applied: bool) -> RequestError:
        """Return the error of a write that this node could not admit because of `cause`."""
        return self._policy.unserved(cause, may_be_applied=may_be_applied)


def _certificate_name(remote: Remote, metadata: dict[bytes, bytes]) -> CertificateName | None:
    """Return the name in the caller's certificate. A browser shows it for any page, so only the node's own get it."""
    certificate = remote.certificate
    is_other_page = b"origin" in metadata and metadata.get(b"sec-fetch-site") != b"same-origin"
    if certificate is None or not certificate.common_name or is_other_page:
        return None
    return CertificateName(certificate.common_name)


class FastEntry:
    """The entry to one operation, for all its requests."""

    def __init__(self, policy: Policy, rpc: Rpc, operation: Callable[[bytes, Request], Step]) -> None:
        self._policy = policy
        self._rpc = rpc
        self._operation = operation

    def begin(
        self, message: bytes, metadata: dict[bytes, bytes], timeout_seconds: float | None, remote: Remote
    ) -> Step:
        """Run the operation: at once, or when the node can admit the request."""
        request = Request(self._policy, self._rpc, metadata, timeout_seconds, remote)
        request.size_bytes = len(message)
        try:
            step = self._first_step(message, request)
        except Exception as error:
            request.end(error, 0)
            raise
        if isinstance(step, Wait):
            step.observer = request
        else:
            request.end(None, size_of(step))
        return step

    def _first_step(self, message: bytes, request: Request) -> Step:
        try:
            return self._run(message, request)
        except MustWait as obstacle:
            needs_leader = obstacle.needs_leader
        return Wait(asyncio.ensure_future(request.wait(needs_leader)), partial(self._run, message, request))

    def _run(self, message: bytes, request: Request, _: object = None) -> Step:
        step = self._operation(message, request)
        ensure(request.is_identified, "an operation answers without asking who calls")
        return step
