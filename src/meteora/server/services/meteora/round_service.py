"""`meteora.round.RoundService`: group commit for clients that change the same keys."""

from functools import partial
from itertools import count

from meteora.pb.etcd import round_pb2
from meteora.rpc.host import Parts
from meteora.server.requests.caller import Ranges
from meteora.server.requests.request import Request
from meteora.server.services.etcd.kv import KvService
from meteora.server.services.meteora.rounds import Keys, Rounds
from meteora.state.keyspace.transaction import Compare, Delete, Put, Transaction, parts_of, prefix_range
from meteora.state.users import Access, Permission


class RoundService:
    """Serves group commits ("rounds") on one node. Clients prefer the leader, so they usually commit together."""

    def __init__(self, kv: KvService) -> None:
        self._operations = kv.operations
        self._rounds: dict[bytes, Rounds] = {}
        self._numbers = count(1)

    async def Enter(self, message: bytes, request: Request) -> bytes:  # noqa: N802  as in the proto
        """Wait for a prefix's ticket: the right to add the next transaction to its group commit."""
        asked = round_pb2.EnterReq.FromString(message)
        prefix = asked.prefix
        await request.admit_read(prefix_range(prefix))
        _ensure_may(request, prefix)
        if prefix not in self._rounds:
            self._rounds[prefix] = Rounds(prefix, self._numbers, partial(self._rounds.pop, prefix))
        reply = await self._rounds[prefix].enter(request.deadline, partial(_may_read, request), is_alone=asked.alone)
        if request.have_users_changed and reply.HasField("ticket"):
            _ensure_may(request, prefix)
        return reply.SerializeToString()

    async def Commit(self, message: bytes, request: Request) -> bytes | Parts:  # noqa: N802
        """Apply a transaction with its group commit, or immediately if it is a retry or its ticket has expired."""
        asked, request_id = round_pb2.CommitReq.FromString(message), request.request_id()
        is_retry = request_id is not None and request_id.retry
        needs = [(Access.READWRITE, *prefix_range(asked.ticket.prefix))]
        # The transaction is admitted again just before it is queued.
        await request.admit_write(is_retry=is_retry, at_once=True, needs=needs)
        rounds = self._held(asked.ticket, request)
        if rounds is None or is_retry:
            if rounds is not None:
                rounds.pass_on()
            return await self._operations.transact(asked.transaction.SerializeToString(), request)
        try:
            transaction = self._operations.checked(asked.transaction.SerializeToString(), request)
        except Exception:
            rounds.pass_on()
            raise
        # The transactions of a round build on each other, so they keep their order.
        request.client = rounds
        await rounds.hold(asked.transaction, _beyond(asked.ticket.prefix, transaction))
        try:
            return await self._operations.transact(transaction, request)
        finally:
            rounds.finish(0 if request.effect is None else request.effect.revision)

    async def Leave(self, message: bytes, request: Request) -> bytes:  # noqa: N802
        """Release a ticket without committing."""
        await request.admit_read(serializable=True)
        if rounds := self._held(round_pb2.Ticket.FromString(message), request):
            rounds.pass_on()
        return b""

    def _held(self, ticket: round_pb2.Ticket, request: Request) -> Rounds | None:
        """Return the group commit state of a ticket's prefix, or None if the ticket is not valid."""
        _ensure_may(request, ticket.prefix)
        rounds = self._rounds.get(ticket.prefix)
        return rounds if rounds is not None and rounds.is_held_by(ticket.number) else None


def _beyond(prefix: bytes, transaction: Transaction) -> list[Keys]:
    """Return the transaction's keys and ranges that are not entirely within a prefix."""
    named: list[Keys] = []
    for part in parts_of(transaction):
        if isinstance(part, Put):
            named.append((part.key, b""))
        elif isinstance(part, Compare | Delete):
            named.append((part.key, part.end))
        elif part.query is not None:
            named.append((part.query.key, part.query.end))
    within = Ranges([Permission(Access.READ, *prefix_range(prefix))])
    return [keys for keys in named if not within.hold(*keys)]


def _may_read(request: Request, keys: Keys) -> bool:
    return request.caller().may(Access.READ, *keys)


def _ensure_may(request: Request, prefix: bytes) -> None:
    """Require read and write permission: a ticket holder sees other clients' writes and can delay them."""
    request.ensure_may(Access.READWRITE, *prefix_range(prefix))
