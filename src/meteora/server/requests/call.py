"""One request on its way through the policy: what a service asks about its caller, and about serving it here.

Rules:

- A right counts by the state that the request is served from. So a service asks again once a read has its value, and
  once it has caught up for a change of users or members.
- A write is not judged by a state that is known to be old: `is_served_here` catches up first.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from socket import gethostname
from typing import Any, Final, Protocol

import grpc

from meteora.addresses import Address, is_wildcard
from meteora.errors import NotApplied, OutcomeUnknown, Overloaded, PermissionDenied, RequestError, Unauthenticated
from meteora.rpc.host import called_host
from meteora.server.requests.caller import Caller, Kind
from meteora.server.requests.errors import OTHER_CLUSTER_METADATA
from meteora.server.requests.gate import AUTHORIZATION_KEY, TOKEN_KEY
from meteora.server.requests.methods import Needs, Service
from meteora.server.requests.policy import Policy
from meteora.server.requests.request_ids import request_id_of
from meteora.server.requests.standing import Standing
from meteora.state.command import RequestId
from meteora.state.users import Access

FORWARDED_KEY = "meteora-forwarded"
"""Metadata of a request that another node has forwarded: it is not forwarded again."""

CLUSTER_KEY: Final = "meteora-cluster"
"""Metadata with the id of the only cluster that may serve the request, in 16 hexadecimal digits."""

NEEDS_LEADER: Final = ("hasleader", "true")
"""Metadata by which etcd's clients want no answer from a node that knows no leader."""

PATIENCE_SECONDS: Final = 60.0
"""Seconds that a client may take for a part of a snapshot. Until the last one, RocksDB keeps what it replaces."""


class Asked(Protocol):
    """The facts about a request that changes users or members."""

    @property
    def deadline(self) -> float:
        """When to give up, in the loop's time."""

    @property
    def was_forwarded(self) -> bool:
        """Whether another node forwarded this request."""

    def ensure_allowed(self) -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller may do this by the state of this moment."""


class OwnCall:
    """A request by the node itself, such as to leave its cluster: it needs no permission."""

    def __init__(self, deadline: float, *, was_forwarded: bool = False) -> None:
        """`deadline` is in the loop's time."""
        self.deadline = deadline
        self.was_forwarded = was_forwarded

    def ensure_allowed(self) -> None:
        """Allow it."""


