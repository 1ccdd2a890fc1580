"""The policy state of one request: its deadline, its caller's permissions, and whether this node may serve it.

Rules:

- Permissions must hold in the state that serves the request, so a handler must check them again after it has waited;
  see `recheck`.
- Except for `Trait.WHILE_CLOSED` methods, a new member admits no request until it has caught up: its state may predate
  the enabling of authentication.
- A write is authorized against all permission changes acknowledged before it began (`meteora.node.requests.rights`). So
  is a linearizable read that the local permissions would deny.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import starmap
from socket import gethostname
from typing import Final

import grpc

from meteora.addresses import Address, is_wildcard
from meteora.errors import NotApplied, OutcomeUnknown, Overloaded, PermissionDenied, RequestError, Unauthenticated
from meteora.fairness import Client
from meteora.rpc.host import Remote, ServerCall, aborted
from meteora.server.activity.record import Record
from meteora.server.requests.call import FORWARDED_KEY
from meteora.server.requests.caller import MEMBER, NOBODY, Caller, Kind
from meteora.server.requests.errors import OTHER_CLUSTER_METADATA
from meteora.server.requests.gate import AUTHORIZATION_KEY, TOKEN_KEY, CertificateName, Credential, TokenUse
from meteora.server.requests.methods import Needs, Rpc, Trait
from meteora.server.requests.policy import Policy, deadline_after
from meteora.server.requests.request_ids import REQUEST_ID_KEY, parse_request_id
from meteora.server.requests.stream_permissions import StreamPermissions
from meteora.state.command import RequestId
from meteora.state.keyspace.query import Query
from meteora.state.keyspace.transaction import Compare, Delete, Put, Transaction, parts_of
from meteora.state.users import Access

CLUSTER_KEY: Final = b"meteora-cluster"
"""Metadata with the id of the only cluster that may serve the request, in 16 hexadecimal digits."""

PART_TIMEOUT_SECONDS: Final = 120.0
"""Seconds that `part_timeout` gives a client to read one message. A stalled scan keeps RocksDB from freeing old data.

