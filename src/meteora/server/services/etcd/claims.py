"""The wait queue of a lock or an election. Each waiter puts a leased key, its claim, and the oldest claim wins.

The keys have the format of etcd's Go client: `NAME/LEASE`, with the lease id in hexadecimal. So that client's recipes
and callers of the Lock and Election services exclude each other.

A waiter watches only its own key and its predecessor's, so deleting a key does not wake all waiters.

Rule: a waiter acquires the lock only through a linearizable read after its wait. A lagging node may have applied the
deletion of the older key, but not that of the waiter's own.

Rule: a failed call must not release a lock that another call holds. Calls with the same lease, such as a retry and its
first attempt, share a key, and each of them puts it. A call that knows the revision of its put does not delete the key
after a later put. Unless a call is known to have created the key, it deletes it only while an older key exists, because
an earlier call may hold the lock.
"""

import asyncio
import secrets
from collections.abc import Coroutine
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple

from meteora.errors import NotApplied, OutcomeUnknown, Overloaded, RequestError
from meteora.node.node import Node
from meteora.node.requests.keyspace_changes import Written
from meteora.node.watch.stream import Ending, WatchStream
from meteora.server.requests.etcd_errors import REASONS, EtcdError, Reason
from meteora.server.requests.request import Request
from meteora.server.requests.stream_permissions import StreamPermissions
from meteora.server.services.etcd.answers import effect_of
from meteora.server.services.etcd.lease_access import ensure_may_write_keys_of
from meteora.state.keyspace.effects import Effect, Refusal
from meteora.state.keyspace.events import Event, Selection
from meteora.state.keyspace.query import Order, Query
from meteora.state.keyspace.ranges import cache_if_small
from meteora.state.keyspace.reader import KeyspaceQuery
from meteora.state.keyspace.reads import KeyValue, read_range
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import Compare, Delete, Operation, Put, Relation, Target, Transaction
from meteora.state.keyspace.views import QueryView
from meteora.state.users import Access

LEASE_SECONDS: Final = 60
"""TTL in seconds of the lease granted for a Lock or Campaign request without one. The node does not renew it."""


_REASONS: Final = {**REASONS, Refusal.NO_LEASE: Reason.LEASE_NOT_FOUND_BY_CLAIM}


class Name(NamedTuple):
    """The key range of a lock or an election."""

    start: bytes
    end: bytes


class Claim(NamedTuple):
    """The key that a caller put to queue for a lock or an election, and its create revision."""

    key: bytes
    revision: int


class _Queue(NamedTuple):
    """A waiter's key, its predecessor if any, and the revision at which they were read."""

    claim: Claim
    older: list[KeyValue]
    revision: int


def range_of(name: bytes) -> Name:
    """Return the key range of the lock or election with this name."""
    return Name(name + b"/", name + b"0")


def if_claim_exists(claim: Claim, *operations: Operation) -> Transaction:
    """Return a transaction that runs `operations` if the key has the given create revision (0: no such key)."""
    compare = Compare(Target.CREATE_REVISION, Relation.EQUAL, claim.key, b"", number=claim.revision)
    return Transaction((compare,), operations, ())


