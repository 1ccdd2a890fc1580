"""Membership changes on the leader, one at a time.

A change takes effect when its entry is applied. It is acknowledged once a quorum of the new configuration has persisted
its commit. Until then, the other members might still depend on a removed member if this node failed.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from meteora.errors import ChangeRefused, NotApplied, OutcomeUnknown, RequestError
from meteora.node.cluster.members import encode_context
from meteora.node.cluster.membership import Membership
from meteora.node.cluster.removal import OwnRemoval
from meteora.node.lifecycle import Lifecycle
from meteora.raft import Change, ChangeKind, ConfChange, RawNode
from meteora.raft.errors import InvalidConfChange, ProposalDropped
from meteora.raft.membership import Configuration

PROMOTION_LAG_ENTRIES: Final = 100
"""Maximum lag in entries at which automatic promotion considers a learner caught up. Some may be in flight."""

SPREAD_SECONDS: Final = 1.0
"""Timeout in seconds for a quorum to learn of a promotion. Listing members must also work without a quorum."""


class PendingChanges:
    """The proposed membership changes that callers wait for, by log index."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._pending: dict[int, tuple[int, float, asyncio.Future[None]]] = {}

    def add(self, index: int, term: int, deadline: float) -> asyncio.Future[None]:
        """Return a future that completes when the entry (index, term) is applied.

        The future raises `NotApplied` if another entry is applied at that index. It raises `OutcomeUnknown` if this
        node can't determine the outcome by the deadline (event loop time).
        """
        displaced = self._pending.pop(index, None)
        if displaced is not None:
            _fail_as_unknown(displaced[2], "this node lost leadership")
        result: asyncio.Future[None] = self._loop.create_future()
        self._pending[index] = (term, deadline, result)
        return result

    def applied(self, index: int, term: int) -> None:
        """Resolve the change that waits at `index`, given the term of the applied entry."""
        if index not in self._pending:
            return
        proposed_term, _, result = self._pending.pop(index)
        if result.done():
            return
        if proposed_term == term:
            result.set_result(None)
        else:
            result.set_exception(NotApplied("another leader's entry overwrote the change: try again"))

    def skipped(self, index: int) -> None:
        """Fail the changes up to `index` with `OutcomeUnknown`: a snapshot has replaced their entries."""
        for each, (_, _, result) in list(self._pending.items()):
            if each <= index:
                del self._pending[each]
                if not result.done():
                    result.set_exception(OutcomeUnknown("the change may have been applied: check the cluster status"))

    def expire(self, now: float, why: str) -> None:
        """Fail the changes that are past their deadline, and drop cancelled ones."""
        for index, (_, deadline, result) in list(self._pending.items()):
            if deadline <= now or result.done():
                del self._pending[index]
                _fail_as_unknown(result, why)

    def fail_all_pending(self, why: str) -> None:
        """Fail all pending changes because the node is stopping."""
        self.expire(float("inf"), why)


def _fail_as_unknown(result: asyncio.Future[None], why: str) -> None:
    if not result.done():
        result.set_exception(OutcomeUnknown(f"{why}: the change may still be applied, check the cluster status"))


