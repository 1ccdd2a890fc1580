"""A request in a handler, which has the host's context and may wait: for a leader, a token, or its client."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from socket import gethostname
from typing import Any, Final, Protocol

import grpc

from meteora.addresses import Address, is_wildcard
from meteora.rpc.host import called_host, remote_of
from meteora.server.activity.record import Rpc
from meteora.server.requests.caller import Caller, Kind
from meteora.server.requests.gate import CertificateName
from meteora.server.requests.methods import SERVICES, Needs
from meteora.server.requests.policy import Policy
from meteora.server.requests.request import Request
from meteora.server.requests.stream_permissions import StreamPermissions
from meteora.state.command import RequestId

FORWARDED_KEY = "meteora-forwarded"
"""Metadata of a request that another node has forwarded: it is not forwarded again."""

PART_TIMEOUT_SECONDS: Final = 60.0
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


class Call(Request):
    """A request with its context."""

    def __init__(self, policy: Policy, rpc: Rpc, context: Any, *, takes_members: bool) -> None:
        """`takes_members`: it came by the port on which members prove themselves to one another."""
        metadata = metadata_of(context)
        super().__init__(policy, rpc, metadata, context.time_remaining(), remote_of(context))
        self.context: grpc.aio.ServicerContext[Any, Any] = context
        self.was_forwarded = FORWARDED_KEY.encode() in metadata
        self.is_forwarded = self.was_forwarded and takes_members
        self._service = SERVICES[rpc.service]
        self._needs = self._service.methods[rpc.method]
        self._takes_members = self.is_of_peer = takes_members
        if takes_members and isinstance(self._credential, CertificateName):
            # The CA of the peers names no users.
            self._credential = None

    def __enter__(self) -> "Call":
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self.end(error, 0)

    # Authentication and permissions

    async def admit(self) -> None:
        """Let only a caller pass that is what the method needs. Raises as `Gate.admit`."""
        policy, needs = self._policy, self._needs
        await self.wait_for_wanted_leader()
        if self.rpc.method not in self._service.while_closed:
            await policy.node.opening.wait(self.deadline)
        if needs in (Needs.NOTHING, Needs.KEYS):
            return
        if self._service.is_of_users and needs is Needs.LOGIN:
            await policy.node.catch_up(self.deadline)
        if not policy.node.users.is_enabled and not self._service.is_of_users:
            # Auth may be enabled without this node knowing it. Requests that change data catch up, and are checked
            # again.
            return
        is_root_needed = needs is Needs.ROOT
        caller = await policy.gate.admit(
            self._credential, self.deadline, is_root_needed=is_root_needed, takes_members=self._takes_members
        )
        self.user = caller.user

    def caller(self) -> Caller:
        """Return the caller by the state of this moment: a call may outlast its token."""
        return self._policy.gate.identify(self._credential, takes_members=self._takes_members)

    def ensure_allowed(self) -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller is still what the method needs."""
        if self._needs is Needs.ROOT:
            self._policy.gate.ensure_root(self.caller(), self._credential)
        elif self._needs is Needs.LOGIN and self.caller().kind is Kind.NOBODY:
            raise self.refusal("is not logged in")

    @property
    def may_have_lost_rights(self) -> bool:
        """Whether this node is so far behind that the caller's rights count only after a linearizable read."""
        node = self._policy.node
        return node.users.is_enabled and node.staleness.is_behind

    def ensure_own(self, is_own: Callable[[Caller], bool]) -> None:
        """Raise the same unless the caller may do everything, or asks about what is its own."""
        caller = self.caller()
        if not (caller.may_everything or (caller.kind is Kind.USER and is_own(caller))):
            raise self._policy.gate.refusal(caller, self._credential, "may look at itself and its own roles only")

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
        await self._policy.gate.admit(self._credential, self.deadline, is_root_needed=True)

    @contextmanager
    def part_timeout(self) -> Iterator[None]:
        """Cancel the call if its client takes too long for the part of a response that is yielded within."""
        task = asyncio.current_task()
        assert task is not None
        timer = asyncio.get_running_loop().call_later(PART_TIMEOUT_SECONDS, task.cancel)
        try:
            yield
        finally:
            timer.cancel()

    def next_deadline(self) -> float:
        """Return when to give up the next request of a lasting stream, in the loop's time."""
        return self._policy.deadline(None)

    def using_token(self) -> AbstractContextManager[None]:
        """Keep the caller's token alive while a block runs, if it is one of etcd's API."""
        return self._policy.gate.using(self._credential)

    def permissions(self) -> StreamPermissions:
        """Return what the caller may do from now on, for a stream that outlasts its token."""
        return StreamPermissions(self._policy.gate, self._credential)

    def ensure_count(self, operations: int) -> None:
        """Raise `InvalidRequest` for a batch of too many operations."""
        self._policy.limits.check_batch(operations)

    # Admission

    async def is_served_here(self, *, needs_leader: bool = True) -> bool:
        """Identify the caller, and wait until this node may serve it. False if the client has to ask the leader itself.

        Without `needs_leader` this node serves the request from what it has. Raises as `identify`.
        """
        await self.wait(needs_leader)
        return self.admit_read(not needs_leader)

    async def is_written_here(self, *, is_retry: bool) -> bool:
        """The same for a write. `is_retry`: it may have been sent before, and so may be applied whatever happens here.

        Raises `OutcomeUnknown` besides.
        """
        await self.wait(True)
        return self.admit_write(is_retry)

    async def take_write(self) -> RequestId | None:
        """Wait until this node may take a write that names itself in the metadata, if at all. Return that name.

        Raises as `is_written_here` and `ensure_allowed`, and `InvalidRequest`.
        """
        request_id = self.request_id()
        await self.is_written_here(is_retry=request_id is not None and request_id.retry)
        self.ensure_allowed()
        return request_id


def metadata_of(context: Any) -> dict[bytes, bytes]:
    """Return the metadata in text as the fast path has them: the last value of each key."""
    pairs = context.invocation_metadata() or ()
    return {key.encode(): value.encode("latin-1", "replace") for key, value in pairs if isinstance(value, str)}
