"""Leadership confirmation for linearizable reads: a heartbeat round (ReadIndex, thesis 6.4), or a lease.

A read is identified by its context bytes. The leader records its commit index, and sends a round of heartbeats. Once a
quorum has responded, this read and all earlier ones may be served as soon as their recorded index is applied.

A follower's request that carries the leader's term proves the same as a heartbeat response: the follower had not
entered a later term when the read began. If the follower and the leader form a quorum, as with three voters, no round
is needed. This holds even for a delayed or duplicated request, because it only covers reads that began before it was
sent.
"""

from typing import NamedTuple

from meteora.raft.membership import Configuration

_LEADER_LEASE = b"tick "


def is_leader_lease_context(context: bytes) -> bool:
    """Return whether a heartbeat with this context is for a lease."""
    return context.startswith(_LEADER_LEASE)


class ReadState(NamedTuple):
    """A read that may be served when `index` is applied."""

    context: bytes
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused here


class ReadRequest(NamedTuple):
    """A read request, with its context and the requesting node."""

    context: bytes
    sender: int
    term: int = 0
    """The follower's term when it sent the request, or 0 if unknown."""


class PendingReads:
    """The reads waiting for a heartbeat round, in arrival order.

    Each read starts a round, whose heartbeats carry the round number. The leader never reuses a number within its term,
    so a late heartbeat response cannot confirm a newer read, whatever contexts the readers use. A read that is retried
    while it waits keeps its original round and index.
    """

    def __init__(self) -> None:
        self._waiting: dict[ReadRequest, tuple[int, int]] = {}
        self._round = 0
        self._answered: dict[int, int] = {}
        """The latest round that each voter has acknowledged."""

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def context(self) -> bytes:
        """The heartbeat context for the newest round."""
        return str(self._round).encode()

    def add(self, request: ReadRequest, index: int) -> None:
        """Add a read, and start a heartbeat round. If the read is already waiting, keep its round and index."""
        if request not in self._waiting:
            self._round += 1
            self._waiting[request] = (self._round, index)

    def acknowledge(self, context: bytes, voter: int) -> None:
        """Record that `voter` acknowledged the heartbeat that carried `context`."""
        number = int(context) if context.isdigit() else 0
        self._answered[voter] = max(number, self._answered.get(voter, 0))

    def confirmed(self, configuration: Configuration) -> list[tuple[ReadRequest, int]]:
        """Remove and return the reads that a quorum has confirmed, each with its index."""
        through = configuration.committed(self._answered)
        done = [(request, index) for request, (number, index) in self._waiting.items() if number <= through]
        for request, _ in done:
            del self._waiting[request]
        return done


class LeaderLease:
    """The period, measured in the leader's ticks, in which no other node can become leader (thesis 6.4.1).

    After a message from a leader, a node with lease reads ignores candidates for an election timeout, measured in its
    own ticks, except in a leadership transfer. The lease starts when the leader *sent* the heartbeats that a quorum has
    acknowledged. It lasts only half an election timeout, to allow for clock drift: while the leader ticks
    `election_ticks // 2` times, no member may tick `election_ticks - 1` times.

    `void` revokes the lease for the rest of the term, because a node that was asked to campaign may do so at any time.
    """

    def __init__(self, length_ticks: int) -> None:
        self._length_ticks = length_ticks
        self._now = length_ticks
        """The current tick. It starts at the lease length, so that the voters' default of 0 has already expired."""
        self._promised: dict[int, int] = {}
        """For each peer, the tick at which its latest acknowledged lease heartbeat was sent."""
        self._is_void = False

    @property
    def context(self) -> bytes:
        """The heartbeat context for the current tick."""
        return b"%b%d" % (_LEADER_LEASE, self._now)

    def tick(self) -> None:
        """Advance the logical clock by one tick."""
        self._now += 1

    def acknowledge(self, context: bytes, voter: int) -> None:
        """Record that `voter` acknowledged the heartbeat that carried `context`."""
        sent_tick = int(context.removeprefix(_LEADER_LEASE))
        self._promised[voter] = max(sent_tick, self._promised.get(voter, 0))

    def void(self) -> None:
        """Revoke the lease for the rest of the term."""
        self._is_void = True

    def holds(self, configuration: Configuration, leader_id: int) -> bool:
        """Return whether the lease is valid. The leader counts toward the quorum."""
        promised_tick = configuration.committed({**self._promised, leader_id: self._now})
        return not self._is_void and self._now - promised_tick < self._length_ticks
