"""Access control for leases, derived from the caller's permissions on the attached keys.

An attached key is deleted with its lease. So a caller that renews or revokes a lease, or attaches a key to it, needs
write permission on every attached key. A caller may see a lease if it may read all its keys or write all of them.

Rule: `may_read` and `may_write` each look up at most one key per permission of the caller, plus one. They look up none
for root, or if one permission covers the prefix that `view.lease_prefix` returns.
"""

from collections.abc import Callable, Collection
from functools import partial
from typing import Final, TypeVar

from meteora.fairness import Client
from meteora.node.node import Node
from meteora.node.requests.keyspace_changes import before_retry
from meteora.server.requests.caller import Caller, Kind, Ranges
from meteora.server.requests.request import Request
from meteora.server.requests.stream_permissions import StreamPermissions
from meteora.state.keyspace.lease_reads import first_attached
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import Put, Transaction, parts_of
from meteora.state.keyspace.views import QueryView

_REFUSAL: Final = "may not use this lease: no role permits writing all its keys"

_T = TypeVar("_T")


def may_read(view: QueryView, caller: Caller, lease: int) -> bool:
    """Return whether a caller may read every key of a lease."""
    return caller.has_full_access or _covers_lease_keys(caller.readable, view, lease)


def may_write(view: QueryView, caller: Caller, lease: int) -> bool:
    """Return whether a caller may write every key of a lease."""
    return caller.has_full_access or _covers_lease_keys(caller.writable, view, lease)


def _covers_lease_keys(ranges: Ranges, view: QueryView, lease: int) -> bool:
    prefix = view.lease_prefix(lease)
    return prefix is None or ranges.contains_prefix(prefix) or ranges.contains_all(partial(first_attached, view, lease))


def may_see(view: QueryView, caller: Caller, lease: int) -> bool:
    """Return whether a caller may see a lease's id and TTL."""
    return may_read(view, caller, lease) or may_write(view, caller, lease)


async def read_as(
    node: Node,
    permissions: StreamPermissions,
    query: Callable[[QueryView, Caller], _T],
    deadline: float,
    client: Client,
    *,
    serializable: bool = False,
) -> tuple[_T, int]:
    """Run a query as the caller, and return its result and revision. Retry if users or roles changed."""

    def read(caller: Caller, view: QueryView, revisions: Revisions) -> tuple[_T, int]:
        return query(view, caller), revisions.latest

    while True:
        caller = permissions.caller()
        result = await node.read_keyspace(partial(read, caller), deadline, serializable=serializable, client=client)
        if permissions.caller() is caller:
            return result


def _may_write_all(leases: Collection[int], view: QueryView, caller: Caller) -> bool:
    return all(may_write(view, caller, lease) for lease in leases)


async def ensure_may_renew(
    node: Node, permissions: StreamPermissions, lease: int, deadline: float, client: Client
) -> None:
    """Raise `Unauthenticated` or `PermissionDenied` unless a stream's caller may write every key of a lease.

    A denial is confirmed by a linearizable read, because a pending delete may remove the key that causes it.
    """
    await node.rights.confirm_lease(lease, deadline, client)
    query = partial(_may_write_all, (lease,))
    for serializable in (True, False):
        is_allowed, _ = await read_as(node, permissions, query, deadline, client, serializable=serializable)
        if is_allowed:
            return
    raise permissions.refusal(_REFUSAL)


def leases_of(transaction: Transaction) -> list[int]:
    """Return the leases that a transaction may attach keys to."""
    return [part.lease for part in parts_of(transaction) if isinstance(part, Put) and part.lease]


async def ensure_may_write_keys_of(node: Node, request: Request, leases: Collection[int]) -> None:
    """Raise `Unauthenticated` or `PermissionDenied` unless a write's caller may write every key of these leases."""
    request_id = request.request_id()
    while leases and not (caller := request.caller()).has_full_access:
        if caller.kind is Kind.NOBODY:
            # The key check would let this caller through if the lease has no keys.
            raise request.refusal("is not logged in")
        query = partial(_read_as, caller, set(leases))
        if request.has_current_keys and node.report_now(query):
            return
        read = partial(node.read_keyspace, query, request.deadline, client=request.client)
        is_allowed = await (before_retry(read) if request_id is not None and request_id.retry else read())
        # The entries that the read has waited for may have changed the caller's roles.
        if request.caller() is caller:
            if not is_allowed:
                raise request.refusal(_REFUSAL)
            return


def _read_as(caller: Caller, leases: Collection[int], view: QueryView, _: Revisions) -> bool:
    return _may_write_all(leases, view, caller)
