# Generated from aio/history.py by `make fix`: never edit it.
"""History reads and undo."""

from collections.abc import Generator
from typing import Final

from meteora.client._generated.calls import Calls
from meteora.client._generated.reader import long_timeout, match_time
from meteora.client.core.arguments import as_bytes, checked_limit, key_text
from meteora.client.core.etcd_methods import HISTORY, PLAN_UNDO, RANGE, UNDO
from meteora.client.core.moments import Time, checked_revision
from meteora.client.core.precision import Match, alters_plan
from meteora.client.errors import UndoConflict
from meteora.client.past import (
    PastChange,
    UndoPlan,
    past_change,
    undo_request,
    undo_step,
)
from meteora.client.users import end_of_prefix
from meteora.errors import InvalidRequest
from meteora.pb import history_pb2
from meteora.pb.etcd import rpc_pb2

MAX_PAGE_CHANGES: Final = 1_000


class History:
    """The client's methods for history and undo."""

    _calls: Calls

    def history(
        self, key: bytes | str | None = None, *, prefix: bytes | str | None = None, limit: int | None = None
    ) -> Generator[PastChange, None, None]:
        """Yield the changes to a key, or to all keys that start with `prefix`, newest first.

        The iteration stops after `limit` changes, or at the oldest change that has not been compacted.
        """
        given = prefix if key is None else key
        if given is None or None not in (key, prefix):
            raise ValueError('pass either a key or a prefix: history("a key") or history(prefix="settings/")')
        begin = as_bytes(given)
        end = end_of_prefix(begin) if key is None else b""
        request = history_pb2.HistoryReq(key=begin or (b"\x00" if key is None else b""), range_end=end)
        left = checked_limit("limit", limit)
        while left:
            request.limit = min(left, MAX_PAGE_CHANGES)
            reply = self._calls.ask(HISTORY, request)
            for change in reply.changes:
                yield past_change(change)
            left = left - len(reply.changes) if reply.HasField("next") else 0
            request.before.CopyFrom(reply.next)

    def plan_undo(
        self, revision: int | None = None, *, prefix: bytes | str | None = None, to: int | Time | None = None
    ) -> UndoPlan:
        """Plan an undo that reverts one `revision`, or restores `prefix` to the revision or time given in `to`.

            plan = client.plan_undo(prefix="settings/", to="15m ago")
            client.undo(plan)

        Planning changes no data. Raises `HistoryGone` if the earlier state is compacted, and `InvalidRequest` if the
        plan exceeds the undo size limit. Also raises `InvalidRequest` if the time is uncertain by more than two seconds
        and this affects the plan; the message then suggests two revisions to choose between.
        """
        calls, match = self._calls, None
        if revision is not None and prefix is None and to is None:
            name, to_revision = None, checked_revision("revision", revision) - 1
        elif revision is None and prefix is not None and to is not None:
            name = key_text(as_bytes(prefix))
            if isinstance(to, int):
                to_revision = checked_revision("to", to)
            else:
                match = match_time(calls, to)
                to_revision = match.revision
        else:
            raise ValueError('undo one revision or a prefix: plan_undo(7) or plan_undo(prefix="settings/", to=6)')
        reply = calls.ask(PLAN_UNDO, undo_request(name, to_revision), long_timeout(calls, PLAN_UNDO.name))
        plan = UndoPlan(tuple(map(undo_step, reply.steps)), name, to_revision, reply.planned_at)
        if match is not None and not match.is_certain and _has_other_plan(calls, plan, match):
            raise InvalidRequest(match.refusal())
        return plan

    def undo(self, plan: UndoPlan, *, skip_changed: bool = False) -> int:
        """Apply a plan atomically. Return the new revision, or 0 if the plan changes no key.

        Raises `UndoConflict` if keys that the plan would change were modified after planning, or if the plan has
        `changed` steps and `skip_changed` is not set. `skip_changed` is allowed only for a single-revision plan.

        Deleting a missing key returns the latest revision, as on etcd. An `undo` of that revision reverts a different
        write, possibly another client's.
        """
        if skip_changed and plan.prefix is not None:
            raise ValueError("skip_changed requires a single-revision plan: a prefix plan reverts all newer changes")
        changed = [step.key for step in plan.steps if step.action == "changed"]
        if changed and not skip_changed:
            raise UndoConflict(changed, plan.to_revision + 1)
        request = undo_request(plan.prefix, plan.to_revision, plan.planned_at)
        reply = self._calls.write(UNDO, request, long_timeout(self._calls, UNDO.name))
        if reply.conflicts:
            raise UndoConflict([key_text(key) for key in reply.conflicts], plan.planned_at)
        return reply.revision


def _has_other_plan(calls: Calls, plan: UndoPlan, match: Match) -> bool:
    """Return whether the undo's result depends on which of the revisions in `match` it restores."""
    changed = {as_bytes(step.key) for step in plan.steps if step.action != "leased"}

    def alters(change: history_pb2.Change) -> bool:
        if change.lease:
            return change.key in changed
        revision = plan.to_revision if change.key in changed else plan.planned_at
        planned = calls.ask(RANGE, rpc_pb2.RangeRequest(key=change.key, revision=revision))
        return alters_plan(None if change.deleted else change.value, next(iter(planned.kvs), None))

    prefix, before = as_bytes(plan.prefix or ""), history_pb2.Position(revision=match.last_revision + 1)
    while before.revision > match.revision:
        request = history_pb2.HistoryReq(key=prefix or b"\x00", range_end=end_of_prefix(prefix), before=before)
        reply = calls.ask(HISTORY, request)
        for change in reply.changes:
            if change.revision > match.revision and alters(change):
                return True
        before = reply.next
    return False
