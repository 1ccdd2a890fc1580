"""Linearizable reads: all that wait share one round of ReadIndex (thesis 6.4).

A read runs on this node's state once that has all entries that were committed when the read came in: those up to the
read index. One question to the leader settles this index for all reads that wait; later reads wait for the next round.
A question without an answer may be lost, so the node asks again, under a new context. Any answer counts, however late,
for the reads that had come before its question. So reads go on where each answer takes longer than this timeout.

A read is the lookup of a key, or any query. Keys are looked up many at a time, which is the fast way.
"""

import asyncio
import struct
from collections import deque
from collections.abc import Callable, Sequence
from enum import Enum
from typing import Any, NamedTuple, TypeVar

from meteora.errors import NotApplied, NotRead, Overloaded, RequestError

T = TypeVar("T")

MAX_PENDING_READS = 65_536
"""Some hundred times what keeps a core busy; more would only wait longer."""

ANSWERED_AT_ONCE = 4_096
"""Reads that are answered from memory in one step of the event loop. The others go to a thread."""

ANSWERING_SECONDS = 0.005
"""Time after which queries that can be answered wait for the next step of the event loop."""

LONG_KEY_BYTES = 1024
MAX_LONG_KEYS_BYTES = 64 << 20
"""Of the keys longer than that which wait: no less than the others may come to."""

_CONTEXT = struct.Struct(">QQQ")


class Query(NamedTuple):
    """A read that is more than the lookup of a key."""

    run: Callable[..., Any]
    place: "Place"


class Place(Enum):
    """Where a query runs, and on what."""

    LOOP = "the event loop, on the database"
    KEYSPACE = "the reading thread if it is brief, else one that others need not wait for; on a view of the keyspace"


class PendingRead:
    """One key, or one query, that a caller waits for."""

    __slots__ = ("deadline", "key", "query", "result")

    def __init__(self, key: bytes, deadline: float, result: asyncio.Future[Any], query: Query | None = None) -> None:
        self.key = key
        """Empty for a query."""
        self.deadline = deadline
        """The event loop's time, in seconds."""
        self.result = result
        self.query = query


