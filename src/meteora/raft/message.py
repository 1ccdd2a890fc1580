"""Messages between nodes, as plain data.

All kinds share one type. The meaning of a field depends on the kind, as described in `MessageKind`. The sender and
receiver are node ids, where 0 means no node.
"""

from enum import IntEnum
from typing import NamedTuple

from meteora.raft.entry import Entry
from meteora.raft.snapshot import Snapshot


class MessageKind(IntEnum):
    """The message kinds. The values are part of the wire protocol, and are never reused."""

    PROPOSE = 1
    """Follower to leader. entries: data and kind to append, without a term and index."""
    APPEND = 2
    """Leader to peer. index, log_term: the entry that precedes `entries`; commit: the leader's `Log.settled`."""
    APPEND_RESPONSE = 3
    """Peer to leader. With reject, index is the rejected index, and hint, log_term identify the entry to try next.
    Otherwise, index is the last matching index, and log_term is its term if the sender has not verified the match, or 0
    (always 0 in releases up to 0.5.0). The core then ignores hint, which nodes use to signal that they have watches.
    """
    VOTE = 4
    """Candidate to voter. index, log_term: the candidate's last entry; commit, hint: the candidate's commit index and
    the term there; context: TRANSFER if the leader has asked for the campaign."""
    VOTE_RESPONSE = 5
    """Voter to candidate. reject: the vote is denied; commit, hint: on rejection, the voter's values, as in VOTE."""
    PRE_VOTE = 6
    """Like VOTE, but with a prospective term. The receiver neither enters that term nor records a vote (thesis 9.6)."""
    PRE_VOTE_RESPONSE = 7
    """Like VOTE_RESPONSE. term: the requested term if granted, the voter's own if rejected."""
    HEARTBEAT = 8
    """Leader to peer. commit: capped at the peer's match index; context: a ReadIndex round number, the leader's tick
    count (for lease reads), or empty.
    """
    HEARTBEAT_RESPONSE = 9
    """Peer to leader. context: echoed from the heartbeat. A peer without lease reads doesn't echo a tick count."""
    READ_INDEX = 10
    """Follower to leader. context: the follower's id for its read (thesis 6.4); log_term: the follower's term, or 0."""
    READ_INDEX_RESPONSE = 11
    """Leader to follower. index: the index to apply before serving the read; context: echoed from the request."""
    TIMEOUT_NOW = 12
    """Leader to its chosen successor: campaign at once (thesis 3.10)."""
    TRANSFER_LEADER = 13
    """Follower to leader. index: the node that should lead."""
    SNAPSHOT = 14
    """Leader to peer. snapshot: the position of the state, which the nodes transfer separately. The receiver's core
    gets this message only when the whole state is on its disk and verified."""


TRANSFER = b"transfer"
"""The context of a vote request during a leadership transfer, which bypasses leader stickiness."""


class Message(NamedTuple):
    """One message between two nodes."""

    kind: MessageKind
    sender: int
    receiver: int
    term: int = 0
    index: int = 0  # type: ignore[assignment]  # shadows tuple.index, which is unused here
    log_term: int = 0
    commit: int = 0
    entries: tuple[Entry, ...] = ()
    reject: bool = False
    hint: int = 0
    context: bytes = b""
    snapshot: Snapshot | None = None


class HardState(NamedTuple):
    """The durable state other than the log. Term and vote are fsynced before messages that depend on them are sent."""

    term: int = 0
    vote: int = 0
    commit: int = 0
