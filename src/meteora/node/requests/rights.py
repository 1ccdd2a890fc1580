"""Freshness of permissions: authorizing a write requires all permission changes acknowledged before it.

A ReadIndex round guarantees that. Entries after the last permission change need not be applied, so a large delete
usually does not delay lease renewals.

An up-to-date leader can skip the round for a write that it queues immediately. It knows all changes up to its own term,
and an entry that it appends after a later leader's change is never committed. Only the node itself could forward such a
write to the later leader. So if the node then loses leadership with writes pending, it forwards none until it has
caught up. It fails those writes if permissions have changed since.
"""

import asyncio
import math
from functools import partial
from typing import Final

from meteora.errors import Corruption, NotApplied
from meteora.fairness import Client
from meteora.node.lifecycle import Lifecycle
from meteora.node.requests.attachments import Attachments
from meteora.node.requests.reads import ReadRounds
from meteora.node.requests.writes import PendingWrite, PendingWrites
from meteora.raft import Entry, EntryKind, RawNode
from meteora.state.command import CommandKind, decode_batch, has_kind
from meteora.state.machine import StateMachine
from meteora.state.users import Change

RECHECK_SECONDS: Final = 0.25
"""Seconds between checks of the unapplied entries that block a lease renewal."""

_OUTDATED: Final = "this node lost leadership, and users or roles have changed since"


class Rights:
    """The check that one node's permissions are up to date. Deadlines are event loop times in seconds."""

    def __init__(
        self, raw: RawNode, state_machine: StateMachine, lifecycle: Lifecycle, reads: ReadRounds, writes: PendingWrites
    ) -> None:
        self._raw = raw
        self._state_machine = state_machine
        self._lifecycle = lifecycle
        self._reads = reads
        self._writes = writes
        self._loop = asyncio.get_running_loop()
        self._attachments = Attachments(raw)
        self._searched_index = 0
        self._change_index = 0
        """The index of the last entry up to `_searched_index` that is known to change permissions."""
        self._term = 0
        """The term in which this leader has authorized a write without a ReadIndex round; otherwise 0."""
        self.holds_writes = False
        """Whether writes are held back because this node lost leadership and has not caught up."""

    def are_known_as_leader(self) -> bool:
        """Return whether a write can be authorized without ReadIndex.

        If so, the caller must queue the write before any `await`.
        """
        if self.holds_writes or not self._knows_its_term():
            return False
        self._term = self._raw.term
        return True

    def _knows_its_term(self) -> bool:
        """Return whether this node is the leader and has applied all committed permission changes.

        That is certain only after it has applied an entry of its own term.
        """
        raw = self._raw
        return raw.leads and self._state_machine.applied_term == raw.term and self._are_applied(raw.commit_index)

    async def confirm(self, deadline: float, client: Client) -> bool:
        """Wait until all permission changes acknowledged before the call are applied.

        Return whether all other writes up to the read index are applied too. See `Node.get` for errors.
        """
        self._lifecycle.ensure_running()
        self._lifecycle.wake()
        index = await self._reads.add_confirmation(deadline, client)
        if not self._are_applied(index):
            self._lifecycle.ensure_running()
            self._lifecycle.wake()
            await self._reads.add(b"", deadline, client=client)
        return self._state_machine.applied_index >= index

    async def confirm_lease(self, lease: int, deadline: float, client: Client) -> None:
        """Wait as `confirm` does, and until the acknowledged writes that attach keys to `lease` are applied."""
        self._lifecycle.ensure_running()
        self._lifecycle.wake()
        read = self._reads.add(b"", deadline, client=client)
        try:
            index = await self._reads.add_confirmation(deadline, None)
            # The entries, or their commit, may arrive after the index.
            while not (read.done() or self._may_authorize(lease, index)):
                await asyncio.wait([read], timeout=RECHECK_SECONDS)
        finally:
            error = None if read.cancel() else read.exception()
        if error is not None:
            raise error

    def _may_authorize(self, lease: int, index: int) -> bool:
        applied = self._state_machine.applied_index
        return self._attachments.are_applied(lease, index, applied) and self._are_applied(index)

    async def have_revision(self, revision: int, deadline: float) -> bool:
        """Return whether the auth revision equals `revision`, before this node renews leases.

        A leader first waits for an entry of its term and for committed permission changes. It needs no ReadIndex round,
        because a deposed leader's renewals have no effect.
        """
        while self._raw.leads and not self._knows_its_term():
            self._lifecycle.ensure_running()
            if self._loop.time() >= deadline:
                raise NotApplied("the leader has not caught up in time: try again")
            await self._lifecycle.next_tick()
        return self._state_machine.users.revision == revision

    def _are_applied(self, index: int) -> bool:
        """Return whether all permission changes up to the committed `index` are known to be applied."""
        applied = self._state_machine.applied_index
        if applied >= index:
            return True
        self._searched_index = max(self._searched_index, applied)
        while self._change_index <= applied and self._searched_index < index:
            entries = self._raw.committed_entries(self._searched_index + 1)
            if not entries:
                return False
            self._searched_index = entries[-1].index
            self._change_index = max(
                [self._change_index, *[each.index for each in entries if changes_permissions(each)]]
            )
        return self._change_index <= applied

    def check_leadership(self) -> None:
        """Hold pending writes if this node has lost leadership since it authorized one without ReadIndex.

        The main loop must call this in each pass before proposing and applying.
        """
        if not self._term or (self._raw.leads and self._raw.term == self._term):
            return
        self._term = 0
        if judged := self._writes.pending():
            self.holds_writes = True
            caught_up = self._reads.add_own(math.inf)
            caught_up.add_done_callback(partial(self._decide, judged, self._state_machine.users.revision))

    def _decide(self, judged: list[PendingWrite], revision: int, caught_up: asyncio.Future[bytes | None]) -> None:
        if caught_up.exception() is not None or self._state_machine.users.revision != revision:
            self._writes.give_up(judged, _OUTDATED)
        self.holds_writes = False
        self._lifecycle.wake()


def changes_permissions(entry: Entry) -> bool:
    """Return whether `entry` may change auth data other than tokens. Most entries need no decoding."""
    if entry.kind is not EntryKind.COMMAND or not has_kind(entry.data, CommandKind.CHANGE_USERS):
        return False
    try:
        values = [each.value for each in decode_batch(entry.data) if each.kind is CommandKind.CHANGE_USERS]
        return not all(Change.decode(each).is_token_only for each in values)
    except Corruption:
        return True  # The entry may never be committed. If it is, applying it reports the error.
