"""Quorum arithmetic: the committed index, and the result of a vote.

These are pure functions over one set of voters, or two in a joint configuration, where a majority of each must agree
(thesis 4.3). An empty set agrees to everything, so an ordinary configuration is a joint one with an empty half.
"""

from collections.abc import Collection, Mapping
from enum import Enum
from typing import Final

EVERYTHING: Final = (1 << 64) - 1
"""The committed index of an empty voter set, which imposes no limit."""


class VoteResult(Enum):
    """The result of a vote."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority_committed(voters: Collection[int], matched: Mapping[int, int]) -> int:
    """Return the highest index that a majority of `voters` has reached. Voters not in `matched` count as 0."""
    if not voters:
        return EVERYTHING
    indexes = sorted(matched.get(voter, 0) for voter in voters)
    return indexes[(len(indexes) - 1) // 2]


def majority_vote(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return the result of a vote among `voters`. Voters not in `votes` have not responded."""
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    needed = len(voters) // 2 + 1 if voters else 0
    if granted >= needed:
        return VoteResult.WON
    return VoteResult.LOST if len(voters) - refused < needed else VoteResult.PENDING


def joint_committed(incoming: Collection[int], outgoing: Collection[int], matched: Mapping[int, int]) -> int:
    """Return the highest index that majorities of both voter sets have reached."""
    return min(majority_committed(incoming, matched), majority_committed(outgoing, matched))


def joint_vote(incoming: Collection[int], outgoing: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return WON if the vote is won in both voter sets, LOST if it is lost in either, and PENDING otherwise."""
    results = (majority_vote(incoming, votes), majority_vote(outgoing, votes))
    if VoteResult.LOST in results:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON
