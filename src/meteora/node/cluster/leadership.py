"""Leader tracking and leadership transfers.

Writes wait during a transfer, until the successor is elected or the transfer is aborted.
"""

import asyncio
from collections.abc import Callable

from meteora.errors import NotApplied, OutcomeUnknown
from meteora.node.cluster.membership import Membership
from meteora.node.counts import NodeCounts
from meteora.node.lifecycle import Lifecycle
from meteora.observability.events import RecentEvents
from meteora.observability.logs import get_logger
from meteora.raft import RawNode, RoleName

View = tuple[int, int, RoleName]
"""The term, the leader (0: none is known), and the role of this node."""

_log = get_logger("node")


class LeadershipLog:
    """Logging of leader changes, and of the likely reason when no leader is known."""

    def __init__(self, counts: NodeCounts, events: RecentEvents, term: int) -> None:
        """Also record leader changes in `counts` and `events`."""
        self._counts = counts
        self._events = events
        self.last: View = (term, 0, RoleName.FOLLOWER)
        self.has_known_leader = False
        """Whether the node has known a leader since it started."""
        self._is_search_logged = False

    def note(self, now: View) -> bool:
        """Record a changed view. Return whether it has a leader, and the leader or the term has changed."""
        before, self.last = self.last, now
        is_elected = now[1] != 0 and now[:2] != before[:2]
        self.has_known_leader |= now[1] != 0
        self._counts.leader_changes += is_elected
        if now[1:] != before[1:]:
            self._log_change(before, now)
        return is_elected

    def _log_change(self, before: View, now: View) -> None:
        term, leader_id, role = now
        if role is RoleName.LEADER:
            _log.info("became leader", term=term)
            self._events.note(f"this node became leader in term {term}")
        elif leader_id:
            _log.info("following a leader", leader=leader_id, term=term)
            self._events.note(f"node {leader_id} became leader in term {term}")
        elif not self._is_search_logged:
            why = _why_no_leader(before, now)
            _log.info(why, role=role.value, term=term)
            subject = "" if why.startswith("no leader") else "this node is "
            self._events.note(f"{subject}{why} (term {term})")
        self._is_search_logged = leader_id == 0


def _why_no_leader(before: View, now: View) -> str:
    (old_term, old_leader_id, old_role), (term, _, role) = before, now
    if role is RoleName.CANDIDATE and old_role is RoleName.FOLLOWER and old_leader_id:
        return "requesting votes: leadership transfer"
    if role is not RoleName.FOLLOWER:
        return "requesting votes: no contact with a leader"
    if term > old_term:
        return "no leader is known: an election has begun"
    if old_role is RoleName.LEADER:
        return "no longer leading: lost contact with a quorum, or no longer a voter"
    return "no leader is known"


