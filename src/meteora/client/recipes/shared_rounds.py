"""Rounds: group commit for processes that change the same keys of a shared state.

The node gives a ticket to one process at a time, along with the round's earlier transactions. The process runs its
functions on the values that those transactions would produce. It then adds its own transaction, which is conditional on
the values that it used.

Rules:

- Rounds are only an optimization. A transaction fails if the stored values differ from those that it expected.
- Functions still see a consistent state, because a process builds only on transactions whose comparisons hold when
  replayed in order on its mirror.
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

CONTENTION_SECONDS: Final = 0.1
"""Seconds to keep using group commit after seeing a competing writer. Without contention, it wastes a request."""

TICKET_SECONDS: Final = 0.2
"""Seconds that a node gives a process to add its transaction to a group commit."""

REFUSED_SECONDS: Final = 60.0
"""Seconds to disable group commit after a non-transient error from `ENTER_ROUND`, such as a missing permission."""


class Rounds:
    """The client side of the group commit protocol for one prefix."""

    def __init__(self, calls: AsyncCalls, prefix: bytes) -> None:
        self._calls = calls
        self._prefix = prefix
        self.contention_seen_at = -inf
        """The time of the last sign of a competing writer, on `AsyncCalls.clock`."""
        self._paused_until = -inf

    @property
    def are_possible(self) -> bool:
        """Whether the cluster is known to support group commit, and no recent error has disabled it."""
        return self._calls.routes.level >= LEVEL_OF_ROUNDS and self._calls.clock() > self._paused_until

    @property
    def are_wanted(self) -> bool:
        """Whether group commit is available and there has been recent contention."""
        return self._calls.clock() < self.contention_seen_at + CONTENTION_SECONDS and self.are_possible

    async def enter(self, timeout_seconds: float, *, is_alone: bool) -> round_pb2.EnterReply | None:
        """Ask to join a group commit, and return the node's response.

        On error, disable group commit temporarily and return None, so that a plain commit reports the cause.
        """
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
        """Add a transaction to the group commit, with the retry behavior of `AsyncCalls.write`."""
        return await self._calls.write(
            ROUND_TRANSACTION, lambda: round_pb2.CommitReq(ticket=ticket, transaction=transaction()), timeout_seconds
        )

    async def leave(self, ticket: round_pb2.Ticket) -> None:
        """Leave the group commit without a transaction. If the request fails, `ticket` soon expires."""
        with suppress(RequestError):
            await self._calls.ask(LEAVE_ROUND, ticket, TICKET_SECONDS)


def expected_writes(snapshot: Snapshot, prefix: bytes, transactions: Iterable[rpc_pb2.TxnRequest]) -> Writes:
    """Predict the writes of transactions applied in order. Unsupported comparisons count as failed."""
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
