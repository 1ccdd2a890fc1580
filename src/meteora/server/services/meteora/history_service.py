"""`meteora.history.HistoryService`: lists and undoes changes to keys."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final, NamedTuple, TypeVar

from meteora.config import MAX_KEY_BYTES
from meteora.durations import transfer_seconds
from meteora.errors import ChangeRefused, InvalidRequest, NotApplied, OutcomeUnknown, PermissionDenied
from meteora.features import LEVEL_OF_UNDO
from meteora.node.node import Node
from meteora.node.requests.keyspace_changes import before_retry
from meteora.pb import history_pb2
from meteora.server.requests.call_limiter import CallLimiter
from meteora.server.requests.request import Request
from meteora.server.requests.stream_permissions import StreamPermissions
from meteora.state.command import CommandKind, RequestId, named
from meteora.state.kept_results import read_result
from meteora.state.keyspace.effects import Effect
from meteora.state.keyspace.past import Listed, Position, list_changes
from meteora.state.keyspace.reads import View
from meteora.state.keyspace.store import Revisions
from meteora.state.keyspace.transaction import Delete, Put, Transaction, encode, prefix_range
from meteora.state.keyspace.undo import (
    Action,
    May,
    Step,
    Undo,
    conflicts,
    ensure_small,
    is_unchanged,
    plan,
    transaction_of,
)
from meteora.state.result import WriteResult
from meteora.state.users import Access

KEY_SECONDS: Final = 0.001
BYTE_SECONDS: Final = 1 / (1 << 20)
"""Seconds per key and per byte that are added to an undo's write timeout. A retry would only add load."""

RECEIVE_SECONDS: Final = 60.0
"""Base timeout in seconds for a caller to send its plan. It is extended in proportion to the data received."""

MAX_REVERTS: Final = 4
"""Number of `Revert` slots for non-root users on a node. A call takes one at its first key; a user may hold one."""

_KIND: Final = CommandKind.RANGE_TRANSACTION
"""An undo's command kind. It gets its own log entry, which is applied on a thread if it is large."""

_REFUSAL: Final = "may not undo this: no role permits reading and writing all these keys"

_T = TypeVar("_T")
_Range = tuple[bytes, bytes]


class _Prepared(NamedTuple):
    """An undo before it is proposed."""

    steps: list[Step]
    conflicts: list[bytes]
    transaction: Transaction
    value: bytes
    """The encoded transaction."""
    result: WriteResult | None = None
    """The result of an earlier attempt."""


class _PlannedChange(NamedTuple):
    """A step of a caller's plan."""

    key: bytes
    value: bytes | None
    """The value to put, or None to delete the key."""
    mod_revision: int


