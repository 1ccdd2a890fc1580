"""Pending writes, from submission until their entry is applied.

The node proposes queued writes in batches: it appends them, or forwards them to the leader. The caller gets the result
when *this* node applies the command, whichever node was the leader. A proposal can get lost. The node resends it with
the same request id after a leader change, or after a barrier has shown the loss (`meteora.node.requests.barriers`). The
state machine applies it only once.

A write that times out was certainly not applied if it was never proposed and is not a retry. Otherwise its outcome is
unknown.

The log and the peer connections are FIFO, so a node limits its proposals to about `MAX_IN_FLIGHT_BYTES`. Other writes
stay in the queue, which is fair among clients. An abandoned write counts as in flight until it is applied or lost, so
that timeouts can't build a backlog on a slow link.

Limits: `MAX_PENDING_WRITES` and `MAX_PENDING_BYTES`, each with the reserve of `meteora.fairness`.
"""

import asyncio
from collections.abc import Iterable
from itertools import chain
from typing import Final

from meteora.errors import NO_ROOM, NoRoom, NotApplied, OutcomeUnknown, Overloaded, RequestError
from meteora.fairness import Client, FairQueue, Holdings
from meteora.state.command import COMMAND_OVERHEAD_BYTES, Command, CommandKind
from meteora.state.kept_results import REQUEST_ID_REUSED
from meteora.state.keyspace.store import ALONE
from meteora.state.keyspace.transaction import Transaction
from meteora.state.result import Applied, Outcome, WriteResult
from meteora.state.sessions import MAX_WINDOW

MAX_PENDING_WRITES = 16_384
"""Limit on pending writes, not counting the reserve of `meteora.fairness`. A longer queue would only add latency."""

MAX_PENDING_BYTES = 64 << 20
"""Limit on the bytes of encoded pending commands, not counting the reserve of `meteora.fairness`."""

MAX_BATCH_BYTES = 1 << 20
"""Maximum bytes that `take_batches` returns, unless one write is larger. Applying them can block the event loop."""

MAX_IN_FLIGHT_BYTES = 4 * MAX_BATCH_BYTES
"""In-flight bytes at which the node stops proposing queued writes. Four batches fill the pipeline: the link to the
leader, its disk, the links to the followers, and their disks.
"""

ENTRY_COST_BYTES = 16 << 10
"""Extra bytes charged, in the queue and in flight, to a write that needs its own entry. Otherwise a client with many
such writes would fill the log ahead of other clients.
"""

# Twice as fast as a named tuple's own constructor.
_new = tuple.__new__

# Indexes of `Command` fields. Compiled code reads a tuple faster by index than by name.
_KIND: Final = 0
_KEY: Final = 5
_VALUE: Final = 6
_KEEPS_RESULT: Final = 7


class PendingWrite:
    """A submitted write and its callers' futures."""

    __slots__ = (
        "client",
        "command",
        "cost_bytes",
        "deadline",
        "has_missed_entry",
        "is_numbered",
        "is_queued",
        "result",
        "retries",
        "sent_at",
        "size_bytes",
    )

    def __init__(
        self,
        command: Command,
        client: Client,
        size_bytes: int,
        deadline: float,
        result: asyncio.Future[WriteResult | None],
    ) -> None:
        self.command = command
        self.is_numbered = True
        """Whether the command has its request id. The node assigns its own ids only when it proposes a write, because a
        long queue would otherwise fill the session window.
        """
        self.client = client
        self.size_bytes = size_bytes
        self.cost_bytes = size_bytes + (ENTRY_COST_BYTES if command[_KIND] in ALONE else 0)
        self.deadline = deadline
        """The deadline as an event loop time, in seconds."""
        self.result = result
        self.retries: list[asyncio.Future[WriteResult | None]] | None = None
        """The futures of callers that sent the same write again."""
        self.sent_at: float | None = None
        """The event loop time at which the write was last proposed; None if never."""
        self.is_queued = True
        self.has_missed_entry = False
        """Whether the write has been first in the queue without fitting into the batch."""

    @property
    def is_awaited(self) -> bool:
        """Whether a caller still waits."""
        return not self.result.done() or (self.retries is not None and any(not each.done() for each in self.retries))

    def is_in_flight_since(self, time: float) -> bool:
        """Return whether the write was proposed at or before `time` and has not been requeued."""
        return not self.is_queued and self.sent_at is not None and self.sent_at <= time

    def answer(self, result: WriteResult | None) -> None:
        """Complete all callers' futures with the result."""
        for waiter in (self.result, *(self.retries or ())):
            if not waiter.done():
                waiter.set_result(result)

    def fail(self, error: RequestError) -> None:
        """Fail all callers' futures with the error."""
        for waiter in (self.result, *(self.retries or ())):
            if not waiter.done():
                waiter.set_exception(error)
                # Mark the exception as retrieved, or asyncio would log it if the caller is gone.
                waiter.exception()

    def drop_cancelled_retries(self) -> None:
        """Drop the futures of cancelled retries."""
        if self.retries:
            self.retries = [each for each in self.retries if not each.done()]

    def mark_retried(self) -> None:
        """Mark the command as one that may have been sent before."""
        self.command = self.command._replace(retry=True)