class MembershipChanges:
    """Requested membership changes and automatic learner promotion. Deadlines are event loop times."""

    def __init__(
        self, raw: RawNode, lifecycle: Lifecycle, membership: Membership, pending: PendingChanges, removal: OwnRemoval
    ) -> None:
        self._raw = raw
        self._lifecycle = lifecycle
        self._membership = membership
        self._pending = pending
        self._removal = removal
        self._promoted_at_index = self._spread_index = 0
        """Indexes of the last automatic promotion proposed here, and of the last change that `spread_promotions`
        confirmed.
        """
        self._loop = asyncio.get_running_loop()

    async def make(self, change: ConfChange, deadline: float) -> None:
        """Make a membership change on the leader, after all earlier changes are applied.

        When this returns, the change is committed. Raises `ChangeRefused` if the change is invalid or adds a voter that
        may lack the entry that admitted it, `NotApplied` if this node is not the leader or can't propose the change in
        time, or `OutcomeUnknown`.
        """
        await self.wait_for_pending_change(deadline)
        self._ensure_have_admission(self._after(change).voters - self._raw.configuration.voters)
        self._propose(change)
        await self._applied_here(deadline)
        await self._spread_commit(deadline)

    async def wait_for_pending_change(self, deadline: float) -> None:
        """Wait until this leader has no pending membership change.

        A caller that then calls `make` without an intervening `await` bases its change on the current membership.
        Raises `NotApplied` if a change is still pending at the deadline, or if this node is not the leader.
        """
        self._lifecycle.ensure_running()
        while self._raw.has_pending_change:
            if self._loop.time() >= deadline:
                raise NotApplied("another membership change is still in progress: try again later")
            await self._lifecycle.next_tick()
            self._lifecycle.ensure_running()
        if not self._raw.leads:
            raise NotApplied("the change was not made: only the leader changes the membership")

    def answers(self) -> dict[int, int]:
        """Return the response count of each peer, as a baseline for `silent_voters_after`."""
        return self._raw.answers

    def silent_voters_after(self, change: ConfChange, since: Mapping[int, int]) -> frozenset[int]:
        """Return the unresponsive voters after `change`, if the responsive ones would not form a quorum.

        Only responses after the baseline `since` count, because operators often remove one node right after stopping
        another. The result is empty if the voters don't change. Raises `ChangeRefused` if the change is invalid.
        """
        answered = {peer for peer, count in self._raw.answers.items() if count not in (0, since.get(peer))}
        after, heard = self._after(change), self._raw.heard & (answered | {self._raw.leader_id})
        is_same = after.voters == self._raw.configuration.voters
        return frozenset() if is_same or after.has_majority(heard) else after.voters - heard

    def promote_learners(self) -> None:
        """On the leader, propose at most one automatic learner promotion.

        A learner must have caught up, unless it was an etcd voter and `Members.has_most_voters` holds. etcd voters may
        still vote in etcd, or roll back to it. Once they all count toward the quorum here, at most one of the two
        clusters can have a quorum.
        """
        members = self._membership.members
        if not self._raw.leads or not members.configuration.learners:
            return
        status = self._raw.status()
        for learner in sorted(status.configuration.learners):
            member, peer = members.by_id[learner], status.peers[learner]
            if not member.promote:
                continue
            is_near = not member.is_absent and peer.match_index + PROMOTION_LAG_ENTRIES >= status.commit_index
            has_caught_up = is_near and peer.recent_active and self._has_admission_entry(learner)
            if has_caught_up or (member.is_uncounted and members.has_most_voters):
                context = encode_context({learner: member.promoted()})
                # If the core refuses it, the next tick tries again.
                with suppress(InvalidConfChange, ProposalDropped):
                    self._raw.propose_conf_change(ConfChange((Change(ChangeKind.ADD_VOTER, learner),), context=context))
                    self._promoted_at_index = status.last_index + 1
                return

    async def wait_for_promotion(self, learner: int, deadline: float) -> None:
        """Wait until `learner` is a voter. Also works on a follower. Raises `OutcomeUnknown`."""
        while learner not in self._membership.members.configuration.voters:
            if self._lifecycle.is_over or self._loop.time() >= deadline:
                raise OutcomeUnknown(f"node {learner} is still a learner: it will be promoted once it has caught up")
            await self._lifecycle.next_tick()
        await self.spread_promotions(deadline)

    async def spread_promotions(self, deadline: float) -> None:
        """Wait briefly until a quorum knows of the automatic promotions that this leader has applied.

        Until then, the new voters may be unable to elect a replacement for this node.
        """
        deadline = min(deadline, self._loop.time() + SPREAD_SECONDS)
        with suppress(NotApplied, OutcomeUnknown):
            while self._raw.leads and self._spread_index < min(
                self._promoted_at_index, self._membership.changed_at_index
            ):
                index = self._membership.changed_at_index
                await self._spread_commit(deadline)
                self._spread_index = index

    def _after(self, change: ConfChange) -> Configuration:
        try:
            return self._raw.configuration.after(change)
        except InvalidConfChange as error:
            raise ChangeRefused(str(error)) from error

    def _ensure_have_admission(self, voters: frozenset[int]) -> None:
        """Raise `ChangeRefused` if a new voter may still lack the entry that admitted it."""
        for each in sorted(voters):
            if not self._has_admission_entry(each):
                raise ChangeRefused(
                    f"node {each} may not have received the entry that admitted it: let it catch up as a learner first"
                )

    def _has_admission_entry(self, peer: int) -> bool:
        """Return whether a peer is known to have the entry that admitted it, which it needs in order to vote.

        See `Raft.is_non_member`. The index of the last membership change serves as an upper bound.
        """
        progress = self._raw.status().peers.get(peer)
        return progress is not None and progress.match_index >= self._membership.changed_at_index

    def _propose(self, change: ConfChange) -> None:
        refusal: RequestError | None = None
        with self._lifecycle.stops_on_error():
            try:
                self._raw.propose_conf_change(change)
            except InvalidConfChange as error:
                refusal = ChangeRefused(str(error))
            except ProposalDropped as error:
                refusal = NotApplied(f"the change was not made: {error}")
        if refusal is not None:
            raise refusal

    def _applied_here(self, deadline: float) -> asyncio.Future[None]:
        """Return a future that completes when the last entry is applied. See `PendingChanges.add` for errors."""
        self._lifecycle.ensure_running()
        status = self._raw.status()
        result = self._pending.add(status.last_index, status.term, deadline)
        self._lifecycle.wake()
        return result

    async def _spread_commit(self, deadline: float) -> None:
        """Wait until a quorum of the current configuration has persisted the commit of the last change.

        The leader proposes an empty entry, which members persist together with the accompanying commit index. A leader
        that removed itself waits for its removal to finish instead. Raises `OutcomeUnknown`.
        """
        # A leader that removed itself waits until a quorum has applied the removal.
        while not (self._removal.over.done() if self._removal.is_applied else self._try_propose_empty()):
            await self._lifecycle.next_tick()
            has_lost_lead = not self._raw.leads and not self._removal.is_applied
            if self._lifecycle.is_over or has_lost_lead or self._loop.time() >= deadline:
                me = self._raw.status().node_id
                raise OutcomeUnknown(f"node {me} can't confirm that the change is durable: check the cluster status")
        if self._removal.is_applied:
            return
        try:
            await self._applied_here(deadline)
        except NotApplied as error:
            raise OutcomeUnknown(
                "leadership changed before the change was confirmed: check the cluster status"
            ) from error

    def _try_propose_empty(self) -> bool:
        """Propose an empty entry. Return False if the core can't accept it, as during a leadership transfer."""
        if not self._raw.leads:
            return False
        is_proposed = False
        with self._lifecycle.stops_on_error(), suppress(ProposalDropped):
            self._raw.propose([b""])
            is_proposed = True
        return is_proposed