class Call:
    """A request that a client or another node has sent."""

    def __init__(self, policy: Policy, service: Service, needs: Needs, context: Any, *, takes_members: bool) -> None:
        """`takes_members`: it came by the port on which members prove themselves to one another."""
        self.context: grpc.aio.ServicerContext[Any, Any] = context
        self.deadline = policy.deadline(context.time_remaining())
        self.was_forwarded = any(key == FORWARDED_KEY for key, _ in context.invocation_metadata() or ())
        self.is_identified = False
        """Whether the service has asked who calls."""
        self._authorization = authorization_of(context, has_token_key=service.is_of_etcd)
        self._users_revision = policy.node.users.revision
        self._policy = policy
        self._service = service
        self._needs = needs
        self._takes_members = takes_members

    def has_metadata(self, key: str, value: str) -> bool:
        """Return whether the request has this, which an API gives a meaning of its own."""
        return (key, value) in (self.context.invocation_metadata() or ())

    # Authentication and permissions

    async def admit(self) -> None:
        """Let only a caller pass that is what the method needs. Raises as `Gate.admit`."""
        policy, needs = self._policy, self._needs
        if dict(self.context.invocation_metadata() or ()).get(CLUSTER_KEY, policy.cluster) != policy.cluster:
            details = f"belongs to another cluster, {policy.cluster}"
            await self.context.abort(grpc.StatusCode.UNAVAILABLE, details, OTHER_CLUSTER_METADATA)
        if not policy.node.leader_id and self._service.is_of_etcd and self.has_metadata(*NEEDS_LEADER):
            await self._wait_for_leader()
        if needs in (Needs.NOTHING, Needs.KEYS):
            return
        if self._service.is_of_users and needs is Needs.LOGIN:
            await policy.node.catch_up(self.deadline)
        if not policy.node.users.is_enabled and not self._service.is_of_users:
            # Auth may be enabled without this node knowing it. Requests that change data catch up, and are checked
            # again.
            return
        is_root_needed = needs is Needs.ROOT
        await policy.gate.admit(
            self._authorization, self.deadline, is_root_needed=is_root_needed, takes_members=self._takes_members
        )

    async def _wait_for_leader(self) -> None:
        """Outlast an election: Kubernetes opens all watches of a killed node again at once."""
        node = self._policy.node
        if not await node.leadership.wait_for_leader(min(self.deadline, node.watches.leaderless_at)):
            raise NotApplied("no leader, and the caller asks for one: nothing was done")

    @property
    def caller(self) -> Caller:
        """The caller by the state of this moment."""
        return self._policy.gate.identify(self._authorization, takes_members=self._takes_members)

    def ensure_allowed(self) -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller is still what the method needs."""
        if self._needs is Needs.ROOT:
            self._policy.gate.ensure_root(self.caller, self._authorization)
        elif self._needs is Needs.LOGIN and (caller := self.caller).kind is Kind.NOBODY:
            raise self._policy.gate.refusal(caller, self._authorization, "is not logged in")

    @property
    def may_have_lost_rights(self) -> bool:
        """Whether this node is so far behind that the caller's rights count only after a linearizable read."""
        node = self._policy.node
        return node.users.is_enabled and node.staleness.is_behind

    def ensure_own(self, is_own: Callable[[Caller], bool]) -> None:
        """Raise the same unless the caller may do everything, or asks about what is its own."""
        caller = self.caller
        if not (caller.may_everything or (caller.kind is Kind.USER and is_own(caller))):
            raise self._policy.gate.refusal(caller, self._authorization, "may look at itself and its own roles only")

    def ensure_may(self, access: Access, key: bytes, range_end: bytes = b"") -> None:
        """Raise the same unless the caller has access to a key, or to every key from `key` up to `range_end`.

        Raises `InvalidRequest` for a key that no request may name.
        """
        policy = self._policy
        if policy.node.users.is_enabled:
            policy.gate.check(self._authorization, access, key, range_end)
        policy.limits.check_key(key)
        if range_end:
            policy.limits.check_key(range_end)

    def ensure_may_see_result(self, check: Callable[[], None]) -> None:
        """Repeat the check of a write that is applied, if users have changed since it came. Raises `OutcomeUnknown`."""
        if self._policy.node.users.revision != self._users_revision:
            try:
                check()
            except (Unauthenticated, PermissionDenied):
                raise withheld() from None

    def reachable(self, address: str) -> str:
        """Return where the caller reaches a member that advertises `address`.

        One that advertises a wildcard address is on the same machine as this node: nobody else could be its peer.
        """
        host, _, port = address.rpartition(":")
        if not is_wildcard(host.strip("[]")):
            return address
        return str(Address(called_host(self.context) or gethostname(), int(port)))

    async def ensure_root(self) -> None:
        """Raise as `admit` unless the caller has the role root: for a method of which only some requests need it."""
        await self._policy.gate.admit(self._authorization, self.deadline, is_root_needed=True)

    @contextmanager
    def patience(self) -> Iterator[None]:
        """Cancel the call if its client takes too long for the part of a response that is yielded within."""
        task = asyncio.current_task()
        assert task is not None
        timer = asyncio.get_running_loop().call_later(PATIENCE_SECONDS, task.cancel)
        try:
            yield
        finally:
            timer.cancel()

    def next_deadline(self) -> float:
        """Return when to give up the next request of a lasting stream, in the loop's time."""
        return self._policy.deadline(None)

    def using_token(self) -> AbstractContextManager[None]:
        """Keep the caller's token alive while a block runs, if it is one of etcd's API."""
        return self._policy.gate.using(self._authorization)

    def standing(self) -> Standing:
        """Return what the caller may do from now on, for a stream that outlasts its token."""
        return Standing(self._policy.gate, self._authorization)

    def ensure_count(self, operations: int) -> None:
        """Raise `InvalidRequest` for a batch of too many operations."""
        self._policy.limits.check_batch(operations)

    def ensure_fits(self, value: bytes) -> None:
        """Raise `InvalidRequest` for a value that is too long."""
        self._policy.limits.check_value(value)

    # May this node serve it?

    async def identify(self) -> None:
        """Wait until this node knows the caller, so that `ensure_may` judges it rightly.

        Raises `Unauthenticated`; `NotApplied` or `Overloaded` if this node has to catch up for it and can't.
        """
        self.is_identified = True
        if self._policy.node.users.is_enabled:
            await self._policy.gate.admit(self._authorization, self.deadline)

    async def is_served_here(self, *, needs_leader: bool = True) -> bool:
        """Identify the caller, and wait until this node may serve it. False if the client has to ask the leader itself.

        Without `needs_leader` this node serves the request from what it has. Raises as `identify`.
        """
        await self.identify()
        return not needs_leader or await self._policy.is_served_here(self.deadline)

    async def is_written_here(self, *, is_retry: bool) -> bool:
        """The same for a write. `is_retry`: it may have been sent before, and so may be applied whatever happens here.

        Raises `OutcomeUnknown` besides.
        """
        try:
            return await self.is_served_here()
        except (NotApplied, Overloaded) as cause:
            raise self.unserved(cause, may_be_applied=is_retry) from None

    async def take_write(self) -> RequestId | None:
        """Wait until this node may take a write that names itself in the metadata, if at all. Return that name.

        Raises as `is_written_here` and `ensure_allowed`, and `InvalidRequest`.
        """
        request_id = request_id_of(self.context)
        await self.is_written_here(is_retry=request_id is not None and request_id.retry)
        self.ensure_allowed()
        return request_id

    def unserved(self, cause: NotApplied | Overloaded, *, may_be_applied: bool) -> RequestError:
        """Return the error of a write for which `identify` or `is_served_here` raised `cause`."""
        return self._policy.unserved(cause, may_be_applied=may_be_applied)


def withheld() -> OutcomeUnknown:
    """Return the error in place of an applied write's response. After a refusal, clients would apply it again."""
    return OutcomeUnknown("the write may be applied, but its caller lost the right to the response while it waited")


def authorization_of(context: "grpc.aio.ServicerContext[Any, Any]", *, has_token_key: bool = False) -> str | None:
    """Return what a caller says about itself, the last if more than once, as in the short way; None if nothing."""
    metadata = dict(context.invocation_metadata() or ())
    value = metadata.get(TOKEN_KEY if has_token_key and TOKEN_KEY in metadata else AUTHORIZATION_KEY)
    return value if isinstance(value, str) else None
