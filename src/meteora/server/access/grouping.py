"""Group commit for changes to users and roles: concurrent changes become one command and share an fsync.

Each command is conditional on the auth revision, so only the first of several concurrent commands would be applied. A
node therefore writes one group at a time, and members take turns (`meteora.node.requests.turns`).

Rules:

- Each change is validated against the state that results from the earlier changes in its group.
- Callers are authorized against the applied state. So a change that may revoke an administrator's access closes its
  group.
- A change is never rejected because of an unapplied change. It waits for the next group instead.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Final

from meteora.errors import NotApplied, OutcomeUnknown, RequestError
from meteora.node.node import Node
from meteora.node.requests.writes import unanswered
from meteora.server.access.own_turn import OwnTurn
from meteora.server.requests.call import CallContext
from meteora.state.users import ROOT, Change, Users

MAX_GROUP_BYTES: Final = 256 << 10
"""Maximum bytes of the changes in one group. A single change may be larger."""

MAX_GROUP_CHANGES: Final = 256
"""Maximum changes per group. They are validated in one event loop iteration."""

Decide = Callable[[Users], Change]


class _Group:
    """Changes that are based on the same auth revision."""

    def __init__(self, users: Users, first: Change) -> None:
        self.revision = users.revision
        self.changes: list[Change] = []
        self._draft = draft = Users()
        draft.become(users)
        draft.users, draft.roles, draft.tokens = dict(users.users), dict(users.roles), {}
        self._size_bytes = len(first.encode())
        self._is_closed = False
        self._add(first)

    def join(self, decide: Decide) -> bool:
        """Try to append a change to the group, and return whether it was added."""
        if self._is_closed or self._size_bytes > MAX_GROUP_BYTES:
            return False
        try:
            change = decide(self._draft)
        except RequestError:
            return False
        self._size_bytes += len(change.encode())
        if self._size_bytes > MAX_GROUP_BYTES:
            return False
        self._add(change)
        return True

    def _add(self, change: Change) -> None:
        known = self._draft.users
        concerns_root = any(name in known and ROOT in known[name].roles for name in change.users)
        self._is_closed = concerns_root or change.enabled is not None or bool(change.secret)
        self._draft.apply(change)
        self.changes.append(change)

    def merged(self) -> Change:
        """Merge the group into one change. Fields other than revision, users and roles come from the last."""
        users = {name: user for each in self.changes for name, user in each.users.items()}
        roles = {name: role for each in self.changes for name, role in each.roles.items()}
        return self.changes[-1]._replace(revision=self.revision, users=users, roles=roles)


@dataclass(eq=False, slots=True)
class _Waiting:
    """A pending change and its caller."""

    decide: Decide
    call: CallContext
    outcome: asyncio.Future[RequestError | None]
    is_in_flight: bool = False


class Grouping:
    """A group commit queue for auth changes. Cancelling a caller does not cancel a group in flight."""

    def __init__(self, node: Node, turn: OwnTurn) -> None:
        self._node = node
        self._turn = turn
        self._waiting: dict[_Waiting, None] = {}
        self._writer: asyncio.Task[None] | None = None

    async def change(self, decide: Decide, call: CallContext) -> None:
        """Apply a change. Raises the errors of `decide`, `CallContext.ensure_allowed` and `Node.change_users`."""
        loop = asyncio.get_running_loop()
        waiting = _Waiting(decide, call, loop.create_future())
        self._waiting[waiting] = None
        if self._writer is None or self._writer.done():
            self._writer = loop.create_task(self._write_all())
        timer = loop.call_at(call.deadline, lambda: self._give_up(waiting, self._node.leadership.why_unanswered()))
        try:
            if (error := await waiting.outcome) is not None:
                raise error
        finally:
            timer.cancel()
            self._waiting.pop(waiting, None)

    async def close(self) -> None:
        """Fail all pending changes and stop the writer task."""
        for each in list(self._waiting):
            self._give_up(each, "the node is stopping")
        if self._writer is not None:
            self._writer.cancel()
            await asyncio.wait([self._writer])

    def _give_up(self, waiting: _Waiting, why: str) -> None:
        self._answer([waiting], unanswered(why, may_be_applied=waiting.is_in_flight))

    def _answer(self, answered: list[_Waiting], error: RequestError | None) -> None:
        for each in answered:
            self._waiting.pop(each, None)
            if not each.outcome.done():
                each.outcome.set_result(error)

    async def _write_all(self) -> None:
        while self._waiting:
            await self._turn.take()
            if oldest := list(islice(self._waiting, MAX_GROUP_CHANGES)):
                await self._write_group(oldest)
            await self._turn.end()

    async def _write_group(self, candidates: list[_Waiting]) -> None:
        deadline = max(each.call.deadline for each in candidates)
        try:
            await self._node.catch_up(deadline)
        except RequestError as error:
            self._answer(candidates, error)
            return
        group = self._decide([each for each in candidates if not each.outcome.done()])
        if group is None:
            return
        taken = [each for each in candidates if each.is_in_flight]
        try:
            await write_change(self._node, group.merged(), deadline)
        except NotApplied:
            # For example, another member's change was applied first. The changes stay queued in order.
            for each in taken:
                each.is_in_flight = False
        except RequestError as error:
            self._answer(taken, error)
        else:
            self._answer(taken, None)

    def _decide(self, candidates: list[_Waiting]) -> _Group | None:
        """Return the next group, or None, and mark its changes as in flight.

        Reject unauthorized changes, and invalid ones that precede the group's first change.
        """
        users, group = self._node.users, None
        for each in candidates:
            try:
                each.call.ensure_allowed()
                if group is None:
                    group, each.is_in_flight = _Group(users, each.decide(users)), True
                else:
                    each.is_in_flight = group.join(each.decide)
            except RequestError as error:
                self._answer([each], error)
        return group


async def write_change(node: Node, change: Change, deadline: float) -> None:
    """Write a change. Raises the errors of `Node.change_users`."""
    if await node.change_users(change, deadline) is None and not node.users.has(change):
        # The node has no result, because a snapshot contained the entry, and maybe later changes.
        raise OutcomeUnknown("the change may have been made and then overwritten: check the current users and roles")
