"""Client sessions, which make retries safe: a write with a request id is applied at most once.

A client numbers its writes, and its session tracks which sequence numbers were applied. The rules, by priority:

1. Never apply a write twice.
2. Never report a write as applied if it was not.
3. Report EXPIRED if the session no longer knows: the write is skipped, and may or may not have been applied earlier.

Each write carries the lowest sequence number that the client may still retry. The session forgets lower numbers, which
are EXPIRED from then on. The client no longer waits for those writes. The size and the
number of sessions are bounded, and writes evicted by these limits are also EXPIRED.

Once any session has been evicted, a client without a session may be an evicted one, so its retries are EXPIRED. Its
first attempts (`Command.retry` false) are applied. This assumes that a first attempt reaches the log before the
client's session is evicted, which requires writes from `MAX_SESSIONS` other clients.

Rule: sessions depend only on the sequence of commands, never on clocks or randomness. Replicas that applied the same
log have the same sessions, regardless of restarts.
"""

import struct
from collections import OrderedDict
from collections.abc import Iterable
from typing import Final, NamedTuple

from meteora.errors import Corruption
from meteora.state.command import Command
from meteora.state.kept_results import MAX_RESULTS, KeptResults
from meteora.state.result import Outcome

MAX_SESSIONS: Final = 100_000
"""Maximum number of sessions, at about 220 bytes each. At the limit, a new one evicts the least recently used."""

MAX_WINDOW: Final = 16_384
"""Maximum distance between a session's newest write and its oldest unfinished one. At one bit each, 2 KiB.

A node can have this many writes pending in one session. If the first is lost on its way to the leader, all the rest may
be applied before it is retried.
"""

SESSION_VERSION: Final = 1

_SESSION: Final = struct.Struct(">BQQQQ")