class HistoryService:
    """Serves one node's history and undo requests."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._reverting = CallLimiter("an undo from an archive", each=1, total=MAX_REVERTS)

    async def History(self, message: history_pb2.HistoryReq, request: Request) -> history_pb2.HistoryReply:  # noqa: N802  the name in the proto
        """List a page of changes."""
        key, end = message.key, message.range_end
        await request.admit_read((key, end))
        request.ensure_may(Access.READ, key, end)
        before = Position(message.before.revision, message.before.number) if message.HasField("before") else None
        listing = await self._node.read_keyspace(
            partial(list_changes, key, end, before, message.limit), request.deadline
        )
        request.ensure_may(Access.READ, key, end)
        following = None if listing.next is None else history_pb2.Position(**listing.next._asdict())
        reply = history_pb2.HistoryReply(changes=map(_change, listing.changes), next=following)
        # The cluster records no revision times at lower feature levels.
        with suppress(ChangeRefused):
            times = self._node.revision_times.times_of(each.revision for each in listing.changes)
            for change, time in zip(reply.changes, times, strict=True):
                change.unix_ms = round((time or 0) * 1000)
        return reply

    async def PlanUndo(self, message: history_pb2.UndoReq, request: Request) -> history_pb2.PlanUndoReply:  # noqa: N802
        """Return the changes that an undo would make."""
        await request.admit_read(prefix_range(message.prefix))
        undo, permissions = _undo_of(message, request), request.permissions()
        steps, reply = await self._read_as(permissions, partial(_plan, undo, message.planned_at), request.deadline)
        _ensure_may(permissions, undo.keys, steps)
        return reply

    async def Undo(self, message: history_pb2.UndoReq, request: Request) -> history_pb2.UndoReply:  # noqa: N802
        """Recompute the plan that the caller has seen, and apply it or report its conflicts."""
        request_id = await request.take_write()
        undo, permissions, planned_at = _undo_of(message, request), request.permissions(), message.planned_at
        if not planned_at:
            raise InvalidRequest("an undo needs planned_at: call PlanUndo first")
        retried = request_id if request_id is not None and request_id.retry else None
        read = partial(self._read_as, permissions, partial(_prepare, undo, planned_at, retried), request.deadline)
        prepared = await (before_retry(read) if retried else read())
        return await self._apply(prepared, planned_at, undo.keys, permissions, request, request_id)

    async def Revert(self, messages: AsyncIterator[history_pb2.RevertReq], request: Request) -> history_pb2.UndoReply:  # noqa: N802
        """Apply an undo plan that the client has computed."""
        await request.take_write()
        permissions = request.permissions()
        with ExitStack() as held:

            def acquire_slot() -> None:
                held.enter_context(self._reverting.taken_by(permissions.caller()))

            try:
                async with asyncio.timeout(RECEIVE_SECONDS) as timer:
                    changes, planned_at = await _received(messages, permissions, acquire_slot, timer)
            except TimeoutError:
                raise NotApplied("the plan did not arrive in time") from None
            prepared = await self._node.read_keyspace(
                partial(_prepare_given, changes, planned_at), request.next_deadline()
            )
            return await self._apply(prepared, planned_at, None, permissions, request, None)

    async def _apply(  # noqa: PLR0917  shared by `Undo` and `Revert`
        self,
        prepared: _Prepared,
        planned_at: int,
        prefix: _Range | None,
        permissions: StreamPermissions,
        request: Request,
        request_id: RequestId | None,
    ) -> history_pb2.UndoReply:
        steps, changed, transaction, value, result = prepared
        _ensure_may(permissions, prefix, steps)
        if changed or not transaction.success:
            return _unchanged(changed, request)
        request.subject = transaction
        if result is None:
            self._node.feature_level.ensure(LEVEL_OF_UNDO)
            deadline = request.next_deadline() + len(steps) * KEY_SECONDS + len(value) * BYTE_SECONDS
            result = await self._node.keyspace.write(_KIND, value, deadline, request_id, needs_space=True)
        if isinstance(result.effect, Effect):
            request.note_effect(result.effect)
            if result.effect.changes:
                return history_pb2.UndoReply(revision=result.revision)
        changed = await self._node.report(partial(conflicts, steps, planned_at), request.next_deadline())
        _ensure_may(permissions, prefix, steps)
        if not changed:
            raise ChangeRefused("the keys may have changed since the plan, and their history is compacted")
        return _unchanged(changed, request)

    async def _read_as(
        self, permissions: StreamPermissions, query: Callable[[May, View, Revisions], _T], deadline: float
    ) -> _T:
        """Run a query that checks the caller's permissions. Retry a denial if they changed during the read."""
        while True:
            caller = permissions.caller()
            try:
                return await self._node.read_keyspace(partial(query, caller.may), deadline)
            except PermissionDenied:
                if permissions.caller() is caller:
                    raise permissions.refusal(_REFUSAL) from None


def _unchanged(changed: Sequence[bytes], request: Request) -> history_pb2.UndoReply:
    """Return the reply for an undo that changed nothing. Conflicts are audited as a refusal."""
    if changed:
        request.error = ChangeRefused("some keys have changed since the plan")
    return history_pb2.UndoReply(conflicts=changed)


def _change(listed: Listed) -> history_pb2.Change:
    change = history_pb2.Change(key=listed.key, revision=listed.revision, deleted=listed.pair is None)
    if listed.pair is not None:
        _, version, change.value = listed.pair
        change.create_revision, change.lease = version.create_revision, version.lease
    return change


def _undo_of(message: history_pb2.UndoReq, request: Request) -> Undo:
    """Validate a request and return its `Undo`. The caller needs read permission on the prefix, if any."""
    if bool(message.revision) == bool(message.to_revision) or (message.revision and message.prefix):
        raise InvalidRequest("an undo needs either a revision, or a prefix and to_revision")
    if 0 < message.planned_at < (message.revision or message.to_revision):
        raise InvalidRequest("planned_at is before the revision of the undo: take it from PlanUndo")
    if message.revision:
        return Undo(message.revision - 1, None)
    keys = prefix_range(message.prefix)
    request.ensure_may(Access.READ, *keys)
    return Undo(message.to_revision, keys)