The archiver reads nothing during an upload to S3, which can take this long.
"""

_AUTHORIZATION: Final = AUTHORIZATION_KEY.encode()
_TOKEN: Final = TOKEN_KEY.encode()
_REQUEST_ID: Final = REQUEST_ID_KEY.encode()

Need = tuple[Access, bytes, bytes]
"""The access that a request needs, a key, and the end of its range."""


class Request(Record):
    """A request that a client or another node has sent."""

    def __init__(
        self, policy: Policy, rpc: Rpc, metadata: dict[bytes, bytes], timeout_seconds: float | None, remote: Remote
    ) -> None:
        """Raises `CallFailed` if the request names another cluster."""
        Record.__init__(self, policy.journal, rpc, remote, policy.journal.now())
        is_from_etcd = rpc.is_from_etcd
        if CLUSTER_KEY in metadata and metadata[CLUSTER_KEY] != policy.cluster:
            why = f"belongs to another cluster, {policy.cluster.decode()}"
            raise aborted(grpc.StatusCode.UNAVAILABLE, why, OTHER_CLUSTER_METADATA)
        self.deadline = deadline_after(timeout_seconds, policy.timeout_seconds, self.began_at)
        """The request's deadline in loop time. Long-lived calls use `next_deadline` for later steps."""
        self.client: Client = remote.peer
        """The client that this request belongs to for fair scheduling."""
        self.is_identified = False
        """Whether `identify` or the admission of a read or write has started."""
        self.wants_leader = is_from_etcd and b"hasleader" in metadata and metadata[b"hasleader"] == b"true"
        """Whether the caller requires the node to have a leader (etcd's `hasleader` metadata)."""
        name = _TOKEN if is_from_etcd and _TOKEN in metadata else _AUTHORIZATION
        self._credential: Credential = None
        if name in metadata:
            self._credential = metadata[name].decode("latin-1")
        elif policy.has_cert_users:
            self._credential = _certificate_name(remote, metadata)
        self.metadata = metadata
        self._policy = policy
        self._forwards = policy.forwards or is_from_etcd
        self._users_revision = policy.users.revision
        self._caller: Caller | None = None
        self._call: ServerCall | None = None
        self.may_outlast_token = False
        """Whether `caller` validates the token each time, because it may expire during the call."""
        self._deferred_error: NotApplied | Overloaded | None = None
        """The error from waiting for a leader or catching up, which `reads_here` and `writes_here` report."""
        self._is_here = True
        self._are_permissions_confirmed = False
        self.has_current_keys = False
        """Whether the admission has shown that this node has all writes that were acknowledged before the request."""

    def attach(self, call: ServerCall, *, accepts_members: bool) -> None:
        """Attach the call of a request that runs in a task. `accepts_members`: whether it arrived on the Raft port."""
        self._call = call
        self.may_outlast_token = True
        self.is_from_peer = accepts_members
        self.is_forwarded = self.was_forwarded and accepts_members
        if accepts_members and isinstance(self._credential, CertificateName):
            # Certificates from the peer CA do not identify users.
            self._credential = None

    @property
    def call(self) -> ServerCall:
        """The RPC host's call. Available only after `attach`."""
        assert self._call is not None
        return self._call

    @property
    def was_forwarded(self) -> bool:
        """Whether the metadata marks this request as forwarded by another node."""
        return FORWARDED_KEY.encode() in self.metadata

    @property
    def uses_reserve(self) -> bool:
        """Whether the caller marked its write as needed to free space."""
        return b"meteora-reserve" in self.metadata and self.metadata[b"meteora-reserve"] == b"true"

    def reachable(self, address: str) -> str:
        """Return a member's advertised `address`, with a wildcard host replaced by this node's host.

        A member that advertises a wildcard address is assumed to run on the same host as this node.
        """
        host, _, port = address.rpartition(":")
        if not is_wildcard(host.strip("[]")):
            return address
        return str(Address(self.call.called_host() or gethostname(), int(port)))

    def request_id(self) -> RequestId | None:
        """Return the request id in the metadata, or None. Raises `InvalidRequest` if it is malformed."""
        return parse_request_id(self.metadata[_REQUEST_ID]) if _REQUEST_ID in self.metadata else None

    # Permissions

    @property
    def have_users_changed(self) -> bool:
        """Whether the auth revision has changed since the request arrived."""
        return self._policy.users.revision != self._users_revision

    def caller(self) -> Caller:
        """Return the caller according to the current users and roles."""
        if self._caller is None or self.may_outlast_token or self.have_users_changed:
            self._caller = self._policy.gate.identify(self._credential, accepts_members=self.is_from_peer)
            self.user = self.user or self._caller.user
        return self._caller

    def identified_user(self) -> str:
        """Return the caller's user name; empty if it has none or authentication is disabled."""
        return self.caller().user if self._policy.users.is_enabled else ""

    def ensure_may(self, access: Access, key: bytes, range_end: bytes = b"") -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller has access to a key or a whole range.

        Raises `InvalidRequest` for a key that is empty or too long.
        """
        policy = self._policy
        if policy.users.is_enabled and not self.caller().may(access, key, range_end):
            policy.gate.check(self._credential, access, key, range_end)
        policy.limits.check_key(key)
        if range_end:
            policy.limits.check_key(range_end)

    def authorize(self) -> None:
        """Call `ensure_may` for all keys of `subject`: a query, or every branch of a transaction."""
        subject = self.subject
        if isinstance(subject, Query):
            self.ensure_may(Access.READ, subject.key, subject.end)
            return
        assert isinstance(subject, Transaction)
        for access, key, end in _needs_of(subject):
            self.ensure_may(access, key, end)

    def recheck(self) -> None:
        """Authorize the request again if users or roles have changed: a permission may have been revoked."""
        if self.have_users_changed:
            self.authorize()

    def recheck_applied(self) -> None:
        """Recheck an applied write. A denial raises `OutcomeUnknown`, since a client would repeat a rejected write."""
        try:
            self.recheck()
        except (Unauthenticated, PermissionDenied):
            lost = "the write may be applied, but the caller lost permission to see the response while it waited"
            raise OutcomeUnknown(lost) from None

    def ensure_allowed(self) -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller still has the required login or root role."""
        needs = self.rpc.needs
        if needs is Needs.ROOT:
            self._policy.gate.ensure_root(self.caller(), self._credential)
        elif needs is Needs.LOGIN and self.caller().kind is Kind.NOBODY:
            raise self.refusal("is not logged in")

    def ensure_own(self, is_own: Callable[[Caller], bool]) -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller has full access or satisfies `is_own`."""
        caller = self.caller()
        if not (caller.has_full_access or (caller.kind is Kind.USER and is_own(caller))):
            raise self._policy.gate.refusal(caller, self._credential, "may view only its own account and roles")

    async def ensure_root(self) -> None:
        """Require the root role, for a method where only some requests need it. Raises the errors of `Gate.admit`."""
        await self._policy.gate.admit(self._credential, self.deadline, is_root_needed=True)

    def refusal(self, why: str) -> RequestError:
        """Count and log a rejection of this caller, and return its error; see `Gate.refusal`."""
        return self._policy.gate.refusal(self.caller(), self._credential, why)

    def ensure_fits(self, value: bytes) -> None:
        """Raise `InvalidRequest` for a value that is too large."""
        self._policy.limits.check_value(value)

    def ensure_count(self, operations: int) -> None:
        """Raise `InvalidRequest` for a batch of too many operations."""
        self._policy.limits.check_batch(operations)

    # Streams

    @contextmanager
    def part_timeout(self) -> Iterator[None]:
        """Cancel the call if the client takes too long to read the message that the block yields."""
        task = self.call.task
        assert task is not None
        timer = asyncio.get_running_loop().call_later(PART_TIMEOUT_SECONDS, task.cancel)
        try:
            yield
        finally:
            timer.cancel()

    def next_deadline(self) -> float:
        """Return a fresh deadline, in loop time, for the next step of a long-lived call."""
        return self._policy.deadline(None)

    def using_token(self) -> TokenUse:
        """Keep the caller's token alive, if it is renewable, until the result is closed."""
        return TokenUse(self._policy.gate, self._credential)

    def permissions(self) -> StreamPermissions:
        """Return a live view of the caller's permissions, for a call that may outlast its token."""
        return StreamPermissions(self._policy.gate, self._credential)

    # Admission

    async def admit(self) -> None:
        """Wait until the node admits the call, and check the login or root role; see `Needs` and `Trait`.

        Errors include those of `Gate.admit`.
        """
        self.awaits_admission = True
        await self._admit()
        self.awaits_admission = False

    async def _admit(self) -> None:
        policy, rpc, needs = self._policy, self.rpc, self.rpc.needs
        await self.wait_for_wanted_leader()
        if not rpc.is_served_while_closed:
            await policy.node.opening.wait(self.deadline)
        if needs in (Needs.NOTHING, Needs.KEYS):
            return
        if rpc.is_auth_api and needs is Needs.LOGIN:
            await policy.node.catch_up(self.deadline)
        if not policy.node.users.is_enabled and not rpc.is_auth_api:
            # Authentication may have been enabled by an entry that this node has not applied. Requests that change data
            # catch up and are checked again.
            return
        if Trait.ACCEPTS_MEMBERS in rpc.traits and self.caller() is MEMBER:
            return
        is_root_needed = needs is Needs.ROOT and Trait.WITHOUT_LEADER not in rpc.traits
        caller = await policy.gate.admit(
            self._credential, self.deadline, is_root_needed=is_root_needed, accepts_members=self.is_from_peer
        )
        self.user = caller.user

    async def admit_read(self, *ranges: tuple[bytes, bytes], serializable: bool = False) -> bool:
        """Identify the caller, and wait until this node can authorize and serve a read of `ranges`.

        See `reads_here` for the result and the errors.
        """
        if self._must_wait(not serializable):
            await self.wait(not serializable)
        if self._policy.users.is_enabled and not serializable and not self._may_read(ranges):
            await self._confirm_permissions()
        return self.reads_here(serializable)

    async def admit_reads(self, ranges: Iterable[tuple[bytes, bytes]]) -> None:
        """Admit a batch's linearizable reads, after `wait`. Errors are deferred to `reads_here`."""
        if not self._may_read(ranges):
            await self._confirm_permissions()

    def _may_read(self, ranges: Iterable[tuple[bytes, bytes]]) -> bool:
        caller = self.caller()
        return caller.has_full_access or all(caller.may(Access.READ, key, end) for key, end in ranges)

    async def admit_write(
        self, *, is_retry: bool = False, at_once: bool = False, needs: Iterable[Need] | None = None
    ) -> bool:
        """Identify the caller, and wait until this node can authorize a write. See `writes_here` for the result.

        - `at_once`: the handler promises to queue the write before its next `await`. This can save the leader a
          heartbeat round.
        - `needs`: the permissions that the handler will check, if they differ from those of `subject`.
        """
        if self._must_wait(True):
            await self.wait(True)
        policy = self._policy
        if not (at_once and policy.node.rights.are_known_as_leader()) or (
            policy.users.is_enabled and self._lacks(needs)
        ):
            await self._confirm_permissions()
        return self.writes_here(is_retry)

    async def admit_writes(self, needs: Iterable[Need]) -> None:
        """Admit a batch's writes, after `wait`. Errors are deferred to `writes_here`.

        The handler must queue the writes before its next `await`.
        """
        if not self._policy.node.rights.are_known_as_leader() or self._lacks(needs):
            await self._confirm_permissions()

    def _lacks(self, needs: Iterable[Need] | None) -> bool:
        """Return whether the local permissions deny a write.

        A denial must be confirmed, because no commit follows to prove that this node is still the leader.
        """
        caller = self.caller()
        if caller.has_full_access:
            return False
        return not all(starmap(caller.may, _needs_of(self.subject) if needs is None else needs))

    async def _confirm_permissions(self) -> None:
        if self._are_permissions_confirmed or self._deferred_error is not None or not self._is_here:
            return
        self.awaits_admission = True
        try:
            self.has_current_keys = await self._policy.node.rights.confirm(self.deadline, self.client)
            self._are_permissions_confirmed = True
        except (NotApplied, Overloaded) as cause:
            self._deferred_error = cause.with_traceback(None)
        self.awaits_admission = False

    async def take_write(self, *, at_once: bool = False) -> RequestId | None:
        """Admit a write, and return the request id from its metadata, if any.

        Raises `InvalidRequest`, and the errors of `admit_write` and `ensure_allowed`.
        """
        request_id = self.request_id()
        await self.admit_write(is_retry=request_id is not None and request_id.retry, at_once=at_once)
        self.ensure_allowed()
        return request_id

    def reads_here(self, serializable: bool) -> bool:
        """Return whether this node serves an admitted read; False if the client must be redirected to the leader.

        For a linearizable read, raises any `NotApplied` or `Overloaded` that admission deferred.
        """
        if serializable:
            return True
        if self._deferred_error is not None:
            raise type(self._deferred_error)(str(self._deferred_error))
        return self._is_here

    def writes_here(self, is_retry: bool) -> bool:
        """Return whether this node serves an admitted write, or raise the error that admission deferred.

        For a retry, that error is `OutcomeUnknown`, because an earlier attempt may be applied.
        """
        if self._deferred_error is not None:
            raise self.unserved(self._deferred_error, may_be_applied=is_retry)
        return self._is_here

    def _must_wait(self, needs_leader: bool) -> bool:
        self.is_identified = True
        policy = self._policy
        node = policy.node
        return (
            not node.opening.is_open
            or (needs_leader and (node.staleness.is_behind or not (self._forwards or node.leads)))
            or (self.wants_leader and not node.leader_id)
            or (policy.users.is_enabled and self.caller() is NOBODY)
        )

    async def wait(self, needs_leader: bool) -> None:
        """Identify the caller and, with `needs_leader`, wait until this node's state is recent.

        Raises the errors of `wait_for_wanted_leader` and `identify`. With `needs_leader`, a failure to catch up is
        deferred to `reads_here` and `writes_here`.
        """
        self.awaits_admission = True
        await self.wait_for_wanted_leader()
        self._deferred_error = None
        try:
            await self.identify()
            if needs_leader:
                self._is_here = await self._policy.is_served_here(self.deadline, forwards=self._forwards)
        except (NotApplied, Overloaded) as cause:
            if not needs_leader:
                raise
            self._deferred_error = cause.with_traceback(None)
        self.awaits_admission = False

    async def wait_for_wanted_leader(self) -> None:
        """Wait for a leader if the caller requires one. Raises `NotApplied` if none is known in time.

        Failing immediately would reject the watches that Kubernetes reopens right after the leader is killed.
        """
        node = self._policy.node
        if self.wants_leader and not node.leader_id:
            has_leader = await node.leadership.wait_for_leader(min(self.deadline, node.watches.leaderless_at))
            if not has_leader:
                raise NotApplied("no leader, and the caller requires one: nothing was done")

    async def identify(self) -> None:
        """Identify the caller for `ensure_may`, catching up first if necessary.

        Raises `Unauthenticated` or `PermissionDenied`; `NotApplied` or `Overloaded` if the node fails to catch up.
        """
        self.is_identified = True
        await self._policy.node.opening.wait(self.deadline)
        if self._policy.users.is_enabled:
            self._caller = await self._policy.gate.admit(self._credential, self.deadline)
            self.user = self._caller.user

    def unserved(self, cause: NotApplied | Overloaded, *, may_be_applied: bool) -> RequestError:
        """Return the error of a write that this node could not admit because of `cause`."""
        return self._policy.unserved(cause, may_be_applied=may_be_applied)