class Claims:
    """Creates, reads and deletes the keys of one node's Lock and Election calls."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._withdrawals: set[asyncio.Task[None]] = set()

    async def close(self) -> None:
        """Wait for the background tasks that delete the keys of failed calls."""
        if self._withdrawals:
            await asyncio.wait(self._withdrawals)

    async def change(self, transaction: Transaction, request: Request) -> Effect:
        """Apply a transaction. Raises `EtcdError`, and the errors of `KeyspaceChanges.transact`."""
        request.subject = transaction
        result = await self._node.keyspace.transact(transaction, request.next_deadline(), client=request.client)
        effect = effect_of(result, _REASONS)
        request.note_effect(effect)
        return effect

    async def read(self, query: Query, request: Request) -> tuple[list[KeyValue], int]:
        """Return the pairs that a query finds, and the revision of the state."""

        def read(view: QueryView, revisions: Revisions) -> tuple[list[KeyValue], int]:
            cache_if_small(query, view, revisions)
            return read_range(view, query).pairs, revisions.latest

        return await self._node.read_keyspace(read, request.next_deadline(), client=request.client)

    async def oldest(self, name: Name, request: Request) -> tuple[KeyValue | None, int]:
        """Return the oldest key of a lock or an election, or None, and the current revision."""
        pairs, revision = await self.read(Query(*name, limit=1, order=Order.CREATE_REVISION), request)
        return (pairs[0] if pairs else None), revision

    async def claim(self, name: Name, lease: int, value: bytes, request: Request) -> tuple[Claim, int]:
        """Put a lock or election key, and wait until it is the oldest. Return it and the current revision.

        If the call fails or is cancelled after it submits the put, `_withdraw` runs in the background.
        """
        needs_lease, lease = not lease, lease or secrets.randbelow(2**63 - 1) + 1
        key = name.start + b"%x" % lease
        await request.admit_write(at_once=not needs_lease, needs=[(Access.READ, *name), (Access.READWRITE, key, b"")])
        request.ensure_may(Access.READ, *name)
        request.ensure_may(Access.READWRITE, key)
        permissions = request.permissions()
        if needs_lease:
            await self._node.keyspace.grant_lease(lease, LEASE_SECONDS, request.next_deadline(), client=request.client)
        else:
            await ensure_may_write_keys_of(self._node, request, (lease,))
        if request.have_users_changed:
            request.ensure_may(Access.READWRITE, key)
        put = if_claim_exists(Claim(key, 0), Put(key, value, lease))._replace(
            failure=(Put(key, value, keeps_lease=True),)
        )
        request.subject = put
        written = self._node.keyspace.transact(put, request.next_deadline(), client=request.client)
        effect: Effect | None = None
        try:
            # Shielded, because `_withdraw` needs the result, too.
            effect = effect_of(await asyncio.shield(written), _REASONS)
            request.note_effect(effect)
            with closing(request.using_token()):
                return await self._wait(name, key, effect.revision, request, permissions)
        except BaseException as error:
            self._spawn(self._withdraw(name, key, written, request))
            if isinstance(error, NotApplied | Overloaded) and effect is not None:
                raise OutcomeUnknown(f"the lock or election key was written, and is being withdrawn: {error}") from None
            raise

    async def _wait(
        self, name: Name, key: bytes, put_in: int, request: Request, permissions: StreamPermissions
    ) -> tuple[Claim, int]:
        """Wait until the key put at revision `put_in` is the oldest. Return it and the revision of that read."""

        def read(view: QueryView, revisions: Revisions) -> _Queue:
            cache_if_small(_last_before(name, put_in), view, revisions)
            own = read_range(view, Query(key, keys_only=True)).pairs
            claim = Claim(key, own[0].version.create_revision if own else 0)
            return _Queue(claim, read_range(view, _last_before(name, claim.revision or put_in)).pairs, revisions.latest)

        while True:
            claim, older, revision = await self._read_position(read, request)
            permissions.ensure_may(Access.READ, *name)
            if not 0 < claim.revision <= put_in:
                raise EtcdError(Reason.SESSION_EXPIRED)
            if not older:
                return claim, revision
            with self.watching() as stream:
                for each in (older[0].key, key):
                    stream.watch(Selection(_nothing, each, has_puts=False), revision + 1)
                await next_item(stream)

    async def _read_position(self, query: KeyspaceQuery[_Queue], request: Request) -> _Queue:
        """Read a waiter's queue position. A local read that finds an older key saves the linearizable read."""
        found = self._node.report_now(query)
        if found is not None and found.older:
            return found
        return await self._node.read_keyspace(query, request.next_deadline(), client=request.client)

    def watching(self, *, needs_leader: bool = False) -> closing[WatchStream]:
        """Return a new watch stream as a context manager."""
        return closing(self._node.watches.open(needs_leader=needs_leader))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._withdrawals.add(task)
        task.add_done_callback(self._withdrawals.discard)

    async def _withdraw(self, name: Name, key: bytes, written: Written, request: Request) -> None:
        """Try to delete a failed call's key, under the rules in the module docstring. Lease expiry is the fallback."""
        with suppress(RequestError):
            put_in, is_creator = 0, False
            with suppress(OutcomeUnknown):
                effect = effect_of(await written)
                put_in, is_creator = effect.revision, effect.branches[0]
            withdrawal: Operation = Delete(key)
            if not is_creator:
                pairs, _ = await self.read(Query(key, keys_only=True), request)
                if not pairs:
                    return
                version = pairs[0].version
                put_in = put_in or version.mod_revision
                is_oldest = Compare(Target.CREATE_REVISION, Relation.GREATER, *name, version.create_revision - 1)
                withdrawal = Transaction((is_oldest,), (), (withdrawal,))
            is_last_put = Compare(Target.MOD_REVISION, Relation.EQUAL, key, number=put_in)
            transaction = Transaction((is_last_put,), (withdrawal,), ())
            await self._node.keyspace.transact(transaction, request.next_deadline(), client=request.client)


def _last_before(name: Name, revision: int) -> Query:
    """Return the query for the newest key of a lock or an election that was created before a revision."""
    return Query(
        *name,
        limit=1,
        order=Order.CREATE_REVISION,
        is_descending=True,
        keys_only=True,
        max_create_revision=revision - 1,
    )


def _nothing(_: Event) -> bytes:
    """Encode an event as empty bytes: the waiter only needs the wake-up."""
    return b""


async def next_item(stream: WatchStream) -> Any:
    """Return the next item of a stream. Raises `EtcdError` if the node stops, or lacks a needed leader."""
    item = await stream.next()
    if isinstance(item, Ending):
        raise EtcdError(Reason.NO_LEADER if item is Ending.NO_LEADER else Reason.STOPPED)
    return item
