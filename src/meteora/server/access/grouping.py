"""Changes of users and roles that wait together become one command, and so share an fsync.

Each change names the revision of the users, so of several commands only the first would be applied.

Rules:

- A change in a group is decided on the users as the earlier changes of the group leave them.
- Callers are judged by the applied users. So no change follows one that may end an administrator's right.
- No caller gets a refusal that rests on an unapplied change: it tries again after the group.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from meteora.errors import NotApplied, OutcomeUnknown, RequestError
from meteora.node.node import Node
from meteora.state.users import ROOT, Change, Users

MAX_GROUP_BYTES: Final = 256 << 10
"""Bytes of the changes in one group, unless it has only one."""

Decide = Callable[[Users], Change]


class _Group:
    """Changes that were decided in one turn of the event loop."""

    def __init__(self, users: Users, first: Change, deadline: float) -> None:
        self.deadline = deadline
        """The latest deadline of the callers."""
        self.revision = users.revision
        self.changes: list[Change] = []
        self._draft = draft = Users()
        draft.become(users)
        draft.users, draft.roles, draft.tokens = dict(users.users), dict(users.roles), {}
        self._size_bytes = len(first.encode())
        self._is_closed = False
        self._add(first)

    def join(self, decide: Decide) -> bool:
        """Add a change if it can follow the others, and return whether it can."""
        if self._is_closed or self._size_bytes > MAX_GROUP_BYTES:
            return False
        try:
            change = decide(self._draft)
        except RequestError:
            return False
        self._size_bytes += len(change.encode())
        if self._size_bytes > MAX_GROUP_BYTES or change.tokens:
            return False
        self._add(change)
        return True

    def _add(self, change: Change) -> None:
        known = self._draft.users
        concerns_root = any(name in known and ROOT in known[name].roles for name in change.users)
        self._is_closed = concerns_root or change.enabled is not None or bool(change.tokens or change.secret)
        self._draft.apply(change)
        self.changes.append(change)

    def merged(self) -> Change:
        """Return one change with the effect of all. Only the last one has more than users and roles."""
        users = {name: user for each in self.changes for name, user in each.users.items()}
        roles = {name: role for each in self.changes for name, role in each.roles.items()}
        return self.changes[-1]._replace(revision=self.revision, users=users, roles=roles)


class Grouping:
    """Writes the changes of one node. A group is written even if some of its callers leave."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._open: tuple[_Group, asyncio.Task[RequestError | None]] | None = None
        self._writing: set[asyncio.Task[RequestError | None]] = set()
        """The tasks of all groups. Each ends with its write, at the latest when the node stops."""

    async def attempt(self, decide: Decide, deadline: float) -> None:
        """Make one attempt at a change. Raises as `decide` and `Node.change_users`; `NotApplied` asks for a retry."""
        users = self._node.users
        change = decide(users)
        if change.is_of_tokens_alone:
            await self._write(change, deadline)
            return
        if self._open is None:
            group = _Group(users, change, deadline)
            task = asyncio.create_task(self._write_group(group))
            self._open = group, task
            self._writing.add(task)
            task.add_done_callback(self._writing.discard)
        else:
            group, task = self._open
            if group.revision != users.revision or not group.join(decide):
                await asyncio.shield(task)
                raise NotApplied("other changes of users came first: nothing was done, try again")
            group.deadline = max(group.deadline, deadline)
        if (error := await asyncio.shield(task)) is not None:
            raise error

    async def _write_group(self, group: _Group) -> RequestError | None:
        self._open = None
        try:
            await self._write(group.merged(), group.deadline)
        except RequestError as error:
            return error
        return None

    async def _write(self, change: Change, deadline: float) -> None:
        await self._node.change_users(change, deadline)
        if not self._node.users.has(change):
            # A snapshot came between, and with it what others did afterwards.
            raise OutcomeUnknown("the change may have been made, and something after it: look at what is there")
