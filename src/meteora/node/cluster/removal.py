"""Detection of a node's own removal from the cluster, and of when it can safely stop.

A removal takes effect on each member when that member applies it. Until a quorum of the remaining voters has applied
it, they may need the removed node's vote to elect a leader. Stopping too early can therefore leave the cluster stuck.

A member that has applied the removal refuses the node's messages. So a node that has applied its own removal reconnects
periodically and counts the refusals. One refusal is enough if its sender knows of a later removal
(`Members.was_removed_long_ago`), or if the node has not applied its removal.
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
"""Seconds between the removal and the first check. The messages that commit the removal must be sent before the node
reconnects.
"""

CHECK_SECONDS: Final = 1.0
"""Seconds between later checks."""

_log = get_logger("node")


class Removal(Enum):
    """The circumstances of a node's removal."""

    WHILE_RUNNING = "while running"
    """The node was a member during this run."""
    WHILE_DOWN = "while down"
    """The node is assumed to have been removed before it started."""


class OwnRemoval:
    """The state of this node's own removal. Times are event loop times in seconds."""

    def __init__(self, has_known_leader: Callable[[], bool]) -> None:
        """Use `has_known_leader` to check whether the node has known a leader since it started."""
        self._has_known_leader = has_known_leader
        self._loop = asyncio.get_running_loop()
        self._check_at = 0.0
        self._refused_by: set[int] = set()
        """The peers that are known to have applied the removal."""
        self.is_applied = False
        """Whether this node has applied its removal."""
        self.over: asyncio.Future[Removal] = self._loop.create_future()
        """The future that completes when this node has been removed and may stop."""

    def apply(self) -> None:
        """Note that this node has applied its removal."""
        self.is_applied = True
        self._check_at = self._loop.time() + FIRST_CHECK_SECONDS

    def is_check_due(self, now: float) -> bool:
        """Return whether to probe if peers have applied the removal, and if so schedule the next probe."""
        if not self.is_applied or now < self._check_at:
            return False
        self._check_at = now + CHECK_SECONDS
        return True

    def refused_by(self, peer: int, refusal: Refusal, detail: str, members: Configuration) -> None:
        """Count a peer's refusal if it reports this node's removal. `members` is this node's configuration."""
        if refusal not in REMOVALS or self.over.done():
            return
        if not self.is_applied:
            _log.info("a member reports that this node was removed from the cluster", member=peer, detail=detail)
            self.note()
            return
        self._refused_by.add(peer)
        votes = dict.fromkeys(self._refused_by, True)
        # A member that was removed later may have stopped, so a quorum of refusals may never arrive.
        if refusal is Refusal.REMOVED_LONG_AGO or members.vote_result(votes) is VoteResult.WON:
            self.note()

    def note(self, how: Removal | None = None) -> None:
        """Record that this node is no longer a member. Only the first call has an effect.

        `how` defaults to `WHILE_RUNNING` if the node has known a leader since it started.
        """
        if not self.over.done():
            self.over.set_result(how or (Removal.WHILE_RUNNING if self._has_known_leader() else Removal.WHILE_DOWN))
