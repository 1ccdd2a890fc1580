"""How a node finds out that it was removed from the cluster, and when it may stop.

A removal takes effect at each member when that member applies it. Until a majority of the remaining voters has applied
it, they may need the vote of the removed node to elect a leader: a node that stops too early can leave a cluster behind
that can't go on. A member that has applied the removal refuses the node's messages. So the removed node opens its
connections again from time to time, and counts the members that refuse it. One refusal is enough if its sender knows
that another member was removed since (`Members.was_removed_long_ago`).
"""

import asyncio
from collections.abc import Callable
from enum import Enum
from typing import Final

from meteora.observability.logs import get_logger
from meteora.raft import Configuration
from meteora.raft.quorum import VoteResult
from meteora.transport.interface import REMOVALS, Refusal

FIRST_CHECK_SECONDS: Final = 0.2
"""Seconds between the removal and the first check. The last messages, with the commit of the removal, must be out
before connections are opened again."""

CHECK_SECONDS: Final = 1.0
"""Seconds between later checks."""

_log = get_logger("node")


class Removal(Enum):
    """How a node ceased to be a member."""

    WHILE_RUNNING = "while running"
    """It was a member in this run."""
    WHILE_DOWN = "while down"
    """It has not heard of a leader in this run: it was removed before."""


class OwnRemoval:
    """The removal of one node. Times are the event loop's, in seconds."""

    def __init__(self, has_known_leader: Callable[[], bool]) -> None:
        """`has_known_leader`: whether the node has heard of a leader in this run."""
        self._has_known_leader = has_known_leader
        self._loop = asyncio.get_running_loop()
        self._check_at = 0.0
        self._refused_by: set[int] = set()
        """The members that have applied the removal."""
        self.is_applied = False
        """Whether this node has applied its removal."""
        self.over: asyncio.Future[Removal] = self._loop.create_future()
        """Done when this node is no longer a member, and the others can do without it."""

    def apply(self) -> None:
        """Note that this node has applied its removal."""
        self.is_applied = True
        self._check_at = self._loop.time() + FIRST_CHECK_SECONDS

    def is_check_due(self, now: float) -> bool:
        """Return whether to ask the others if they have applied the removal. If so, the next check is due later."""
        if not self.is_applied or now < self._check_at:
            return False
        self._check_at = now + CHECK_SECONDS
        return True

    def refused_by(self, peer: int, refusal: Refusal, detail: str, members: Configuration) -> None:
        """Note that a peer refuses this node's messages. `members` are those that this node knows."""
        if refusal not in REMOVALS or self.over.done():
            return
        if not self.is_applied:
            _log.info("a member reports that this node was removed from the cluster", member=peer, detail=detail)
            self.note()
            return
        self._refused_by.add(peer)
        votes = dict.fromkeys(self._refused_by, True)
        # A remaining member that was removed later, and has stopped, refuses nobody.
        if refusal is Refusal.REMOVED_LONG_AGO or members.vote_result(votes) is VoteResult.WON:
            self.note()

    def note(self, how: Removal | None = None) -> None:
        """Note that this node is no longer a member. The first call counts.

        Without `how`, a node that has heard of a leader in this run was removed while it ran.
        """
        if not self.over.done():
            self.over.set_result(how or (Removal.WHILE_RUNNING if self._has_known_leader() else Removal.WHILE_DOWN))
