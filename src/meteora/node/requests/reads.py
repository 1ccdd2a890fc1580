"""Linearizable reads, batched into ReadIndex rounds (Raft thesis, section 6.4).

A read runs on the local state once the node has applied the read index, which covers all entries committed before the
read arrived. One request to the leader gets this index for all waiting reads. Later reads wait for the next round.

A request may be lost, so the node retries after a timeout with a new context. Even a late response is valid for the
reads that arrived before its request. So reads make progress when every response takes longer than the timeout.

`meteora.state.keyspace.reader` runs the reads. This module schedules them and enforces their deadlines.
"""

import asyncio
import struct
from collections.abc import Callable, Collection, Iterable
from typing import Any, TypeVar

from meteora.errors import NotApplied, NotRead, Overloaded
from meteora.fairness import Client, FairQueue, Holdings
from meteora.state.keyspace.reader import KeyspaceQuery, PendingRead, claim_of

T = TypeVar("T")

MAX_PENDING_READS = 65_536
"""Soft limit on pending reads: `meteora.fairness` adds a reserve, and `add_own` is exempt. A longer queue would only
add latency.
"""

LONG_KEY_BYTES = 1024
MAX_LONG_KEYS_BYTES = 64 << 20
"""Limit on the total bytes of pending keys longer than `LONG_KEY_BYTES`, not counting the reserve of
`meteora.fairness`. `MAX_PENDING_READS` bounds shorter keys.
"""

_CONTEXT = struct.Struct(">QQQ")