class Session:
    """The applied sequence numbers of one client.

    Invariants: known_from <= done_through + 1. All numbers from known_from to done_through were applied, and
    done_through + 1 was not. Bit i of `above` is set if done_through + 1 + i was applied. `above` has at most
    `MAX_WINDOW` bits.
    """

    __slots__ = ("above", "born_at", "done_through", "known_from", "last_use")

    def __init__(self, known_from: int, done_through: int, born_at: int, last_use: int, above: int) -> None:
        self.known_from = known_from
        """The lowest sequence number that the session still tracks."""
        self.done_through = done_through
        self.born_at = born_at
        """Sequence numbers below this may have been applied in an evicted session. 0 if none had been evicted."""
        self.last_use = last_use
        """Logical time of this client's last command. The clock ticks when the client differs from the previous one."""
        self.above = above

    def judge(self, sequence: int, first_outstanding: int, retry: bool) -> Outcome:
        """Return a command's outcome. If it is APPLIED, the sequence number is marked as done."""
        if sequence == self.done_through + 1 and first_outstanding <= sequence and not self.above:
            # Fast path for nearly every write. It is equivalent to the code below, because done_through has reached
            # born_at when `above` is empty.
            self.done_through = sequence
            self.known_from = max(self.known_from, first_outstanding)
            return Outcome.APPLIED
        if first_outstanding > self.known_from:
            self._forget_below(first_outstanding)
        if sequence < self.known_from:
            return Outcome.EXPIRED
        if sequence <= self.done_through or self.above >> (sequence - self.done_through - 1) & 1:
            return Outcome.DUPLICATE
        if retry and sequence < self.born_at:
            return Outcome.EXPIRED
        self._add(sequence)
        return Outcome.APPLIED

    def _add(self, sequence: int) -> None:
        if sequence - self.done_through > MAX_WINDOW:
            # Slide the window. Some skipped numbers were never applied, so all lower numbers become unknown.
            self._forget_below(sequence - MAX_WINDOW + 1)
        self.above |= 1 << (sequence - self.done_through - 1)
        self._advance_done_through()

    def _forget_below(self, sequence: int) -> None:
        self.known_from = sequence
        if sequence - 1 > self.done_through:
            self.above >>= sequence - 1 - self.done_through
            self.done_through = sequence - 1
            self._advance_done_through()

    def _advance_done_through(self) -> None:
        """Advance `done_through` over the consecutive applied numbers that follow it."""
        done = (~self.above & (self.above + 1)).bit_length() - 1
        self.above >>= done
        self.done_through += done

    def encode(self) -> bytes:
        """Encode the session as a record."""
        header = _SESSION.pack(SESSION_VERSION, self.known_from, self.done_through, self.born_at, self.last_use)
        return header + self.above.to_bytes((self.above.bit_length() + 7) // 8, "big")


def decode_session(record: bytes) -> Session:
    """Decode a session record. Raises `Corruption`."""
    if len(record) < _SESSION.size or record[0] != SESSION_VERSION:
        raise Corruption(f"{record.hex()} is not a session record that this release can read")
    _, known_from, done_through, born_at, last_use = _SESSION.unpack_from(record)
    return Session(known_from, done_through, born_at, last_use, int.from_bytes(record[_SESSION.size :], "big"))


_new: Final = tuple.__new__
"""A faster constructor for named tuples. It requires all fields."""


class Changes(NamedTuple):
    """The session changes to write to the database."""

    dropped: list[int]
    """Client ids of evicted sessions. Delete them before writing `records`."""
    records: list[tuple[int, bytes]]
    """Client ids and their records."""
    ever_dropped: bool
    """Whether any session has ever been evicted."""


class Sessions:
    """The client sessions, in the order of their last use."""

    def __init__(
        self,
        sessions: Iterable[tuple[int, Session]] = (),
        *,
        ever_dropped: bool = False,
        max_sessions: int = MAX_SESSIONS,
        results: KeptResults | None = None,
    ) -> None:
        """Load the stored sessions, which may be in any order."""
        self.results = results or KeptResults()
        self._sessions = OrderedDict(sorted(sessions, key=lambda pair: pair[1].last_use))
        self._latest_client_id = next(reversed(self._sessions), 0)
        self._clock = self._sessions[self._latest_client_id].last_use if self._sessions else 0
        self._ever_dropped = ever_dropped
        self.max_sessions = max_sessions
        """The session limit, which must be the same on all replicas."""
        self._touched: dict[int, Session] = {}
        self._touched_last: Session
        self._touched_last_id = 0
        self._dropped: dict[int, None] = {}

    def judge(self, command: Command) -> Outcome:
        """Return the outcome of a command with a request id. If APPLIED, it is marked done and must be applied."""
        _, client_id, sequence, first_outstanding, retry, _, _, _, _ = command
        if client_id == self._touched_last_id:
            # Fast path: most commands in a batch use the session of the node that proposed them.
            return self._touched_last.judge(sequence, first_outstanding, retry)
        session = self._sessions.get(client_id)
        if session is None:
            if retry and self._ever_dropped:
                return Outcome.EXPIRED
            session = self._begin(client_id, sequence, first_outstanding)
        if client_id != self._latest_client_id:
            self._latest_client_id = client_id
            self._sessions.move_to_end(client_id)
            self._clock += 1
            session.last_use = self._clock
        self._touched[client_id] = self._touched_last = session
        self._touched_last_id = client_id
        return session.judge(sequence, first_outstanding, retry)

    def keep_result(self, command: Command, record: bytes) -> None:
        """Store an applied command's result for retries, and evict results if there are too many."""
        results = self.results
        results.keep(command.client_id, command.sequence, record)
        if results.count > MAX_RESULTS:
            self._forget_finished()
        if results.count > MAX_RESULTS:
            for client_id in self._sessions:
                results.forget_client(client_id)
                if results.count <= MAX_RESULTS // 2:
                    return

    def take_changes(self) -> Changes:
        """Return the session changes since the last call. The caller must then call `results.take_changes`."""
        self._forget_finished()
        records = [(client_id, session.encode()) for client_id, session in self._touched.items()]
        changes = _new(Changes, (list(self._dropped), records, self._ever_dropped))
        self._touched.clear()
        self._touched_last_id = 0
        self._dropped.clear()
        return changes

    def _forget_finished(self) -> None:
        """Drop the results of writes that their clients can no longer retry."""
        for client_id, session in self._touched.items():
            self.results.forget_below(client_id, session.known_from)

    def _begin(self, client_id: int, sequence: int, first_outstanding: int) -> Session:
        if len(self._sessions) >= self.max_sessions:
            self._drop_least_recently_used()
        known_from = max(first_outstanding, 1)
        born_at = sequence if self._ever_dropped else 0
        session = Session(known_from, known_from - 1, born_at, 0, 0)
        self._sessions[client_id] = session
        return session

    def _drop_least_recently_used(self) -> None:
        client_id, _ = self._sessions.popitem(last=False)
        self._touched.pop(client_id, None)
        self._dropped[client_id] = None
        self.results.forget_client(client_id)
        self._ever_dropped = True
