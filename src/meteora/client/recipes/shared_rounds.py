"""Rounds at shared state, so that processes which change the same keys share a commit.

The node gives one process after another a ticket, with the transactions of those before it. The process runs its
functions on the values that it expects after them, and adds its own transaction. That compares these values.

Rules:

- A round only saves time. If an earlier transaction fails, the compares of those that rely on it fail, too.
- Functions see a consistent state even then: the process expects only transactions whose compares hold for its mirror.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from typing import Final

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.arguments import key_text
from meteora.client.core.etcd_methods import ENTER_ROUND, LEAVE_ROUND, ROUND_TRANSACTION
from meteora.client.core.retry import RETRY_SECONDS, TRANSIENT
from meteora.client.recipes.shared_state import Snapshot, Writes
from meteora.errors import RequestError
from meteora.features import LEVEL_OF_ROUNDS
from meteora.pb.etcd import round_pb2, rpc_pb2

RIVALRY_SECONDS: Final = 0.1
"""Seconds for which another writer of the same keys counts as a rival. Without rivals, a round is a wasted request."""

TICKET_SECONDS: Final = 0.2
"""Seconds after which a node takes its ticket back."""

REFUSED_SECONDS: Final = 60.0
"""Seconds without rounds after a refusal, as for a user that may write only some keys of the prefix."""


class Rounds:
    """The part of one process in the rounds of a prefix."""

    def __init__(self, calls: AsyncCalls, prefix: bytes) -> None:
        self._calls = calls
        self._prefix = prefix
        self.rival_seen_at = -inf
        """The last time at which another process wrote the same keys, by the calls' clock."""
        self._paused_until = -inf

    @property
    def are_possible(self) -> bool:
        """Return whether the cluster serves rounds to this process."""
        return self._calls.routes.level >= LEVEL_OF_ROUNDS and self._calls.clock() > self._paused_until

    @property
    def are_wanted(self) -> bool:
        """Return whether the next commit should be in a round."""
        return self._calls.clock() < self.rival_seen_at + RIVALRY_SECONDS and self.are_possible

    async def enter(self, timeout_seconds: float, *, is_alone: bool) -> round_pb2.EnterReply | None:
        """Wait for the ticket. After an error, return None and pause rounds: a plain commit finds out the cause."""
        request = round_pb2.EnterReq(prefix=self._prefix, alone=is_alone)
        try:
            return await self._calls.ask(ENTER_ROUND, request, timeout_seconds)
        except RequestError as error:
            seconds = RETRY_SECONDS if isinstance(error, TRANSIENT) else REFUSED_SECONDS
            self._paused_until = self._calls.clock() + seconds
            return None

    async def commit(
        self, ticket: round_pb2.Ticket, transaction: Callable[[], rpc_pb2.TxnRequest], timeout_seconds: float
    ) -> rpc_pb2.TxnResponse:
        """Add a transaction to the round, as `AsyncCalls.write` sends it."""
        return await self._calls.write(
            ROUND_TRANSACTION, lambda: round_pb2.CommitReq(ticket=ticket, transaction=transaction()), timeout_seconds
        )

    async def leave(self, ticket: round_pb2.Ticket) -> None:
        """Pass the ticket on without a transaction. After an error, the node soon takes it back."""
        with suppress(RequestError):
            await self._calls.ask(LEAVE_ROUND, ticket, TICKET_SECONDS)


def expected_writes(snapshot: Snapshot, prefix: bytes, transactions: Iterable[rpc_pb2.TxnRequest]) -> Writes:
    """Return the writes that the transactions of other processes would make, one after another."""
    writes: Writes = {}

    def holds(compare: rpc_pb2.Compare) -> bool:
        if compare.result != rpc_pb2.Compare.EQUAL or compare.range_end:
            return False
        name = key_text(compare.key[len(prefix) :])
        if compare.target == rpc_pb2.Compare.VALUE:
            return compare.value == (writes[name] if name in writes else snapshot.raw(name))
        if compare.target != rpc_pb2.Compare.MOD:
            return False
        if name in writes:
            return writes[name] is None and not compare.mod_revision
        entry = snapshot.entries.get(name)
        return compare.mod_revision == (0 if entry is None else entry.revision)

    for transaction in transactions:
        if all(map(holds, transaction.compare)):
            for write in transaction.success:
                if write.HasField("request_put"):
                    writes[key_text(write.request_put.key[len(prefix) :])] = write.request_put.value
                else:
                    writes[key_text(write.request_delete_range.key[len(prefix) :])] = None
    return writes