class ReadRounds:
    """This node's pending reads.

    A linearizable read waits for a ReadIndex round to start, then for the read index, then for that index to be
    applied, and finally in the fair queue. Deadlines are enforced even if the disk hangs.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, node_id: int, run_id: int, running: Collection[PendingRead]
    ) -> None:
        """Use `run_id` to keep contexts unique across restarts. `running` has the reader's active reads."""
        self._running = running
        self._loop = loop
        self._node_id = node_id
        self._run_id = run_id
        self.rounds = 0
        """The number of ReadIndex rounds started."""
        self._waiting: list[PendingRead] = []
        self._asked: dict[bytes, list[PendingRead]] = {}
        """The reads of unconfirmed rounds by ReadIndex context, oldest first."""
        self._asked_at = 0.0
        self._is_answer_due = False
        """Whether the next round must wait for the response to the last ReadIndex request."""
        self._confirmed: list[tuple[int, list[PendingRead]]] = []
        self._due = FairQueue(claim_of)
        """The reads that are ready to run: serializable ones, and those whose read index is applied."""
        self._confirmations: list[tuple[int, asyncio.Future[int]]] = []
        """The futures of `add_confirmation`, each with the number of its round."""
        self._count = 0
        """The number of reads that have not started running."""
        self._held_reads = Holdings(lambda: [(read.client, 1) for read in self._all()])
        self._held_key_bytes = Holdings(lambda: [(read.client, len(read.key)) for read in self._all()])
        self._long_keys_bytes = 0

    def __len__(self) -> int:
        return self._count + len(self._running)

    def _all(self) -> list[PendingRead]:
        rounds = [self._waiting, *self._asked.values(), *[reads for _, reads in self._confirmed]]
        return [*self._running, *self._due.items(), *[read for reads in rounds for read in reads]]

    def add(
        self, key: bytes, deadline: float, *, serializable: bool = False, client: Client = None
    ) -> asyncio.Future[bytes | None]:
        """Queue a read, and return the future of its value. Raises `Overloaded` if too many are pending.

        A serializable read skips the ReadIndex round.
        """
        return self._queue(key, None, deadline, serializable, client)

    def add_query(
        self, query: KeyspaceQuery[T], deadline: float, *, serializable: bool, client: Client = None
    ) -> asyncio.Future[T]:
        """Queue a query, as `add` does."""
        return self._queue(b"", query, deadline, serializable, client)

    def add_own(self, deadline: float) -> asyncio.Future[Any]:
        """Queue an internal read without a key, exempt from the limit on pending reads."""
        result = self._loop.create_future()
        self._waiting.append(PendingRead(b"", None, deadline, result))
        self._count += 1
        return result

    def add_confirmation(self, deadline: float, client: Client = None) -> asyncio.Future[int]:
        """Return a future for the next round's read index, without waiting for it to be applied.

        Raises `Overloaded` like `add`, but only if `client` is given.
        """
        index = self.add_own(deadline) if client is None else self._queue(b"", None, deadline, False, client)
        self._confirmations.append((self.rounds + 1, index))
        return index

    def _queue(
        self, key: bytes, query: KeyspaceQuery[Any] | None, deadline: float, serializable: bool, client: Client
    ) -> asyncio.Future[Any]:
        count = self._count + len(self._running) + 1
        if count > MAX_PENDING_READS and not self._held_reads.admit(client, 1, MAX_PENDING_READS, count):
            raise Overloaded(f"{len(self)} reads are already pending: try again later")
        result = self._loop.create_future()
        read = PendingRead(key, query, deadline, result, client)
        if len(key) > LONG_KEY_BYTES:
            self._count_long_key(read)
        if serializable:
            self._due.add(read)
        else:
            self._waiting.append(read)
        self._count += 1
        return result

    def _count_long_key(self, read: PendingRead) -> None:
        """Account for a long key until its read completes. Raises `Overloaded` if there is no capacity for it."""
        size_bytes = len(read.key)
        total_bytes = self._long_keys_bytes + size_bytes
        if total_bytes > MAX_LONG_KEYS_BYTES and not self._held_key_bytes.admit(
            read.client, size_bytes, MAX_LONG_KEYS_BYTES, total_bytes
        ):
            raise Overloaded(f"reads with {self._long_keys_bytes} bytes of long keys are pending: try again later")
        self._long_keys_bytes += size_bytes

        def release_key_bytes(_: asyncio.Future[bytes | None]) -> None:
            self._long_keys_bytes -= size_bytes

        read.result.add_done_callback(release_key_bytes)

    @property
    def has_waiting(self) -> bool:
        """Whether any reads are waiting for the next ReadIndex round."""
        return bool(self._waiting)

    @property
    def wants_round(self) -> bool:
        """Whether waiting reads need a new ReadIndex request."""
        return not self._is_answer_due and bool(self._waiting or self._asked)

    def begin_round(self, now: float) -> bytes:
        """Start a round with all waiting reads, and return its ReadIndex context."""
        self.rounds += 1
        context = _CONTEXT.pack(self._node_id, self._run_id, self.rounds)
        self._asked[context], self._waiting = self._waiting, []
        self._asked_at = now
        self._is_answer_due = True
        return context

    def confirm(self, context: bytes, index: int) -> None:
        """Set the read index for the reads of this round and of earlier unconfirmed rounds."""
        if context not in self._asked:
            return
        for asked in [*self._asked]:
            self._confirmed.append((index, self._asked.pop(asked)))
            if asked == context:
                break
        self._forget_empty_rounds()
        if self._confirmations:
            self._answer_confirmations(_CONTEXT.unpack(context)[2], index)

    def _answer_confirmations(self, last_round: int, index: int) -> None:
        for number, confirmation in self._confirmations:
            if number <= last_round and not confirmation.done():
                confirmation.set_result(index)
        self._forget_ended_confirmations()

    def _forget_ended_confirmations(self) -> None:
        self._confirmations = [each for each in self._confirmations if not each[1].done()]

    def _forget_empty_rounds(self) -> None:
        """Drop the oldest rounds while they have no reads."""
        for context in [*self._asked]:
            if self._asked[context]:
                return
            del self._asked[context]
        self._is_answer_due = False

    def ask_again(self, not_since: float) -> None:
        """Allow a new round if the last one started at or before `not_since`."""
        if self._asked_at <= not_since:
            self._is_answer_due = False

    def release(self, applied: int, run: Callable[[list[PendingRead]], list[PendingRead]]) -> bool:
        """Pass the reads that are ready to `run`, which returns those it has not started.

        Return whether any of them remain queued.
        """
        if self._confirmed:
            for index, reads in self._confirmed:
                if index <= applied:
                    self._due.extend(reads)
            self._confirmed = [(index, reads) for index, reads in self._confirmed if index > applied]
        if not self._due.count:
            return False
        served = self._due.count - len(run(self._due.in_order()))
        self._count -= served
        self._due.remove_first(served)
        return self._due.count > 0

    def extend_long(self, deadline: float) -> None:
        """Extend long-running reads to at least `deadline`, because their queue is making progress."""
        for read in self._running:
            if read.is_long:
                read.deadline = max(read.deadline, deadline)

    def expire(self, now: float, why: str) -> None:
        """Fail the reads that are past their deadline, and drop cancelled reads from the queues."""
        _alive(self._running, now, "the disk did not respond in time", NotRead)
        self._expire_queued(now, why)

    def _expire_queued(self, now: float, why: str) -> None:
        self._held_reads.forget()
        self._held_key_bytes.forget()
        self._kept(self._due.items(), now, why)
        self._due.keep(lambda read: not read.result.done())
        self._waiting = self._kept(self._waiting, now, why)
        self._asked = {context: self._kept(reads, now, why) for context, reads in self._asked.items()}
        self._forget_empty_rounds()
        self._confirmed = [(index, kept) for index, reads in self._confirmed if (kept := self._kept(reads, now, why))]
        self._forget_ended_confirmations()

    def _kept(self, reads: list[PendingRead], now: float, why: str) -> list[PendingRead]:
        alive = _alive(reads, now, why)
        self._count -= len(reads) - len(alive)
        return alive

    def fail_all_pending(self, why: str) -> None:
        """Fail all reads because the node is stopping."""
        _alive(self._running, float("inf"), why)
        self._expire_queued(float("inf"), why)


def _alive(
    reads: Iterable[PendingRead], now: float, why: str, error: type[NotApplied] = NotApplied
) -> list[PendingRead]:
    alive = []
    for read in reads:
        if read.result.done():
            continue
        if read.deadline <= now:
            read.result.set_exception(error(f"{why}: the read did not complete, try again"))
        else:
            alive.append(read)
    return alive
