"""Writes to the versioned keyspace: transactions, leases, compaction, and copies from other stores."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

from meteora.config import HIGHEST_MAX_REQUEST_BYTES, MAX_KEY_BYTES
from meteora.errors import HistoryGone, NoRoom, NotApplied, OutcomeUnknown, Overloaded, TooCostly
from meteora.fairness import Client
from meteora.features import LEVEL_OF_COUNTS, LEVEL_OF_REVISIONS
from meteora.node.cluster.releases import FeatureLevel
from meteora.node.disk.disk_space import SpaceMonitor
from meteora.node.requests.writes import PendingWrites
from meteora.observability.sizes import size_text
from meteora.state.command import Command, CommandKind, RequestId, named
from meteora.state.kept_results import read_result
from meteora.state.keyspace.changes import LONG_KEYS
from meteora.state.keyspace.copying import CopiedKeys, CopiedRevisions
from meteora.state.keyspace.lease_commands import Grant, encode_revocation
from meteora.state.keyspace.records import encode_revision
from meteora.state.keyspace.transaction import Reach, Transaction, encode
from meteora.state.reclaiming import deletion_fits
from meteora.state.result import WriteResult

SMALL_DELETION_BYTES: Final = 1 << 20
"""Bytes of history that a delete may create regardless of free disk space."""

MAX_TRANSACTION_BYTES: Final = HIGHEST_MAX_REQUEST_BYTES + MAX_KEY_BYTES
"""Maximum bytes of an encoded transaction or import that a node proposes. An operation can be larger when encoded than
in a request.
"""

_T = TypeVar("_T")

Written = asyncio.Future[WriteResult | None]


class KeyspaceChanges:
    """One node's interface for keyspace writes.

    Writes can raise the errors of `Node.write`, and `ChangeRefused` below `LEVEL_OF_REVISIONS`. An accepted retry with
    the same request id gets the original result while that is retained. After `transact`, `kept` reads that result.
    """

    def __init__(
        self,
        write: Callable[[Command, float, Client], Written],
        write_own: Callable[[CommandKind, bytes, bytes, float, Transaction | None, Client], Written],
        report: Callable[[Callable[..., Any], float], Awaitable[Any]],
        pending: PendingWrites,
        feature_level: FeatureLevel,
        *,
        read: Callable[..., Awaitable[Any]],
        space: SpaceMonitor,
    ) -> None:
        """Store the node's callbacks.

        `write_own` applies a command with a request id that the node assigns. `report` reads the result of an applied
        command. `read` queries the local state before a write.
        """
        self._write = write
        self._write_own = write_own
        self._report = report
        self._read = read
        self._pending = pending
        self._feature_level = feature_level
        self._space = space

    def transact(
        self,
        transaction: Transaction,
        deadline: float,
        request_id: RequestId | None = None,
        client: Client = None,
        *,
        uses_reserve: bool = False,
    ) -> Written:
        """Apply a transaction like `Node.write`. If the future yields None, `kept` may have the result.

        With `uses_reserve`, its puts may use the reserve space of a full store, unless it also deletes a range.
        """
        reach = Reach(transaction)
        if reach.deleted_ranges:
            if self._space.fullest_disk() is not None:
                return asyncio.ensure_future(self._delete_ranges(transaction, reach, deadline, request_id, client))
            uses_reserve = False
        return self._begin_transaction(transaction, reach, deadline, request_id, client, uses_reserve=uses_reserve)

    def kept(self, transaction: Transaction, deadline: float, request_id: RequestId) -> Awaitable[WriteResult]:
        """Read the result of a transaction that was applied before, under its request id."""
        return self._kept(_kind_of(Reach(transaction)), encode(transaction), deadline, request_id)

    def _begin_transaction(
        self,
        transaction: Transaction,
        reach: Reach,
        deadline: float,
        request_id: RequestId | None,
        client: Client,
        *,
        uses_reserve: bool = False,
    ) -> Written:
        self._ensure_accepted(request_id, needs_space=reach.has_puts and not (uses_reserve and self._space.has_reserve))
        if reach.has_counts:
            self._feature_level.ensure(LEVEL_OF_COUNTS)
        return self._begin(_kind_of(reach), encode(transaction), deadline, request_id, transaction, client=client)

    async def _delete_ranges(
        self, transaction: Transaction, reach: Reach, deadline: float, request_id: RequestId | None, client: Client
    ) -> WriteResult | None:
        now = asyncio.get_running_loop().time
        left_seconds = deadline - now()
        # The check is a long-running read that can outlast the deadline, so its time is not charged to the write.
        await self._ensure_history_fits(reach.deleted_ranges, deadline, request_id, client)
        return await self._begin_transaction(transaction, reach, now() + left_seconds, request_id, client)

    async def _ensure_history_fits(
        self, ranges: list[tuple[bytes, bytes]], deadline: float, request_id: RequestId | None, client: Client
    ) -> None:
        """Reject a delete whose estimated history exceeds half the free space of `SpaceMonitor.fullest_disk`.

        `SMALL_DELETION_BYTES` are always allowed. A node whose disk fills up could fail, and fail again on every
        restart.
        """
        fullest = self._space.fullest_disk()
        if fullest is None:
            return
        free_bytes, member = fullest
        limit_bytes = max(free_bytes // 2, SMALL_DELETION_BYTES)
        is_retry = request_id is not None and request_id.retry
        read = partial(self._read, lambda view, _: deletion_fits(view, ranges, limit_bytes), deadline, client=client)
        if await (before_retry(read) if is_retry else read()):
            return
        why = f"the history of this delete needs over {size_text(limit_bytes)} on the disk of node {member}"
        raise self._pending.no_room(f"{why}: delete fewer keys at a time", is_retry=is_retry)

    def _begin(
        self,
        kind: CommandKind,
        value: bytes,
        deadline: float,
        request_id: RequestId | None,
        transaction: Transaction | None = None,
        *,
        client: Client = None,
    ) -> Written:
        if len(value) > MAX_TRANSACTION_BYTES:
            raise TooCostly(f"the write would exceed {MAX_TRANSACTION_BYTES} bytes in the log: split it")
        if request_id is None:
            return self._write_own(kind, b"", value, deadline, transaction, client)
        return self._write(named(kind, request_id, b"", value, transaction), deadline, client)

    def _kept(self, kind: CommandKind, value: bytes, deadline: float, request_id: RequestId) -> Awaitable[WriteResult]:
        return self._report(partial(read_result, command=named(kind, request_id, b"", value, None)), deadline)

    def _ensure_accepted(self, request_id: RequestId | None, *, needs_space: bool) -> None:
        if needs_space:
            self._pending.ensure_space(is_retry=request_id is not None and request_id.retry)
        self._feature_level.ensure(LEVEL_OF_REVISIONS)

    async def compact(self, revision: int, deadline: float, request_id: RequestId | None = None) -> WriteResult:
        """Make `revision` the oldest one that can be read."""
        return await self.write(CommandKind.COMPACT, encode_revision(revision), deadline, request_id)

    async def grant_lease(
        self,
        lease: int,
        ttl_seconds: int,
        deadline: float,
        request_id: RequestId | None = None,
        client: Client = None,
        *,
        uses_reserve: bool = False,
    ) -> WriteResult:
        """Grant a lease. With `uses_reserve`, a full store accepts the grant while the reserve lasts."""
        needs_space = not (uses_reserve and self._space.has_reserve)
        value = Grant(lease, ttl_seconds).encode()
        return await self.write(
            CommandKind.GRANT_LEASE, value, deadline, request_id, needs_space=needs_space, client=client
        )

    def begin_grant(self, lease: int, ttl_seconds: int, deadline: float, client: Client = None) -> None:
        """Try to queue a lease grant ahead of the client's next write, without waiting for the result."""
        # Leave errors to the client's write, which reports whether an earlier attempt may have been applied.
        with suppress(NoRoom, NotApplied, Overloaded):
            self._ensure_accepted(None, needs_space=True)
            self._begin(CommandKind.GRANT_LEASE, Grant(lease, ttl_seconds).encode(), deadline, None, client=client)

    async def revoke_lease(
        self, lease: int, deadline: float, request_id: RequestId | None = None, client: Client = None
    ) -> WriteResult:
        """Revoke a lease and delete its keys."""
        return await self.write(CommandKind.REVOKE_LEASE, encode_revocation(lease), deadline, request_id, client=client)

    async def copy(
        self,
        copied: CopiedKeys | CopiedRevisions,
        deadline: float,
        request_id: RequestId | None = None,
        client: Client = None,
    ) -> WriteResult:
        """Import data from another store. The caller must have validated it with `problem`."""
        kind = CommandKind.COPY_KEYS if isinstance(copied, CopiedKeys) else CommandKind.COPY_REVISIONS
        return await self.write(kind, copied.encode(), deadline, request_id, needs_space=True, client=client)

    async def write(
        self,
        kind: CommandKind,
        value: bytes,
        deadline: float,
        request_id: RequestId | None,
        *,
        needs_space: bool = False,
        client: Client = None,
    ) -> WriteResult:
        """Apply a command that requires `LEVEL_OF_REVISIONS`, and return its result."""
        self._ensure_accepted(request_id, needs_space=needs_space)
        result = await self._begin(kind, value, deadline, request_id, client=client)
        if result is None and request_id is not None:
            return await self._kept(kind, value, deadline, request_id)
        return seen(result)


def _kind_of(reach: Reach) -> CommandKind:
    """Return the command kind. A transaction with ranges, `read_values` or many keys gets its own entry."""
    may_be_long = bool(reach.ranges or reach.read_values) or len(reach.keys) > LONG_KEYS
    return CommandKind.RANGE_TRANSACTION if may_be_long else CommandKind.TRANSACTION


async def before_retry(read: Callable[[], Awaitable[_T]]) -> _T:
    """Run a read that checks a retried write.

    Raises `OutcomeUnknown` in place of `HistoryGone`, `NotApplied` and `Overloaded`.
    """
    try:
        return await read()
    except (HistoryGone, NotApplied, Overloaded) as cause:
        raise OutcomeUnknown(f"{cause}; an earlier attempt may have been applied") from None


def seen(result: WriteResult | None) -> WriteResult:
    """Return the result of a write. Raises `OutcomeUnknown` if it is None."""
    if result is None:
        raise OutcomeUnknown(
            "the write was applied, but its result is unavailable: this node received it in a snapshot"
        )
    return result
