"""Group commit for one key prefix.

Clients take turns holding a ticket, which lets them add one transaction to the current batch (a round). The
transactions of a round are proposed together.

Rules:

- A round only orders attempts. The transactions' compares ensure correctness, with or without rounds.
- A round ends once no client holds or awaits the ticket, so an uncontended transaction does not wait for a timer.
- No ticket is issued while a round is being applied, so later clients learn of its writes from their watches.
- A client sees an earlier transaction only if it may read all keys that the transaction names.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from meteora.pb.etcd import round_pb2, rpc_pb2

ROUND_SECONDS: Final = 0.02
"""Maximum seconds that a transaction waits for later ones."""

ROUND_BYTES: Final = 64 << 10
"""Bytes of transactions at which a group commit is proposed. This bounds the replies, which carry earlier ones."""

TICKET_SECONDS: Final = 0.2
"""Seconds after which a ticket expires, and after which an idle prefix is dropped."""

Keys = tuple[bytes, bytes]
"""A key, and the end of its range as in a request."""


class _Waiter(NamedTuple):
    reply: "asyncio.Future[round_pb2.EnterReply]"
    is_alone: bool
    may_read: Callable[[Keys], bool]


class _Held(NamedTuple):
    transaction: rpc_pb2.TxnRequest
    beyond: Sequence[Keys]
    released: "asyncio.Future[None]"


class Rounds:
    """The group commit state of one prefix: the waiting clients and the transactions of the current batch."""

    def __init__(self, prefix: bytes, numbers: Iterator[int], forget: Callable[[], object]) -> None:
        """`numbers` yields nonzero ticket numbers. `forget` is called when this object is no longer in use."""
        self._prefix = prefix
        self._numbers = numbers
        self._forget = forget
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[_Waiter] = deque()
        self._ticket = 0
        """The number of the outstanding ticket, or 0."""
        self._is_alone = False
        """Whether the latest ticket holder asked not to be batched with other clients."""
        self._held: list[_Held] = []
        self._held_bytes = 0
        self._unapplied = 0
        """Number of released transactions that have no result yet."""
        self._revision = 0
        self._round_timer: asyncio.TimerHandle | None = None
        self._ticket_timer: asyncio.TimerHandle | None = None

    def enter(
        self, deadline: float, may_read: Callable[[Keys], bool], *, is_alone: bool
    ) -> "asyncio.Future[round_pb2.EnterReply]":
        """Queue a client for the ticket. If it is still waiting at `deadline` (loop time), its reply has no ticket."""
        reply: asyncio.Future[round_pb2.EnterReply] = self._loop.create_future()
        self._waiting.append(_Waiter(reply, is_alone, may_read))
        self._advance()
        if not reply.done():
            timer = self._loop.call_at(deadline, _give_up, reply)
            reply.add_done_callback(lambda _: timer.cancel())
        return reply

    def is_held_by(self, number: int) -> bool:
        """Return whether a ticket is still valid."""
        return number == self._ticket != 0

    async def hold(self, transaction: rpc_pb2.TxnRequest, beyond: Sequence[Keys]) -> None:
        """Hold the ticket holder's transaction until the round ends. The caller then proposes it and calls `finish`.

        `beyond` lists the transaction's keys outside the prefix.
        """
        released: asyncio.Future[None] = self._loop.create_future()
        self._held.append(_Held(transaction, beyond, released))
        self._held_bytes += transaction.ByteSize()
        self.pass_on()
        if self._held and self._round_timer is None:
            self._round_timer = self._loop.call_later(ROUND_SECONDS, self._expire_round)
        try:
            # If this transaction has ended the round, the earlier ones must still be proposed before it.
            await (asyncio.sleep(0) if released.done() else released)
        except asyncio.CancelledError:
            if not released.cancelled():
                self.finish(0)
            raise

    def finish(self, revision: int) -> None:
        """Record that a released transaction has finished at `revision`, which is 0 if unknown."""
        self._revision = max(self._revision, revision)
        self._unapplied -= 1
        self._advance()

    def pass_on(self) -> None:
        """Release the current ticket."""
        self._ticket = 0
        self._advance()

    def _advance(self) -> None:
        waiting = self._waiting
        while waiting and waiting[0].reply.done():
            waiting.popleft()
        if self._ticket or self._unapplied:
            return
        self._time_ticket()
        if self._held and (not waiting or waiting[0].is_alone or self._is_alone or self._held_bytes >= ROUND_BYTES):
            self._end_round()
        if waiting and not self._unapplied:
            reply, self._is_alone, may_read = waiting.popleft()
            self._ticket = next(self._numbers)
            ticket = round_pb2.Ticket(prefix=self._prefix, number=self._ticket)
            earlier = [each.transaction for each in self._held if all(map(may_read, each.beyond))]
            reply.set_result(round_pb2.EnterReply(ticket=ticket, revision=self._revision, earlier=earlier))

    def _time_ticket(self) -> None:
        if self._ticket_timer is not None:
            self._ticket_timer.cancel()
        self._ticket_timer = self._loop.call_later(TICKET_SECONDS, self._expire_ticket)

    def _expire_ticket(self) -> None:
        if self._ticket or self._unapplied or self._held:
            self.pass_on()
        else:
            self._forget()

    def _expire_round(self) -> None:
        self._end_round()
        self._advance()

    def _end_round(self) -> None:
        if self._round_timer is not None:
            self._round_timer.cancel()
        held, self._held, self._held_bytes, self._round_timer = self._held, [], 0, None
        for _, _, released in held:
            if not released.cancelled():
                self._unapplied += 1
                released.set_result(None)


def _give_up(reply: "asyncio.Future[round_pb2.EnterReply]") -> None:
    if not reply.done():
        reply.set_result(round_pb2.EnterReply())