def _needs_of(subject: object) -> list[Need]:
    """Return the permissions that the subject of a write needs: a key, or every branch of a transaction."""
    if not isinstance(subject, Transaction):
        return [(Access.WRITE, subject, b"")] if isinstance(subject, bytes) else []
    needs: list[Need] = []
    for part in parts_of(subject):
        if isinstance(part, Put):
            needs.append((Access.READWRITE if part.shows_previous else Access.WRITE, part.key, b""))
        elif isinstance(part, Compare):
            needs.append((Access.READ, part.key, part.end))
        elif isinstance(part, Delete):
            needs.append((Access.READWRITE if part.shows_previous else Access.WRITE, part.key, part.end))
        else:
            assert part.query is not None
            needs.append((Access.READ, part.query.key, part.query.end))
    return needs


def _certificate_name(remote: Remote, metadata: dict[bytes, bytes]) -> CertificateName | None:
    """Return the common name of the client certificate, or None.

    Cross-origin requests get None, because a browser presents the certificate on behalf of any page.
    """
    certificate = remote.certificate
    is_cross_origin = b"origin" in metadata and metadata.get(b"sec-fetch-site") != b"same-origin"
    if certificate is None or not certificate.common_name or is_cross_origin:
        return None
    return CertificateName(certificate.common_name)