class Leadership:
    """One node's view of the leadership. Deadlines are event loop times in seconds."""

    def __init__(
        self, raw: RawNode, lifecycle: Lifecycle, membership: Membership, log: LeadershipLog, *, heartbeat_ticks: int
    ) -> None:
        self._raw = raw
        self._lifecycle = lifecycle
        self._membership = membership
        self._log = log
        self._heartbeat_ticks = heartbeat_ticks
        self._silent_ticks: dict[int, int] = {}
        self._node_id = raw.status().node_id
        self._loop = asyncio.get_running_loop()

    def has_new_leader(self) -> bool:
        """Return whether a leader is known, and the known leader or the term has changed since the last call."""
        now = (self._raw.term, self._raw.leader_id, self._raw.role)
        return now != self._log.last and self._log.note(now)

    def hears(self, peer: int) -> bool:
        """Return whether this node is the leader and considers `peer` active (see `RawNode.heard`)."""
        return peer in self._raw.heard

    def count_silence(self) -> None:
        """Count a tick for each member that this leader has not heard from recently."""
        silent = self._raw.configuration.members - self._raw.heard if self._raw.leads else ()
        self._silent_ticks = {peer: self._silent_ticks.get(peer, 0) + 1 for peer in silent}

    def silent_ticks(self, peer: int) -> int:
        """Return the number of consecutive ticks for which this leader has considered `peer` inactive."""
        return 0 if self.hears(peer) else self._silent_ticks.get(peer, 0)

    async def wait_for_leader(self, deadline: float) -> bool:
        """Wait until the leader and its address are known. Return False if the deadline or shutdown comes first."""
        while self._raw.leader_id not in self._membership.members.by_id:
            if self._lifecycle.is_over or self._loop.time() >= deadline:
                return False
            await self._lifecycle.next_tick()
        return True

    def why_unanswered(self) -> str:
        """Return the likely reason for a request timeout, as an error message prefix."""
        if self._lifecycle.is_over:
            return "the node is stopping"
        if self._raw.leader_id:
            return f"no answer in time (the leader is node {self._raw.leader_id})"
        return "no leader: a majority of the members can't be reached"

    # Transfer

    def best_successor(self, is_fit: Callable[[int], bool] = lambda _: True) -> int:
        """Return another active, eligible voter, or 0. Prefer responsive voters, then the highest match index."""
        status, responsive = self._raw.status(), self._raw.responsive
        others = status.configuration.voters - {self._node_id}
        alive = [peer for peer in sorted(others) if peer in responsive or status.peers[peer].recent_active]
        fit = filter(is_fit, alive)
        return max(fit, key=lambda peer: (peer in responsive, status.peers[peer].match_index), default=0)

    async def hand_over(self, timeout_seconds: float) -> bool:
        """Transfer leadership to the best successor. Return whether this node is no longer the leader.

        An unresponsive successor is replaced as soon as a responsive one exists, whereas the core would wait for an
        election timeout.
        """
        deadline = self._loop.time() + timeout_seconds
        max_wait_ticks = self._heartbeat_ticks + 2
        while self._raw.leads and self._loop.time() < deadline and not self._lifecycle.is_over:
            successor, transferee, responsive = self.best_successor(), self._raw.transferee, self._raw.responsive
            if successor and (not transferee or (transferee not in responsive and successor in responsive)):
                self._transfer(successor)
            if not successor:
                # A new leader considers all peers inactive until they respond to its first heartbeat.
                max_wait_ticks -= 1
                if max_wait_ticks < 0 or self._raw.configuration.voters == {self._node_id}:
                    return False
            await self._lifecycle.next_tick()
        return not self._raw.leads

    async def transfer_to(self, successor: int, deadline: float) -> None:
        """Transfer leadership to the voter `successor`, and wait until it is the leader.

        There is only one attempt, because a transfer blocks writes. The core aborts it if this node still leads after
        an election timeout. Raises `NotApplied` if this node is not the leader or a third node is elected, and
        `OutcomeUnknown` on timeout: `successor` may still take over.
        """
        self._lifecycle.ensure_running()
        if not self._raw.leads:
            raise NotApplied(f"node {self._node_id} is not the leader; nothing was changed, try again")
        self._transfer(successor)
        while self._raw.leader_id != successor:
            self._ensure_may_succeed(successor, deadline)
            await self._lifecycle.next_tick()

    def _transfer(self, successor: int) -> None:
        with self._lifecycle.stops_on_error():
            self._raw.transfer_leader(successor)
        self._lifecycle.wake()

    def _ensure_may_succeed(self, successor: int, deadline: float) -> None:
        """Raise an error if the transfer to `successor` has failed or timed out."""
        leader_id = self._raw.leader_id
        if self._lifecycle.is_over:
            raise OutcomeUnknown(f"node {self._node_id} is stopping: node {successor} may still become leader")
        if leader_id not in (0, self._node_id):
            raise NotApplied(f"node {leader_id} was elected instead of node {successor}")
        has_given_up = self._raw.leads and self._raw.transferee != successor
        if has_given_up or self._loop.time() >= deadline:
            raise OutcomeUnknown(f"node {successor} did not take over in time: it may be far behind, or just stopped")