def _ensure_may(permissions: StreamPermissions, prefix: _Range | None, steps: Sequence[Step]) -> None:
    """Reject a caller that lacks a permission. The error does not reveal the keys of `steps`."""
    caller = permissions.caller()
    if prefix is not None:
        permissions.ensure_may(Access.READ, *prefix)
    if not all(caller.may(step.access, step.key) for step in steps):
        raise permissions.refusal(_REFUSAL)


def _plan(
    undo: Undo, planned_at: int, may: May, view: View, revisions: Revisions
) -> tuple[list[Step], history_pb2.PlanUndoReply]:
    reply = history_pb2.PlanUndoReply(planned_at=planned_at or revisions.latest)
    steps = plan(undo, reply.planned_at, may, view, revisions)
    for step in steps:
        reply.steps.add(key=step.key, action=step.action.name, value_bytes=step.value_bytes)
    return steps, reply


def _prepare(  # noqa: PLR0917  every query takes the last two
    undo: Undo, planned_at: int, retried: RequestId | None, may: May, view: View, revisions: Revisions
) -> _Prepared:
    steps = plan(undo, planned_at, may, view, revisions)
    transaction = transaction_of(steps, planned_at, view)
    value = encode(transaction)
    if retried is None:
        return _Prepared(steps, conflicts(steps, planned_at, view, revisions), transaction, value)
    # An earlier attempt may be in flight, or may itself have changed the keys. So a retry is checked for conflicts only
    # when it is applied.
    result = None
    with suppress(OutcomeUnknown):
        result = read_result(view, revisions, named(_KIND, retried, b"", value, None))
    return _Prepared(steps, [], transaction, value, result)


async def _received(
    messages: AsyncIterator[history_pb2.RevertReq],
    permissions: StreamPermissions,
    acquire_slot: Callable[[], None],
    timer: asyncio.Timeout,
) -> tuple[list[_PlannedChange], int]:
    """Receive a plan and its `planned_at`. Fail at the first key that exceeds a limit or is not permitted.

    `acquire_slot` is called at the first permitted key, so an unauthorized caller can't occupy a slot. Values are not
    checked against `--max-request-bytes`, because they may have been stored under a higher limit.
    """
    changes: list[_PlannedChange] = []
    size_bytes, began_at = 0, asyncio.get_running_loop().time()
    async for message in messages:
        for each in message.changes:
            if len(each.key) > MAX_KEY_BYTES or each.key <= (changes[-1].key if changes else b""):
                raise InvalidRequest(
                    f"the keys of a plan must be in ascending order and have 1 to {MAX_KEY_BYTES} bytes"
                )
            if not permissions.caller().may(Access.READWRITE, each.key):
                raise permissions.refusal(_REFUSAL)
            if not changes:
                acquire_slot()
            changes.append(_PlannedChange(each.key, None if each.deletes else each.value, each.mod_revision))
            size_bytes += 2 * len(each.key) + len(each.value)
            ensure_small(len(changes), size_bytes, 0)
        if message.planned_at:
            return changes, message.planned_at
        timer.reschedule(began_at + RECEIVE_SECONDS + transfer_seconds(size_bytes))
    raise InvalidRequest("the last message of a plan needs planned_at")


def _prepare_given(changes: Sequence[_PlannedChange], planned_at: int, view: View, revisions: Revisions) -> _Prepared:
    if max([planned_at, *(each.mod_revision for each in changes)]) > revisions.latest:
        raise InvalidRequest(f"the plan names a revision after the latest one, {revisions.latest}")
    steps = [Step(each.key, Action.REVERT, b"", each.mod_revision) for each in changes]
    operations = (Delete(each.key) if each.value is None else Put(each.key, each.value) for each in changes)
    transaction = Transaction(tuple(is_unchanged(step, planned_at) for step in steps), tuple(operations), ())
    return _Prepared(steps, conflicts(steps, planned_at, view, revisions), transaction, encode(transaction))