class PendingWrites:
    """This node's pending writes."""

    def __init__(self, loop: asyncio.AbstractEventLoop, run_id: int) -> None:
        """Use `run_id`, which is nonzero and new at every start, as the client id of writes that have none."""
        self._loop = loop
        self._run_id = run_id
        self._last_sequence = 0
        self._first_outstanding = 1
        """The lowest sequence number in this node's own session that may be pending."""
        self._own: dict[int, PendingWrite] = {}
        """Writes in this node's own session, keyed by sequence number alone to avoid allocating a tuple."""
        self._others: dict[tuple[int, int], PendingWrite] = {}
        """Writes with a client's request id, by client id and sequence number."""
        self._abandoned: dict[tuple[int, int], PendingWrite] = {}
        """Writes in flight that no caller waits for, by client id and sequence."""
        self._queue = FairQueue(_claim_of)
        """Writes waiting to be proposed. A completed write stays until it is dequeued or `_fail` prunes the queue."""
        self._count = self._bytes = self._in_flight_bytes = 0
        self._held_writes = Holdings(lambda: [(write.client, 1) for write in self.pending()])
        self._held_bytes = Holdings(lambda: [(write.client, write.size_bytes) for write in self.pending()])
        self.refusal = ""
        """The reason for refusing puts during a space alarm; otherwise empty."""
        self.failed = 0
        """The number of writes that timed out, were aborted, had an expired session, or were rejected for overload or
        space.
        """

    def __len__(self) -> int:
        return self._count

    @property
    def has_queued(self) -> bool:
        """Whether the queue is not empty and the in-flight limit allows another proposal."""
        return self._queue.count > 0 and self._in_flight_bytes < MAX_IN_FLIGHT_BYTES

    def add_own(
        self,
        kind: CommandKind,
        key: bytes,
        value: bytes,
        deadline: float,
        transaction: Transaction | None = None,
        *,
        client: Client = None,
    ) -> asyncio.Future[WriteResult | None]:
        """Queue a write like `add`, but let this node assign its request id."""
        command: Command = _new(Command, (kind, self._run_id, 0, 0, False, key, value, False, transaction))
        write = self._queued(command, deadline, client)
        write.is_numbered = False
        return write.result

    def add(self, command: Command, deadline: float, client: Client = None) -> asyncio.Future[WriteResult | None]:
        """Queue a write, and return the future of its result.

        A duplicate of a pending write gets another future for that write. If the queue is full, raises `Overloaded`, or
        `OutcomeUnknown` for a write that may have been sent before.
        """
        key = (command.client_id, command.sequence)
        known = self._others.get(key)
        if known is None:
            write = self._others[key] = self._queued(command, deadline, client)
            return write.result
        if command.keeps_result and not _is_same(command, known.command):
            raise OutcomeUnknown(REQUEST_ID_REUSED)
        known.deadline = max(known.deadline, deadline)
        if command.retry and not known.command.retry:
            known.mark_retried()
        again: asyncio.Future[WriteResult | None] = self._loop.create_future()
        if known.retries is None:
            known.retries = []
        known.retries.append(again)
        return again

    def _queued(self, command: Command, deadline: float, client: Client) -> PendingWrite:
        if self.refusal and command[_KIND] is CommandKind.PUT:
            raise self.no_room(self.refusal, is_retry=command.retry)
        size_bytes = COMMAND_OVERHEAD_BYTES + len(command[_KEY]) + len(command[_VALUE])
        count, total_bytes = self._count + 1, self._bytes + size_bytes
        if count > MAX_PENDING_WRITES and not self._held_writes.admit(client, 1, MAX_PENDING_WRITES, count):
            raise self._overload(command)
        if total_bytes > MAX_PENDING_BYTES and not self._held_bytes.admit(
            client, size_bytes, MAX_PENDING_BYTES, total_bytes
        ):
            raise self._overload(command)
        write = PendingWrite(command, client, size_bytes, deadline, self._loop.create_future())
        self._count, self._bytes = count, total_bytes
        self._queue.add(write)
        return write

    def _overload(self, command: Command) -> RequestError:
        self.failed += 1
        pending = f"{len(self)} writes of {self._bytes} bytes are already pending"
        if command.retry:
            return OutcomeUnknown(f"{pending}: the write was not retried, and an earlier attempt may have been applied")
        return Overloaded(f"{pending}: try again later")

    def ensure_space(self, *, is_retry: bool) -> None:
        """During a space alarm, raise `NoRoom` for a first attempt and `OutcomeUnknown` for a retry."""
        if self.refusal:
            raise self.no_room(self.refusal, is_retry=is_retry)

    def no_room(self, why: str, *, is_retry: bool) -> RequestError:
        """Return the error for a write that a space check rejects, and count it."""
        self.failed += 1
        if is_retry:
            return OutcomeUnknown(
                f"{NO_ROOM}: {why}; the write was not retried, and an earlier attempt may have been applied"
            )
        return NoRoom(f"{NO_ROOM}: {why}")

    def take_batches(self, now: float, max_entries: int) -> list[list[Command]]:
        """Dequeue the commands for one log write, grouped by entry, and mark them as in flight."""
        batches: list[list[Command]] = []
        size_bytes = taken = 0
        is_entry_closed = True
        is_overtaken = False
        if self._bytes - self._in_flight_bytes > MAX_BATCH_BYTES:
            self._queue.arrange()
        for write in self._queue.in_order():
            if write.result.done() and not write.is_awaited:
                # No caller is waiting, so drop the write instead of proposing it.
                taken += 1
                self._forget(write)
                continue
            is_alone = write.command[_KIND] in ALONE
            begins_entry = is_alone or is_entry_closed
            is_full = (begins_entry and len(batches) == max_entries) or size_bytes + write.size_bytes > MAX_BATCH_BYTES
            if batches and is_full:
                is_overtaken, write.has_missed_entry = write.has_missed_entry, True
                break
            if not write.is_numbered and not self._number(write):
                break
            taken += 1
            size_bytes += write.size_bytes
            write.is_queued, write.sent_at = False, now
            self._in_flight_bytes += write.cost_bytes
            if begins_entry:
                batches.append([])
            batches[-1].append(write.command)
            is_entry_closed = is_alone
        self._queue.remove_first(taken)
        if is_overtaken:
            # Start the next batch with the write that did not fit. Otherwise one small write per pass could starve it.
            self._queue.pin_first()
        return batches

    def _number(self, write: PendingWrite) -> bool:
        """Assign the next sequence number to a write. Return False if the session window is full."""
        sequence, first = self._last_sequence + 1, self._first_outstanding
        if sequence - first >= MAX_WINDOW:
            return False
        draft = write.command
        write.command = _new(Command, (draft[0], draft[1], sequence, first, False, draft[5], draft[6], False, draft[8]))
        self._last_sequence = sequence
        self._own[sequence] = write
        write.is_numbered = True
        return True

    def applied(self, results: Iterable[Applied]) -> None:
        """Complete this node's pending writes that appear in `results`."""
        own, others, run_id = self._own, self._others, self._run_id
        abandoned = self._abandoned
        if not (own or others or abandoned):
            return
        for client_id, sequence, outcome, result in results:
            write = own.pop(sequence, None) if client_id == run_id else others.pop((client_id, sequence), None)
            if write is None:
                if abandoned and (write := abandoned.pop((client_id, sequence), None)):
                    self._in_flight_bytes -= write.cost_bytes
                continue
            self._release(write)
            if outcome is Outcome.EXPIRED:
                self.failed += 1
                write.fail(_expired())
            elif outcome is Outcome.REFUSED:
                write.fail(NotApplied("the write conflicts with a concurrent change: nothing was done, try again"))
            elif write.command[_KEEPS_RESULT] and result is not None and result.command_value != write.command[_VALUE]:
                # Another node received a different write with this request id. The caller reads the stored result.
                write.answer(None)
            elif write.retries is None and not write.result.done():
                write.result.set_result(result)
            else:
                write.answer(result)
        self._advance_first_outstanding()

    def _advance_first_outstanding(self) -> None:
        first, end, own = self._first_outstanding, self._last_sequence + 1, self._own
        while first < end and first not in own:
            first += 1
        self._first_outstanding = first

    def has_in_flight(self, since: float) -> bool:
        """Return whether any write sent at or before `since` is still in flight."""
        writes = chain(self._own.values(), self._others.values(), self._abandoned.values())
        return any(write.is_in_flight_since(since) for write in writes)

    def resend(self, not_since: float) -> None:
        """Treat the in-flight writes sent at or before `not_since` as lost. Requeue pending ones at the front."""
        for key in [key for key, write in self._abandoned.items() if write.is_in_flight_since(not_since)]:
            self._in_flight_bytes -= self._abandoned.pop(key).cost_bytes
        late = []
        for write in self.pending():
            if write.is_in_flight_since(not_since):
                write.mark_retried()
                write.is_queued = True
                self._in_flight_bytes -= write.cost_bytes
                late.append(write)
        if late:
            self._queue.add_first(late)

    def expire(self, now: float, why: str) -> None:
        """Fail the writes that are past their deadline, and drop cancelled ones."""
        self._held_writes.forget()
        self._held_bytes.forget()
        for write in self._others.values():
            write.drop_cancelled_retries()
        self._fail([write for write in self.pending() if write.deadline <= now or not write.is_awaited], why)

    def give_up(self, writes: Iterable[PendingWrite], why: str) -> None:
        """Fail the given writes if they are still pending, and never resend them."""
        chosen = set(writes)
        self._fail([write for write in self.pending() if write in chosen], why)

    def _fail(self, writes: list[PendingWrite], why: str) -> None:
        for write in writes:
            self._forget(write)
            self.failed += write.is_awaited
            write.fail(_final_error(write, why))
        if writes:
            self._queue.keep(lambda write: write.is_awaited)

    def fail_all_pending(self, why: str) -> None:
        """Fail all writes because the node is stopping."""
        self.expire(float("inf"), why)

    def pending(self) -> list[PendingWrite]:
        """Return all pending writes."""
        unnumbered = [write for write in self._queue.items() if not write.is_numbered]
        return [*self._own.values(), *unnumbered, *self._others.values()]

    def _forget(self, write: PendingWrite) -> None:
        client_id, sequence = write.command.client_id, write.command.sequence
        # A write that completed while queued is no longer pending, and a retry may have reused its request id.
        if self._own.get(sequence) is write:
            del self._own[sequence]
            self._advance_first_outstanding()
        elif self._others.get((client_id, sequence)) is write:
            del self._others[client_id, sequence]
        elif write.is_numbered:
            return
        self._release(write)
        if not write.is_queued:
            self._in_flight_bytes += write.cost_bytes
            if earlier := self._abandoned.get((client_id, sequence)):
                write.cost_bytes += earlier.cost_bytes
            self._abandoned[client_id, sequence] = write

    def _release(self, write: PendingWrite) -> None:
        self._count -= 1
        self._bytes -= write.size_bytes
        if not write.is_queued:
            self._in_flight_bytes -= write.cost_bytes


def _claim_of(write: PendingWrite) -> tuple[Client, int]:
    return write.client, write.cost_bytes


def _is_same(command: Command, other: Command) -> bool:
    """Return whether two commands have the same kind and value. Any two grants match: lease ids may differ."""
    return command.kind is other.kind and (command.kind is CommandKind.GRANT_LEASE or command.value == other.value)


def _final_error(write: PendingWrite, why: str) -> RequestError:
    return unanswered(why, may_be_applied=write.sent_at is not None or write.command.retry)


def unanswered(why: str, *, may_be_applied: bool) -> RequestError:
    """Return the error for a write that did not complete, with `why` as the reason."""
    if not may_be_applied:
        return NotApplied(f"{why}: the write was not applied, try again")
    return OutcomeUnknown(
        f"{why}: the write may have been applied, or may be applied later; a retry with its request id is safe"
    )


def _expired() -> OutcomeUnknown:
    return OutcomeUnknown(
        "the record of this client's earlier writes is gone, so it is unknown whether this write was already "
        "applied: read the key to find out"
    )
