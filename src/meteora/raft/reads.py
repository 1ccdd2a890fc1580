"""Proofs that a leader still leads before it serves a read: a round (ReadIndex, thesis 6.4), or a lease.

A read has a context, bytes that identify it. The leader notes its commit index, and sends a round of heartbeats. After
a majority has answered, this read and all earlier ones may be served when the noted index is applied.

A follower's request has its term, so it proves as much as its answer to a heartbeat: after the read began, the follower
had entered no later term. If it is a majority together with the leader, as among three voters, no round is needed. That
holds however late or often the request arrives, because it speaks only for reads that began before it was made.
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
    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody asks of a read


class ReadRequest(NamedTuple):
    """A read, by the node that asked for it and its context."""

    context: bytes
    sender: int
    term: int = 0
    """The term of a follower when it asked; 0 if it is unknown."""


class PendingReads:
    """The reads that wait for a round, in the order in which they came.

    Each read begins a round, whose number is in its heartbeats. The leader numbers the rounds and never reuses a
    number, so a late heartbeat response cannot confirm a newer read, whatever contexts the readers use. A read that is
    repeated keeps its first round and index.
    """

    def __init__(self) -> None:
        self._waiting: dict[ReadRequest, tuple[int, int]] = {}
        self._round = 0
        self._answered: dict[int, int] = {}
        """The last round that each voter has answered."""

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def context(self) -> bytes:
        """Return the context for the heartbeats of the newest round."""
        return str(self._round).encode()

    def add(self, request: ReadRequest, index: int) -> None:
        """Add a read, and begin a round. A repeated read changes nothing: its first index is still valid."""
        if request not in self._waiting:
            self._round += 1
            self._waiting[request] = (self._round, index)

    def acknowledge(self, context: bytes, voter: int) -> None:
        """Note that `voter` answered the heartbeat that carried `context`."""
        number = int(context) if context.isdigit() else 0
        self._answered[voter] = max(number, self._answered.get(voter, 0))

    def confirmed(self, configuration: Configuration) -> list[tuple[ReadRequest, int]]:
        """Remove and return the reads that a majority has confirmed, each with its index."""
        through = configuration.committed(self._answered)
        done = [(request, index) for request, (number, index) in self._waiting.items() if number <= through]
        for request, _ in done:
            del self._waiting[request]
        return done


class LeaderLease:
    """The time in which no other node can lead, by the leader's own ticks (thesis 6.4.1).

    A node that gets a message from a leader rejects other candidates for an election timeout of its own ticks. The
    leader counts from the time at which it *sent* the heartbeats that a majority has answered, and only half an
    election timeout, because it relies on clocks: while it ticks `election_ticks // 2` times, no member may tick
    `election_ticks - 1` times.

    `void` ends the lease for the rest of the term, because a node that was asked to campaign may do so at any time.
    """

    def __init__(self, length_ticks: int) -> None:
        self._length_ticks = length_ticks
        self._now = length_ticks
        """Starts so high that the initial time of all voters, 0, is too long ago."""
        self._promised: dict[int, int] = {}
        """By voter, the time at which the newest heartbeat that it has answered was sent."""
        self._is_void = False

    @property
    def context(self) -> bytes:
        """Return the context for the heartbeats of this tick."""
        return b"%b%d" % (_LEADER_LEASE, self._now)

    def tick(self) -> None:
        """Process one unit of time."""
        self._now += 1

    def acknowledge(self, context: bytes, voter: int) -> None:
        """Note that `voter` answered the heartbeat that carried `context`."""
        sent_tick = int(context.removeprefix(_LEADER_LEASE))
        self._promised[voter] = max(sent_tick, self._promised.get(voter, 0))

    def void(self) -> None:
        """End the lease for the rest of the term."""
        self._is_void = True

    def holds(self, configuration: Configuration, leader_id: int) -> bool:
        """Return whether the leader may serve reads for a majority that includes itself."""
        promised_tick = configuration.committed({**self._promised, leader_id: self._now})
        return not self._is_void and self._now - promised_tick < self._length_ticks
