"""Messages between nodes, as plain data.

All kinds have one type. The meaning of a field depends on the kind, as described in `MessageKind`. The sender and
receiver are node ids; 0 is no node.
"""

from enum import IntEnum
from typing import NamedTuple

from meteora.raft.entry import Entry
from meteora.raft.snapshot import Snapshot


class MessageKind(IntEnum):
    """The kinds of messages. Peers exchange the numbers, which are never reused."""

    PROPOSE = 1
    """Follower to leader. entries: data and kind to append, without a term and index."""
    APPEND = 2
    """Leader to peer. index, log_term: the entry before the first of entries; commit."""
    APPEND_RESPONSE = 3
    """index: last matching index; with reject, the rejected index, and hint, log_term: the next place to try.
    Without reject, log_term is the term at index if the sender has not compared that entry, and else 0; releases up to
    0.5.0 always send 0. The core then ignores hint, and nodes mark in it that they have watches."""
    VOTE = 4
    """Candidate to voter. index, log_term: the candidate's last entry; commit, hint: the candidate's commit index and
    the term there; context: TRANSFER if the leader has asked for the campaign."""
    VOTE_RESPONSE = 5
    """reject, and with it commit, hint, as in VOTE."""
    PRE_VOTE = 6
    """As VOTE, with the term of a possible campaign. It changes neither the receiver's term nor its vote (thesis 9.6).
    """
    PRE_VOTE_RESPONSE = 7
    """As VOTE_RESPONSE. term: the requested term if granted, the voter's own if rejected."""
    HEARTBEAT = 8
    """Leader to peer. commit: never beyond the peer's matching index; context: a round of reads, the tick of a lease,
    or empty."""
    HEARTBEAT_RESPONSE = 9
    """context: that of the heartbeat."""
    READ_INDEX = 10
    """Follower to leader. context: the follower's id for its read (thesis 6.4); log_term: the follower's term, or 0."""
    READ_INDEX_RESPONSE = 11
    """index: the read may be served when this is applied; context."""
    TIMEOUT_NOW = 12
    """Leader to its chosen successor: campaign at once (thesis 3.10)."""
    TRANSFER_LEADER = 13
    """Follower to leader. index: the node that should lead."""
    SNAPSHOT = 14
    """Leader to peer. snapshot: the position of the state, which the nodes transfer separately. The receiver's core
    gets this message only when the whole state is on its disk and verified."""


TRANSFER = b"transfer"
"""Context of a vote request that the leader has asked for: leader stickiness doesn't apply to it."""


class Message(NamedTuple):
    """One message between two nodes."""

    kind: MessageKind
    sender: int
    receiver: int
    term: int = 0
    index: int = 0  # type: ignore[assignment]  # hides tuple.index, which nobody asks of a message
    log_term: int = 0
    commit: int = 0
    entries: tuple[Entry, ...] = ()
    reject: bool = False
    hint: int = 0
    context: bytes = b""
    snapshot: Snapshot | None = None


class HardState(NamedTuple):
    """The state that must survive a crash, beside the log. Term and vote are fsynced before messages contain them."""

    term: int = 0
    vote: int = 0
    commit: int = 0