class ReadRounds:
    """The reads of this node that are not answered yet.

    A read is first waiting, then in a round that is asked for, then confirmed, until its index is applied, and then
    looked up. A disk that does not answer holds nobody up beyond the deadline.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, node_id: int, instance_id: int) -> None:
        """`instance_id` is new at every start, so that no context is ever used twice."""
        self._loop = loop
        self._node_id = node_id
        self._instance_id = instance_id
        self.rounds = 0
        """How many were asked for."""
        self._waiting: list[PendingRead] = []
        self._asked: dict[bytes, list[PendingRead]] = {}
        """The reads of the rounds without an answer, by the context of the question; oldest first."""
        self._asked_at = 0.0
        self._is_answer_due = False
        """Whether the last question may yet be answered in good time."""
        self._confirmed: list[tuple[int, list[PendingRead]]] = []
        self._looked_up: dict[int, list[PendingRead]] = {}
        """As they were taken out together, by the `id` of the list."""
        self._long: dict[int, list[PendingRead]] = {}
        """Those of them that take long, each alone."""
        self._count = 0
        """The number of all these reads."""
        self._queries = 0
        """How many of them are queries."""
        self._long_keys_bytes = 0

    def __len__(self) -> int:
        return self._count

    def add(self, key: bytes, deadline: float) -> asyncio.Future[bytes | None]:
        """Queue a read: the future of its value. Raises `Overloaded` if too many are pending."""
        if self._count >= MAX_PENDING_READS:
            raise self._overload()
        read = PendingRead(key, deadline, self._loop.create_future())
        if len(key) > LONG_KEY_BYTES:
            self._count_long_key(read)
        self._waiting.append(read)
        self._count += 1
        return read.result

    def _count_long_key(self, read: PendingRead) -> None:
        """Raises `Overloaded` if too many are pending."""
        size_bytes = len(read.key)
        if self._long_keys_bytes + size_bytes > MAX_LONG_KEYS_BYTES:
            raise Overloaded(f"reads with {self._long_keys_bytes} bytes of long keys are pending: try again later")
        self._long_keys_bytes += size_bytes

        def count_no_more(_: asyncio.Future[bytes | None]) -> None:
            self._long_keys_bytes -= size_bytes

        read.result.add_done_callback(count_no_more)

    def add_stale(self, key: bytes, deadline: float) -> asyncio.Future[bytes | None]:
        """Queue a read of the state as it is: it waits for no round. Returns and raises as `add` does."""
        future = self.add(key, deadline)
        self._confirm_at_once(self._waiting.pop())
        return future

    def _confirm_at_once(self, read: PendingRead) -> None:
        if self._confirmed and not self._confirmed[-1][0]:
            self._confirmed[-1][1].append(read)
        else:
            self._confirmed.append((0, [read]))

    def add_query(
        self, run: Callable[..., T], deadline: float, *, place: Place, serializable: bool
    ) -> asyncio.Future[T]:
        """Queue a query: the future of its result. Raises as `add` does. If `serializable`, it waits for no round."""
        if self._count >= MAX_PENDING_READS:
            raise self._overload()
        result: asyncio.Future[T] = self._loop.create_future()
        read = PendingRead(b"", deadline, result, Query(run, place))
        if serializable:
            self._confirm_at_once(read)
        else:
            self._waiting.append(read)
        self._count += 1
        self._queries += 1
        result.add_done_callback(self._count_query_no_more)
        return result

    def _count_query_no_more(self, _: asyncio.Future[Any]) -> None:
        self._queries -= 1

    def _overload(self) -> Overloaded:
        return Overloaded(f"{self._count} reads are pending already: try again later")

    @property
    def has_waiting(self) -> bool:
        """Whether reads wait for a round that has not begun."""
        return bool(self._waiting)

    @property
    def wants_round(self) -> bool:
        """Whether reads wait, and the leader has to be asked for them."""
        return not self._is_answer_due and bool(self._waiting or self._asked)

    def begin_round(self, now: float) -> bytes:
        """All that wait are in this round: the context to ask the leader with."""
        self.rounds += 1
        context = _CONTEXT.pack(self._node_id, self._instance_id, self.rounds)
        self._asked[context], self._waiting = self._waiting, []
        self._asked_at = now
        self._is_answer_due = True
        return context

    def confirm(self, context: bytes, index: int) -> None:
        """The reads of this round, and of those before, may be answered once `index` is applied."""
        if context not in self._asked:
            return
        for asked in [*self._asked]:
            self._confirmed.append((index, self._asked.pop(asked)))
            if asked == context:
                break
        self._forget_empty_rounds()

    def _forget_empty_rounds(self) -> None:
        """Forget the rounds whose answer nobody waits for."""
        for context in [*self._asked]:
            if self._asked[context]:
                return
            del self._asked[context]
        self._is_answer_due = False

    def ask_again(self, not_since: float) -> None:
        """Want another round if the last one was asked for at `not_since` or before."""
        if self._asked_at <= not_since:
            self._is_answer_due = False

    @property
    def has_confirmed(self) -> bool:
        """Whether reads wait until their index is applied."""
        return bool(self._confirmed)

    def has_applied(self, applied: int) -> bool:
        """Return whether reads may be answered from a state that has `applied`, and are not taken yet."""
        return any(index <= applied for index, _ in self._confirmed)

    def take_applied(
        self, applied: int, at_once: int, answer: Callable[[PendingRead], bool] = lambda _: False
    ) -> "deque[list[PendingRead]]":
        """Take the reads that may be answered from a state that has `applied`: they are looked up until `finish`.

        Without those that `answer` answers; it returns whether it did. In parts, each to be finished by itself: of
        `at_once` keys or queries of the keyspace at most, or of one other query.

        If queries take long, the rest waits for the next call: see `has_applied`.
        """
        ready = [read for index, reads in self._confirmed if index <= applied for read in reads]
        if ready:
            self._confirmed = [(index, reads) for index, reads in self._confirmed if index > applied]
        taken: list[PendingRead] = []
        now = self._loop.time
        answered_until = now() + ANSWERING_SECONDS
        for count, read in enumerate(ready[:ANSWERED_AT_ONCE], start=1):
            if not (read.result.done() or answer(read)):
                taken.append(read)
            if read.query is not None and count < len(ready) and now() >= answered_until:
                self._confirmed.insert(0, (0, ready[count:]))
                del ready[count:]
                break
        taken += [read for read in ready[ANSWERED_AT_ONCE:] if not read.result.done()]
        self._count -= len(ready) - len(taken)
        parts: deque[list[PendingRead]] = deque()
        if self._queries:
            queries = [read for read in taken if read.query is not None and read.query.place is Place.KEYSPACE]
            parts.extend([read] for read in taken if read.query is not None and read.query.place is not Place.KEYSPACE)
            parts.extend(queries[start : start + at_once] for start in range(0, len(queries), at_once))
            taken = [read for read in taken if read.query is None]
        parts.extend(taken[start : start + at_once] for start in range(0, len(taken), at_once))
        for part in parts:
            self._looked_up[id(part)] = part
        return parts

    def finish(self, taken: list[PendingRead], values: Sequence[Any]) -> None:
        """These reads, which were taken together, were looked up."""
        self._forget(taken)
        for read, value in zip(taken, values, strict=True):
            if not read.result.done():
                read.result.set_result(value)

    def finish_first(self, taken: list[PendingRead], outcomes: Sequence[Any]) -> None:
        """The first of these queries, which were taken together, came to these results and errors."""
        for read, outcome in zip(taken, outcomes, strict=False):
            if read.result.done():
                continue
            if isinstance(outcome, RequestError):
                read.result.set_exception(outcome)
            else:
                read.result.set_result(outcome)
        self._count -= len(outcomes)
        del taken[: len(outcomes)]
        if not taken:
            del self._looked_up[id(taken)]

    def take_first(self, taken: list[PendingRead]) -> list[PendingRead]:
        """Make a part of its own of the first of these reads, which were taken together: it takes long."""
        first = [taken.pop(0)]
        self._looked_up[id(first)] = self._long[id(first)] = first
        if not taken:
            del self._looked_up[id(taken)]
        return first

    def reject(self, taken: list[PendingRead], error: RequestError) -> None:
        """Answer the callers of queries, taken together, with the error that they all have."""
        self._forget(taken)
        for read in taken:
            if not read.result.done():
                read.result.set_exception(error)

    def fail(self, taken: list[PendingRead], why: str) -> None:
        """These reads, which were taken together, can't be looked up."""
        self._forget(taken)
        _alive(taken, float("inf"), why)

    def _forget(self, taken: list[PendingRead]) -> None:
        del self._looked_up[id(taken)]
        self._long.pop(id(taken), None)
        self._count -= len(taken)

    def extend_long(self, deadline: float) -> None:
        """Let the reads that take long go on until `deadline` at least, because they get on, one after another."""
        for (read,) in self._long.values():
            read.deadline = max(read.deadline, deadline)

    def expire(self, now: float, why: str) -> None:
        """Answer what waits beyond its deadline, and drop what nobody waits for any more."""
        for reads in self._looked_up.values():
            _alive(reads, now, "the disk has not answered in time", NotRead)
        self._expire_queued(now, why)

    def _expire_queued(self, now: float, why: str) -> None:
        self._waiting = self._kept(self._waiting, now, why)
        self._asked = {context: self._kept(reads, now, why) for context, reads in self._asked.items()}
        self._forget_empty_rounds()
        self._confirmed = [(index, kept) for index, reads in self._confirmed if (kept := self._kept(reads, now, why))]

    def _kept(self, reads: list[PendingRead], now: float, why: str) -> list[PendingRead]:
        alive = _alive(reads, now, why)
        self._count -= len(reads) - len(alive)
        return alive

    def give_up_all(self, why: str) -> None:
        """Answer everything but what is being looked up: the node stops."""
        self._expire_queued(float("inf"), why)


def _alive(
    reads: Sequence[PendingRead], now: float, why: str, error: type[NotApplied] = NotApplied
) -> list[PendingRead]:
    alive = []
    for read in reads:
        if read.result.done():
            continue
        if read.deadline <= now:
            read.result.set_exception(error(f"{why}: the read was not answered, try again"))
        else:
            alive.append(read)
    return alive
